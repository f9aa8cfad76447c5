//! Verifies that the bytes read from a source file belong to a single version of it. Called by the scanner and stream
//! threads, never by a worker.
//!
//! Size, mtime and ctime decide most cases. If they cannot decide, the file is read a second time and compared with the
//! first read; two equal reads prove that the file had that content at one moment. A second read is needed if
//! - the file has grown, as a log does;
//! - only its ctime has changed, which a rename, link or unlink causes, but so does a write that restores the mtime;
//! - a process has it open for writing, because stores to dirty pages of a shared mapping update no timestamp;
//! - it is on SMB, whose server may report the mtime of an open file late, or not until it is closed.
//!
//! A writer that is paused in the middle of an update during both reads cannot be detected.
use std::ffi::OsStr;
use std::fmt::Debug;
use std::fs;
use std::io::ErrorKind;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd as _;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::time::{SystemTime, UNIX_EPOCH};

use dwcp_engine::FinalCheck;
use dwcp_sys::lease;
use nix::sys::stat::{FileStat, fstat};
use rustix::io::pread;

use super::caches::refreshed;
use super::file_system::FileSystem;
use super::stamp::{FileStamp, is_regular, stat_file};

/// The state of a source file before its first byte was read.
#[derive(Debug, Clone, Copy)]
pub(super) struct OpenedVersion {
    pub(super) stamp: FileStamp,
    /// A writer may have had the file open. It may be gone by the time of the check.
    pub(super) had_writer: bool,
}

impl OpenedVersion {
    pub(super) fn check_with(
        &self,
        file: &OwnedFd,
        second_read_matches: impl FnOnce() -> bool,
    ) -> FinalCheck {
        let is_consistent = match compare(file, &self.stamp) {
            Timestamps::Same if !self.had_writer && !may_have_writer(file, &self.stamp) => true,
            Timestamps::Same | Timestamps::Inconclusive => second_read_matches(),
            Timestamps::Modified => false,
        };
        if is_consistent {
            FinalCheck::Unchanged
        } else if is_removed(file) {
            FinalCheck::Removed
        } else {
            FinalCheck::Changed
        }
    }
}

/// The result of comparing a file's size and timestamps with earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timestamps {
    Same,
    /// The file has grown, or only its ctime has changed.
    Inconclusive,
    /// The file was overwritten or truncated, or cannot be inspected any more.
    Modified,
}

impl Timestamps {
    pub(crate) fn between(before: &FileStamp, after: &FileStamp) -> Self {
        if after == before {
            Self::Same
        } else if after.size > before.size || (after.size, after.mtime) == (before.size, before.mtime) {
            Self::Inconclusive
        } else {
            Self::Modified
        }
    }
}

/// Compares the current size and timestamps of a file with earlier ones.
fn compare(file: &OwnedFd, before: &FileStamp) -> Timestamps {
    stat_file(file).map_or(Timestamps::Modified, |stat| Timestamps::between(before, &FileStamp::of(&stat)))
}

/// As [`compare`], with fewer system calls.
pub(crate) fn compare_with_status(file: &OwnedFd, before: &FileStat) -> Timestamps {
    let stamp = FileStamp::of(before);
    // The status of a block device lacks its size.
    if !is_regular(before) {
        return compare(file, &stamp);
    }
    refreshed(file, before)
        .map_or(Timestamps::Modified, |after| Timestamps::between(&stamp, &FileStamp::of(&after)))
}

/// Whether a small file is to be read twice even if its timestamps do not change. Must be called before the first read.
pub(crate) fn needs_second_read(file: &OwnedFd, system: &FileSystem, fingerprint: &FileStamp) -> bool {
    // For a file this small, a second read costs less than the three system calls of a lease.
    fingerprint.size <= BUFFER_BYTES as i64 || may_have_writer_on(system, file, fingerprint)
}

/// Reads the start of a file again and compares it with `content`.
pub(crate) fn starts_with(file: &OwnedFd, content: &[u8]) -> bool {
    let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
    let mut at = 0;
    while at < content.len() {
        let wanted = (content.len() - at).min(BUFFER_BYTES);
        match pread(file, &mut buffer[..wanted], at as u64) {
            Ok((bytes, _)) if !bytes.is_empty() && content[at..].starts_with(bytes) => at += bytes.len(),
            Err(rustix::io::Errno::INTR) => {}
            Ok(_) | Err(_) => return false,
        }
    }
    true
}

/// Whether a process has the file open for writing, if a lease can show that. The clients of NFS and SMB also refuse a lease
/// for other reasons, and only the file's owner and root may ask.
#[must_use]
pub fn has_writer(file: &OwnedFd) -> Option<bool> {
    lease::has_writer(file).ok().filter(|is_refused| {
        let is_remote = |system: &FileSystem| system.is_smb() || system.kind.0 as u32 == NFS;
        !is_refused || !is_remote(&FileSystem::of(file))
    })
}

/// Whether a process may be able to change the file without updating its timestamps.
pub(super) fn may_have_writer(file: &OwnedFd, fingerprint: &FileStamp) -> bool {
    may_have_writer_on(&FileSystem::with_device(file, fingerprint.device), file, fingerprint)
}

fn may_have_writer_on(system: &FileSystem, file: &OwnedFd, fingerprint: &FileStamp) -> bool {
    if system.is_smb() {
        return true;
    }
    let lease = lease::has_writer(file);
    let file_system = system.kind.0 as u32;
    match lease {
        Ok(false) if file_system != OVERLAYFS => return false,
        Ok(true) if file_system != NFS => return true,
        // The lease is missing or proves nothing, so the file's age decides.
        Ok(_) | Err(_) => {}
    }
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs() as i64);
    // The timestamps of a device node say nothing about the device.
    may_have_dirty_pages(system, now_s.saturating_sub(fingerprint.ctime.0))
        && fstat(file).is_ok_and(|stat| is_regular(&stat))
}

/// The fallback if no lease is available. The first store to a clean page updates the timestamps, and writeback makes a
/// page clean again, so only a recently changed file has dirty pages. Memory file systems have no writeback.
fn may_have_dirty_pages(system: &FileSystem, unchanged_for_s: i64) -> bool {
    unchanged_for_s < DIRTY_FOR_S_MAX || system.is_in_memory()
}

/// Whether the name of an open file was removed and no other file has taken it (see proc_pid_fd(5)). Returns false if
/// that is unknown. This is the safe answer, because the receiver may still delete entries after a source was reported
/// as removed.
fn is_removed(file: &OwnedFd) -> bool {
    let Ok(marked) = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())) else { return false };
    let marked = marked.as_os_str().as_bytes();
    let Some(name) = marked.strip_suffix(b" (deleted)") else { return false };
    // The suffix may be part of the real name.
    let stat_of = |name| fs::symlink_metadata(OsStr::from_bytes(name));
    stat_of(marked).is_err() && stat_of(name).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

const BUFFER_BYTES: usize = 16 << 10;
/// Ten times the default of `vm.dirty_expire_centisecs`.
const DIRTY_FOR_S_MAX: i64 = 300;
/// NFS (include/uapi/linux/magic.h) refuses a lease if the server has granted no delegation.
const NFS: u32 = 0x6969;
/// A mapping there holds only the underlying file open, so it does not prevent a lease.
const OVERLAYFS: u32 = 0x794c_7630;

#[cfg(test)]
mod tests;
