//! The directory of a series: its lock, its records, and the renames that add and remove a snapshot. Every name is
//! opened relative to that directory, and no symbolic link is followed.
use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::os::fd::OwnedFd;

use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, renameat};
use nix::sys::stat::mkdirat;
use nix::unistd::{fsync, symlinkat};

use super::reading::{exclude_readers, mark_name};
use super::{LATEST, RECORDS, Record, SnapshotName};
use crate::destination::removal::remove_entry;
use crate::metadata::mode;
use crate::paths::beneath::{Links, open_directory};

/// A series that one job may change.
#[derive(Debug)]
pub(super) struct LockedSeries {
    directory: OwnedFd,
    records: OwnedFd,
    _lock: File,
}

/// What a series has.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// The snapshots that exist, oldest first.
    pub(super) records: Vec<Record>,
    /// The records whose snapshots were removed by hand, or never got their names.
    stale_records: Vec<Record>,
    /// All entries of the series' directory.
    pub(super) names: BTreeSet<Vec<u8>>,
}

impl Contents {
    pub(super) fn read(directory: &OwnedFd) -> Result<Self, Errno> {
        let mut contents = Self { names: names_in(directory)?, ..Self::default() };
        if contents.is_series() {
            let files = names_in(&open_directory(directory, RECORDS.as_bytes(), Links::Refuse)?)?;
            let all = BTreeSet::from_iter(files.iter().filter_map(|file| Record::parse(file)));
            (contents.records, contents.stale_records) = all
                .into_iter()
                .partition(|record| contents.names.contains(record.name.to_string().as_bytes()));
        }
        Ok(contents)
    }

    pub(super) fn is_series(&self) -> bool {
        self.names.contains(RECORDS.as_bytes())
    }

    pub(super) fn next_serial(&self) -> u64 {
        let serials = self.records.iter().chain(&self.stale_records).map(|record| record.serial);
        serials.max().map_or(1, |serial| serial.saturating_add(1))
    }

    /// Whether a new snapshot could have this time, whichever way its job ends.
    pub(super) fn is_free(&self, time: jiff::Timestamp) -> bool {
        let is_taken =
            |is_partial| self.names.contains(SnapshotName { time, is_partial }.to_string().as_bytes());
        !is_taken(false)
            && !is_taken(true)
            && self.stale_records.iter().all(|record| record.name.time != time)
    }
}

impl LockedSeries {
    /// Makes `directory` a series if it is none. Fails with `EWOULDBLOCK` while another job has the lock.
    pub(super) fn lock(directory: OwnedFd) -> Result<Self, Errno> {
        make_directory(&directory, RECORDS)?;
        let records = open_directory(&directory, RECORDS.as_bytes(), Links::Refuse)?;
        // NFS grants an exclusive lock only on a file that is open for writing.
        let lock = create_file(&records, "lock")?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { directory, records, _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(Errno::EWOULDBLOCK),
            Err(TryLockError::Error(error)) => Err(error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)),
        }
    }

    pub(super) fn contents(&self) -> Result<Contents, Errno> {
        Contents::read(&self.directory)
    }

    /// Gives the incoming directory its name. The record is durable first, because a snapshot without one would never
    /// expire.
    pub(super) fn add(&self, record: &Record) -> Result<(), Errno> {
        // The receiver has created no directory if the rules exclude all sources.
        make_directory(&self.directory, INCOMING)?;
        create_file(&self.records, &record.to_string())?;
        flush(&self.records)?;
        renameat(&self.directory, INCOMING, &self.directory, record.name.to_string().as_str())?;
        flush(&self.directory)
    }

    pub(super) fn move_latest(&self, name: SnapshotName) -> Result<(), Errno> {
        remove_entry(&self.records, LATEST.as_bytes())?;
        symlinkat(name.to_string().as_str(), &self.records, LATEST)?;
        renameat(&self.records, LATEST, &self.directory, LATEST)?;
        flush(&self.directory)
    }

    /// Takes a snapshot out of the series, so that the remains of its removal are never taken for one. Returns false if
    /// a restore needs it.
    pub(super) fn retire(&self, name: SnapshotName) -> Result<bool, Errno> {
        let Some(_exclusion) = exclude_readers(&self.directory, &self.records, name) else {
            return Ok(false);
        };
        let (from, to) = (name.to_string(), format!("{REMOVING}{name}"));
        remove_entry(&self.directory, to.as_bytes())?;
        renameat(&self.directory, from.as_str(), &self.directory, to.as_str()).map(|()| true)
    }

    /// Removes the retired snapshots and their records, including those that an interrupted job has left.
    pub(super) fn sweep(&self) -> Result<(), Errno> {
        let contents = self.contents()?;
        let retired = Vec::from_iter(contents.names.iter().filter(|name| is_retired(name)));
        if !retired.is_empty() {
            // After a power failure, a snapshot that still has its name must still have its files.
            flush(&self.directory)?;
        }
        for record in &contents.stale_records {
            remove_entry(&self.records, mark_name(record.name).as_bytes())?;
            remove_entry(&self.records, record.to_string().as_bytes())?;
        }
        // One tree that cannot be removed does not stop the others.
        let results = Vec::from_iter(retired.into_iter().map(|name| remove_entry(&self.directory, name)));
        results.into_iter().collect()
    }
}

/// Whether the name `latest` belongs to something that a new link must not replace.
pub(super) fn has_foreign_latest(directory: &OwnedFd) -> bool {
    match nix::fcntl::readlinkat(directory, LATEST) {
        Ok(_) | Err(Errno::ENOENT) => false,
        Err(_) => true,
    }
}

/// Opens an empty file for writing, and creates it if it is missing.
pub(super) fn create_file(directory: &OwnedFd, name: &str) -> Result<File, Errno> {
    // A peer with write access could have put a named pipe there, on which a plain open would block.
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    openat(directory, name, flags, mode(0o644)).map(File::from)
}

fn is_retired(name: &[u8]) -> bool {
    name.strip_prefix(REMOVING.as_bytes()).and_then(SnapshotName::parse).is_some()
}

fn names_in(directory: &OwnedFd) -> Result<BTreeSet<Vec<u8>>, Errno> {
    let mut listing = Dir::from_fd(open_directory(directory, b".", Links::Refuse)?)?;
    let names = listing.iter().map(|entry| Ok(entry?.file_name().to_bytes().to_vec()));
    names.filter(|name| !matches!(name.as_deref(), Ok(b"." | b".."))).collect()
}

fn make_directory(parent: &OwnedFd, name: &str) -> Result<(), Errno> {
    match mkdirat(parent, name, mode(0o777)) {
        Err(Errno::EEXIST) => Ok(()),
        made => made,
    }
}

/// Some network file systems cannot flush a directory, because they change it synchronously.
fn flush(directory: &OwnedFd) -> Result<(), Errno> {
    match fsync(directory) {
        Err(Errno::EINVAL | Errno::EOPNOTSUPP) => Ok(()),
        flushed => flushed,
    }
}

pub(super) const INCOMING: &str = ".dwcp-incoming";
const REMOVING: &str = ".dwcp-removing-";
