//! Gives a path's rates to the eBPF programs, if they can enforce them. The sockets still divide the rates among flows
//! and lanes, so a path stays paced if the programs stop.
use dwcp_abi::bpf::{PathRates, uplink_aggregate};
use dwcp_engine::PathId;

use super::lane::LaneTable;
use crate::bpf::EnforcedPath;
use crate::pacing::{PacingDecision, PathLimits};
use crate::worker::context::Context;

#[derive(Default)]
pub(super) struct Enforcement(Option<EnforcedPath>);

impl Enforcement {
    /// Returns whether the programs enforce the rates.
    pub(super) fn update(
        &mut self,
        cx: &Context,
        lanes: &LaneTable,
        path: PathId,
        decision: &PacingDecision,
        limits: &PathLimits,
    ) -> bool {
        let rates = PathRates {
            path_bytes_per_s: decision
                .steady_bytes_per_s
                .map_or(0, |rate| rate.saturating_add(rate / SLACK_DIVISOR)),
            uplink: limits.uplink.map_or(0, |uplink| uplink_aggregate(uplink.index as u32)),
            uplink_bytes_per_s: limits.uplink.map_or(0, |uplink| uplink.bytes_per_s),
            enforced_ns: 0,
        };
        let has_rate = rates != PathRates::default();
        let Some(maps) = has_rate.then(|| cx.node.path_maps()).flatten() else {
            self.0 = None;
            return false;
        };
        self.0.take_if(|enforced| !enforced.is_in(&maps));
        let keys = lanes.of_path(path).filter_map(|lane| lane.socket.flow_key());
        self.0.get_or_insert_with(|| EnforcedPath::new(maps, path)).update(keys.collect(), rates)
    }
}

/// The enforced rate exceeds the sum of the sockets' rates by this fraction. Packets would otherwise keep waiting in
/// `fq` after a burst, and rate control would take that delay for a queue at the bottleneck.
const SLACK_DIVISOR: u64 = 16;
