//! Baselines: data that the receiver already has, so that only a delta needs to be sent.
//!
//! The receiver has the file that an object replaces ([`contents`] caches its content ID), or a similar file under
//! another name ([`stock`]). The sender stores the files that it has sent ([`kept`]) and finds those that resemble a
//! new file ([`sent`]).
//!
//! If both sides have the same content, [`against`] prepares it for searching. If only the receiver has it, its
//! signature shows which ranges of the new file match ([`signing`]). Received files also serve as baselines in the
//! reverse direction ([`received`]). [`search`] chooses the encoding of each chunk.
mod admin;
mod archive_index;
mod delta_file;
mod delta_search;
mod estimate;
mod file;
mod hash_cache;
mod index_cache;
mod memory_cache;
mod metadata;
mod prepared;
mod received_catalog;
mod received_features;
mod sender_cache;
mod sent_catalog;
mod signature;
mod store;
#[cfg(test)]
mod test_corruption;
mod writer;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

pub use admin::{PruneRequest, PruneResult};
pub use delta_search::{DeltaOptions, Search};
pub use estimate::{DeltaEstimate, estimate_delta};
pub use file::{FileBaseline, FilePrefix, SingleBaseline};
pub use hash_cache::{BaselineParts, HashCache, PendingHash};
pub use prepared::{BaselineIndex, PreparedBaseline, SearchCursor, WHOLE_BYTES_MAX};
pub use received_catalog::{Candidate, IncomingFile, MatchKind, ReceivedCatalog};
pub use received_features::ReceivedFeatures;
pub use sender_cache::{SenderCache, SenderCacheStats};
pub use sent_catalog::{Features, LIKE_MAX, SentTo, SimilarFiles};
pub use signature::{
    CommonRanges, RemoteSignature, SignatureAssembler, SignatureBuilder, SignatureProgress, SignatureRequest,
};
pub(crate) use store::has_room;

/// Replaces a catalog file atomically. It reveals what was transferred and where, so only the owner may read it.
fn replace(list: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = list.with_extension("new");
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    file.write_all(bytes)?;
    fs::rename(new, list)
}
