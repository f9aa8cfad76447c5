//! Receipts: the record of the files that an order has delivered to a write-only destination.
//!
//! The author of an order must learn nothing about the other files there, so a receiver reuses only a file that is on
//! the receipt of an earlier order with the same author and source. A receipt is a sequence of little-endian `u64`
//! hashes of inode number, size, mtime and ctime. No process can set a ctime, so a file that anything has replaced or
//! changed since is not on it. A missing or damaged receipt only causes more data to be sent.
use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use dwcp_abi::wire::EntryKind;
use dwcp_baselines::orders::evict;
use dwcp_fstree::TreeReader;
use nix::sys::stat::fstat;

use super::quick_check::has_size_and_time;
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

    /// Records the files of a tree that has arrived without a failure. The receipt of a release also keeps the
    /// latest earlier files, because the release may never replace them.
    pub(super) fn store(&self, manifest: &Manifest, mut reader: TreeReader, is_release: bool) {
        let mut hashes = Vec::new();
        for segment in (1..manifest.tail().segments).filter_map(|number| manifest.segment(number).ok()) {
            let files = segment.entries().filter(|entry| entry.header.kind == EntryKind::Object);
            for entry in files.take(FILES_MAX - hashes.len()) {
                // Another writer may have replaced the file since it arrived.
                let file = reader.open(entry.name, entry.header.flags).ok();
                let file = file.filter(|file| has_size_and_time(file, &entry.header));
                hashes.extend(file.as_ref().and_then(hash).map(u64::to_le_bytes));
            }
        }
        if is_release {
            let earlier = fs::read(self.path(self.own)).unwrap_or_default();
            let count = (hashes.len() * EARLIER_RELEASES_MAX).min(FILES_MAX - hashes.len());
            hashes.extend(earlier.as_chunks::<8>().0.iter().take(count));
        }
        if let Err(error) = self.write(hashes.as_flattened()) {
            tracing::warn!(%error, "cannot record an order's files; its next version may send more data");
        }
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        fs::write(self.path(self.own), bytes)?;
        evict(&self.directory)
    }

    fn path(&self, name: [u8; 16]) -> PathBuf {
        self.directory.join(format!("{:032x}", u128::from_be_bytes(name)))
    }
}

impl Delivered {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, file: &OwnedFd) -> bool {
        hash(file).is_some_and(|hash| self.0.binary_search(&hash).is_ok())
    }
}

/// The device number is left out, because it may change at a reboot.
fn hash(file: &OwnedFd) -> Option<u64> {
    let stat = fstat(file).ok()?;
    let fields = [
        stat.st_ino.cast_signed(),
        stat.st_size,
        stat.st_mtime,
        stat.st_mtime_nsec,
        stat.st_ctime,
        stat.st_ctime_nsec,
    ];
    let digest = blake3::hash(fields.map(i64::to_le_bytes).as_flattened());
    digest.as_bytes().first_chunk().copied().map(u64::from_le_bytes)
}

const EARLIER_RELEASES_MAX: usize = 8;
/// A receipt takes at most 8 MiB. Further files are sent again.
const FILES_MAX: usize = 1 << 20;
