//! The scanner's interface to the catalog of sent files, which `dwcp-baselines` implements.
use std::fmt::Debug;
use std::os::fd::OwnedFd;

use dwcp_abi::wire::{BaselineRef, ContentId};

/// Finds files that were sent to the receiver earlier and resemble a new one.
pub trait SimilarityIndex: Debug + Send + Sync {
    /// Finds baseline candidates for a file of `length` bytes. This may read part of the file.
    fn similar_files(&self, file: &OwnedFd, length: u64) -> SimilarFiles;
}

/// Files sent to a peer that may serve as baselines for a new file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimilarFiles {
    /// The version that the peer probably has under this name, or `None` if only the peer knows which baseline it will
    /// use.
    pub previous_version: Option<BaselineRef>,
    /// Content IDs to list in the announcement, best first.
    pub like: Vec<ContentId>,
    /// Files that each contain part of the new one, largest share first. Empty if they add nothing to `like`.
    pub parts: Vec<BaselineRef>,
}

impl SimilarFiles {
    /// No similar file is known.
    pub const NOTHING: Self =
        Self { previous_version: Some(BaselineRef::NOTHING), like: Vec::new(), parts: Vec::new() };
}

/// Maximum number of similar files in an announcement.
pub const LIKE_MAX: usize = 3;
