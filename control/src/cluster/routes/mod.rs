//! The routes of the cluster.
pub(crate) mod invitations;
pub(crate) mod membership;
