//! Tests `dwcp server` with shell scripts as daemons: start, restart, stop, and cleanup after the supervisor dies.
use std::io::{BufRead, BufReader, Lines, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, ChildStderr, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support;

/// A copy of the command with fake daemons next to it, as in an installation.
struct Installation {
    directory: tempfile::TempDir,
}

impl Installation {
    fn new(dataplane: &str, control: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        support::place_command(&directory.path().join("dwcp"));
        for (name, script) in [("dwcp-dataplane", dataplane), ("dwcp-control", control)] {
            let path = directory.path().join(name);
            std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
            std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
        }
        Self { directory }
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn start(&self) -> Server {
        self.start_with("", &[])
    }

    /// Starts with this configuration file; an empty name means none.
    fn start_with(&self, config: &str, options: &[&str]) -> Server {
        let mut command = Command::new(self.path().join("dwcp"));
        command.arg("server").arg("--state-dir").arg(self.path().join("state"));
        command.arg("--runtime-dir").arg(self.path().join("run")).args(options);
        command.env_clear().env("PATH", "/usr/bin:/bin").env("DWCP_CONFIG", config);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap()).lines();
        Server { child, stderr }
    }
}

struct Server {
    child: Child,
    stderr: Lines<BufReader<ChildStderr>>,
}

impl Server {
    /// Reads the log up to a line that contains `part`.
    fn until(&mut self, part: &str) -> String {
        let mut log = Vec::new();
        for line in self.stderr.by_ref() {
            let line = line.unwrap();
            if line.contains(part) {
                return line;
            }
            log.push(line);
        }
        panic!("it never logged '{part}': {log:?}");
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(i32::try_from(self.child.id()).unwrap()), signal).unwrap();
    }

    /// The exit code and the rest of the log. The pipes close when the last process that holds them exits.
    fn end(mut self) -> (Option<i32>, Vec<String>) {
        let log = self.stderr.by_ref().map(Result::unwrap).collect();
        let mut nothing = String::new();
        self.child.stdout.take().unwrap().read_to_string(&mut nothing).unwrap();
        (self.child.wait().unwrap().code(), log)
    }
}

fn parse(line: &str) -> serde_json::Value {
    serde_json::from_str(line).expect(line)
}

fn pid_of(line: &str) -> Pid {
    Pid::from_raw(i32::try_from(parse(line)["pid"].as_i64().unwrap()).unwrap())
}

const LIVES: &str = "exec sleep 1000";

#[test]
fn both_start_and_stop_in_order() {
    for stop in [Signal::SIGTERM, Signal::SIGINT] {
        let installation = Installation::new(LIVES, LIVES);
        let mut server = installation.start();
        server.until("started dwcp-dataplane");
        server.until("started dwcp-control");
        server.signal(stop);
        let (code, log) = server.end();
        assert_eq!(code, Some(0));
        let ends: Vec<&String> = log.iter().filter(|line| line.contains("ended")).collect();
        assert!(ends[0].contains("dwcp-control") && ends[1].contains("dwcp-dataplane"), "{log:?}");
        assert!(installation.path().join("state").is_dir() && installation.path().join("run").is_dir());
    }
}

#[test]
fn a_daemon_that_dies_is_restarted() {
    let installation = Installation::new(LIVES, LIVES);
    // The log is written even with --json.
    let mut server = installation.start_with("", &["--json"]);
    server.until("started dwcp-dataplane");
    let control = pid_of(&server.until("started dwcp-control"));
    // If the signal arrives before the exec, it kills the helper process, with the same result.
    kill(control, Signal::SIGKILL).unwrap();
    let line = server.until("dwcp-control was ended by signal 9");
    assert!(line.contains("unless it was sent deliberately, memory ran out"), "{line}");
    assert_eq!(parse(&line)["level"], "error");
    server.until("starting dwcp-control again in 1 s");
    assert_ne!(pid_of(&server.until("started dwcp-control")), control);
    server.signal(Signal::SIGTERM);
    assert_eq!(server.end().0, Some(0));
}

