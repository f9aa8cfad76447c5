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
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt::Debug;
use std::fs;
use std::io::ErrorKind;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd as _;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::time::{SystemTime, UNIX_EPOCH};

use dwcp_abi::wire::{PART_BYTES, StreamPart};
use dwcp_engine::{FinalCheck, Hash};
use dwcp_sys::lease;
use nix::sys::stat::{FileStat, fstat};
use rustix::io::pread;

use super::source_file::{FileStamp, stat_file};
use crate::digest::DigestKind;
use crate::paths::regular::is_regular;
use crate::storage::caches::{drop_pages, has_server, refreshed};
use crate::storage::drop_behind::DropBehind;
use crate::storage::file_system::FileSystem;

/// The state of a source file before its first byte was read.
#[derive(Debug, Clone, Copy)]
pub struct OpenedVersion {
    /// Size and timestamps.
    pub fingerprint: FileStamp,
    /// A writer may have had the file open. It may be gone by the time of the check.
    had_writer: bool,
}

impl OpenedVersion {
    /// Must be called before the file is read.
    #[must_use]
    pub fn new(file: &OwnedFd, fingerprint: FileStamp) -> Self {
        Self { fingerprint, had_writer: may_have_writer(file, &fingerprint) }
    }

    /// Size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.fingerprint.size.unsigned_abs()
    }

    /// Checks a file that was read to its end and had this digest. May read all of it again.
    #[must_use]
    pub fn check(&self, file: &OwnedFd, digest_kind: DigestKind, digest: Hash) -> FinalCheck {
        self.check_by(file, || digest_kind.of_file(file, self.size()) == Ok(Some(digest)))
    }

    /// As [`OpenedVersion::check`], for a caller that makes and compares the second read itself.
    #[must_use]
    pub fn check_by(&self, file: &OwnedFd, second_read_matches: impl FnOnce() -> bool) -> FinalCheck {
        self.check_with(file, || {
            prepare_second_read(file);
            second_read_matches()
        })
    }

    /// As [`OpenedVersion::check`], for a job that allows changing files.
    #[must_use]
    pub fn check_allowing_change(&self, file: &OwnedFd, digest_kind: DigestKind, digest: Hash) -> FinalCheck {
        match stat_file(file).map(|stat| stat.st_size.cmp(&self.fingerprint.size)) {
            // A file that has grown arrives in any case, so it needs no second read.
            Ok(Ordering::Greater) => FinalCheck::ChangeAllowed,
            Ok(Ordering::Equal) => match self.check(file, digest_kind, digest) {
                FinalCheck::Changed => FinalCheck::ChangeAllowed,
                check => check,
            },
            // A read that races with a truncation can return zeros that the file never had.
            Ok(Ordering::Less) | Err(_) => self.check(file, digest_kind, digest),
        }
    }

    /// Whether the file is known, without reading it, to have had the same content since it was opened.
    #[must_use]
    pub fn is_untouched(&self, file: &OwnedFd) -> bool {
        self.check_with(file, || false) == FinalCheck::Unchanged
    }

    fn check_with(&self, file: &OwnedFd, second_read_matches: impl FnOnce() -> bool) -> FinalCheck {
        let is_consistent = match compare(file, &self.fingerprint) {
            Timestamps::Same if !self.had_writer && !may_have_writer(file, &self.fingerprint) => true,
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

/// Checks a file that is sent as a stream, part by part. A second read covers the whole file and follows the last part,
/// because the parts must also match each other.
#[derive(Debug)]
pub struct StreamedVersion {
    version: OpenedVersion,
    digests: BTreeMap<StreamPart, Hash>,
}

impl StreamedVersion {
    /// Must be called before the file is read.
    #[must_use]
    pub fn new(file: &OwnedFd, fingerprint: FileStamp) -> Self {
        Self { version: OpenedVersion::new(file, fingerprint), digests: BTreeMap::new() }
    }

    /// Checks the file after the part with this object number was read and had this BLAKE3 digest.
    #[must_use]
    pub fn check_part(&mut self, file: &OwnedFd, object: u64, digest: Hash) -> FinalCheck {
        self.digests.extend(StreamPart::new(object).map(|part| (part, digest)));
        let size = self.version.size();
        let is_last = self.digests.len() as u64 >= size.div_ceil(PART_BYTES);
        let matches = |(part, digest): (&StreamPart, &Hash)| {
            let pages = DropBehind::new(file);
            pages.prepare(part.start(), part.length(size) as usize);
            let mut hasher = blake3::Hasher::new();
            let is_complete = read_range(file, part.start(), part.length(size), |_, bytes| {
                hasher.update(bytes);
                true
            });
            is_complete && hasher.finalize() == *digest
        };
        let all_match = || {
            prepare_second_read(file);
            self.digests.iter().all(matches)
        };
        self.version.check_with(file, || !is_last || all_match())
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
pub(super) fn compare_with_status(file: &OwnedFd, before: &FileStat) -> Timestamps {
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

/// The page cache of a network mount would only repeat the first read.
fn prepare_second_read(file: &OwnedFd) {
    if has_server(file) {
        drop_pages(file);
    }
}

/// Reads the start of a file again and compares it with `content`.
pub(crate) fn starts_with(file: &OwnedFd, content: &[u8]) -> bool {
    read_range(file, 0, content.len() as u64, |at, bytes| content[at as usize..].starts_with(bytes))
}

/// Passes a range of a file to `accept` block by block, with each offset. False if a block is rejected or unreadable.
fn read_range(file: &OwnedFd, start: u64, length: u64, mut accept: impl FnMut(u64, &[u8]) -> bool) -> bool {
    let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
    let mut at = start;
    let end = start + length;
    while at < end {
        let wanted = (end - at).min(BUFFER_BYTES as u64) as usize;
        match pread(file, &mut buffer[..wanted], at) {
            Ok((bytes, _)) if !bytes.is_empty() && accept(at, bytes) => at += bytes.len() as u64,
            Err(rustix::io::Errno::INTR) => {}
            Ok(_) | Err(_) => return false,
        }
    }
    true
}

/// Whether a process may be able to change the file without updating its timestamps.
fn may_have_writer(file: &OwnedFd, fingerprint: &FileStamp) -> bool {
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
