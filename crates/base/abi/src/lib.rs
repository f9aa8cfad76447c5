//! The formats of all bytes that leave a process: peer frames ([`wire`]), IPC messages between control and dataplane
//! ([`ipc`]), shared-memory layouts ([`shm`]), on-disk formats ([`disk`]) and eBPF maps ([`bpf`]). The table of
//! transfer [`options`] is here too, because it assigns their wire bits.
//!
//! Every other crate uses this one. It does not allocate, perform I/O or implement policy. Decoders borrow from their
//! input, check every length first, and never panic.
#![cfg_attr(not(test), no_std)]

pub mod bpf;
#[cfg(not(target_arch = "bpf"))]
pub mod codec;
#[cfg(not(target_arch = "bpf"))]
pub mod disk;
#[cfg(not(target_arch = "bpf"))]
pub mod ipc;
#[cfg(not(target_arch = "bpf"))]
pub mod shm;
#[cfg(not(target_arch = "bpf"))]
pub mod wire;

#[cfg(not(target_arch = "bpf"))]
pub use wire::options;
