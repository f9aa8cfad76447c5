//! Decides which attempts may start, using circuit breakers for the node and for each peer. The results of attempts
//! drive the breakers, and each state change is logged once.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_outcome::{Cause, CauseKind};
use dwcp_resilience::{Breaker, BreakerLimits, BreakerState, Breakers, Permit, Unproven};

use super::Jobs;
use super::active_job::{ActiveJob, Phase};
use super::persist::AfterCommit;
use crate::util::Now;

/// The breakers, and the last logged state of each.
pub(crate) struct CircuitBreakers {
    breakers: Breakers,
    logged: BTreeMap<String, BreakerState>,
}

/// The status of one breaker.
#[derive(Debug, Clone)]
pub(crate) struct BreakerStats {
    pub(crate) state: BreakerState,
    pub(crate) failures_total: u64,
    /// The time until a probe is allowed.
    pub(crate) left: Option<Duration>,
}

impl CircuitBreakers {
    pub(super) fn new(limits: BreakerLimits) -> Self {
        Self { breakers: Breakers::new(limits), logged: BTreeMap::new() }
    }

    /// Applies the limits and peers of a configuration.
    pub(crate) fn handle_config(&mut self, config: &dwcp_config::Config) {
        self.breakers.set_limits(limits(config));
        self.breakers.set_peers(config.peers.iter().map(|peer| peer.name.as_str()));
        self.logged.retain(|name, _| name == NODE || config.peers.iter().any(|peer| peer.name == *name));
    }

    /// The node's breaker, which the dataplane's health checks drive.
    pub(crate) fn node(&mut self) -> &mut Breaker {
        self.breakers.overall()
    }

    /// The status of the node's breaker.
    pub(crate) fn node_stats(&mut self, now: Now) -> BreakerStats {
        stats(self.breakers.overall(), now)
    }

    /// The status of each peer's breaker, by name.
    pub(crate) fn peer_stats(&mut self, now: Now) -> BTreeMap<String, BreakerStats> {
        self.breakers.peers().map(|(name, breaker)| (name.to_owned(), stats(breaker, now))).collect()
    }

    /// Closes all breakers, or that of one peer. Returns false if the peer is unknown.
    pub(crate) fn reset(&mut self, peer: Option<&str>, now: Now) -> bool {
        match peer {
            None => self.breakers.reset(),
            Some(name) => match self.breakers.peer(name) {
                Some(breaker) => breaker.reset(),
                None => return false,
            },
        }
        self.log_changes(now);
        true
    }

    /// Whether the peer is configured.
    pub(super) fn has_peer(&self, peer: &str) -> bool {
        self.breakers.has_peer(peer)
    }

    fn permit(&mut self, peer: &str, unproven: &InFlight, now: Now) -> Permit {
        self.breakers.permit(peer, unproven.to(peer), now.uptime)
    }

    /// Logs the state changes since the last call.
    pub(super) fn log_changes(&mut self, now: Now) {
        let overall = (NODE.to_owned(), self.breakers.overall().state(now.uptime));
        let peers = self.breakers.peers().map(|(name, breaker)| (name.to_owned(), breaker.state(now.uptime)));
        let all: Vec<(String, BreakerState)> = std::iter::once(overall).chain(peers).collect();
        for (name, state) in all {
            let before = self.logged.insert(name.clone(), state).unwrap_or(BreakerState::Closed);
            if before == state {
                continue;
            }
            let peer = (name != NODE).then_some(name.as_str());
            let (from, to) = (before.name(), state.name());
            match state {
                BreakerState::Open => {
                    tracing::warn!(component = "breaker", peer, from, to, "circuit breaker changed");
                }
                BreakerState::HalfOpen | BreakerState::Closed => {
                    tracing::info!(component = "breaker", peer, from, to, "circuit breaker changed");
                }
            }
        }
    }
}

fn stats(breaker: &mut Breaker, now: Now) -> BreakerStats {
    let state = breaker.state(now.uptime);
    let left = breaker.open_until().map(|until| until.saturating_sub(now.uptime));
    BreakerStats { state, failures_total: breaker.failures_total(), left }
}

pub(super) fn limits(config: &dwcp_config::Config) -> BreakerLimits {
    BreakerLimits {
        failure_threshold: config.circuit_breaker.failure_threshold,
        timeout: config.circuit_breaker.timeout,
        success_threshold: config.circuit_breaker.success_threshold,
    }
}

