//! Tests of real dataplanes, of the connector and of the eBPF programs.
#[cfg(feature = "ebpf")]
mod bpf;
mod connector;
mod pair;
