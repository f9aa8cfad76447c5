//! Checks I1 to I7: the account, services, ports, files and versions of the installation.
use std::fs::{File, Metadata};
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::{each_daemon, exports};
use crate::checks::finding::{Known, Outcome, SUDO, all, fail, skip};
use crate::checks::{self, Check, Verdict, shown};
use crate::validate::daemon::{Daemon, Process, Unit};
use crate::validate::facts::Facts;

pub(in crate::validate) fn account(facts: &Facts<'_>) -> Outcome {
    if !facts.is_packaged() {
        let [control, dataplane] = [facts.daemons[0].process.as_ref()?, facts.daemons[1].process.as_ref()?];
        if (control.uid, &control.cgroup) != (dataplane.uid, &dataplane.cgroup) {
            return Err(fail("the daemons differ in their user or cgroup", "start both with `dwcp server`"));
        }
        return Ok(format!("both daemons run as user {} in one cgroup", control.uid));
    }
    for (file, kind) in [("etc/passwd", "user"), ("etc/group", "group")] {
        if !facts.system.host.text(file).unwrap_or_default().lines().any(|line| line.starts_with("dwcp:")) {
            return Err(fail(format!("the {kind} dwcp does not exist"), "systemd-sysusers dwcp.conf"));
        }
    }
    each_unit(facts, |name, unit| match (unit.text("User"), unit.text("Slice")) {
        ("dwcp", "dwcp.slice") => Ok("the daemons run as dwcp in dwcp.slice".to_owned()),
        (user, slice) => Err(fail(
            format!("{name} has User={user} and Slice={slice}"),
            format!("remove the override that `systemctl cat {name}` shows"),
        )),
    })
}

pub(in crate::validate) fn services(facts: &Facts<'_>) -> Outcome {
    if !facts.is_packaged() {
        return each_daemon(facts, |daemon| {
            let parent = daemon.process.as_ref()?.parent;
            match Process::read(facts.system, Some(parent), "dwcp") {
                Ok(_) => Ok(format!("`dwcp server` (pid {parent}) supervises the daemons")),
                Err(_) => Err(fail(
                    format!("neither the packaged units nor `dwcp server` would restart {}", daemon.name),
                    "start the node with `systemctl start dwcp` or `dwcp server`",
                )),
            }
        });
    }
    each_unit(facts, |name, unit| match (unit.text("LoadState"), unit.text("NeedDaemonReload")) {
        ("loaded", "no") => Ok(String::new()),
        ("loaded", _) => Err(fail(format!("{name} has changed on disk"), "systemctl daemon-reload")),
        (state, _) => Err(fail(format!("{name} is {state}"), "install the package, or unmask the unit")),
    })?;
    match Unit::query(facts.system, "dwcp.service")?.text("UnitFileState") {
        "enabled" => Ok("both units are loaded, and dwcp.service starts them at boot".to_owned()),
        state => {
            Err(fail(format!("dwcp.service is {state} and does not start at boot"), "systemctl enable dwcp"))
        }
    }
}

fn each_unit(facts: &Facts<'_>, check: impl Fn(&str, &Unit) -> Outcome) -> Outcome {
    let units = facts.daemons.iter().filter_map(|daemon| Some((daemon.unit_name, daemon.unit.as_ref()?)));
    all(units.map(|(name, unit)| check(name, unit.as_ref()?)))
}

pub(in crate::validate) fn ports(facts: &Facts<'_>) -> Outcome {
    let config = facts.config.as_ref()?;
    // Of doctor's verdicts, only a failure is conclusive: it names another process that has the port.
    let mut owners = checks::ports::checks(&facts.system.host, config, true).into_iter();
    owners.find(|check| check.verdict == Verdict::Fail).map(Check::outcome).transpose()?;
    let http = facts.installation.as_ref()?.http_address.as_deref().unwrap_or_default();
    if facts.idle.as_ref()?.latencies.is_empty() {
        return Err(fail(format!("/health does not return 200 at {http}"), "dwcp doctor"));
    }
    match facts.own_ports.as_ref()?.first().map(|port| &port.reached) {
        Some(Ok(Ok(()))) => {
            Ok(format!("the API listens on {http}, and the dataplane on {}", config.peer_listen))
        }
        _ => Err(fail(format!("the peer port {} accepts no connection", config.peer_listen), "dwcp doctor")),
    }
}

pub(in crate::validate) fn configuration(facts: &Facts<'_>) -> Outcome {
    let installation = facts.installation.as_ref()?;
    if !installation.config_errors.is_empty() {
        return Err(fail(
            installation.config_errors.join("; "),
            "correct it, then run `dwcp config validate`",
        ));
    }
    if installation.config_files.is_empty() {
        return Err(fail(
            "the node has no configuration file",
            "create /etc/dwcp/config.yaml and restart the node",
        ));
    }
    all(installation.config_files.iter().map(|file| {
        let (name, mode) = (shown(file.as_path()), metadata(facts, file.as_path())?.mode() & 0o777);
        if mode & 0o027 != 0 {
            return Err(fail(format!("{name} has mode {mode:04o}"), format!("chmod 0640 {name}")));
        }
        Ok(format!("{name} is valid and has mode {mode:04o}"))
    }))
}

