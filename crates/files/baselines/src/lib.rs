//! Baselines: data that the receiver already has, so that only a delta needs to be sent.
//!
//! The receiver has the file that an object replaces (`hash_cache` caches its content ID), or a similar file under
//! another name (`received_catalog`). The sender stores the files that it has sent (`sender_cache`) and finds those
//! that resemble a new file (`sent_catalog`). A stored file ends with its source (`sweep`).
//!
//! If both sides have the same content, `prepared` prepares it for searching. If only the receiver has it, its
//! signature shows which ranges of the new file match (`signature`). Large files are first compared at equal
//! offsets (`comparison`).
//! `delta_search` chooses the encoding of each chunk. [`orders`] has the history of earlier orders.
mod admin;
mod comparison;
mod delta_file;
mod delta_search;
pub mod dictionaries;
mod estimate;
mod file;
mod hash_cache;
mod index_cache;
mod memory_cache;
mod metadata;
pub mod orders;
mod originals;
mod prepared;
mod received_catalog;
mod sample;
mod sender_cache;
mod sent_catalog;
mod sent_signatures;
mod signature;
mod source_mounts;
mod store;
mod sweep;
#[cfg(test)]
mod test_corruption;
#[cfg(test)]
mod test_data;
mod writer;

pub use admin::{PruneRequest, PruneResult};
pub use comparison::{COMPARED_BYTES_MIN, ComparedRanges, SegmentCopier, hash_segments};
pub use delta_search::{DeltaOptions, Search};
pub use estimate::{DeltaEstimate, estimate_delta};
pub use file::{FileBaseline, FilePrefix};
pub use hash_cache::{BaselineParts, HashCache, PendingHash};
pub use originals::{Originals, Traits};
pub use prepared::{BaselineIndex, Chunk, PreparedBaseline, SearchCursor};
pub use received_catalog::{Candidate, MatchKind, ReceivedCatalog};
pub use sample::{guessed_baseline, resembles_guess};
pub use sender_cache::{SenderCache, SenderCacheStats};
pub use sent_catalog::SentTo;
pub use sent_signatures::{OwnSignature, SentSignatures};
pub use signature::{
    CommonRanges, RemoteSignature, SignatureAssembler, SignatureBuilder, SignatureProgress, SignatureRequest,
};

/// How long content stays without a use if nothing shows that its source still has it. A weekly job may miss one run.
const UNCONFIRMED_AGE_MAX: std::time::Duration = std::time::Duration::from_secs(15 * 86_400);
