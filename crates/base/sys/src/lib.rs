//! Safe wrappers for the kernel interfaces that the daemons need and the standard library lacks.
//!
//! Apart from the eBPF programs and `abi::bpf`, this is the only crate that may contain `unsafe`. It provides
//! mechanisms, not policy. The node's identity and certificate pinning ([`cert_pinning`]) are also here, because both
//! daemons use them and the key file is protected by file permissions.

pub mod arena;
pub mod buffers;
pub mod cert_pinning;
pub mod checksum;
pub mod clock;
pub mod dir_lock;
pub mod directory_path;
pub mod doorbell;
pub mod encrypted_file;
pub mod exit_lock;
pub mod fd_passing;
pub mod file_ring;
pub mod fs;
pub mod identity;
pub mod io_calibration;
pub mod ipc;
pub mod lease;
pub mod limits;
pub mod loan;
mod netlink;
pub mod nss;
pub mod payload_counters;
pub mod peer_names;
pub mod proactor;
pub mod process;
pub mod qdisc;
pub mod rdma;
pub mod reflink;
pub mod residency;
pub mod roots;
pub mod route;
pub mod scheduling;
pub mod service;
pub mod shm;
pub mod sock_diag;
pub mod socket;
pub mod state_dir;
pub mod state_files;
pub mod threads;
pub mod topology;
pub mod tun;
pub mod wildcard;
pub mod worker_layout;
pub mod writeback;
pub mod xattr;
