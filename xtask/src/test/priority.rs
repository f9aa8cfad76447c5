//! CPU priority for work that runs in the background, so that tests with timeouts do not wait for it.
use std::{ffi::OsStr, process::Command};

use dwcp_testkit::process::family;

use crate::shell;

/// The CPU priority of a process and its descendants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Priority {
    Normal,
    /// `SCHED_IDLE` for root. An unprivileged process cannot switch back from that policy (sched(7)), so other users
    /// get a nice value instead.
    Idle,
}

impl Priority {
    /// A command that runs `program` at this priority.
    pub(super) fn command(self, program: impl AsRef<OsStr>) -> Command {
        if self == Self::Normal {
            return shell::command(program);
        }
        let wrapper = if shell::is_root() { ["chrt", "--idle", "0"] } else { ["nice", "-n", "5"] };
        let mut command = shell::command(wrapper[0]);
        command.args(&wrapper[1..]).arg(program);
        command
    }
}

/// The same command with the lowest priority of the normal policy. It yields to tests, but precedes idle work.
pub(super) fn with_lowest_nice(inner: &Command) -> Command {
    let mut command = shell::command("nice");
    command.args(["-n", "19"]).arg(inner.get_program()).args(inner.get_args());
    command.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command
}

/// Returns a process and its descendants to the normal scheduling policy.
pub(super) fn restore(root: u32) {
    for pid in family(root) {
        let mut chrt = Command::new("chrt");
        // Fails harmlessly if the process has exited meanwhile.
        drop(chrt.args(["--all-tasks", "--other", "--pid", "0", &pid.to_string()]).output());
    }
}
