//! Hashes a file that has its own pieces, one piece at a time, and checks that they all belong to one version.
use std::fs::File;
use std::os::fd::OwnedFd;

use dwcp_abi::wire::manifest::PieceContent;
use dwcp_engine::FinalCheck;
use dwcp_fstree::{DigestKind, FileStamp, OpenedVersion, may_report_false_holes};
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::builder::{Builder, NewPiece};
use super::delta::{Matcher, Version, Versions, nanoseconds};
use super::scan::{Listed, data_bytes};
use super::signature::Signer;
use crate::content::{fill, has_size_and_time};

/// A file in the middle of hashing.
pub(super) struct LargeFile {
    pub(super) listed: Listed,
    offset: u64,
    /// `None` once the file has changed. Its remaining pieces are then withdrawn.
    reading: Option<Reading>,
}

struct Reading {
    file: File,
    version: OpenedVersion,
    is_sparse: bool,
    /// No process had the file open for writing, so a later change also changes its mtime.
    is_quiet: bool,
    /// The hash of all bytes so far. It is missing after a restart, and for a file that is mostly holes.
    whole: Option<blake3::Hasher>,
    signer: Option<Signer>,
    matcher: Option<Matcher>,
    /// The latest piece. It is empty for a hole that need not be hashed.
    content: Vec<u8>,
}

impl LargeFile {
    /// Starts at the first byte. `listed` has the size and mtime of `stamp`.
    pub(super) fn new(listed: Listed, file: OwnedFd, stamp: FileStamp, versions: Option<&Versions>) -> Self {
        let (size, data) = (listed.header.size, data_bytes(&listed.entry()));
        let mut reading = Reading::new(&listed, file, stamp);
        if size <= HOLES_HASHED_MAX || data >= size / 16 {
            reading.whole = Some(blake3::Hasher::new());
            reading.signer = versions.map(|_| Signer::new(size));
            reading.matcher = versions.and_then(|versions| versions.matcher(&listed.name, &stamp));
        }
        Self { listed, offset: 0, reading: Some(reading) }
    }

    /// Continues after a restart, provided that the file still has the ctime of the published pieces.
    pub(super) fn resume(listed: Listed, file: Option<OwnedFd>, offset: u64, changed_ns: i64) -> Self {
        let reading = file.filter(|file| has_size_and_time(file, &listed.header)).and_then(|file| {
            let stamp =
                FileStamp::of_file(&file).ok().filter(|stamp| nanoseconds(stamp.ctime) == changed_ns)?;
            Some(Reading::new(&listed, file, stamp))
        });
        Self { listed, offset, reading }
    }

    /// The value for [`LargeFile::resume`].
    pub(super) fn changed_ns(&self) -> i64 {
        self.reading.as_ref().map_or(0, |reading| nanoseconds(reading.version.fingerprint.ctime))
    }

    /// Adds the next piece, and returns the file unless that piece was its last.
    pub(super) fn push_piece(
        mut self,
        builder: &mut Builder<'_>,
        versions: Option<&mut Versions>,
    ) -> Option<Self> {
        let (size, offset) = (self.listed.header.size, self.offset);
        let length = (size - offset).min(builder.head.piece_bytes.into());
        self.offset += length;
        let is_last = self.offset == size;
        let read = self.reading.as_mut().and_then(|reading| reading.read(offset, length as usize));
        // No receiver completes the file without its last piece, so the check precedes that piece.
        let (Some(()), Some(reading)) =
            (read, self.reading.as_mut().filter(|reading| !is_last || reading.is_unchanged()))
        else {
            builder.push_record(1, PieceContent::Withdrawn);
            return (!is_last).then_some(Self { reading: None, ..self });
        };
        let content = &reading.content;
        let encode = || reading.matcher.as_mut()?.encode(&reading.file, offset, content);
        builder.push_piece(&NewPiece { files: 1, offset, content }, encode);
        if reading.is_quiet {
            builder.sum_last_piece(content);
        }
        if !is_last {
            return Some(self);
        }
        let Reading { version, whole, signer, .. } = self.reading?;
        let content = dwcp_hde::id_of_digest(whole?.finalize().as_bytes());
        let version = Version { name: &self.listed.name, stamp: version.fingerprint, content };
        versions?.add_large(&version, signer?);
        None
    }
}

impl Reading {
    fn new(listed: &Listed, file: OwnedFd, stamp: FileStamp) -> Self {
        let version = OpenedVersion::new(&file, stamp);
        let is_sparse = data_bytes(&listed.entry()) < listed.header.size && !may_report_false_holes(&file);
        Self {
            is_quiet: version.is_untouched(&file),
            file: file.into(),
            version,
            is_sparse,
            whole: None,
            signer: None,
            matcher: None,
            content: Vec::new(),
        }
    }

    /// Reads a piece into `content`. Returns `None` if the read fails.
    fn read(&mut self, offset: u64, length: usize) -> Option<()> {
        if self.is_sparse && self.whole.is_none() && self.is_hole(offset, length) {
            self.content.clear();
            return Some(());
        }
        self.content.resize(length, 0);
        match fill(&self.file, &mut self.content, offset) {
            Ok(true) => {}
            Ok(false) => return None,
            Err(error) => {
                tracing::warn!(%error, "cannot read a file of an order; the file fails");
                return None;
            }
        }
        if let Some(whole) = &mut self.whole {
            whole.update(&self.content);
        }
        if let Some(signer) = &mut self.signer {
            signer.push(&self.content);
        }
        Some(())
    }

    fn is_hole(&self, offset: u64, length: usize) -> bool {
        let data = lseek(&self.file, offset.cast_signed(), Whence::SeekData);
        data.map_or_else(|errno| errno == Errno::ENXIO, |data| data.unsigned_abs() >= offset + length as u64)
    }

    /// Applies the same check as a transfer. Without a hash for a second read, any new timestamp counts as a change.
    fn is_unchanged(&self) -> bool {
        let Some(whole) = &self.whole else {
            return FileStamp::of_file(&self.file).is_ok_and(|stamp| stamp == self.version.fingerprint);
        };
        let check =
            |file: File| self.version.check(&file.into(), DigestKind::Blake3, *whole.finalize().as_bytes());
        self.file.try_clone().is_ok_and(|file| check(file) == FinalCheck::Unchanged)
    }
}

/// A larger file that is mostly holes gets no deltas, because hashing its zeros would take too long.
const HOLES_HASHED_MAX: u64 = 64 << 20;
