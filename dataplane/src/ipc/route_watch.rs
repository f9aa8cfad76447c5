//! Follows this host's routes for [`super::path_driver`]: it tells when the paths must be derived again, and finds the
//! lanes whose packets no longer leave through their uplink.
use std::sync::Weak;
use std::time::{Duration, Instant};

use dwcp_engine::paths::{Ticket, Uplink};
use dwcp_sys::route::RouteMonitor;
use dwcp_uplinks::{Endpoints, Uplinks};

pub(super) struct RouteWatch {
    /// It is opened once the node has uplinks.
    monitor: Option<RouteMonitor>,
    lanes: Vec<WatchedLane>,
    /// The generation of the configuration at the latest check.
    generation: u64,
    checked_at: Instant,
    pause: Duration,
}

/// The route of one lane.
pub(super) struct LaneRoute {
    pub(super) endpoints: Endpoints,
    /// Whether the peer has opened the TCP connection.
    pub(super) is_incoming: bool,
    /// The uplink under whose limit and standby the lane runs.
    pub(super) uplink: Option<Uplink>,
}

struct WatchedLane {
    route: LaneRoute,
    ticket: Ticket,
    lifetime: Weak<()>,
}

impl RouteWatch {
    pub(super) fn new() -> Self {
        Self {
            monitor: None,
            lanes: Vec::new(),
            generation: 0,
            checked_at: Instant::now(),
            pause: Duration::ZERO,
        }
    }

    /// Watches a lane until the owner of `lifetime` drops it.
    pub(super) fn add(&mut self, route: LaneRoute, ticket: Ticket, lifetime: Weak<()>) {
        self.lanes.retain(WatchedLane::is_open);
        self.lanes.push(WatchedLane { route, ticket, lifetime });
    }

    /// Whether the routes or the configuration may have changed since the latest check.
    pub(super) fn is_due(&mut self, generation: u64) -> bool {
        let elapsed = self.checked_at.elapsed();
        if elapsed < self.pause {
            return false;
        }
        let has_changed = self.monitor.as_ref().is_some_and(RouteMonitor::take_changes);
        let is_due = has_changed || generation != self.generation || elapsed >= CHECK_INTERVAL;
        if is_due && self.monitor.is_none() {
            self.monitor = RouteMonitor::open()
                .inspect_err(|error| tracing::debug!(%error, "cannot subscribe to changes of routes"))
                .ok();
        }
        is_due
    }

    /// Records a check that began at `started`.
    pub(super) fn record_check(&mut self, generation: u64, started: Instant) {
        self.generation = generation;
        self.checked_at = Instant::now();
        // The routes of a router change all the time, and the checks may take only a tenth of the connector's time.
        self.pause = 9 * started.elapsed();
    }

    /// Removes and returns the lanes that now use another uplink. A lane without any route is left to TCP.
    pub(super) fn take_rerouted(&mut self, uplinks: &Uplinks<'_>) -> Vec<Ticket> {
        self.lanes.retain(WatchedLane::is_open);
        let is_rerouted = |lane: &mut WatchedLane| {
            lane.route.current_uplink(uplinks) != lane.route.uplink.as_ref()
                && lane.route.endpoints.has_route()
        };
        self.lanes.extract_if(.., is_rerouted).map(|lane| lane.ticket).collect()
    }
}

impl LaneRoute {
    /// The uplink that the kernel uses for the lane now.
    pub(super) fn current_uplink<'a>(&self, uplinks: &Uplinks<'a>) -> Option<&'a Uplink> {
        if self.is_incoming {
            uplinks.of_accepted(&self.endpoints)
        } else {
            uplinks.of_dialled(&self.endpoints, self.uplink.as_ref())
        }
    }
}

impl WatchedLane {
    fn is_open(&self) -> bool {
        self.lifetime.strong_count() > 0
    }
}

/// This repairs a check that could not ask the kernel, for example for lack of file descriptors.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
