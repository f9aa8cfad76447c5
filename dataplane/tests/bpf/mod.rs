//! Tests of the eBPF programs in a real kernel. They need root, the built object and kernel support, and print
//! `skipped:` otherwise.
mod capabilities;
mod departure;
#[path = "../../../ebpf/tests/frames/mod.rs"]
mod frames;
mod guard;
mod order;
mod pacing;
mod packets;
mod pinning;
mod support;
mod traffic;
