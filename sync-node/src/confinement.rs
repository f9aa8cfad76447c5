//! The options of a forced command, which confine a key to one directory as rrsync(1) does. The client sees that
//! directory as `/`. The dataplane enforces the limit, because the directory is its only export.
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dwcp_dataplane::sync_node::Confinement;
use nix::dir::Dir;
use nix::fcntl::{AtFlags, OFlag};
use nix::sys::stat::{Mode, fstatat};

use crate::{Failure, login_files};

/// Parses the arguments after `temporary-node`. Without any, the client may use all files of the account. `home`
/// is that of the login.
pub(crate) fn parse(arguments: &[OsString], home: Option<&Path>) -> Result<Option<Confinement>, Failure> {
    let wrong = |problem: String| Failure::usage(problem).with_hint(USAGE);
    let mut directory = None;
    let mut is_writable = true;
    // Any other user lacks the capabilities that a privileged export would use.
    let mut is_privileged = !nix::unistd::geteuid().is_root();
    let mut append_only = None;
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        match word.to_str() {
            Some("--restrict") if directory.is_none() => directory = words.next().map(PathBuf::from),
            Some("--read-only") => is_writable = false,
            Some("--privileged") => is_privileged = true,
            Some("--append-only") => {
                let text = words.next().map(|word| word.to_string_lossy()).unwrap_or_default();
                let hold = dwcp_config::parse_duration(&text).ok().filter(|hold| !hold.is_zero());
                append_only =
                    Some(hold.ok_or_else(|| wrong("--append-only needs a duration such as 30d".to_owned()))?);
            }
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
    let own_paths = Arc::new(login_files::paths(home));
    Ok(Some(Confinement {
        directory: real.into_os_string().into_vec(),
        is_writable,
        is_privileged,
        append_only,
        own_paths,
    }))
}

/// The names in a directory of the client's view; none if the path leads outside.
pub(crate) fn list(confinement: &Confinement, path: &[u8]) -> Vec<Vec<u8>> {
    let directory = confinement
        .open_directory(path)
        .and_then(|directory| Dir::openat(directory, ".", OFlag::O_CLOEXEC, Mode::empty()));
    let entries = directory.into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_bytes().to_vec());
    names.filter(|name| name != b"." && name != b"..").collect()
}

/// Whether a path of the client's view exists. A final symbolic link is not followed.
pub(crate) fn exists(confinement: &Confinement, path: &[u8]) -> bool {
    let name_start = path.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
    match path.split_at(name_start) {
        // The kernel must not resolve `..`, which could lead outside.
        (_, b"" | b"." | b"..") => confinement.open_directory(path).is_ok(),
        (parent, name) => confinement
            .open_directory(parent)
            .is_ok_and(|parent| fstatat(parent, name, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok()),
    }
}

const USAGE: &str =
    "write command=\"dwcp temporary-node --restrict DIR [--read-only] [--privileged] [--append-only 30d]\"";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_restriction_gives_no_access() {
        for line in [
            "--read-only",
            "--restrict",
            "--restrict / --readonly",
            "--restrict /dev/null",
            "--restrict / --append-only",
            "/srv",
        ] {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert!(parse(&words, None).is_err(), "{line}");
        }
    }
}
