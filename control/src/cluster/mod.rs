//! This node's part in a cluster: its membership, the gossip between members, and the members as data peers.
pub(crate) mod gossip;
pub(crate) mod mesh;
pub(crate) mod operations;
pub(crate) mod routes;
pub(crate) mod tasks;
