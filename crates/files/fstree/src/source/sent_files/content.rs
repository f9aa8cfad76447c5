//! Compares the sources of a move with the files that the receiver has kept instead of receiving them.
use std::collections::HashMap;
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::sys::stat::fstat;

use super::sent_file::SentFile;
use crate::paths::regular::is_regular;
use crate::source::roots::Source;
use crate::source::source_file;
use crate::storage::caches::drop_aliased_pages;
use crate::storage::digest::DigestKind;
use crate::window::{Operation, Window};

/// What identifies the content of a file at either end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileContent {
    pub(crate) size: u64,
    pub(crate) digest: [u8; 32],
}

impl FileContent {
    /// Reads a regular file, except for its holes.
    pub(crate) fn read(parent: impl AsFd, leaf: &[u8]) -> Result<Self, Errno> {
        let file = source_file::open(parent, leaf)?;
        drop_aliased_pages(&file);
        let stat = Some(fstat(&file)?).filter(is_regular).ok_or(Errno::EINVAL)?;
        let size = stat.st_size.unsigned_abs();
        let digest = DigestKind::SparseBlake3.of_file(&file, size)?.ok_or(Errno::ESTALE)?;
        Ok(Self { size, digest })
    }
}

/// The receiver's content under each path, or `None` if it cannot read its file.
pub(super) type Copies = HashMap<Vec<u8>, Option<FileContent>>;

/// Reads these sources concurrently. For each one, returns the reason why it must stay, if there is one.
pub(super) fn compare(
    files: &[&SentFile<'_>],
    sources: &[Source],
    copies: &Copies,
) -> Vec<Option<&'static str>> {
    let Some(first) = files.first() else { return Vec::new() };
    Window::of(first.device()).map(Operation::Read, files.to_vec(), |file| {
        let Some(copy) = copies.get(file.path).copied().flatten() else { return Some(UNREADABLE_COPY) };
        match file.locate(sources).and_then(|(parent, leaf)| FileContent::read(parent, &leaf)) {
            Ok(content) if content == copy => None,
            Ok(_) => Some(DIFFERS),
            Err(errno) => Some(errno.desc()),
        }
    })
}

const DIFFERS: &str = "the destination's file looks unchanged, but has other content, so both stay; rename one of them, or \
    replace the destination's with --checksum";
const UNREADABLE_COPY: &str = "the destination's file looks unchanged, but cannot be read to compare it; replace it with --ignore-times";
