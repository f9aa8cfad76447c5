//! Checks S1 to S8: the daemons' privileges, limits and sandbox, and the TLS version of the HTTPS interface.
use std::path::Path;

use super::each_daemon;
use crate::checks::finding::{Known, Outcome, SUDO, fail, skip};
use crate::validate::daemon::{CONTROL_UNIT, Daemon, View};
use crate::validate::facts::Facts;
use crate::{grant, units};

pub(in crate::validate) fn user(facts: &Facts<'_>) -> Outcome {
    each_daemon(facts, |daemon| {
        let user = match daemon.view()? {
            View::Process(process) => process.uid.to_string(),
            View::Unit(unit) => unit.text("User").to_owned(),
        };
        if ["", "0", "root"].contains(&user.as_str()) {
            let fix = advice(facts, "restore User=dwcp in the unit", "--user 10001");
            return Err(fail(format!("{} runs as root", daemon.name), fix));
        }
        Ok(format!("{} runs as user {user}", daemon.name))
    })
}

/// The evidence has only the names of variables, never their values.
pub(in crate::validate) fn secrets(facts: &Facts<'_>) -> Outcome {
    each_daemon(facts, |daemon| {
        let variables = daemon.environment(facts.system)?;
        let secrets = variables.iter().filter(|(name, value)| is_secret(name, value));
        let names: Vec<&str> = secrets.map(|(name, _)| name.as_str()).collect();
        if !names.is_empty() {
            let fix = "unset them; give the node secrets in files, such as state.postgres_password_file";
            return Err(fail(format!("{} has {}", daemon.name, names.join(", ")), fix));
        }
        Ok("no variable of the daemons looks like a secret".to_owned())
    })
}

fn is_secret(name: &str, value: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let is_named =
        ["PASSWORD", "PASSWD", "PASSPHRASE", "SECRET", "TOKEN"].iter().any(|word| name.contains(word))
            || name.ends_with("_KEY");
    let is_path = ["FILE", "PATH", "DIR", "DIRECTORY"].iter().any(|end| name.ends_with(end));
    (is_named && !is_path && !value.is_empty())
        || value.contains("PRIVATE KEY-----")
        || dwcp_config::mask_passwords(value) != value
}

