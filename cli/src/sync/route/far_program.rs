//! Chooses the program that the remote shell runs, and limits the time of the login.
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::time::Duration;

use super::far_home;
use super::install::{self, Record};
use super::places::Host;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;
use crate::rsync_options::{Opt, Settings, without_fake_super};
use crate::signals::Interrupts;
use crate::sync_node::{Access, Login, Pair};

/// How the options say that `host` is reached.
pub(super) fn login(settings: &Settings, host: Host) -> Login {
    let families = [(Opt::Ipv4, "-4"), (Opt::Ipv6, "-6")];
    Login {
        user: host.user,
        host: host.name,
        shell: settings.value(Opt::Shell).map(OsString::from),
        family: families.into_iter().find_map(|(switch, option)| settings.has(switch).then_some(option)),
        has_fallback: settings.has(Opt::RsyncFallback),
        changes_user: settings.has(Opt::CopyAs),
        ..Login::default()
    }
}

/// Starts a pair of temporary nodes whose far end is on `host`.
pub(super) async fn start(
    context: &Context,
    settings: &Settings,
    host: Host,
    access: &Access,
) -> Result<Pair, CliError> {
    let login = login(settings, host);
    // The default action of a signal would leave no error in the log.
    let mut interrupts = Interrupts::new()?;
    tokio::select! {
        started = try_programs(context, settings, login, access) => started,
        code = interrupts.next() => Err(CliError::new(code, "")),
    }
}

async fn try_programs(
    context: &Context,
    settings: &Settings,
    mut login: Login,
    access: &Access,
) -> Result<Pair, CliError> {
    let record = Record::of(&login);
    let mut installed = record.read();
    if settings.has(Opt::InstallRemote) {
        let path = install::run(context, &login).await?;
        record.write(context, &path);
        installed = Some(path);
    }
    let mut failure = None;
    for program in candidates(settings, installed.as_deref()) {
        login.program = Some(program);
        match within_timeout(context, &login, far_home::start(context, &login, access)).await {
            Err(error) if error.code == Code::NoFarProgram => {
                // The cache has been cleaned, or the name stands for another host now.
                if installed.take().is_some() {
                    record.remove();
                }
                failure.get_or_insert(error);
            }
            started => return started,
        }
    }
    Err(failure.unwrap_or_else(|| CliError::general("there is no program to run at the far end")))
}

/// The remote commands, in the order in which they are tried. Each attempt is a login.
fn candidates(settings: &Settings, installed: Option<&OsStr>) -> Vec<OsString> {
    if let Some(program) = settings.value(Opt::Program) {
        return vec![program.to_owned()];
    }
    let rsync_path = &without_fake_super(settings.value(Opt::RsyncPath).unwrap_or("rsync".as_ref()));
    let with = |program: &OsStr| replace_rsync(rsync_path, program);
    let mut commands: Vec<OsString> = installed.into_iter().chain([OsStr::new("dwcp")]).map(with).collect();
    // Unless rsync takes over, the command fails otherwise, so these less likely places cost nothing.
    if !settings.has(Opt::RsyncFallback) {
        // The path may lead to a link to dwcp, and another client may have filled the cache.
        commands.extend(rsync_path.as_bytes().contains(&b'/').then(|| rsync_path.to_owned()));
        commands.extend(installed.is_none().then(|| with(install::CACHED.as_ref())));
    }
    commands.dedup();
    commands
}

/// Replaces the last word of `--rsync-path` that is `rsync` or ends with `/rsync`. An earlier one may be a user's name,
/// as in `sudo -u rsync rsync`.
fn replace_rsync(command: &OsStr, program: &OsStr) -> OsString {
    let is_separator = |byte: &u8| b" \t\n;&|".contains(byte);
    let command = command.as_bytes();
    let mut end = command.len();
    for word in command.rsplit(is_separator) {
        let start = end - word.len();
        if word == b"rsync" || word.ends_with(b"/rsync") {
            return OsString::from_vec([&command[..start], program.as_bytes(), &command[end..]].concat());
        }
        end = start.saturating_sub(1);
    }
    OsString::from_vec(command.to_vec())
}

/// Applies `--timeout` to a step that ends when the far end has answered.
pub(super) async fn within_timeout<T>(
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_program_in_a_wrapped_command_is_replaced() {
        for (command, expected) in [
            ("/usr/bin/rsync", "dwcp"),
            ("sudo -u rsync rsync", "sudo -u rsync dwcp"),
            ("mkdir -p /srv/rsync&&nice rsync ", "mkdir -p /srv/rsync&&nice dwcp "),
            ("/opt/rsync/wrapper", "/opt/rsync/wrapper"),
        ] {
            assert_eq!(replace_rsync(command.as_ref(), "dwcp".as_ref()), expected);
        }
    }
}
