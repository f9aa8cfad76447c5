//! Tries the commands that may start the far end, and limits the time of each login.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use dwcp_rsync::SshPlan;

use super::far_home;
use super::install::{self, Record};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;
use crate::signals::Interrupts;
use crate::sync_node::{Access, Login, Pair};

/// The login of a plan, without a program yet.
pub(crate) fn login(ssh: &SshPlan) -> Login {
    Login {
        user: ssh.host.user.clone(),
        host: ssh.host.name.clone(),
        shell: ssh.shell.clone(),
        family: ssh.family,
        has_fallback: ssh.has_fallback,
        changes_user: ssh.changes_user,
        ..Login::default()
    }
}

/// Starts a pair of temporary nodes whose far end is on another host.
pub(crate) async fn start(context: &Context, ssh: &SshPlan, access: &Access) -> Result<Pair, CliError> {
    // The default action of a signal would leave no error in the log.
    let mut interrupts = Interrupts::new()?;
    tokio::select! {
        started = try_programs(context, ssh, access) => started,
        code = interrupts.next() => Err(CliError::new(code, "")),
    }
}

async fn try_programs(context: &Context, ssh: &SshPlan, access: &Access) -> Result<Pair, CliError> {
    let mut login = login(ssh);
    let record = Record::of(&login);
    let mut installed = record.read();
    if ssh.installs_program {
        let path = install::run(context, &login).await?;
        record.write(context, &path);
        installed = Some(path);
    }
    let mut failure: Option<CliError> = None;
    let programs = ssh.commands(installed.as_deref(), install::CACHED.as_ref());
    login.has_other_programs = programs.len() > 1;
    for program in programs {
        let is_installed_copy = installed.as_deref().is_some_and(|path| runs(&program, path))
            || runs(&program, install::CACHED.as_ref());
        login.program = Some(program);
        let mut result = log_in(context, &login, access).await;
        // All clients of an account share the copy, so it is replaced only if this client cannot use it.
        if is_installed_copy
            && let Err(outdated) = &mut result
            && outdated.needs_upgrade()
        {
            match install::run(context, &login).await {
                Ok(path) => {
                    record.write(context, &path);
                    result = log_in(context, &login, access).await;
                }
                // Another program or the installed rsync may still take over.
                Err(error) => outdated.message = format!("{}; {}", outdated.message, error.message),
            }
        }
        let error = match result {
            // The login has worked, and no node has answered. Shells and forced commands differ in how they report that.
            Err(error) if matches!(error.code, Code::NoFarProgram | Code::NoFarNode) => error,
            started => return started,
        };
        // The cache has been cleaned, or the name stands for another host now.
        if installed.take().is_some() && error.code == Code::NoFarProgram {
            record.remove();
        }
        // The failure of a program that exists explains more than the absence of another.
        if failure
            .as_ref()
            .is_none_or(|first| first.code == Code::NoFarProgram && error.code == Code::NoFarNode)
        {
            failure = Some(error);
        }
    }
    Err(failure.unwrap_or_else(|| CliError::general("there is no program to run at the far end")))
}

async fn log_in(context: &Context, login: &Login, access: &Access) -> Result<Pair, CliError> {
    within_timeout(context, login, far_home::start(context, login, access)).await
}

/// Whether a remote command names a program, possibly after a wrapper such as sudo.
fn runs(command: &OsStr, program: &OsStr) -> bool {
    command.as_bytes().windows(program.len()).any(|part| part == program.as_bytes())
}

/// Applies `--timeout` to a step that ends when the far end has answered.
pub(crate) async fn within_timeout<T>(
    context: &Context,
    login: &Login,
    step: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    let timeout = context.timeout_or(Duration::MAX);
    tokio::time::timeout(timeout, step).await.unwrap_or_else(|_| {
        let host = plain(&login.host.to_string_lossy());
        Err(CliError::new(Code::SyncTimeout, format!("the login to {host} has taken more than {timeout:?}"))
            .with_hint("check the connection, or raise --timeout"))
    })
}
