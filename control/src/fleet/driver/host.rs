//! Shows the core the state of this node.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::IncomingDirection;
use dwcp_cluster::{ClusterError, OwnerKey};
use dwcp_config::{LocalClock, Transport, WeekTime};
use dwcp_consensus::ReplicaId;
use dwcp_member::ports::{Gossip, Host, Links, PartTable};
use dwcp_orchestration::calendar::{Forecast, PromisedTransfer};
use dwcp_orchestration::quote::Direction;

use crate::fleet::Fleet;
use crate::mesh::Mesh;
use crate::peers::usage::PathUsage;
use crate::prediction::ForecastLink;
use crate::swarm::{FoundDamage, OrderKey, PartStatus};

pub(super) struct NodeHost(pub(super) Arc<Fleet>);

impl Host for NodeHost {
    fn mesh(&self) -> Arc<Mesh> {
        self.0.node.mesh()
    }

    fn is_draining(&self) -> bool {
        self.0.node.lock().jobs.is_draining()
    }

    fn is_stopping(&self) -> bool {
        self.0.node.lock().jobs.is_stopping()
    }

    fn is_restoring(&self) -> bool {
        self.0.restoring.try_lock().is_err()
    }

    fn has_records(&self) -> bool {
        self.0.cluster.has_records()
    }

    fn membership_error(&self) -> ClusterError {
        self.0.cluster.member().err().unwrap_or(ClusterError::NotMember)
    }

    fn owner_key(&self, passed: Option<&str>) -> Result<OwnerKey, ClusterError> {
        self.0.cluster.owner_key(passed)
    }

    fn local_clock(&self, now_ms: u64) -> LocalClock {
        LocalClock::system(now_ms)
    }
}

impl Gossip for NodeHost {
    fn publish(&self, topic: &str, value: Vec<u8>) -> Result<(), String> {
        self.0.gossip.publish_encoded(topic, value).map_err(|error| error.to_string())
    }

    fn retract(&self, topic: &str) {
        self.0.gossip.retract(topic);
    }

    fn visit_facts(&self, topic: &str, visit: &mut dyn FnMut(&str, Duration, &[u8])) {
        self.0.gossip.visit_facts(topic, |member, _, age, bytes| visit(member, age, bytes));
    }

    fn ages(&self) -> BTreeMap<String, Duration> {
        self.0.gossip.ages()
    }

    fn absences(&self, reached: &[ReplicaId]) -> BTreeMap<String, Duration> {
        self.0.gossip.absences(reached)
    }

    fn clock_offsets(&self) -> BTreeMap<String, i64> {
        self.0.gossip.clock_offsets()
    }

    fn outdated_versions(&self) -> BTreeMap<String, String> {
        self.0.gossip.outdated_versions()
    }
}

impl PartTable for NodeHost {
    fn status(&self, key: OrderKey) -> Option<PartStatus> {
        self.0.swarms.status(key)
    }

    fn statuses(&self) -> Vec<(OrderKey, PartStatus)> {
        self.0.swarms.statuses()
    }

    fn take_damage(&self) -> BTreeMap<String, FoundDamage> {
        self.0.swarms.take_damage()
    }
}

impl Links for NodeHost {
    fn forecast(&self, direction: Direction) -> Option<Forecast> {
        let link = match direction {
            Direction::Uplink => ForecastLink::Uplink,
            Direction::Downlink => ForecastLink::Downlink,
        };
        let forecast = self.0.predictions.measured_capacity(&link, HORIZON, self.0.node.now())?;
        (forecast.age_seconds <= PREDICTION_AGE_MAX_S).then_some(Forecast {
            low: forecast.low_bytes_per_s,
            median: forecast.bytes_per_s,
            high: forecast.high_bytes_per_s,
            is_lower_bound: false,
        })
    }

    fn uplinks(&self) -> BTreeSet<String> {
        self.0.predictions.path_usage().uplinks.clone()
    }

    fn uplink_limit(&self, uplinks: &BTreeSet<String>, transport: &Transport, time: WeekTime) -> Option<u64> {
        PathUsage { uplinks: uplinks.clone(), ..PathUsage::default() }.limit(transport, None, time)
    }

    fn promised_transfers(&self) -> Vec<PromisedTransfer> {
        let now_ms = self.0.node.now().unix_ms;
        let jobs = self.0.node.lock().jobs.outgoing();
        let transfers = jobs.iter().filter(|job| job.is_promised).filter_map(|job| {
            let deadline_ms =
                job.request.deadline.map(|deadline| deadline.at_ms).filter(|&at_ms| at_ms > now_ms)?;
            Some(PromisedTransfer { bytes_left: job.bytes_left as u64, deadline_ms })
        });
        transfers.collect()
    }

    fn unscheduled_bytes(&self) -> BTreeMap<u64, u64> {
        let now = self.0.node.now();
        let state = self.0.node.lock();
        let unscheduled = state.incoming.moving().filter(|(serial, transfer)| {
            transfer.direction == IncomingDirection::Receive
                && state.peer_messages.urgency(*serial, now).is_none()
        });
        unscheduled.map(|(serial, transfer)| (serial, transfer.counts.bytes_wire)).collect()
    }

    fn peer_error(&self, peer: &str, since_ms: u64) -> Option<String> {
        self.0.node.lock().peers.error_since(peer, since_ms).map(str::to_owned)
    }
}

const HORIZON: Duration = Duration::from_secs(1800);
/// An older forecast of the predictor is replaced by a probe.
const PREDICTION_AGE_MAX_S: u64 = 600;