pub(in crate::validate) fn cpu_limit(facts: &Facts<'_>) -> Outcome {
    each_daemon(facts, |daemon| {
        let cores = |text: String| {
            let (quota, period) = text.split_once(' ')?;
            Some(quota.parse::<f64>().ok()? / period.parse::<f64>().ok()?)
        };
        if let Some(cores) =
            cgroup_values(facts, daemon, "cpu.max")?.into_iter().filter_map(cores).reduce(f64::min)
        {
            return Ok(format!("the daemons' CPU quota is {:.0} %", cores * 100.0));
        }
        if let Some(list) = cgroup_values(facts, daemon, "cpuset.cpus")?.iter().find(|list| !list.is_empty())
        {
            return Ok(format!("the daemons are confined to CPUs {list}"));
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let command = format!("systemctl set-property dwcp.slice CPUQuota={}%", cores * 100);
        Err(fail(
            "the node has neither a CPU quota nor a CPU set",
            advice(facts, &command, &format!("--cpus {cores}")),
        ))
    })
}

pub(in crate::validate) fn memory_limit(facts: &Facts<'_>) -> Outcome {
    each_daemon(facts, |daemon| {
        let limits = cgroup_values(facts, daemon, "memory.max")?;
        match limits.iter().filter_map(|limit| limit.parse().ok()).min() {
            Some(bytes) => Ok(format!("the daemons' memory limit is {}", units::bytes(bytes))),
            None => {
                let fix = advice(facts, "systemctl set-property dwcp.slice MemoryMax=80%", "--memory 4g");
                Err(fail("the node has no memory limit", fix))
            }
        }
    })
}

/// The contents of an interface file in the daemon's cgroup and in its ancestors, whose limits apply too.
fn cgroup_values(facts: &Facts<'_>, daemon: &Daemon, file: &str) -> Known<Vec<String>> {
    let host = &facts.system.host;
    let cgroup = match daemon.view()? {
        View::Process(process) => process.cgroup.as_deref(),
        View::Unit(unit) => Some(unit.text("ControlGroup")),
    };
    let Some(cgroup) = cgroup.filter(|_| host.exists("sys/fs/cgroup/cgroup.controllers")) else {
        let fix = "boot the host with systemd.unified_cgroup_hierarchy=1";
        return Err(skip("cgroup v2 is not mounted at /sys/fs/cgroup", fix));
    };
    let read = |level: &Path| host.text(&format!("sys/fs/cgroup{}/{file}", level.display()));
    Ok(Path::new(cgroup).ancestors().filter_map(read).collect())
}

pub(in crate::validate) fn read_only_system(facts: &Facts<'_>) -> Outcome {
    each_daemon(facts, |daemon| {
        let writable: Vec<&str> = match daemon.view()? {
            View::Process(process) => {
                let mounts = facts.system.host.text(&format!("proc/{}/mountinfo", process.pid));
                let mounts =
                    mounts.ok_or_else(|| skip(format!("the mounts of {} are hidden", daemon.name), SUDO))?;
                SYSTEM_PATHS.into_iter().filter(|path| !is_read_only(&mounts, path)).collect()
            }
            View::Unit(unit) => {
                let paths = || {
                    unit.text("ReadWritePaths").split_whitespace().map(|path| path.trim_start_matches('-'))
                };
                let is_strict = unit.text("ProtectSystem") == "strict";
                SYSTEM_PATHS
                    .into_iter()
                    .filter(|path| !is_strict || paths().any(|open| open == *path))
                    .collect()
            }
        };
        if !writable.is_empty() {
            let fix = advice(facts, "restore ProtectSystem=strict in the unit", "--read-only");
            return Err(fail(format!("{} has {} mounted read-write", daemon.name, writable.join(", ")), fix));
        }
        Ok("/, /usr and /etc are read-only for the daemons".to_owned())
    })
}

/// Looks up the mount that covers `path` in proc_pid_mountinfo(5). A later mount hides an earlier one at the same point.
fn is_read_only(mounts: &str, path: &str) -> bool {
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(4);
        Some((fields.next()?, fields.next()?))
    });
    let covering = mounts.filter(|(point, _)| Path::new(path).starts_with(point));
    covering
        .max_by_key(|(point, _)| point.len())
        .is_some_and(|(_, options)| options.split(',').any(|o| o == "ro"))
}

pub(in crate::validate) fn capabilities(facts: &Facts<'_>) -> Outcome {
    each_daemon(facts, |daemon| {
        let (count, excess, no_new_privileges) = match daemon.view()? {
            View::Process(process) => {
                let allowed = CAPABILITIES.iter().fold(0, |mask, (bit, _)| mask | 1 << bit);
                let (set, excess) = (process.bounding_set, process.bounding_set & !allowed);
                (set.count_ones() as usize, excess.count_ones() as usize, process.no_new_privileges)
            }
            View::Unit(unit) => {
                let names = || unit.text("CapabilityBoundingSet").split_whitespace();
                let excess = names().filter(|name| CAPABILITIES.iter().all(|(_, allowed)| allowed != name));
                (names().count(), excess.count(), unit.text("NoNewPrivileges") == "yes")
            }
        };
        let name = daemon.name;
        if excess > 0 {
            let fix = advice(facts, "remove them from the unit's CapabilityBoundingSet=", "--cap-drop ALL");
            let excess = units::count(excess as u64, "capability", "capabilities");
            return Err(fail(
                format!("the bounding set of {name} has {excess} that DWCP does not need"),
                fix,
            ));
        }
        if !no_new_privileges {
            let fix =
                advice(facts, "restore NoNewPrivileges=yes in the unit", "--security-opt no-new-privileges");
            return Err(fail(format!("{name} can gain privileges, because no_new_privs is not set"), fix));
        }
        Ok(format!(
            "{name} has {} and no_new_privs",
            units::count(count as u64, "capability", "capabilities")
        ))
    })
}