/// Running attempts that have not yet shown that they work.
struct InFlight {
    all: usize,
    peers: BTreeMap<String, usize>,
}

impl InFlight {
    fn count<'a>(job: impl Iterator<Item = &'a ActiveJob>) -> Self {
        let mut in_flight = Self { all: 0, peers: BTreeMap::new() };
        let is_running = |job: &&ActiveJob| matches!(job.phase, Phase::Storing | Phase::Submitted);
        let starting = |job: &&ActiveJob| job.phase == Phase::Creating && job.record.attempt > 0;
        for job in job.filter(|job| !job.is_proven && (is_running(job) || starting(job))) {
            in_flight.add(&job.record.request.peer);
        }
        in_flight
    }

    fn add(&mut self, peer: &str) {
        self.all += 1;
        *self.peers.entry(peer.to_owned()).or_default() += 1;
    }

    fn to(&self, peer: &str) -> Unproven {
        Unproven { all: self.all, of_peer: self.peers.get(peer).copied().unwrap_or(0) }
    }
}

/// What an attempt shows about its peer's health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerSignal {
    /// Data is flowing.
    Progress,
    /// The attempt completed.
    Completed,
    /// The attempt was interrupted.
    Interrupted,
}

impl Jobs {
    /// Applies a new configuration. Jobs whose peer was removed stop and wait for it, and fail if it was replaced.
    pub(crate) fn handle_config(&mut self, config: &dwcp_config::Config, now: Now) {
        self.peers = super::PeerIdentities::of(config);
        self.bind_to_peers();
        self.breakers.handle_config(config);
        let ids: Vec<u64> = self.active.keys().copied().collect();
        ids.into_iter().for_each(|id| self.halt(id));
        self.submit_waiting(now);
    }

    /// Whether a job for this peer would start immediately.
    pub(super) fn would_start(&mut self, peer: &str, now: Now) -> bool {
        let in_flight = InFlight::count(self.active.values());
        !self.is_draining() && self.breakers.permit(peer, &in_flight, now) == Permit::Start
    }

    /// The waiting jobs that may start now, by priority and then by age. The others record why they wait.
    pub(super) fn take_permitted(&mut self, now: Now) -> Vec<u64> {
        if self.is_drain_requested {
            return Vec::new();
        }
        let mut in_flight = InFlight::count(self.active.values());
        let mut permitted = Vec::new();
        let queue = self.queue(now);
        let is_stopping = self.is_stopping();
        let mut waiting: Vec<_> =
            self.active.iter_mut().filter(|(_, job)| job.phase == Phase::Waiting).collect();
        // Other jobs can start after the stop, but an accepted stream would be lost.
        waiting.retain(|(_, job)| !is_stopping || job.record.request.is_stream());
        waiting.sort_by_key(|(_, job)| job.queue_position());
        for (id, job) in waiting {
            let peer = job.record.request.peer.as_str();
            let reason = match self.breakers.permit(peer, &in_flight, now) {
                Permit::NoPeer => Cause::new(
                    CauseKind::NotFound,
                    format!("waiting: peer {peer} is not in the configuration; add it with `dwcp peers add`"),
                ),
                // During a stop, a stream must not yield its slot to a job that cannot start.
                Permit::Start if !is_stopping && queue.outranks(&job.record) => {
                    if job.held_by.as_ref().is_none_or(|wait| wait.kind != CauseKind::Queued) {
                        job.held_by = Some(Cause::new(CauseKind::Queued, OUTRANKED));
                        job.changed.send_replace(());
                    }
                    continue;
                }
                Permit::Start => {
                    in_flight.add(peer);
                    permitted.push(*id);
                    continue;
                }
                Permit::WaitForNode => Cause::new(
                    CauseKind::NoDataplane,
                    "waiting: the circuit breaker of the node is open, because its dataplane keeps failing",
                ),
                Permit::WaitForPeer => Cause::new(
                    CauseKind::Unreachable,
                    format!(
                        "waiting: the circuit breaker of peer {peer} is open, because attempts keep failing"
                    ),
                ),
            };
            if job.held_by.as_ref() != Some(&reason) {
                job.held_since.get_or_insert(now.uptime);
                job.held_by = Some(reason);
                job.changed.send_replace(());
            }
        }
        permitted
    }

