//! Child processes that cannot outlive their owner, and facts about any process from `/proc`.
use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result};
pub use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::wait::{TIMEOUT, or_panic, try_until};

/// A child that is killed with its descendants on drop.
#[derive(Debug)]
pub struct Process {
    program: String,
    child: Child,
}

impl Process {
    /// Starts a command.
    pub fn spawn(command: &mut Command) -> Result<Self> {
        let program = command.get_program().display().to_string();
        let child = command.spawn().with_context(|| format!("cannot start {program}"))?;
        Ok(Self { program, child })
    }

    /// Sends SIGTERM, and waits until the process exits.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        if self.child.try_wait()?.is_none() {
            send(self.child.id(), Signal::SIGTERM)?;
            // A stopped process would not handle the first signal.
            send(self.child.id(), Signal::SIGCONT)?;
        }
        self.exit_status()
    }

    /// Sends SIGKILL to the process and its descendants, and waits until they have released their ports and locks.
    pub fn kill(&mut self) {
        // The ID of a reaped child may belong to another process by now.
        if !matches!(self.child.try_wait(), Ok(None)) {
            return;
        }
        let family = kill_family(self.child.id());
        let have_exited = || !family.iter().any(|&pid| is_running(pid));
        match try_until(&format!("{} has died", self.program), have_exited) {
            Ok(()) => drop(self.child.wait()),
            // This may run during a panic, in which a second one would abort all tests.
            Err(error) => eprintln!("{error}"),
        }
    }

    /// [`Child::wait`] with a timeout.
    pub fn exit_status(&mut self) -> Result<ExitStatus> {
        Ok(try_until(&format!("{} exits", self.program), || self.child.try_wait().transpose())??)
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.child
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.child
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// [`Command::output`] and [`Child::wait_with_output`] with a timeout.
pub trait OutputInTime {
    /// Waits until the process has exited and its pipes are closed. On timeout, this kills it and panics.
    #[track_caller]
    fn output_in_time(self) -> Output;
}

impl OutputInTime for &mut Command {
    fn output_in_time(self) -> Output {
        let child = self.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        or_panic(child.with_context(|| format!("cannot start {self:?}"))).output_in_time()
    }
}

impl OutputInTime for Child {
    fn output_in_time(self) -> Output {
        let pid = self.id();
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || sender.send(self.wait_with_output()));
        let Ok(output) = receiver.recv_timeout(TIMEOUT) else {
            kill_family(pid);
            // The output is lost if a process that has left the family still holds a pipe.
            let output = receiver.recv_timeout(Duration::from_secs(5));
            panic!("timed out after {TIMEOUT:?} waiting until the command exits: {output:?}");
        };
        output.unwrap()
    }
}

/// Sends a signal to a process that must exist.
#[track_caller]
pub fn signal(pid: u32, signal: Signal) {
    or_panic(send(pid, signal));
}

/// Sends SIGKILL to a process that must exist.
#[track_caller]
pub fn kill(pid: u32) {
    signal(pid, Signal::SIGKILL);
}

/// Like [`signal`], but a missing process is an error.
pub fn send(pid: u32, signal: Signal) -> Result<()> {
    nix::sys::signal::kill(Pid::from_raw(pid.cast_signed()), signal)
        .with_context(|| format!("cannot send {signal} to process {pid}"))
}

/// Sends SIGKILL to a process and its descendants, and returns their IDs.
pub fn kill_family(root: u32) -> Vec<u32> {
    let family = family(root);
    // A descendant may have exited in the meantime.
    family.iter().for_each(|&pid| drop(send(pid, Signal::SIGKILL)));
    family
}

/// `root` and its descendants, each parent before its children.
pub fn family(root: u32) -> Vec<u32> {
    let mut family = vec![root];
    let mut next = 0;
    while let Some(&pid) = family.get(next) {
        family.extend(children(pid));
        next += 1;
    }
    family
}

/// The children of all threads of a process.
pub fn children(pid: u32) -> Vec<u32> {
    let read = |thread| fs::read_to_string(format!("/proc/{pid}/task/{thread}/children")).ok();
    let lists: String = threads(pid).into_iter().filter_map(read).collect();
    lists.split_whitespace().filter_map(|child| child.parse().ok()).collect()
}

/// The IDs of a process's threads.
pub fn threads(pid: u32) -> Vec<u32> {
    let entries = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Whether the process has a thread that has not exited. The main thread becomes a zombie before the others exit.
pub fn is_running(pid: u32) -> bool {
    let is_alive = stat_field(pid, STATE_FIELD).is_some_and(|state| state != "Z" && state != "X");
    is_alive || threads(pid).len() > 1
}

/// A field of `/proc/PID/stat` by its number in proc_pid_stat(5). Only fields after the name are supported.
pub fn stat_field(pid: u32, number: usize) -> Option<String> {
    field_of(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?, number)
}

/// The start time in ticks since boot, which together with the PID identifies a process. `None` if it does not exist.
pub fn start_ticks(pid: u32) -> Option<u64> {
    stat_field(pid, 22)?.parse().ok()
}

/// CPU time of all its threads in seconds, or 0 if it does not exist.
pub fn cpu_s(pid: u32) -> f64 {
    let ticks = |number| stat_field(pid, number).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    // USER_HZ is 100 on every architecture that this runs on.
    (ticks(14) + ticks(15)) as f64 / 100.0
}

fn field_of(line: &str, number: usize) -> Option<String> {
    // The name may contain spaces and parentheses.
    let (_, fields) = line.rsplit_once(") ")?;
    fields.split_ascii_whitespace().nth(number.checked_sub(STATE_FIELD)?).map(str::to_owned)
}

/// Cargo's output directory for the profile of this program, such as `target/debug`.
pub fn build_directory() -> PathBuf {
    let mut directory = std::env::current_exe().unwrap_or_default();
    directory.pop();
    // Test binaries are one level further down than the programs.
    if directory.ends_with("deps") {
        directory.pop();
    }
    directory
}

const STATE_FIELD: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::until;

    #[test]
    fn our_own_process_is_found() {
        let pid = std::process::id();
        assert!(start_ticks(pid).unwrap() > 0);

        assert!(cpu_s(pid) < 3600.0);
        assert_eq!(start_ticks(u32::MAX), None);
    }

    #[test]
    fn fields_are_found_behind_any_name() {
        assert_eq!(field_of("7 (a) b (c)) S 3 7 7 0", 4).as_deref(), Some("3"));
        assert_eq!(field_of("7", 4), None);
    }

    #[test]
    fn dropping_a_process_kills_its_descendants() {
        let shell = Process::spawn(Command::new("sh").args(["-c", "sleep 600 & wait"])).unwrap();
        let pids = until("the shell has a child", || Some(family(shell.id())).filter(|pids| pids.len() == 2));
        assert_eq!(pids[0], shell.id());
        assert!(pids.iter().all(|&pid| is_running(pid)));
        drop(shell);
        assert!(!pids.iter().any(|&pid| is_running(pid)));
    }
}
