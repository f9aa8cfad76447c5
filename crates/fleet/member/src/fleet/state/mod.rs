//! The fleet's data. Unlike the rest of the fleet's code, these modules do not use its handle.
pub(crate) mod deadlines;
pub(crate) mod orders;
pub(crate) mod pools;
