//! The baselines of orders. An order's source encodes one delta for all receivers, so it cannot ask for a signature as the
//! sender of a transfer does. It stores the signatures of the files that it has sent.
mod block_signature;
mod history;
mod retention;
mod signature;

pub use history::{Deltas, History, Lineage, Record, split_top, without_digits};
pub use retention::evict;
pub use signature::{Search, Signer, find_copies};
