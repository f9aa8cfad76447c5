//! The tag in the names of a temporary node's partial files. It depends only on the host, the user and the
//! destination, so the next run of `dwcp sync` finds the files by their names although it has a new identity and no
//! state. A run with another tag must list the directory to take them over.
//!
//! Concurrent jobs must never share a tag. A job therefore locks one byte, at an offset derived from its tag, of every
//! existing directory on the destination's path, and takes the next tag if another job holds that byte. A directory
//! can have only read locks, so each job first sets its lock and then looks for others (fcntl(2), "Open file
//! description locks"). The kernel releases the locks when the process dies, and they do not conflict with flock(1).
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

/// A tag that no other job on this host uses until this value is dropped.
#[derive(Debug)]
pub(crate) struct PartialTag {
    pub(crate) tag: [u8; 8],
    _locked: Vec<File>,
}

impl PartialTag {
    /// Claims the first free tag for a canonical path. Returns `None` if all are taken or nothing can be locked.
    pub(crate) fn claim(destination: &Path) -> Option<Self> {
        let mut hasher = blake3::Hasher::new();
        // Locks on directories are local to a host, and several hosts may mount the destination.
        hasher.update(nix::unistd::gethostname().ok()?.as_bytes()).update(b"\0");
        hasher.update(&std::fs::read("/etc/machine-id").unwrap_or_default()).update(b"\0");
        hasher.update(&nix::unistd::geteuid().as_raw().to_le_bytes());
        hasher.update(destination.as_os_str().as_bytes()).update(b"\0");
        (0..TAGS_MAX).find_map(|number| {
            let mut tag = [0; 8];
            hasher.clone().update(&[number]).finalize_xof().fill(&mut tag);
            Some(Self { tag, _locked: lock(destination, tag)? })
        })
    }
}

fn lock(destination: &Path, tag: [u8; 8]) -> Option<Vec<File>> {
    let byte = |kind: libc::c_int| libc::flock {
        l_type: kind as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: (u64::from_le_bytes(tag) >> 2).cast_signed(),
        l_len: 1,
        l_pid: 0,
    };
    let open = |path| File::options().read(true).custom_flags(libc::O_DIRECTORY).open(path).ok();
    let mut directories: Vec<File> = destination.ancestors().filter_map(open).collect();
    directories.retain(|directory| fcntl(directory, FcntlArg::F_OFD_SETLK(&byte(libc::F_RDLCK))).is_ok());
    let is_alone = |directory: &File| {
        let mut other = byte(libc::F_WRLCK);
        fcntl(directory, FcntlArg::F_OFD_GETLK(&mut other)).is_ok()
            && libc::c_int::from(other.l_type) == libc::F_UNLCK
    };
    (!directories.is_empty() && directories.iter().all(is_alone)).then_some(directories)
}

/// Concurrent jobs with one destination that can be resumed by a later run.
const TAGS_MAX: u8 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_is_stable_between_runs_and_exclusive_during_one() {
        let space = tempfile::tempdir().unwrap();
        let destination = space.path().join("new");
        let first = PartialTag::claim(&destination).unwrap();
        std::fs::create_dir(&destination).unwrap();
        let second = PartialTag::claim(&destination).unwrap();
        let elsewhere = PartialTag::claim(space.path()).unwrap();
        assert!(first.tag != second.tag && first.tag != elsewhere.tag);
        let tag = first.tag;
        drop(first);
        assert_eq!(PartialTag::claim(&destination).unwrap().tag, tag);
    }
}