pub(in crate::validate) fn tls(facts: &Facts<'_>) -> Outcome {
    let fix = "see which process listens on the port of api.tls_listen (`ss -ltnp`)";
    match facts.tls_response.as_ref()? {
        None if facts.certificates.as_ref()?.serving => {
            Err(fail("HTTPS has a certificate but does not listen", fix))
        }
        None => Ok("HTTPS is off".to_owned()),
        Some(Ok([ALERT, .., PROTOCOL_VERSION])) => {
            Ok("HTTPS answers with the alert protocol_version".to_owned())
        }
        Some(Ok([HANDSHAKE, ..])) => Err(fail("HTTPS accepts TLS 1.2", fix)),
        Some(Ok(_)) => Err(fail("HTTPS does not answer with the alert protocol_version", fix)),
        Some(Err(error)) => Err(fail(format!("HTTPS does not answer a handshake: {error}"), fix)),
    }
}

pub(in crate::validate) fn sandbox(facts: &Facts<'_>) -> Outcome {
    each_daemon(facts, |daemon| {
        if facts.is_packaged() {
            return exposure(facts, daemon.unit_name);
        }
        if !daemon.process.as_ref()?.has_seccomp_filter {
            let fix = "use the packaged units, or a container with a seccomp profile";
            return Err(fail(format!("{} runs without a seccomp filter", daemon.name), fix));
        }
        Ok("the daemons run under a seccomp filter".to_owned())
    })
}

fn exposure(facts: &Facts<'_>, unit: &str) -> Outcome {
    let ran = facts.system.runner.run("systemd-analyze", &["security", "--no-pager", unit]);
    let output =
        ran.map_err(|error| skip(format!("systemd-analyze: {error}"), "install systemd-analyze"))?.output;
    let score = output.split_once(&format!("Overall exposure level for {unit}:"));
    let score = score.and_then(|(_, rest)| rest.split_whitespace().next()?.parse::<f64>().ok());
    let score =
        score.ok_or_else(|| skip(format!("systemd-analyze gave no score: {}", output.trim()), SUDO))?;
    // An operator who runs `dwcp grant` has accepted the exposure that the grants add.
    let grants = facts.system.host.text(grant::DROP_IN.trim_start_matches('/')).unwrap_or_default();
    let limit_tenths = if unit == CONTROL_UNIT { 15 } else { 25 + grant::exposure_tenths(&grants) };
    let limit = f64::from(limit_tenths) / 10.0;
    let evidence = format!("{unit} has an exposure of {score:.1} (limit: {limit})");
    if score <= limit {
        return Ok(evidence);
    }
    let fix = format!(
        "remove the overrides that `systemctl cat {unit}` shows, and use `dwcp grant` for access to files; \
         `systemd-analyze security {unit}` rates each setting"
    );
    Err(fail(evidence, fix))
}

/// The fix for the packaged units, or else the option of `docker run` that has the same effect.
fn advice(facts: &Facts<'_>, packaged: &str, option: &str) -> String {
    if facts.is_packaged() {
        return packaged.to_owned();
    }
    format!("use the packaged units, or a container with the equivalent of `docker run {option}`")
}

const SYSTEM_PATHS: [&str; 3] = ["/", "/usr", "/etc"];
/// The capabilities for eBPF, locked memory, and copying other users' files, with their bits from linux/capability.h.
const CAPABILITIES: [(u32, &str); 12] = [
    (0, "cap_chown"),
    (1, "cap_dac_override"),
    (2, "cap_dac_read_search"),
    (3, "cap_fowner"),
    (4, "cap_fsetid"),
    (12, "cap_net_admin"),
    (14, "cap_ipc_lock"),
    (27, "cap_mknod"),
    (28, "cap_lease"),
    (31, "cap_setfcap"),
    (38, "cap_perfmon"),
    (39, "cap_bpf"),
];
/// TLS record types and an alert description (RFC 5246 appendix A).
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const PROTOCOL_VERSION: u8 = 70;
