//! Finds the small files of a job whose content it has sent already. The receiver copies them.
use std::collections::HashMap;
use std::fmt::Debug;
use std::hash::{BuildHasher as _, RandomState};

use dwcp_hde::quick_hash;

/// The small files that a job has sent. After a collision, the copy fails its digest and is requested.
#[derive(Debug, Default)]
pub(super) struct Duplicates {
    /// The receiver and the path are suitable.
    pub(super) is_enabled: bool,

    /// Paths by the hash of their content.
    sent: HashMap<u64, Box<[u8]>>,
    seed: RandomState,
    memory_bytes: usize,
    duplicate_bytes: usize,
}

impl Duplicates {
    /// Returns the path of the file that should be copied, or records that this one is sent.
    pub(super) fn original(&mut self, path: &[u8], content: &[u8]) -> Option<&[u8]> {
        if !self.is_enabled || content.len() < COPIED_BYTES_MIN {
            return None;
        }
        let hash = quick_hash(content, self.seed.hash_one(content.len()));
        if self.memory_bytes < MEMORY_MAX {
            self.sent.entry(hash).or_insert_with(|| {
                self.memory_bytes += ENTRY_BYTES + path.len();
                path.into()
            });
        }
        let original = self.sent.get(&hash).filter(|original| ***original != *path)?;
        self.duplicate_bytes = self.duplicate_bytes.saturating_add(content.len());
        (self.duplicate_bytes > TOLERATED_BYTES).then_some(original)
    }
}

/// A smaller file compresses to little more than the offer of a copy.
pub(crate) const COPIED_BYTES_MIN: usize = 2048;
/// The first copy costs the job a round trip, so this many duplicate bytes are simply sent.
const TOLERATED_BYTES: usize = 256 << 10;
const MEMORY_MAX: usize = 16 << 20;
/// The memory per file, besides its path.
const ENTRY_BYTES: usize = 64;
