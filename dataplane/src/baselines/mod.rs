//! Baselines: data that the receiver already has, so that only a delta needs to be sent.
//!
//! The receiver has the file that an object replaces ([`contents`] caches its content ID), or a similar file under
//! another name ([`stock`]). The sender stores the files that it has sent ([`kept`]) and finds those that resemble a
//! new file ([`sent`]).
//!
//! If both sides have the same content, [`against`] prepares it for searching. If only the receiver has it, its
//! signature shows which ranges of the new file match ([`signing`]). Received files also serve as baselines in the
//! reverse direction ([`received`]). [`search`] chooses the encoding of each chunk.
mod against;
mod archive;
mod asked;
mod contents;
#[cfg(test)]
mod damage;
mod file;
mod keeping;
mod kept;
mod maps;
mod notes;
mod packed;
mod received;
mod sample;
mod search;
mod sent;
mod shelf;
mod signing;
mod stock;
mod store;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

pub use against::{BaselineIndex, PreparedBaseline, SearchCursor, WHOLE_BYTES_MAX};
pub use asked::{PruneRequest, PruneResult};
pub use contents::{BaselineParts, HashCache, PendingHash};
pub use file::{FileBaseline, FilePrefix, SingleBaseline};
pub use kept::{SenderCache, SenderCacheStats};
pub use received::ReceivedFeatures;
pub use sample::{DeltaEstimate, estimate_delta};
pub use search::{DeltaOptions, Search};
pub use sent::{Features, LIKE_MAX, SentTo, SimilarFiles};
pub use signing::{
    CommonRanges, RemoteSignature, SignatureAssembler, SignatureBuilder, SignatureProgress, SignatureRequest,
};
pub use stock::{Candidate, IncomingFile, MatchKind, ReceivedCatalog};
pub(crate) use store::has_room;

/// Replaces a catalog file atomically. It reveals what was transferred and where, so only the owner may read it.
fn replace(list: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = list.with_extension("new");
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    file.write_all(bytes)?;
    fs::rename(new, list)
}
