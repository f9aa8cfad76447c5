//! The scanner's interface to the catalog of sent files, which `dwcp-baselines` implements.
use std::fmt::Debug;

use dwcp_abi::wire::{BaselineRef, ContentId, EntryExtension};

use crate::metadata::entry_extensions::ExtraList;
use crate::storage::content::Content;

/// Finds files that were sent to the receiver earlier and resemble a new one.
pub trait SimilarityIndex: Debug + Send + Sync {
    /// Finds baseline candidates for a file that arrives under `path`. This may read part of the file.
    fn similar_files(&self, path: &[u8], file: &Content) -> SimilarFiles;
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

    /// Lists the files in an announcement.
    pub(super) fn push_records(&self, list: &mut ExtraList) {
        for content in &self.like {
            list.push(&EntryExtension::Similar(*content));
        }
        for part in &self.parts {
            list.push(&EntryExtension::Part(part.content));
        }
    }
}

/// Maximum number of similar files in an announcement.
pub const LIKE_MAX: usize = 3;
