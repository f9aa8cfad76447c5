//! One daemon without the other, for a test that takes the other's place.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::budget::Permits;
use crate::logs::Log;
use crate::node::Host;
use crate::process::Process;
use crate::wait::or_panic;

/// The directory, log and permit of `dwcp-control` or `dwcp-dataplane`. They serve all of its successive processes.
pub struct Daemon {
    program: &'static str,
    home: PathBuf,
    log: Log,
    _permits: Permits,
}

impl Daemon {
    /// Creates `home`, which will hold `log`, `state` and `run`, but starts no process. `name` identifies the log in a
    /// failure's output, and `program` is an absolute path.
    #[track_caller]
    pub fn create(name: &str, program: &'static str, home: &Path) -> Self {
        fs::create_dir_all(home).unwrap();
        let log = or_panic(Log::open(name, &home.join("log")));
        Self { program, home: home.to_owned(), log, _permits: Permits::take(1) }
    }

    /// The command that runs the daemon. A caller may add arguments or variables before it calls [`Self::spawn`].
    pub fn command(&self) -> Command {
        let mut command = Host::default().command(self.program);
        command.arg("--state-dir").arg(self.home.join("state"));
        command.arg("--runtime-dir").arg(self.home.join("run"));
        command
    }

    /// Starts [`Self::command`], or a wrapper that executes it. This does not wait until the daemon is ready.
    #[track_caller]
    pub fn spawn(&self, command: &mut Command) -> Process {
        or_panic(Process::spawn(self.log.capture(command).unwrap()))
    }

    /// The output of all of its processes.
    pub fn log(&self) -> String {
        self.log.text()
    }
}
