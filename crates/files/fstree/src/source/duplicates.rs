//! Finds the small files of a job whose content it has sent already. The receiver copies them.
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt::Debug;
use std::ops::Range;

use super::entry::Inline;

/// The small files that a job has sent. After a collision, the copy fails its digest and is requested.
#[derive(Debug, Default)]
pub(super) struct Duplicates {
    /// The position of each file's path in `paths`, by the key of its content.
    sent: HashMap<u64, Range<u32>>,
    paths: Vec<u8>,
    duplicate_bytes: usize,
}

impl Duplicates {
    /// Returns the path of the file that should be copied, or records that this one is sent.
    pub(super) fn original(&mut self, path: &[u8], file: &Inline) -> Option<&[u8]> {
        // The first files may have been read before the handshake.
        let key = file.key.or_else(|| content_key(file.content()))?;
        let is_full = self.sent.len() * ENTRY_BYTES + self.paths.len() >= MEMORY_MAX;
        let Range { start, end } = match self.sent.entry(key) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(_) if is_full => return None,
            Entry::Vacant(new) => {
                let start = self.paths.len() as u32;
                self.paths.extend_from_slice(path);
                new.insert(start..self.paths.len() as u32);
                return None;
            }
        };
        // A file that did not fit into the previous pack finds itself.
        let original =
            Some(&self.paths[start as usize..end as usize]).filter(|original| *original != path)?;
        self.duplicate_bytes = self.duplicate_bytes.saturating_add(file.length);
        (self.duplicate_bytes > TOLERATED_BYTES).then_some(original)
    }
}

/// A value that is equal for equal contents, or `None` if the file is too small to be copied.
pub(super) fn content_key(content: &[u8]) -> Option<u64> {
    (content.len() >= COPIED_BYTES_MIN).then(|| crc_fast::crc64_nvme(content))
}

/// A smaller file compresses to little more than the offer of a copy.
pub(crate) const COPIED_BYTES_MIN: usize = 2048;
/// The first copy costs the job a round trip, so this many duplicate bytes are simply sent.
const TOLERATED_BYTES: usize = 256 << 10;
const MEMORY_MAX: usize = 16 << 20;
/// The memory per file, besides its path.
const ENTRY_BYTES: usize = 64;
