//! Replaces the eBPF loader in a build without the feature `ebpf`. It accepts every policy, and reports that the
//! programs are off.
mod enforced_path;
mod policy;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use dwcp_abi::bpf::{FlowKey, PathRates};
use dwcp_abi::shm::NodeStats;
use dwcp_sys::ipc::NodeRegion;
pub use enforced_path::{EnforcedPath, flow_key};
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

    pub(crate) fn path_maps(&self) -> Option<Arc<PathMaps>> {
        None
    }

    pub(crate) fn set_peer_addresses(&mut self, _addresses: BTreeSet<IpAddr>) {}

    pub(crate) fn publish(&mut self, _stats: &mut NodeStats, region: &NodeRegion, _now_ns: u64) {
        region.kernel_writer().publish(REPORT);
    }
}

/// No value of this type exists, because there are no maps.
#[derive(Debug)]
pub enum PathMaps {}

impl PathMaps {
    fn add_lane(&self, _lane: &FlowKey, _path: u64) {}

    fn remove_lane(&self, _lane: &FlowKey) {}

    fn set_rates(&self, _key: u64, _rates: PathRates) -> u64 {
        0
    }

    fn remove_rates(&self, _key: u64) {}
}

pub(crate) fn is_loading(_status_line: &str) -> bool {
    false
}

const REASON: &str = "this build has no eBPF loader; `cargo xtask build` includes it";
const REPORT: &str = "programs\toff\tthis build has no eBPF loader\n";
