//! Makes `~` the home of the account that logs in, as with rsync, even if the far end runs through sudo or a wrapper.
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::sync_node::{Access, Login, Pair};

/// Starts a pair whose far end expands `~` as the login shell does.
pub(super) async fn start(context: &Context, login: &Login, access: &Access) -> Result<Pair, CliError> {
    let names_home = access.read.iter().chain(&access.write).any(|path| Path::new(path).starts_with("~"));
    if names_home && login.program.as_ref().is_some_and(may_change_user) {
        match Pair::over_ssh(
            context,
            &Login { passes_home: true, has_fallback: true, ..login.clone() },
            access,
        )
        .await
        {
            // A sudoers rule that lists the arguments refuses this one.
            Err(error) if error.code == Code::NoFarNode && !error.needs_upgrade() => {
                check_own_home(context, login).await?
            }
            started => return started,
        }
    }
    Pair::over_ssh(context, login, access).await
}

/// Whether the remote command is anything but the path of DWCP.
fn may_change_user(command: &OsString) -> bool {
    let is_dwcp = ["dwcp", "dwcp-remote"].iter().any(|name| Path::new(command).ends_with(name));
    !is_dwcp || command.as_bytes().iter().any(u8::is_ascii_whitespace)
}

/// Requires that the far end's own `~` is its working directory, which sudo and doas keep from the login.
async fn check_own_home(context: &Context, login: &Login) -> Result<(), CliError> {
    let access = Access { read: vec!["~/".into(), "./".into()], ..Access::default() };
    let pair = Pair::over_ssh(context, login, &access).await?;
    let is_same = matches!(pair.read_paths(), [home, here] if home.as_path() == here.as_path());
    pair.close().await;
    if is_same {
        return Ok(());
    }
    Err(CliError::usage("the far end may take ~ for another account's home, so nothing was transferred")
        .with_hint("write an absolute path or ~USER, or allow the argument --home in the sudoers rule"))
}
