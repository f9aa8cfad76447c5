//! What /proc and systemd report about a daemon. Control's sandbox hides the dataplane's process, so a validation that
//! control starts relies on the properties of the dataplane's unit.
use std::collections::BTreeMap;
use std::time::Duration;

use super::system::System;
use crate::checks::finding::{Finding, Known, SUDO, skip};
use crate::checks::host::field;

pub(super) const CONTROL_UNIT: &str = "dwcp-manager.service";
pub(super) const DATAPLANE_UNIT: &str = "dwcp-dataplane.service";

/// Control or the dataplane.
pub(super) struct Daemon {
    /// `control` or `the dataplane`.
    pub(super) name: &'static str,
    pub(super) unit_name: &'static str,
    /// The process ID that control reports.
    pub(super) pid: Option<u32>,
    pub(super) process: Known<Process>,
    /// `None` if the node does not run under the packaged units.
    pub(super) unit: Option<Known<Unit>>,
}

/// The best available source of a daemon's privileges and limits.
pub(super) enum View<'a> {
    Process(&'a Process),
    Unit(&'a Unit),
}

impl Daemon {
    /// Inspects control and the dataplane.
    pub(super) fn both(system: &System, control: Option<u32>, dataplane: Option<u32>) -> [Self; 2] {
        let process = Process::read(system, control, "dwcp-control");
        let is_packaged = match &process {
            Ok(process) => process.cgroup.as_deref().is_some_and(|path| path.ends_with(CONTROL_UNIT)),
            Err(_) => system.host.exists("run/systemd/system"),
        };
        let daemon = |name, unit_name, pid, process| Self {
            name,
            unit_name,
            pid,
            process,
            unit: is_packaged.then(|| Unit::query(system, unit_name)),
        };
        let other = Process::read(system, dataplane, "dwcp-dataplane");
        [
            daemon("control", CONTROL_UNIT, control, process),
            daemon("the dataplane", DATAPLANE_UNIT, dataplane, other),
        ]
    }

    /// The process if it is visible, otherwise its unit.
    pub(super) fn view(&self) -> Known<View<'_>> {
        match &self.process {
            Ok(process) => Ok(View::Process(process)),
            Err(finding) => self.unit_instead(finding).map(View::Unit),
        }
    }

    /// The unit, if its main process is the daemon and the unit's files have not changed. Otherwise `finding`.
    pub(super) fn unit_instead(&self, finding: &Finding) -> Known<&Unit> {
        let unit = self.unit.as_ref().ok_or(finding)?.as_ref()?;
        let is_running = self.pid.is_some_and(|pid| unit.number("MainPID") == Some(pid.into()));
        if is_running && unit.text("NeedDaemonReload") == "no" { Ok(unit) } else { Err(finding.clone()) }
    }

    /// How long the daemon has been running.
    pub(super) fn age(&self, system: &System) -> Known<Duration> {
        let started = match self.view()? {
            View::Process(process) => process.started,
            View::Unit(unit) => {
                Duration::from_micros(unit.number("ExecMainStartTimestampMonotonic").unwrap_or(0))
            }
        };
        Ok(system.uptime.saturating_sub(started))
    }

    /// The daemon's environment variables.
    pub(super) fn environment(&self, system: &System) -> Known<BTreeMap<String, String>> {
        let hidden = skip(format!("the environment of {} cannot be read", self.name), SUDO);
        if let View::Process(process) = self.view()?
            && let Ok(bytes) = std::fs::read(system.host.path(&format!("proc/{}/environ", process.pid)))
        {
            return Ok(variables(String::from_utf8_lossy(&bytes).split('\0')));
        }
        let unit = self.unit_instead(&hidden)?;
        if unit.text("EnvironmentFiles").is_empty() { Ok(unit.environment()) } else { Err(hidden) }
    }
}

