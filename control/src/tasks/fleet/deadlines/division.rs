//! One round on this node's links: meters the orders' traffic, publishes the report, and leases the caps by which
//! orders and plain transfers yield to promises and to higher priorities.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::Priority;
use dwcp_fleet::calendar::{Claim, Divider, Rank};
use dwcp_fleet::order::OrderId;

use crate::app::App;
use crate::deadlines::{Dated, LEASE};
use crate::fleet::deadlines::{limits, order_rates, publish_report, rank};
use crate::mesh::Mesh;
use crate::swarm::Lease;
use crate::util::Now;

/// The state that lasts from round to round. Arrays have the uplink and then the downlink.
#[derive(Default)]
pub(super) struct Division {
    dividers: [Divider; 2],
    last_round: Option<Duration>,
    /// The configuration from which the limits were computed, and the hour in which they were.
    limits_of: Option<(Arc<Mesh>, u64)>,
    /// The bytes that each plain transfer had sent in the last round.
    bytes_sent: BTreeMap<u64, u64>,
    capped: BTreeSet<OrderId>,
}

impl Division {
    pub(super) fn run(&mut self, app: &App) {
        let (mesh, now) = (app.mesh(), app.now());
        let elapsed_s =
            self.last_round.replace(now.uptime).map_or(1.0, |last| (now.uptime - last).as_secs_f64());
        self.update_limits(app, &mesh, now);
        let (mut parts, mut claims, traffic) = (Vec::new(), [Vec::new(), Vec::new()], order_rates(app));
        for ledger in app.orders.ledgers().values().filter(|ledger| !ledger.state().is_final()) {
            let Some(status) = app.swarms.status(ledger.swarm_key()).filter(|status| status.age < LEASE)
            else {
                continue;
            };
            let rank = rank(ledger, now.unix_ms);
            for (direction, rate) in
                [status.send_bytes_per_s, status.receive_bytes_per_s].into_iter().enumerate()
            {
                claims[direction].push(Claim { key: ledger.id, rank, rate: rate as f64 });
            }
            parts.push((ledger.id, ledger.swarm_key()));
        }
        let transfers = self.transfers(app, now, elapsed_s);
        // Without orders, the allocator alone decides between plain transfers.
        claims[0].extend(transfers.into_iter().flatten().filter(|_| !parts.is_empty()));
        let [sending, receiving] =
            [0, 1].map(|direction| self.dividers[direction].divide(&claims[direction]));
        let before = std::mem::take(&mut self.capped);
        for (index, (id, key)) in parts.into_iter().enumerate() {
            let [send_bytes_per_s, receive_bytes_per_s] =
                [sending[index], receiving[index]].map(|cap| cap.map(|cap| cap as u64));
            self.capped.extend(send_bytes_per_s.or(receive_bytes_per_s).map(|_| id));
            if self.capped.contains(&id) || before.contains(&id) {
                app.swarms.set_lease(key, Lease { send_bytes_per_s, receive_bytes_per_s, duration: LEASE });
            }
        }
        let cap_of =
            |key| claims[0].iter().position(|claim| claim.key == key).and_then(|index| sending[index]);
        {
            let mut board = app.deadlines.lock();
            board.transfer_caps = Some(Dated::new(TRANSFER_KEYS.map(cap_of)));
            for (meter, rate) in board.meters.iter_mut().zip(traffic) {
                meter.handle_traffic(now.uptime.as_secs_f64(), rate * elapsed_s);
            }
        }
        publish_report(app);
    }

    fn update_limits(&mut self, app: &App, mesh: &Arc<Mesh>, now: Now) {
        let hour = now.unix_ms / 3_600_000;
        if !self.limits_of.as_ref().is_some_and(|of| Arc::ptr_eq(&of.0, mesh) && of.1 == hour) {
            let limits = limits(&mesh.config, now.unix_ms / 1000);
            app.deadlines.lock().limits = limits;
            self.limits_of = Some((Arc::clone(mesh), hour));
        }
    }

    /// One claim for the promised plain transfers and one for the others, each with the best rank among them.
    fn transfers(&mut self, app: &App, now: Now, elapsed_s: f64) -> [Option<Claim>; 2] {
        let (jobs, before) = (app.lock().jobs.outgoing(), std::mem::take(&mut self.bytes_sent));
        let mut claims = [None; 2];
        for job in jobs.iter().filter(|job| job.is_running) {
            self.bytes_sent.insert(job.id, job.bytes_sent);
            let rate =
                before.get(&job.id).map_or(0, |sent| job.bytes_sent.saturating_sub(*sent)) as f64 / elapsed_s;
            let weight = match job.request.options.priority {
                Priority::High => 16,
                Priority::Normal => 4,
                Priority::Low => 1,
            };
            let due = job.request.deadline.filter(|deadline| job.is_promised && deadline.at_ms > now.unix_ms);
            let (group, rank) = due.map_or((1, Rank::Shared { weight }), |due| {
                (0, Rank::Promised { deadline_ms: due.at_ms, id: 0 })
            });
            let claim = claims[group].get_or_insert(Claim { key: TRANSFER_KEYS[group], rank, rate: 0.0 });
            claim.rate += rate;
            claim.rank = match (claim.rank, rank) {
                (Rank::Shared { .. }, _) => claim.rank.max(rank),
                (Rank::Promised { .. }, _) => claim.rank.min(rank),
            };
        }
        claims
    }
}

/// No order has these IDs.
const TRANSFER_KEYS: [u64; 2] = [u64::MAX, u64::MAX - 1];
