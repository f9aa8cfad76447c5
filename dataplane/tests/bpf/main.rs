//! The kernel programs inside a real kernel. Needs root, the built object and a kernel that allows it; says `skipped:`
//! otherwise.
mod departure;
#[path = "../../../ebpf/tests/frames/mod.rs"]
mod frames;
mod guard;
mod lasting;
mod order;
mod pacing;
mod packets;
mod rights;
mod support;
mod traffic;
