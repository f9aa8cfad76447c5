//! Safe wrappers for the kernel interfaces that the daemons need and the standard library lacks.
//!
//! Apart from the eBPF programs and `abi::bpf`, this is the only crate that may contain `unsafe`. It provides
//! mechanisms, not policy. The node's identity and certificate pinning ([`pinned`]) are also here, because both daemons
//! use them and the key file is protected by file permissions.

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
