//! Tests of the kernel interfaces through the public API.
mod ipc;
mod proactor;
mod rdma;
