//! Checks the directory of a new export as the dataplane sees it, and creates it if the operator wants that.
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dwcp_config::{Access, Config, Export};
use nix::errno::Errno;
use nix::sys::socket::UnixCredentials;

use crate::checks::host::Host;
use crate::checks::{Verdict, exports, shown};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;
use crate::view::DataplaneView;

/// The directory of a new export. If this command has created it, it is removed again unless [`Self::keep`] is called.
pub(super) struct ExportDirectory {
    /// The absolute path.
    pub(super) path: String,
    is_created: bool,
}

/// What to do about a directory that does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IfMissing {
    Create,
    /// Fail with this hint.
    Refuse(&'static str),
    Allow,
}

impl ExportDirectory {
    /// With `--addr`, or through a forwarded socket, the path is on another host and nothing is checked.
    pub(super) fn open(context: &Context, path: &str, if_missing: IfMissing) -> Result<Self, CliError> {
        let path = if context.has_address() { path.to_owned() } else { absolute(path)? };
        let mut directory = Self { path, is_created: false };
        let path = PathBuf::from(&directory.path);
        // The daemon explains why it refuses such a path.
        if !path.is_absolute() {
            return Ok(directory);
        }
        let mut view = DataplaneView::open(context);
        let seen = view.stat(&path);
        match (seen, path.metadata()) {
            (Some(Ok(())), Ok(found)) if !found.is_dir() => {
                let failure = CliError::usage(format!("{} is not a directory", shown(&path)));
                return Err(failure.with_hint("export the directory that contains it"));
            }
            (Some(Err(Errno::ENOENT | Errno::ENOTDIR)), Err(_)) => match if_missing {
                IfMissing::Create => {
                    create(&path, view.credentials())?;
                    directory.is_created = true;
                }
                IfMissing::Refuse(hint) => {
                    return Err(CliError::usage(format!("{} does not exist", shown(&path))).with_hint(hint));
                }
                IfMissing::Allow => {}
            },
            // A stopped node is reported by the request that follows.
            (None, _) if !context.is_stopped() => context.note(&format!(
                "dwcp: warning: {} is neither checked nor created, because the node is on another host or its dataplane is down",
                shown(&path)
            )),
            // `obstacle` reports a directory that the dataplane does not see, or may not use.
            (Some(_) | None, _) => {}
        }
        Ok(directory)
    }

    /// Whether this command has created the directory.
    pub(super) fn is_created(&self) -> bool {
        self.is_created
    }

    /// Why the dataplane cannot use the directory for `access`, with the fix as a hint.
    pub(super) fn obstacle(&self, context: &Context, access: &str) -> Option<CliError> {
        let mut view = DataplaneView::open(context);
        let path = Path::new(&self.path);
        view.stat(Path::new("/"))?.ok()?;
        let access = [Access::Write, Access::ReadWrite].into_iter().find(|known| known.as_str() == access);
        let export =
            Export { path: path.into(), access: access.unwrap_or(Access::Read), ..Export::default() };
        let config = Config { exports: vec![export], ..Config::default() };
        // A path that only the dataplane sees is meant for its container.
        if !path.exists() && view.stat(path) == Some(Ok(())) {
            return None;
        }
        // The process ID is 0 if the dataplane is in a namespace that this command cannot see.
        let pid = view.credentials().and_then(|it| u32::try_from(it.pid()).ok()).filter(|pid| *pid > 0);
        let checks = exports::checks(&Host::new("/"), pid, &config);
        let failed =
            exports::compared(checks, &config, &mut view).pop().filter(|it| it.verdict == Verdict::Fail)?;
        Some(CliError::general(failed.evidence).with_hint(failed.next.unwrap_or_default()))
    }

    /// Keeps the directory, because the export exists now or is promised.
    pub(super) fn keep(mut self, context: &Context) {
        if std::mem::take(&mut self.is_created) {
            context.note(&format!("created {}", shown(Path::new(&self.path))));
        }
    }
}

impl Drop for ExportDirectory {
    fn drop(&mut self) {
        if self.is_created {
            // This fails only if the directory has been used meanwhile, and then it should stay.
            drop(fs::remove_dir(&self.path));
        }
    }
}

/// Creates a directory for the dataplane's user. Its parent must exist, because a missing one suggests a typing error or
/// an unmounted disk.
fn create(path: &Path, dataplane: Option<UnixCredentials>) -> Result<(), CliError> {
    let failure = |error: io::Error| {
        let hint = match error.kind() {
            io::ErrorKind::NotFound => "check the path, or create its parent directory",
            _ => "create it as a user who may, or choose another directory",
        };
        CliError::new(Code::General, format!("cannot create {}: {error}", shown(path))).with_hint(hint)
    };
    fs::create_dir(path).map_err(failure)?;
    if !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    let Some(owner) = dataplane else { return Ok(()) };
    let (uid, gid) = (owner.uid(), owner.gid());
    // `lchown` does not follow a link that another user may have put there meanwhile.
    let is_owned = path.symlink_metadata().is_ok_and(|found| found.uid() == uid);
    if is_owned { Ok(()) } else { std::os::unix::fs::lchown(path, Some(uid), Some(gid)).map_err(failure) }
}

/// Resolves a relative path against the current directory, which the daemon does not know.
fn absolute(path: &str) -> Result<String, CliError> {
    // The daemon refuses a `~` that the shell has not expanded.
    if path.is_empty() || path.starts_with(['/', '~']) {
        return Ok(path.to_owned());
    }
    let resolved = fs::canonicalize(path).or_else(|_| std::path::absolute(path));
    let resolved = resolved.map_err(|error| CliError::usage(format!("{}: {error}", plain(path))))?;
    let text = resolved.into_os_string().into_string();
    text.map_err(|path| {
        CliError::usage(format!("{}: the path of an export must be UTF-8", plain(&path.to_string_lossy())))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relative_path_starts_at_the_current_directory() {
        let here = std::env::current_dir().unwrap();
        assert_eq!(Path::new(&absolute("./not-there").unwrap()), here.join("not-there"));
        assert_eq!(Path::new(&absolute("..").unwrap()), here.parent().unwrap());
        assert_eq!(absolute("/srv/../in").unwrap(), "/srv/../in");
    }
}
