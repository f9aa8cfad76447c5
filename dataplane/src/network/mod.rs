//! What all lanes need: peer names, listening sockets, the number of lanes, and the choice and control of a transport.
pub(crate) mod backoff;
pub mod lane_pool;
pub mod listeners;
pub mod peer;
pub mod rdma;
pub mod recv_mode;
pub(crate) mod tcp_control;
