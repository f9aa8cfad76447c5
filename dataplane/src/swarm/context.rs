//! The state that the event loop lends to parts and links.
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use dwcp_abi::ipc::swarm::Totals;
use dwcp_order_storage::ReleaseCopies;

use super::inbox::Swarms;
use super::preconnect::Preconnected;
use super::recent_scan::RecentScan;
use crate::identity::Identity;
use crate::runtime_config::RuntimeConfig;
use crate::shared::SharedState;

pub(super) struct Context {
    pub(super) node: Arc<SharedState>,
    /// The node's configuration at the start of this iteration.
    pub(super) config: Arc<RuntimeConfig>,
    pub(super) identity: Identity,
    pub(super) state_directory: PathBuf,
    pub(super) release_copies: Arc<ReleaseCopies>,
    pub(super) inbox: Swarms,
    pub(super) preconnected: Preconnected,
    pub(super) recent_scan: Arc<RecentScan>,

    pub(super) totals: Totals,
    /// Each open lane holds a clone.
    pub(super) lanes: Arc<()>,
    pub(super) start: Instant,
    pub(super) now: Instant,
    /// It starts at a random value, so that a peer does not confuse the links of two processes.
    pub(super) last_serial: u64,
}

impl Context {
    /// `now` on the cores' clock.
    pub(super) fn time(&self) -> dwcp_swarm::Time {
        self.now.duration_since(self.start).as_nanos() as u64
    }

    /// A number for a link, a part or an upload.
    pub(super) fn next_serial(&mut self) -> u64 {
        self.last_serial += 1;
        self.last_serial
    }

    pub(super) fn lane_count(&self) -> usize {
        Arc::strong_count(&self.lanes) - 1
    }

    /// Whether a link may get an additional lane. Most lanes are reserved for the first lanes of links.
    pub(super) fn has_spare_lanes(&self) -> bool {
        self.lane_count() < LANES_MAX / 4
    }
}

/// Maximum number of swarm lanes on a node.
pub(super) const LANES_MAX: usize = 512;
