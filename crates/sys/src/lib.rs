//! Safe wrappers of the kernel: what the two processes need of it and the standard library does not have.
//!
//! The only crate beside the kernel programs and `abi::bpf` that may contain `unsafe`. It decides nothing. The node's
//! identity stands here too, and how others' are checked ([`pinned`]): both processes show it, and its file is guarded
//! by what the kernel says of it.

pub mod attributes;
pub mod buffers;
pub mod checksum;
pub mod claim;
pub mod clock;
pub mod confine;
pub mod directory;
pub mod doorbell;
pub mod fds;
#[cfg(feature = "hwloc")]
mod hwloc;
pub mod identity;
pub mod lease;
pub mod link;
pub mod neighbour;
mod netlink;
pub mod pinned;
pub mod proactor;
pub mod process;
pub mod queueing;
pub mod rdma;
pub mod roots;
pub mod scheduling;
pub mod sealed;
pub mod service;
pub mod shm;
pub mod socket;
pub mod topology;
pub mod trial;
pub mod tun;
