//! Replaces the eBPF loader in a build without the feature `ebpf`. It accepts every policy, and reports that the
//! programs are off.
mod policy;

use std::collections::BTreeSet;
use std::net::IpAddr;

use dwcp_abi::shm::NodeStats;
use dwcp_sys::ipc::NodeRegion;
pub use policy::{GuardMode, GuardPolicy, Policy, Selector};

/// Stands in for the owner of the programs.
#[derive(Default)]
pub(crate) struct Kernel {}

impl Kernel {
    pub(crate) fn apply(&mut self, _policy: &Policy, _ports: &[u16], _node: &str) -> String {
        format!("ebpf classifier\toff\t{REASON}\n")
    }

    pub(crate) fn poll_load(&mut self) -> Option<String> {
        None
    }

    pub(crate) fn set_peer_addresses(&mut self, _addresses: BTreeSet<IpAddr>) {}

    pub(crate) fn publish(&mut self, _stats: &mut NodeStats, region: &NodeRegion, _now_ns: u64) {
        region.kernel_writer().publish(REPORT);
    }
}

pub(crate) fn is_loading(_status_line: &str) -> bool {
    false
}

const REASON: &str = "this build has no eBPF loader; `cargo xtask build` includes it";
const REPORT: &str = "programs\toff\tthis build has no eBPF loader\n";
