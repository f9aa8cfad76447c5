//! The receiving side: unpacks entries into the destination and finishes the job.
pub(crate) mod abort;
mod admission;
mod by_path;
pub(crate) mod compare;
mod context;
pub(crate) mod deletion;
pub(crate) mod finalize;
mod ledger;
mod number_set;
mod placer;
mod postponed;
pub(crate) mod preview;
pub(crate) mod receiver;
pub(crate) mod resources;
pub(crate) mod reuse;
pub(crate) mod sync;
mod tree;
pub(crate) mod write;
