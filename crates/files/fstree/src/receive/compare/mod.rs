//! Compares entries with existing files, to decide what need not be sent or written.
pub(crate) mod examine;
pub(crate) mod identical;
pub(crate) mod offer_reply;
pub(crate) mod quick_check;
mod racy_copy;
pub(crate) mod resent;
pub(crate) mod shared_inodes;