    /// Counts the hours for which jobs have been blocked, and fails those that exceed the limit.
    pub(super) fn time_out_blocked(&mut self, now: Now) {
        self.outdated_peers.expire(now);
        if self.is_draining() || self.dataplane.is_none() {
            // Time during which this node itself blocks the jobs does not count.
            let held = self.active.values_mut().filter_map(|job| job.held_since.as_mut());
            return held.for_each(|since| *since = now.uptime);
        }
        let has_waited = |(id, job): (&u64, &mut ActiveJob)| job.count_held(now.uptime).then_some(*id);
        let counted: Vec<u64> = self.active.iter_mut().filter_map(has_waited).collect();
        for id in counted {
            let Some(job) = self.active.get(&id) else { continue };
            if job.record.held_hours < HELD_HOURS_MAX {
                self.store(id, AfterCommit::Change(None));
                continue;
            }
            let last =
                job.show().0.causes.into_iter().next().unwrap_or_else(|| Cause::new(CauseKind::Timeout, ""));
            let cause = last.prefixed(&format!("gave up after {HELD_HOURS_MAX} hours: "));
            self.end(id, dwcp_api::TransferState::Failed, vec![cause], now);
        }
    }

    /// Handles a peer that has reconnected. Its breaker does not have to wait out the open timeout.
    pub(crate) fn handle_peer_back(&mut self, peer: &[u8], now: Now) {
        let Ok(peer) = std::str::from_utf8(peer) else { return };
        let Some(breaker) = self.breakers.breakers.peer(peer) else { return };
        breaker.handle_replacement();
        self.breakers.log_changes(now);
        self.handle_peer_upgraded(peer);
        self.retry_refused(peer);
        self.submit_waiting(now);
    }

    /// Feeds an attempt's result to its peer's breaker.
    pub(super) fn handle_peer_signal(&mut self, id: u64, sign: PeerSignal, now: Now) {
        let Some(job) = self.active.get_mut(&id) else { return };
        let was_proven = job.is_proven;
        job.is_proven |= sign != PeerSignal::Interrupted;
        let Some(breaker) = self.breakers.breakers.peer(&job.record.request.peer) else { return };
        if sign == PeerSignal::Progress && was_proven && breaker.state(now.uptime) != BreakerState::Open {
            // Count one success per attempt, however long it runs. The exception is an open breaker, because then no
            // other attempt can provide a success.
            return;
        }
        match sign {
            PeerSignal::Progress => breaker.handle_success(now.uptime),
            // A completed transfer closes the breaker. Otherwise the node would stay degraded until the next transfer,
            // possibly for days.
            PeerSignal::Completed => breaker.reset(),
            PeerSignal::Interrupted => breaker.handle_failure_of(job.started_at, now.uptime),
        }
        self.breakers.log_changes(now);
        if sign != PeerSignal::Interrupted {
            self.submit_waiting(now);
        }
    }

    /// Whether the breaker of the job's peer is open or half-open.
    pub(super) fn is_blocked_by_breaker(&mut self, id: u64, now: Now) -> bool {
        let Some(job) = self.active.get(&id) else { return false };
        let peer = self.breakers.breakers.peer(&job.record.request.peer);
        peer.is_some_and(|breaker| breaker.state(now.uptime) != BreakerState::Closed)
    }
}

impl ActiveJob {
    /// Adds the whole hours that the job has been blocked to its record, and returns whether there were any. Attempts
    /// without progress do not reset the count. Otherwise a job that the breaker always picks as its probe would never
    /// time out.
    fn count_held(&mut self, now: Duration) -> bool {
        let waits = match self.phase {
            Phase::Backoff(_) => self.refused_by.is_some(),
            phase => phase == Phase::Waiting,
        };
        if !waits {
            return false;
        }
        let Some(since) = self.held_since else { return false };
        let hours = now.saturating_sub(since).as_secs() / HOUR_S;
        self.held_since = Some(since + Duration::from_secs(hours * HOUR_S));
        self.record.held_hours += hours;
        hours > 0
    }

    /// Resets the blocked time, because the job is not blocked or has made progress.
    pub(super) fn reset_blocked(&mut self) {
        (self.held_since, self.record.held_hours) = (None, 0);
        self.held_by = None;
    }
}

const OUTRANKED: &str = "waiting for a free slot: transfers of higher priority to this peer go first";
/// The key of the node's breaker among the logged states. It is not a valid peer name.
const NODE: &str = "";
/// A job fails after waiting this long for its peer or for a breaker.
const HELD_HOURS_MAX: u64 = 24;
const HOUR_S: u64 = 3600;
