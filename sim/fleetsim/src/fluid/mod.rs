//! The network, and the forwarding cores that run over it.
pub(crate) mod network;
pub(crate) mod swarm;
