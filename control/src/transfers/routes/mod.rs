//! The routes of transfers, and of their baselines and circuit breakers.
pub(crate) mod attachments;
pub(crate) mod baselines;
pub(crate) mod breakers;
pub(crate) mod confirmations;
pub(crate) mod deadlines;
pub(crate) mod events;
pub(crate) mod incoming;
pub(crate) mod jobs;
pub(crate) mod long_lists;
pub(crate) mod proofs;
