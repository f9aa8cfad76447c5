//! The operations of the app that concern transfers.
pub(crate) mod attachments;
pub(crate) mod persist;