#[test]
fn the_daemons_get_their_arguments() {
    let script = "echo \"$0 $*\" >&2; exec sleep 1000";
    let installation = Installation::new(script, script);
    let mut server = installation.start();
    let path = installation.path().display();
    let line = server.until("export DWCP_RUNTIME_DIR=");
    assert!(parse(&line)["message"].as_str().unwrap().ends_with(&format!("={path}/run")), "{line}");
    let line = server.until("--state-dir");
    assert!(line.contains(&format!("--state-dir {path}/state --runtime-dir {path}/run")), "{line}");
    server.signal(Signal::SIGTERM);
    assert_eq!(server.end().0, Some(0));
}

#[test]
fn daemons_die_with_a_killed_supervisor() {
    let script = "echo lives >&2; exec sleep 1000";
    let installation = Installation::new(script, script);
    let mut server = installation.start();
    server.until("lives");
    server.until("lives");
    server.signal(Signal::SIGKILL);
    // Returns only once no process holds the pipes.
    assert_eq!(server.end().0, None);
}

#[test]
fn a_daemon_that_rejects_the_configuration_stops_the_node() {
    let installation = Installation::new(LIVES, "exit 78");
    let (code, log) = installation.start().end();
    assert_eq!(code, Some(78), "{log:?}");
    assert!(log.iter().any(|line| line.contains("dwcp-control refuses the configuration")), "{log:?}");
}

/// Control may have a last good configuration, so it decides, not the supervisor.
#[test]
fn a_wrong_file_stops_only_a_node_that_never_ran() {
    let installation = Installation::new(LIVES, "exit 78");
    let file = installation.path().join("wrong.yaml");
    std::fs::write(&file, "mod: internet\n").unwrap();
    let start = || installation.start_with(file.to_str().unwrap(), &[]).end();
    let (code, log) = start();
    assert!(code == Some(78) && log.iter().any(|line| line.contains("did you mean")), "{log:?}");
    assert!(!log.iter().any(|line| line.contains("started")), "{log:?}");
    std::fs::create_dir_all(installation.path().join("state")).unwrap();
    std::fs::write(installation.path().join("state/last-good.yaml"), "").unwrap();
    let (code, log) = start();
    assert!(code == Some(78) && log.iter().any(|line| line.contains("started dwcp-control")), "{log:?}");
}

#[test]
fn a_missing_binary_is_reported() {
    let installation = Installation::new(LIVES, LIVES);
    std::fs::remove_file(installation.path().join("dwcp-control")).unwrap();
    let (code, log) = installation.start().end();
    assert_eq!(code, Some(1));
    let last = parse(log.last().unwrap());
    assert!(last["message"].as_str().unwrap().contains("cannot find dwcp-control"), "{log:?}");
    assert!(last["level"] == "error" && last["component"] == "supervisor", "{last}");
}

#[test]
fn other_names_are_the_server() {
    let installation = Installation::new(LIVES, LIVES);
    for name in ["dwcp-manager", "dwcp-api-server"] {
        let link = installation.path().join(name);
        std::os::unix::fs::symlink("dwcp", &link).unwrap();
        let ran = support::Ran::of(Command::new(&link).arg("--help").env_clear());
        assert!(ran.stdout.contains("--state-dir"), "{}", ran.stdout);
    }
}

#[test]
fn a_second_server_leaves_the_first_one_alone() {
    let installation = Installation::new(LIVES, LIVES);
    let mut first = installation.start();
    first.until("started dwcp-control");
    let (code, log) = installation.start().end();
    assert_eq!(code, Some(5), "{log:?}");
    assert!(log.iter().any(|line| line.contains("already") && line.contains("run")), "{log:?}");
    first.signal(Signal::SIGTERM);
    assert_eq!(first.end().0, Some(0));
}
