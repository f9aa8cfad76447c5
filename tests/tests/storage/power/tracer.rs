//! Runs programs under strace(1), and stops them at a chosen system call. The point thus depends on their progress, and
//! not on the speed of the host.
//!
//! strace writes to a pipe of one page, and pads each line to that size. Once the reader stops, strace blocks within two
//! lines, and so does every thread at its next traced call.
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use dwcp_testkit::process;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use tempfile::TempDir;

/// The number of successful calls on the observed paths, by name.
pub(super) type Counts = BTreeMap<String, u64>;

/// The moment at which a system call has succeeded `count` times.
#[derive(Debug, Clone)]
pub(super) struct Point {
    pub(super) call: String,
    pub(super) count: u64,
}

pub(super) struct Tracer {
    directory: TempDir,
    progress: Arc<Mutex<Progress>>,
    /// Its result keeps the pipe open.
    reader: JoinHandle<File>,
}

#[derive(Default)]
struct Progress {
    counts: Counts,
    stop: Option<Point>,
}

impl Tracer {
    /// Counts the calls on paths that start with `observed`.
    pub(super) fn new(observed: &Path) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let pipe = directory.path().join("trace");
        nix::unistd::mkfifo(&pipe, Mode::S_IRWXU).unwrap();
        let progress = Arc::<Mutex<Progress>>::default();
        let shared = Arc::clone(&progress);
        let observed = observed.display().to_string();
        // The size of a pipe can shrink only while it is empty, so this happens before strace starts.
        let sized = File::options().read(true).write(true).open(&pipe).unwrap();
        fcntl(&sized, FcntlArg::F_SETPIPE_SZ(PAGE_BYTES)).unwrap();
        let pipe = File::open(pipe).unwrap();
        let reader = thread::spawn(move || {
            let mut lines = BufReader::new(&pipe).lines().map(Result::unwrap).peekable();
            // After the first line, strace keeps the pipe open, and its exit must end the loop.
            lines.peek();
            drop(sized);
            for line in lines.filter(|line| line.contains(&observed)) {
                let mut progress = shared.lock().unwrap();
                progress.count(&line);
                if progress.is_at_stop() {
                    break;
                }
            }
            pipe
        });
        Self { directory, progress, reader }
    }

    /// The same command under strace. `skipped_calls` succeed without any effect.
    pub(super) fn wrap(&self, command: &Command, skipped_calls: Option<&str>) -> Command {
        let mut strace = Command::new("strace");
        strace.args(["-f", "--seccomp-bpf", "-qq", "-y", "-z", "-s0", "--signal=none"]);
        strace.arg(format!("-a{PAGE_BYTES}")).arg("-o").arg(self.directory.path().join("trace"));
        strace.arg(format!("--trace=execve,{FLUSHES},{CHANGES}"));
        // A flush in memory is so fast that it would hide a thread that does not wait for it.
        strace.arg(format!("--inject={FLUSHES}:delay_enter=3ms"));
        strace.args(skipped_calls.map(|calls| format!("--inject={calls}:retval=0")));
        strace.arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => strace.env(name, value),
                None => strace.env_remove(name),
            };
        }
        strace
    }

    /// Starts to count from zero.
    pub(super) fn stop_at(&self, stop: Option<Point>) {
        *self.progress.lock().unwrap() = Progress { counts: Counts::new(), stop };
    }

    pub(super) fn is_at_stop(&self) -> bool {
        self.progress.lock().unwrap().is_at_stop()
    }

    /// Kills strace, which has the ID `pid`, and its programs.
    pub(super) fn kill(self, pid: u32) -> Counts {
        let family = process::family(pid);
        // strace is last, because its end would let the others continue. A process may have exited by itself.
        family[1..].iter().chain([&pid]).for_each(|pid| drop(process::send(*pid, Signal::SIGKILL)));
        dwcp_testkit::until("the programs have ended", || {
            !family.iter().any(|pid| process::is_running(*pid))
        });
        dwcp_testkit::until("the trace has ended", || self.reader.is_finished());
        std::mem::take(&mut self.progress.lock().unwrap().counts)
    }
}

impl Progress {
    /// A line has the form `PID NAME(ARGUMENTS) = RESULT`.
    fn count(&mut self, line: &str) {
        let call = line.split_whitespace().nth(1).and_then(|word| word.split_once('('));
        if let Some((name, _)) = call.filter(|(name, _)| *name != "execve") {
            *self.counts.entry(name.to_owned()).or_default() += 1;
        }
    }

    fn is_at_stop(&self) -> bool {
        self.stop.as_ref().is_some_and(|stop| self.counts.get(&stop.call) == Some(&stop.count))
    }
}

pub(super) const FLUSHES: &str = "fsync,fdatasync,syncfs";
const CHANGES: &str = "/^rename,linkat,unlinkat,mkdirat,utimensat,ftruncate,pwrite64,copy_file_range";
const PAGE_BYTES: i32 = 4096;
