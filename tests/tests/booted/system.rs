//! Commands and queries for the system under test.
use std::{
    fs,
    io::{Read as _, Write as _},
    os::unix::{fs::MetadataExt, net::UnixStream},
    path::Path,
    process::Command,
    time::Duration,
};

use dwcp_testkit::Wait;

/// The timeout is long, because the machine is emulated and may share its CPUs.
pub(crate) const WAIT: Wait = Wait::up_to(Duration::from_secs(240));
/// Directories to search for leftover files, each with a depth limit because the emulated machine reads slowly.
const SEARCH_ROOTS: [(&str, usize); 11] = [
    ("/etc", 3),
    ("/run", 2),
    ("/sys/fs/bpf", 2),
    ("/usr/bin", 1),
    ("/usr/lib", 1),
    ("/usr/lib/systemd/system", 2),
    ("/usr/lib/sysusers.d", 1),
    ("/usr/lib/tmpfiles.d", 1),
    ("/usr/libexec", 1),
    ("/var/lib", 1),
    ("/var/log", 1),
];
pub(crate) const DATABASE: &str = "/run/dpkg-of-the-test";

/// Runs a command, asserts that it succeeds, and returns its output.
pub(crate) fn run(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let log = Command::new("journalctl").args(["--no-pager", "--lines=60", "--output=cat"]).output();
        let log = log.map(|log| String::from_utf8_lossy(&log.stdout).into_owned()).unwrap_or_default();
        panic!("{program} {arguments:?}: {}: {text}{errors}\n{log}", output.status);
    }
    text
}

/// Runs dpkg with a separate database. The system's database has a thousand packages and slow triggers, and is on a
/// slow file system here. With the separate database, dpkg does not see this package's dependencies.
pub(crate) fn dpkg(arguments: &[&str]) -> String {
    for directory in ["info", "updates", "triggers"] {
        fs::create_dir_all(Path::new(DATABASE).join(directory)).unwrap();
    }
    fs::OpenOptions::new().append(true).create(true).open(Path::new(DATABASE).join("status")).unwrap();
    let database = format!("--admindir={DATABASE}");
    run("dpkg", &[&[database.as_str(), "--force-depends,unsafe-io"], arguments].concat())
}

/// Runs the installed `dwcp`.
pub(crate) fn dwcp(arguments: &[&str]) -> String {
    let socket = ["--socket", "/run/dwcp/control.sock"];
    run("/usr/bin/dwcp", &[&socket[..], arguments].concat())
}

/// Control's response to `/ready`, without a timeout or a retry.
pub(crate) fn ready() -> String {
    let mut socket = UnixStream::connect("/run/dwcp/control.sock").unwrap();
    socket.write_all(b"GET /ready HTTP/1.0\r\nhost: localhost\r\n\r\n").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}

/// Reads the journal, after waiting for journald to store all earlier messages.
pub(crate) fn journal(options: &[&str]) -> String {
    run("journalctl", &["--sync"]);
    run("journalctl", &[&["--no-pager", "--output=cat"][..], options].concat())
}

/// A property of a unit.
pub(crate) fn show(unit: &str, property: &str) -> String {
    run("systemctl", &["show", "--value", "--property", property, unit]).trim().to_owned()
}

/// The unit's main PID, or 0 if it has none.
pub(crate) fn main_pid(unit: &str) -> u32 {
    show(unit, "MainPID").parse().unwrap()
}

pub(crate) fn signal(pid: u32, name: &str) {
    run("kill", &["-s", name, &pid.to_string()]);
}

/// User and group of a file, by name.
pub(crate) fn owner(path: &str) -> String {
    run("stat", &["--format=%U:%G", path]).trim().to_owned()
}

/// The user that a process runs as, and its effective capabilities as a bit set (proc_pid_status(5)).
pub(crate) fn capabilities(pid: u32) -> (String, u64) {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap();
    let user = fs::metadata(format!("/proc/{pid}")).unwrap().uid();
    let user = run("id", &["--name", "--user", &user.to_string()]).trim().to_owned();
    (user, u64::from_str_radix(line.trim(), 16).unwrap())
}

/// The number of eBPF pins below a directory.
pub(crate) fn pins(directory: &str) -> usize {
    let Ok(entries) = fs::read_dir(directory) else { return 0 };
    let count = |path: &Path| if path.is_dir() { pins(path.to_str().unwrap()) } else { 1 };
    entries.map(|entry| count(&entry.unwrap().path())).sum()
}

/// All paths with `dwcp` in their name, in the directories where a package may leave files.
pub(crate) fn leftovers() -> Vec<String> {
    let mut found = Vec::new();
    for (root, depth) in SEARCH_ROOTS {
        search(Path::new(root), depth, &mut found);
    }
    // The records of dpkg and systemd do not belong to the package.
    found.retain(|path| !path.starts_with("/var/lib/dpkg") && !path.starts_with("/var/lib/systemd"));
    found.sort();
    found
}

fn search(directory: &Path, depth: usize, found: &mut Vec<String>) {
    let Ok(entries) = fs::read_dir(directory) else { return };
    for entry in entries.flatten() {
        let path = entry.path();
        let is_named = entry.file_name().to_string_lossy().contains("dwcp");
        if is_named {
            found.push(path.display().to_string());
        } else if depth > 1 && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            search(&path, depth - 1, found);
        }
    }
}
