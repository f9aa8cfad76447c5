//! Cleans up after the demo, however it exits. A second process runs in its own process group, which Ctrl-C does not
//! reach, and is sent the list of created resources over a pipe. When the pipe closes, it removes them. An interrupt,
//! `kill -9` or a panic therefore leaves nothing behind, and no signal handler is needed.
use std::fs::{self, Permissions};
use std::io::{BufRead as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use dwcp_testkit::Wait;
use dwcp_testkit::process::{self, Signal, send};

use crate::shell;

/// The demo's handle to the cleanup process.
pub(super) struct Janitor {
    child: Child,
    orders: Option<ChildStdin>,
}

impl Janitor {
    /// Starts the cleanup process.
    ///
    /// # Errors
    /// It cannot be started.
    pub(super) fn start() -> Result<Self> {
        let program = shell::own_path().context("find the program itself")?;
        let mut command = Command::new(program);
        command.args(["demo", ARGUMENT]).process_group(0).stdin(Stdio::piped());
        let mut child = command.spawn().context("start the cleanup process")?;
        let orders = child.stdin.take();
        Ok(Self { child, orders })
    }

    /// Registers a process to terminate.
    ///
    /// # Errors
    /// The cleanup process has exited.
    pub(super) fn process(&mut self, pid: u32) -> Result<()> {
        let start = process::start_ticks(pid).unwrap_or(0);
        self.order(&format!("process {pid} {start}"))
    }

    /// Registers a network namespace to delete. Call it before creating the namespace.
    ///
    /// # Errors
    /// The cleanup process has exited.
    pub(super) fn namespace(&mut self, name: &str) -> Result<()> {
        self.order(&format!("namespace {name}"))
    }

    /// Registers a directory to remove recursively. Call it before creating the directory.
    ///
    /// # Errors
    /// The cleanup process has exited.
    pub(super) fn directory(&mut self, path: &Path) -> Result<()> {
        self.order(&format!("directory {}", path.display()))
    }

    /// Cancels the cleanup.
    ///
    /// # Errors
    /// The cleanup process has exited.
    pub(super) fn keep(&mut self) -> Result<()> {
        self.order("keep")
    }

    /// Starts the cleanup and waits for it.
    ///
    /// # Errors
    /// Something could not be removed; the cleanup process has printed what.
    pub(super) fn finish(mut self) -> Result<()> {
        self.order("finish")?;
        drop(self.orders.take());
        let status = self.child.wait().context("wait for the cleanup process")?;
        if !status.success() {
            bail!("not everything could be cleaned up");
        }
        Ok(())
    }

    fn order(&mut self, order: &str) -> Result<()> {
        let Some(orders) = &mut self.orders else { bail!("the cleanup has already finished") };
        writeln!(orders, "{order}").context("write to the cleanup process")
    }
}

/// The hidden argument that runs this program as the cleanup process.
pub(super) const ARGUMENT: &str = "--janitor";

/// The main function of the cleanup process. Returns whether everything was removed.
pub(super) fn serve() -> bool {
    let mut orders = Cleanup::default();
    for line in std::io::stdin().lock().lines().map_while(Result::ok) {
        orders.note(&line);
    }
    if orders.keep {
        return true;
    }
    if !orders.finish {
        report("demo: interrupted; cleaning up");
    }
    let errors = orders.run();
    for error in &errors {
        report(&format!("demo: not cleaned up: {error}"));
    }
    errors.is_empty()
}

#[derive(Debug, Default)]
struct Cleanup {
    processes: Vec<(u32, u64)>,
    namespaces: Vec<String>,
    directories: Vec<PathBuf>,
    keep: bool,
    finish: bool,
}

impl Cleanup {
    fn note(&mut self, line: &str) {
        let (kind, rest) = line.split_once(' ').unwrap_or((line, ""));
        match kind {
            "process" => {
                let numbers = rest
                    .split_once(' ')
                    .and_then(|(pid, start)| Some((pid.parse().ok()?, start.parse().ok()?)));
                self.processes.extend(numbers);
            }
            "namespace" => self.namespaces.push(rest.to_owned()),
            "directory" => self.directories.push(PathBuf::from(rest)),
            "keep" => self.keep = true,
            "finish" => self.finish = true,
            _ => {}
        }
    }

    fn run(&self) -> Vec<String> {
        let mut errors = Vec::new();
        self.signal_all(Signal::SIGTERM);
        if !self.wait_for_all(TERM_MAX) {
            self.signal_all(Signal::SIGKILL);
            if !self.wait_for_all(KILL_MAX) {
                errors.push("a process did not exit".to_owned());
            }
        }
        for name in &self.namespaces {
            let known = Path::new("/run/netns").join(name).exists();
            if known
                && let Err(error) = shell::run_quietly(Command::new("ip").args(["netns", "delete", name]))
            {
                errors.push(error.to_string());
            }
        }
        for directory in &self.directories {
            if let Err(error) = remove(directory) {
                errors.push(format!("{}: {error}", directory.display()));
            }
        }
        errors
    }

    fn signal_all(&self, signal: Signal) {
        for &(pid, start) in self.processes.iter().filter(|(pid, start)| is_running(*pid, *start)) {
            debug_assert!(start > 0, "a process that lives has started");
            // A failure means that the process has already exited.
            drop(send(pid, signal));
        }
    }

    fn wait_for_all(&self, limit: Duration) -> bool {
        let have_exited = || !self.processes.iter().any(|(pid, start)| is_running(*pid, *start));
        Wait::up_to(limit).try_until("the processes have exited", have_exited).is_ok()
    }
}

/// Whether the process is still running and its PID has not been reused.
fn is_running(pid: u32, start: u64) -> bool {
    process::start_ticks(pid) == Some(start) && process::is_running(pid)
}

/// Removes a tree, making read-only directories writable if necessary.
fn remove(directory: &Path) -> std::io::Result<()> {
    if fs::remove_dir_all(directory).is_ok() || !directory.exists() {
        return Ok(());
    }
    make_writable(directory)?;
    fs::remove_dir_all(directory)
}

fn make_writable(directory: &Path) -> std::io::Result<()> {
    fs::set_permissions(directory, Permissions::from_mode(0o700))?;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            make_writable(&entry.path())?;
        }
    }
    Ok(())
}

