//! The helper process through which the supervisor starts a daemon. It asks the kernel to kill this process when its
//! parent dies, then executes the daemon. The setting survives `execve` (prctl(2), PR_SET_PDEATHSIG), unless the
//! daemon's binary has file capabilities or set-id bits. Such a binary should be run by a service manager.
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::unistd::getppid;

use crate::arguments::Child;
use crate::context::Context;
use crate::exit::{CliError, Code};

/// Returns only if it failed. Standard error is the node's log, so the failure is written as a log line.
pub(crate) fn run_child(context: &Context, arguments: &Child) -> Result<Code, CliError> {
    execute(arguments).map_err(|failure| super::log::report(context, failure))
}

fn execute(arguments: &Child) -> Result<Code, CliError> {
    // SIGKILL, because an orphaned daemon would hold the ports that its successor needs. Both daemons are crash-safe.
    set_pdeathsig(Signal::SIGKILL)
        .map_err(|error| CliError::general(format!("cannot bind this process to its parent: {error}")))?;
    // The parent may have died before the prctl call.
    if getppid().as_raw() != arguments.parent {
        return Err(CliError::general("the supervisor is gone"));
    }
    let Some((program, rest)) = arguments.command.split_first() else {
        return Err(CliError::usage("no program to execute"));
    };
    let mut command = Command::new(program);
    if std::env::var_os("LISTEN_FDS").is_some() {
        // Only this process knows its PID, which it keeps across exec (sd_listen_fds(3)).
        command.env("LISTEN_PID", std::process::id().to_string());
    }
    let error = command.args(rest).exec();
    Err(CliError::general(format!("cannot start {}: {error}", program.to_string_lossy())))
}
