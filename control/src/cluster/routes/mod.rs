//! The routes of the cluster.
pub(crate) mod bootstrap;
pub(crate) mod invitations;
pub(crate) mod membership;
mod repetition;