fn report(text: &str) {
    // The terminal may be gone.
    writeln!(std::io::stderr(), "{text}").unwrap_or_default();
}

/// `dwcp server` gives each daemon 10 s to stop.
const TERM_MAX: Duration = Duration::from_secs(22);
const KILL_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_lines_are_parsed_and_others_ignored() {
        let mut orders = Cleanup::default();
        for line in ["process 12 34", "process x y", "namespace a", "directory /a b", "finish", "", "dance"] {
            orders.note(line);
        }
        assert_eq!(orders.processes, [(12, 34)]);
        assert_eq!(orders.directories, [PathBuf::from("/a b")]);
        assert!(orders.finish && !orders.keep);
    }

    #[test]
    fn everything_registered_is_removed() {
        let directory = std::env::temp_dir().join(format!("dwcp-demo-test-{}", std::process::id()));
        fs::create_dir_all(directory.join("a")).unwrap();
        fs::set_permissions(directory.join("a"), Permissions::from_mode(0o500)).unwrap();
        let mut child = Command::new("sleep").arg("60").stdin(Stdio::null()).spawn().unwrap();
        let start = process::start_ticks(child.id()).unwrap();
        let orders = Cleanup {
            processes: vec![(child.id(), start)],
            directories: vec![directory.clone()],
            ..Cleanup::default()
        };
        assert!(orders.run().is_empty());
        assert!(!directory.exists() && !child.wait().unwrap().success());
    }
}
