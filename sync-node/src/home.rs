//! Finds the directory that `~` means at the far end: the home of the account that has logged in. sudo and doas give
//! this process another account's `$HOME`, so the command lets the login shell expand a `~` in an argument.
use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use nix::unistd::User;

/// The option whose value is the login's home directory. It follows all other arguments of the far end.
pub const HOME_OPTION: &str = "--home";

/// Returns the home directory, and the arguments without [`HOME_OPTION`].
pub(crate) fn parse(arguments: &[OsString]) -> (Option<PathBuf>, &[OsString]) {
    let (given, rest) = match arguments {
        [rest @ .., option, home] if option == HOME_OPTION => (Some(PathBuf::from(home)), rest),
        _ => (None, arguments),
    };
    // A remote shell such as `docker exec` expands nothing.
    (given.filter(|home| home.is_absolute()).or_else(of_invoking_user).or_else(env::home_dir), rest)
}

/// The home of the account that has run sudo or doas, for a forced command or an older client. The variables may be
/// inherited from an unrelated session, so they count only if this process has started in that directory.
fn of_invoking_user() -> Option<PathBuf> {
    let here = env::current_dir().ok()?;
    let home_of = |variable| Some(User::from_name(&env::var(variable).ok()?).ok()??.dir);
    let is_here = |home: &Path| home.canonicalize().is_ok_and(|real| real == here);
    ["SUDO_USER", "DOAS_USER"].into_iter().filter_map(home_of).find(|home| is_here(home))
}
