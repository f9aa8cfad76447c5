//! What all lanes need: peer names, listening sockets, their paths, and the choice and control of a transport.
pub(crate) mod backoff;
pub mod handover;
pub mod listeners;
pub mod paths;
pub mod peer;
pub mod rdma;
pub mod recv_mode;
pub(crate) mod tcp_control;