/// The fields of proc_pid_status(5) and proc_pid_stat(5) that the checks need.
pub(super) struct Process {
    pub(super) pid: u32,
    pub(super) parent: u32,
    /// The effective user ID.
    pub(super) uid: u32,
    pub(super) bounding_set: u64,
    pub(super) no_new_privileges: bool,
    pub(super) has_seccomp_filter: bool,
    /// The time from boot to its start.
    pub(super) started: Duration,
    /// Its path in the cgroup v2 hierarchy.
    pub(super) cgroup: Option<String>,
}

impl Process {
    /// Reads a process whose name starts with `name`. The name guards against a PID from another PID namespace.
    pub(super) fn read(system: &System, pid: Option<u32>, name: &str) -> Known<Self> {
        let pid = pid.ok_or_else(|| skip(format!("the process of {name} is unknown"), "start the node"))?;
        Self::parse(system, pid, name).ok_or_else(|| {
            let fix = "run `dwcp validate` as root, on the node's host or inside its container";
            skip(format!("{name} is not visible as process {pid}"), fix)
        })
    }

    fn parse(system: &System, pid: u32, name: &str) -> Option<Self> {
        let read = |file: &str| system.host.text(&format!("proc/{pid}/{file}"));
        let (status, stat) = (read("status")?, read("stat")?);
        field(&status, "Name:").filter(|found| found.starts_with(name))?;
        let uids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
        // The start time is the 22nd field, and the name in parentheses is the second.
        let ticks: u64 = stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()?;
        let cgroups = read("cgroup").unwrap_or_default();
        Some(Self {
            pid,
            parent: field(&status, "PPid:")?.parse().ok()?,
            uid: uids.split_whitespace().nth(1)?.parse().ok()?,
            bounding_set: u64::from_str_radix(field(&status, "CapBnd:")?, 16).ok()?,
            no_new_privileges: field(&status, "NoNewPrivs:") == Some("1"),
            has_seccomp_filter: field(&status, "Seccomp:") == Some("2"),
            started: Duration::from_millis(ticks.saturating_mul(TICK_MS)),
            cgroup: cgroups.lines().find_map(|line| line.strip_prefix("0::")).map(str::to_owned),
        })
    }
}

/// The properties of a systemd unit.
pub(super) struct Unit(BTreeMap<String, String>);

impl Unit {
    pub(super) fn query(system: &System, name: &str) -> Known<Self> {
        let reason = match system.runner.run("systemctl", &["show", PROPERTIES, name]) {
            Ok(ran) if ran.succeeded => return Ok(Self(variables(ran.output.lines()))),
            Ok(ran) => ran.output,
            Err(error) => error.to_string(),
        };
        Err(skip(format!("systemctl: {}", reason.trim()), format!("{SUDO}; other users need D-Bus")))
    }

    /// A property; empty if the unit does not have it.
    pub(super) fn text(&self, property: &str) -> &str {
        self.0.get(property).map_or("", String::as_str)
    }

    pub(super) fn number(&self, property: &str) -> Option<u64> {
        self.text(property).parse().ok()
    }

    /// The variables of `Environment=`. systemd quotes a value that contains spaces; only its first word is returned.
    pub(super) fn environment(&self) -> BTreeMap<String, String> {
        variables(self.text("Environment").split_whitespace().map(|word| word.trim_matches('"')))
    }
}

fn variables<'a>(assignments: impl Iterator<Item = &'a str>) -> BTreeMap<String, String> {
    let pairs = assignments.filter_map(|assignment| assignment.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

const PROPERTIES: &str = "--property=LoadState,UnitFileState,NeedDaemonReload,ActiveState,SubState,MainPID,NRestarts,\
    ExecMainStartTimestampMonotonic,User,Slice,ControlGroup,Environment,EnvironmentFiles,ProtectSystem,\
    ReadWritePaths,NoNewPrivileges,CapabilityBoundingSet";
/// `USER_HZ` is 100 on every architecture that DWCP supports.
const TICK_MS: u64 = 10;