pub(in crate::validate) fn credentials(facts: &Facts<'_>) -> Outcome {
    let state = state_directory(facts)?;
    // Doctor accepts a missing key, because the first start creates it. This node has started.
    metadata(facts, &state.join("identity.pem"))?;
    let identity = checks::node::identity(&facts.system.host.locate(state));
    let certificates = facts.certificates.as_ref()?.findings.iter().map(checks::node::certificate);
    all([identity].into_iter().chain(certificates).map(Check::outcome))
}

pub(in crate::validate) fn versions(facts: &Facts<'_>) -> Outcome {
    let control = &facts.status.as_ref()?.build_version;
    let missing = || fail("dwcp-dataplane is not installed with this command", "install the package again");
    let program = facts.system.dataplane.as_deref().ok_or_else(missing)?;
    // The installed file is run instead of the process's image, which the node's user could have replaced.
    let ran = facts.system.runner.run(&program.to_string_lossy(), &["--version"]);
    let ran = ran.map_err(|error| skip(format!("{}: {error}", program.display()), SUDO))?;
    let dataplane = ran.output.split_whitespace().nth(1).unwrap_or_default();
    if dataplane != control {
        return Err(fail(
            format!("control runs {control}, but the installed dataplane is {dataplane}"),
            RESTART,
        ));
    }
    if !runs_installed_file(facts, &facts.daemons[1], program)? {
        return Err(fail(format!("the running dataplane differs from {}", program.display()), RESTART));
    }
    Ok(format!("both daemons run version {control}"))
}

fn runs_installed_file(facts: &Facts<'_>, daemon: &Daemon, program: &Path) -> Known<bool> {
    let host = &facts.system.host;
    if let Ok(process) = &daemon.process
        && let Ok(is_same) =
            same_content(&host.path(&format!("proc/{}/exe", process.pid)), &host.locate(program))
    {
        return Ok(is_same);
    }
    // The image is hidden. It is the installed file if that has not changed since the daemon started.
    let changed = Duration::from_secs(metadata(facts, program)?.ctime().try_into().unwrap_or(0));
    let file_age = (SystemTime::UNIX_EPOCH + changed).elapsed().unwrap_or_default();
    if file_age < daemon.age(facts.system)? {
        let reason = "the dataplane's file was replaced after its start, and its process cannot be inspected";
        return Err(skip(reason, format!("restart the dataplane, or {SUDO}")));
    }
    Ok(true)
}

fn same_content(one: &Path, other: &Path) -> io::Result<bool> {
    let (one, other) = (File::open(one)?, File::open(other)?);
    let identity = |file: &File| file.metadata().map(|found| (found.dev(), found.ino()));
    if identity(&one)? == identity(&other)? {
        return Ok(true);
    }
    let (mut one, mut other) = (BufReader::new(one), BufReader::new(other));
    loop {
        let (left, right) = (one.fill_buf()?, other.fill_buf()?);
        let length = left.len().min(right.len());
        if length == 0 || left[..length] != right[..length] {
            return Ok(left.is_empty() && right.is_empty());
        }
        one.consume(length);
        other.consume(length);
    }
}

pub(in crate::validate) fn directories(facts: &Facts<'_>) -> Outcome {
    all([own_directories(facts), exports::usable(facts)])
}

fn own_directories(facts: &Facts<'_>) -> Outcome {
    let (installation, uid) = (facts.installation.as_ref()?, facts.daemons[0].process.as_ref()?.uid);
    let others = installation.runtime_directory.iter().chain(&installation.logs_directory);
    all([state_directory(facts)?].into_iter().chain(others.map(|path| path.as_path())).map(|path| {
        let (name, found) = (shown(path), metadata(facts, path)?);
        if found.mode() & 0o002 != 0 {
            return Err(fail(format!("{name} is world-writable"), format!("chmod o-w {name}")));
        }
        if found.uid() != uid {
            return Err(fail(
                format!("{name} belongs to user {}", found.uid()),
                format!("chown {uid} {name}"),
            ));
        }
        Ok(format!("{name} has mode {:04o}", found.mode() & 0o7777))
    }))
}

fn state_directory<'a>(facts: &'a Facts<'_>) -> Known<&'a Path> {
    let unknown = || skip("the node does not report its state directory", "upgrade the node");
    facts.status.as_ref()?.state_directory.as_deref().map(Path::new).ok_or_else(unknown)
}

fn metadata(facts: &Facts<'_>, path: &Path) -> Known<Metadata> {
    facts.system.host.locate(path).metadata().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            fail(format!("{} does not exist", shown(path)), "restore it from a backup")
        }
        _ => skip(format!("{}: {error}", shown(path)), SUDO),
    })
}

const RESTART: &str = "restart the node (systemctl restart dwcp)";
