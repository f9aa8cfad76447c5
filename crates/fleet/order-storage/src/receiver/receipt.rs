//! Receipts: the record of the files that an order has delivered to a write-only destination.
//!
//! The author of an order must learn nothing about the other files there, so a receiver reuses only a file that is on
//! the receipt of an earlier order with the same author and source. A receipt is a sequence of little-endian `u64`
//! hashes of inode number, size, mtime and ctime. No process can set a ctime, so a file that anything has replaced or
//! changed since is not on it. A missing or damaged receipt only causes more data to be sent.
//!
//! An order appends each file that it has put in place, so that a retry finds the files of an order that was cancelled
//! or never finished. At its end, it replaces the receipt with the files of its own tree.
use std::collections::HashSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use dwcp_abi::wire::{Entry, EntryKind, checksum};
use dwcp_baselines::orders::evict;
use dwcp_fstree::{FileStamp, TreeReader};
use nix::sys::stat::FileStat;

use crate::manifest::Manifest;

/// The receipts that concern one order. Their names must differ for each author and source.
#[derive(Debug, Clone)]
pub struct Receipts {
    /// The node's directory of receipts.
    pub directory: PathBuf,
    /// The name of the receipt for the order's destination.
    pub own: [u8; 16],
    /// The name of the receipt for the previous version, if there is one.
    pub base: Option<[u8; 16]>,
}

/// The files that earlier orders have delivered.
#[derive(Debug, Default)]
pub(super) struct Delivered(Vec<u64>);

/// The names of the entries that have failed. Another writer's file may have such a name, even with the entry's size and
/// mtime. A collision of two checksums only keeps a file off the receipt.
#[derive(Debug, Default)]
pub(super) struct FailedNames(HashSet<u32>);

/// Appends to the receipt of a running order. It writes what it has buffered when it is dropped.
#[derive(Debug)]
pub(super) struct ReceiptLog {
    file: BufWriter<File>,
    /// The number of further files that fit.
    room: usize,
}

impl Receipts {
    pub(super) fn load(&self) -> Delivered {
        let mut hashes = Vec::new();
        for name in [self.own].into_iter().chain(self.base.filter(|base| *base != self.own)) {
            let bytes = fs::read(self.path(name)).unwrap_or_default();
            hashes.extend(bytes.as_chunks().0.iter().take(FILES_MAX).copied().map(u64::from_le_bytes));
        }
        hashes.sort_unstable();
        Delivered(hashes)
    }

    /// Opens the order's receipt for appending. Returns `None` if that fails.
    pub(super) fn open_log(&self) -> Option<ReceiptLog> {
        let open = || {
            self.create_directory()?;
            let mut file =
                File::options().write(true).create(true).truncate(false).open(self.path(self.own))?;
            // A full disk may have cut the last hash short.
            let count = file.metadata()?.len() / HASH_BYTES;
            file.seek(SeekFrom::Start(count * HASH_BYTES))?;
            evict(&self.directory)?;
            io::Result::Ok(ReceiptLog {
                file: BufWriter::new(file),
                room: FILES_MAX.saturating_sub(count as usize),
            })
        };
        open().inspect_err(warn).ok()
    }

    /// Replaces the receipt with the files of a finished tree. The receipt of a release also keeps the latest earlier
    /// files, because the release may never replace them.
    pub(super) fn store(
        &self,
        manifest: &Manifest,
        mut reader: TreeReader,
        failed: &FailedNames,
        is_release: bool,
    ) {
        let earlier = if failed.is_empty() { Delivered::default() } else { self.load() };
        let mut hashes = Vec::new();
        for segment in (1..manifest.tail().segments).filter_map(|number| manifest.segment(number).ok()) {
            for entry in segment.entries().take(FILES_MAX - hashes.len()) {
                let found = if failed.contains(entry.name) {
                    // The version that an earlier order has delivered remains a baseline for the next one.
                    let status = reader.status(entry.name, entry.header.flags).ok();
                    status.filter(|status| earlier.contains(status)).as_ref().map(hash)
                } else {
                    hash_of_placed(&mut reader, &entry)
                };
                hashes.extend(found.map(u64::to_le_bytes));
            }
        }
        if is_release {
            let earlier = fs::read(self.path(self.own)).unwrap_or_default();
            let count = (hashes.len() * EARLIER_RELEASES_MAX).min(FILES_MAX - hashes.len());
            hashes.extend(earlier.as_chunks::<8>().0.iter().take(count));
        }
        if let Err(error) = self.write(hashes.as_flattened()) {
            warn(&error);
        }
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        self.create_directory()?;
        fs::write(self.path(self.own), bytes)?;
        evict(&self.directory)
    }

    fn create_directory(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)
    }

    fn path(&self, name: [u8; 16]) -> PathBuf {
        self.directory.join(format!("{:032x}", u128::from_be_bytes(name)))
    }
}

impl Delivered {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, status: &FileStat) -> bool {
        self.0.binary_search(&hash(status)).is_ok()
    }
}

impl FailedNames {
    pub(super) fn insert(&mut self, name: &[u8]) {
        if self.0.len() < FAILED_NAMES_MAX {
            self.0.insert(checksum(name));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Beyond the limit, any entry may have failed.
    pub(super) fn contains(&self, name: &[u8]) -> bool {
        self.0.len() == FAILED_NAMES_MAX || self.0.contains(&checksum(name))
    }
}

impl ReceiptLog {
    /// Adds a file that the order has just put in place.
    pub(super) fn append(&mut self, reader: &mut TreeReader, entry: &Entry<'_>) {
        if self.room > 0
            && let Some(hash) = hash_of_placed(reader, entry)
        {
            self.room -= 1;
            let written = self.file.write_all(&hash.to_le_bytes());
            self.stop_unless(written);
        }
    }

    /// Hands the buffered files to the kernel, so that they survive this process.
    pub(super) fn flush(&mut self) {
        if self.room > 0 {
            let written = self.file.flush();
            self.stop_unless(written);
        }
    }

    fn stop_unless(&mut self, written: io::Result<()>) {
        if let Err(error) = written {
            warn(&error);
            self.room = 0;
        }
    }
}

/// The hash of an entry's file, unless another writer has replaced that file since it arrived.
fn hash_of_placed(reader: &mut TreeReader, entry: &Entry<'_>) -> Option<u64> {
    if entry.header.kind != EntryKind::Object {
        return None;
    }
    let status = reader.status(entry.name, entry.header.flags).ok()?;
    FileStamp::of(&status).has_size_and_mtime(&entry.header).then(|| hash(&status))
}

fn warn(error: &io::Error) {
    tracing::warn!(%error, "cannot record an order's files; its retry or its next version may send more data");
}

/// The device number is left out, because it may change at a reboot.
fn hash(stat: &FileStat) -> u64 {
    let fields = [
        stat.st_ino.cast_signed(),
        stat.st_size,
        stat.st_mtime,
        stat.st_mtime_nsec,
        stat.st_ctime,
        stat.st_ctime_nsec,
    ];
    let digest = blake3::hash(fields.map(i64::to_le_bytes).as_flattened());
    u64::from_le_bytes(digest.as_bytes().as_chunks().0[0])
}

const HASH_BYTES: u64 = 8;
const FAILED_NAMES_MAX: usize = 1 << 18;
const EARLIER_RELEASES_MAX: usize = 8;
/// A receipt takes at most 8 MiB. Further files are sent again.
const FILES_MAX: usize = 1 << 20;
