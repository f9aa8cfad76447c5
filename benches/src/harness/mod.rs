//! The measurements that several benchmarks share. They need the product's crates, which `dwcp-testkit` does not link.
pub(crate) mod blocking_copy;
pub(crate) mod competing_flow;
pub(crate) mod dataplane;
pub(crate) mod full_node;
pub(crate) mod http;
pub(crate) mod iperf3;
pub(crate) mod link;
pub(crate) mod measure;
pub(crate) mod packages;
pub(crate) mod pair;
pub(crate) mod rivals;
