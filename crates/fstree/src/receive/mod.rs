//! The receiving side: unpacks entries into the destination and finishes the job.
pub(crate) mod abort;
mod by_path;
pub(crate) mod compare;
pub(crate) mod deletion;
pub(crate) mod fetch_scope;
pub(crate) mod finalize;
mod number_set;
mod postponed;
pub(crate) mod preview;
pub(crate) mod receiver;
pub(crate) mod reuse;
pub(crate) mod sync;
pub(crate) mod write;
