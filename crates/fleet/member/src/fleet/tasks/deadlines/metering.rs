//! One round on this node's links: meters their traffic, and publishes the report on which quotes rest.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::fleet::Fleet;
use crate::fleet::deadlines::{limits, own_rates, publish_report};
use crate::mesh::Mesh;
use crate::runtime::Now;

/// The state that lasts from round to round.
#[derive(Default)]
pub(super) struct Metering {
    last_round: Option<Duration>,
    /// The configuration from which the limits were computed, and the hour in which they were.
    limits_of: Option<(Arc<Mesh>, u64)>,
    /// The uplinks that the meters and the limits describe.
    uplinks: BTreeSet<String>,
    /// The wire bytes of each incoming attempt whose sender has stated no urgency, as of the last round.
    unscheduled_bytes: BTreeMap<u64, u64>,
}

impl Metering {
    pub(super) fn run(&mut self, fleet: &Fleet) {
        let (mesh, now) = (fleet.host.mesh(), fleet.now());
        let elapsed_s =
            self.last_round.replace(now.uptime).map_or(1.0, |last| (now.uptime - last).as_secs_f64());
        self.update_limits(fleet, &mesh, now);
        let traffic = own_rates(fleet);
        let unscheduled = self.unscheduled_bytes(fleet) / elapsed_s.max(f64::EPSILON);
        {
            let mut board = fleet.deadlines.board_mut();
            // Chunks arrive in bursts, so one round is too short to give a rate.
            board.unscheduled_bytes_per_s = f64::midpoint(board.unscheduled_bytes_per_s, unscheduled).floor();
            for (meter, rate) in board.meters.iter_mut().zip(traffic) {
                meter.handle_traffic(now.uptime.as_secs_f64(), rate * elapsed_s);
            }
        }
        publish_report(fleet);
    }

    fn update_limits(&mut self, fleet: &Fleet, mesh: &Arc<Mesh>, now: Now) {
        let uplinks = fleet.host.uplinks();
        if uplinks != self.uplinks {
            // Traffic never lowers a meter, so it would keep the capacity of a failed uplink until the next probe.
            fleet.deadlines.board_mut().meters = Default::default();
            self.uplinks.clone_from(&uplinks);
            self.limits_of = None;
        }
        let hour = now.unix_ms / 3_600_000;
        if !self.limits_of.as_ref().is_some_and(|of| Arc::ptr_eq(&of.0, mesh) && of.1 == hour) {
            let in_use = |time| fleet.host.uplink_limit(&uplinks, &mesh.config.transport, time);
            let limits = limits(&mesh.config, in_use, now.unix_ms / 1000);
            fleet.deadlines.board_mut().limits = limits;
            self.limits_of = Some((Arc::clone(mesh), hour));
        }
    }

    /// The wire bytes that senders without a scheduler have delivered since the last round.
    fn unscheduled_bytes(&mut self, fleet: &Fleet) -> f64 {
        let before = std::mem::replace(&mut self.unscheduled_bytes, fleet.host.unscheduled_bytes());
        let added = |(serial, bytes): (&u64, &u64)| Some(bytes.saturating_sub(*before.get(serial)?) as f64);
        self.unscheduled_bytes.iter().filter_map(added).sum()
    }
}
