//! The options of a forced command, which confine a key to one directory as rrsync(1) does. The client sees that
//! directory as `/`. The dataplane enforces the limit, because the directory is its only export.
use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use dwcp_dataplane::temporary::Confinement;
use nix::dir::Dir;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::sys::stat::Mode;

use crate::Failure;

/// Parses the arguments after `temporary-node`. Without any, the client may use all files of the account.
pub(crate) fn parse(arguments: &[OsString]) -> Result<Option<Confinement>, Failure> {
    let wrong = |problem: String| Failure::usage(problem).with_hint(USAGE);
    let mut directory = None;
    let mut is_writable = true;
    // Any other user lacks the capabilities that a privileged export would use.
    let mut is_privileged = !nix::unistd::geteuid().is_root();
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        match word.to_str() {
            Some("--restrict") if directory.is_none() => directory = words.next().map(PathBuf::from),
            Some("--read-only") => is_writable = false,
            Some("--privileged") => is_privileged = true,
            _ => return Err(wrong(format!("the forced command has the unexpected argument {word:?}"))),
        }
    }
    let Some(directory) = directory else {
        // An incomplete restriction must not give access to everything.
        return if arguments.is_empty() {
            Ok(None)
        } else {
            Err(wrong("--restrict DIR is missing".to_owned()))
        };
    };
    let real = directory.canonicalize().ok().filter(|real| real.is_dir());
    let real =
        real.ok_or_else(|| wrong(format!("--restrict: {} is not a directory", directory.display())))?;
    Ok(Some(Confinement { directory: real.into_os_string().into_vec(), is_writable, is_privileged }))
}

/// The names in a directory of the client's view; none if the path leads outside.
pub(crate) fn list(confinement: &Confinement, path: &[u8]) -> Vec<Vec<u8>> {
    let directory = open_beneath(confinement, path, OFlag::O_DIRECTORY).and_then(Dir::from_fd);
    let entries = directory.into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_bytes().to_vec());
    names.filter(|name| name != b"." && name != b"..").collect()
}

/// Whether a path of the client's view exists. A final symbolic link is not followed.
pub(crate) fn exists(confinement: &Confinement, path: &[u8]) -> bool {
    open_beneath(confinement, path, OFlag::O_PATH | OFlag::O_NOFOLLOW).is_ok()
}

/// The kernel resolves the path, so a client that replaces a directory with a link in the meantime gains nothing.
fn open_beneath(confinement: &Confinement, path: &[u8], flags: OFlag) -> nix::Result<OwnedFd> {
    let root = open(&confinement.directory[..], OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?;
    let how = OpenHow::new().flags(flags | OFlag::O_CLOEXEC).resolve(ResolveFlag::RESOLVE_BENEATH);
    openat2(&root, &[b".", path].concat()[..], how)
}

const USAGE: &str = "write command=\"dwcp temporary-node --restrict DIR [--read-only] [--privileged]\"";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_restriction_gives_no_access() {
        for line in ["--read-only", "--restrict", "--restrict / --readonly", "--restrict /dev/null", "/srv"] {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert!(parse(&words).is_err(), "{line}");
        }
    }
}
