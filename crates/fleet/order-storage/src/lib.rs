//! The storage of forwarded orders: manifests, encoding and verifying pieces, and assembling trees. Blocking I/O.
//!
//! An [`Origin`] scans and hashes an order's source, and signs its manifest. A [`Sink`] verifies manifest segments and
//! pieces from any partner, and builds the tree through `dwcp_fstree`. A [`Pool`] holds stored copies. All three serve
//! segments and pieces through [`Holder`], as opaque bytes. See `docs/design/orders.md`.
mod block;
mod buffers;
mod codec;
mod copies;
mod delta_spool;
mod error;
mod holder;
mod listing;
mod manifest;
mod pool;
mod receiver;
mod release;
mod runs;
mod source;
#[cfg(test)]
mod tests;

pub use block::{BLOCK_PREFIX, content_bytes, uncompressed_content};
pub use buffers::PieceBuffer;
pub use copies::{CopyHolder, ReleaseCopies};
pub use dwcp_abi::wire::manifest::{
    BLOCK_BYTES_MAX, PIECE_BYTES_MAX, PIECES_MAX, SEGMENT_BYTES_MAX, SEGMENTS_MAX,
};
pub use dwcp_baselines::orders::Deltas;
pub use error::Error;
pub use holder::{Encoding, Holder, ManifestId, Status};
pub use listing::LISTING_BYTES_MAX;
pub use pool::{CopyInfo, Damage, Fault, Pool, RULE_BYTES_MAX, StoredCopy};
pub use receiver::{
    Accepted, Base, Block, Destination, DryRun, Receipts, Sink, SinkSpec, Summary, dry_run, presence,
};
pub use release::{Depth, Inspection, Release, ReleaseSpec, SwitchSpec, Switched};
pub use source::{
    Demand, Estimate, Origin, OriginSpec, SavedListing, Tree, Unreadable, cached_bytes, estimate,
    estimate_all, list,
};

/// Locks a mutex. A panic ends the process, so a poisoned lock can occur only in tests.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
