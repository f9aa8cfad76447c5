//! Evaluates the health of each component from the shared state. Does no I/O and renders nothing.
use std::time::Duration;

use dwcp_abi::shm::{NodeCounter, WorkerCounter};
use dwcp_api::{BreakerState, ComponentState, PartHealth, Ready};
use dwcp_cluster::ClusterHealth;
use dwcp_config::Config;
use dwcp_inference::model::Component as Learned;
use dwcp_resilience::{Component, Overall, RecoveryState, Report};

use super::detail::Detail;
use crate::cluster::gossip::GossipHealth;
use crate::http::Audience;
use crate::models::Models;
use crate::monitoring::stats::monotonic_ns;
use crate::node::state::NodeState;
use crate::node::state::recovery::Recoverable;
use crate::util::{FromPolicy, Now, ToPolicy};

/// What triggered a health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Round {
    /// The per-second tick. A healthy result counts as a success for the circuit breaker.
    Scheduled,
    /// A state change that probes must see immediately.
    Changed,
}

/// What the features with locks of their own report.
pub(crate) struct Features<'a> {
    pub(super) models: &'a Models,
    pub(super) cluster: Option<ClusterHealth>,
    pub(super) gossip: Option<GossipHealth>,
}

/// The health of every component.
pub(crate) struct Evaluation {
    pub(super) overall: Overall,
    pub(super) breaker: BreakerState,
    pub(super) reports: Vec<(Component, ComponentState, Option<Detail>)>,
    /// The node accepts no new transfers.
    pub(super) is_draining: bool,
    /// Why the node is not a member, if it must be one.
    pub(super) membership_error: Option<Detail>,
    /// Health of subcomponents, for the verbose response.
    pub(super) parts: Vec<Part>,
}

/// The health of a subcomponent.
pub(super) struct Part {
    pub(super) name: String,
    pub(super) status: ComponentState,
    pub(super) detail: Option<Detail>,
}

fn membership_error(state: &NodeState) -> Option<Detail> {
    state.faults.membership_error().map(|error| Detail::new("the node has not joined its cluster", error))
}

fn store_error(state: &NodeState) -> Option<Detail> {
    state.faults.store_error().map(|error| Detail::new("the database has failed", error))
}

fn config_error(state: &NodeState) -> Option<Detail> {
    state.faults.config_error().map(|error| Detail::new("the configuration is invalid", error))
}

/// A consensus failure only degrades the node, because transfers do not depend on it.
fn consensus(state: &NodeState, health: Option<&ClusterHealth>) -> (ComponentState, Option<Detail>) {
    if let Some(error) = membership_error(state) {
        return (ComponentState::Degraded, Some(error));
    }
    match health {
        None => (
            ComponentState::Disabled,
            Some(Detail::constant("not in a cluster: dwcp cluster init creates one")),
        ),
        Some(ClusterHealth::Deciding) => (ComponentState::Healthy, None),
        Some(ClusterHealth::Starting) => (ComponentState::Starting, None),
        Some(ClusterHealth::Failing(why)) => {
            (ComponentState::Degraded, Some(Detail::new("consensus is failing", why)))
        }
    }
}

/// Stale gossip only degrades the node, because no decision depends on it.
fn sync(health: Option<&GossipHealth>) -> (ComponentState, Option<Detail>) {
    match health {
        None => {
            (ComponentState::Disabled, Some(Detail::constant("not in a cluster, or sync.enabled is false")))
        }
        Some(GossipHealth::Fresh) => (ComponentState::Healthy, None),
        Some(GossipHealth::Starting) => (ComponentState::Starting, None),
        Some(GossipHealth::Stale(why)) => {
            (ComponentState::Degraded, Some(Detail::new("the state of other members is stale", why)))
        }
    }
}

/// Control is as healthy as its store, and degraded while the configuration files are invalid.
fn control(state: &NodeState, store: ComponentState) -> (ComponentState, Option<Detail>) {
    match config_error(state) {
        Some(detail) if store == ComponentState::Healthy => (ComponentState::Degraded, Some(detail)),
        _ => (store, store_error(state)),
    }
}

/// Compression runs in the workers, so its health follows the dataplane's.
fn compression(
    config: &Config,
    models: &Models,
    dataplane: ComponentState,
) -> (ComponentState, Option<Detail>) {
    match (config.compression.enabled, dataplane) {
        (false, _) => (ComponentState::Disabled, Some(Detail::constant("compression.enabled is false"))),
        (true, ComponentState::Healthy | ComponentState::Degraded) => learned(models, Learned::Compression),
        (true, _) => (dataplane, Some(Detail::constant("runs in the dataplane, which is not working"))),
    }
}

fn prediction(config: &Config, models: &Models) -> (ComponentState, Option<Detail>) {
    if config.prediction.enabled {
        learned(models, Learned::Predictor)
    } else {
        (
            ComponentState::Disabled,
            Some(Detail::constant("prediction.enabled is false; ETAs use moving averages")),
        )
    }
}

/// An unusable model only degrades its component, because the heuristic takes its place.
fn learned(models: &Models, component: Learned) -> (ComponentState, Option<Detail>) {
    let status = models.status(component);
    if status.is_degraded {
        (ComponentState::Degraded, Some(Detail::new("a model is unusable", status.reason)))
    } else {
        (ComponentState::Healthy, None)
    }
}

/// Checks all components and reports the results to recovery and to the circuit breaker.
pub(crate) fn evaluate(
    state: &mut NodeState,
    features: &Features<'_>,
    config: &Config,
    round: Round,
    now: Now,
) -> Evaluation {
    let models = features.models;
    let dataplane = check_dataplane(state, now);
    if dataplane.is_certain {
        state.recoveries.handle_check_result(
            Recoverable::Dataplane,
            dataplane.state != ComponentState::Unhealthy,
            now,
        );
    }
    state.recoveries.handle_check_result(Recoverable::Store, state.faults.store_error().is_none(), now);
    if dataplane.state == ComponentState::Healthy && round == Round::Scheduled {
        state.jobs.breakers.node().handle_success(now.uptime);
    }
    let recovering = |state: ComponentState, recovery: RecoveryState| match (state, recovery) {
        (ComponentState::Unhealthy, RecoveryState::Recovering) => ComponentState::Recovering,
        (state, _) => state,
    };
    let store = match state.faults.store_error() {
        Some(_) => recovering(ComponentState::Unhealthy, state.recoveries.state(Recoverable::Store)),
        None => ComponentState::Healthy,
    };
    let (control, why) = control(state, store);
    let status = if dataplane.is_certain && state.dataplane.fingerprint().is_some() {
        recovering(dataplane.state, state.recoveries.state(Recoverable::Dataplane))
    } else {
        dataplane.state
    };
    let stalled = stalled_storage(state);
    let blocked = stalled.clone().or_else(|| open_breakers(state, now));
    let (transport, detail) = match (status, &blocked) {
        (ComponentState::Healthy, Some(blocked)) => (ComponentState::Degraded, Some(blocked.clone())),
        _ => (status, dataplane.detail.clone()),
    };
    let (compression, reason) = compression(config, models, status);
    let mut reports = vec![
        (Component::Control, control, why),
        (Component::Transport, transport, detail),
        (Component::Compression, compression, reason),
    ];
    let (consensus, detail) = consensus(state, features.cluster.as_ref());
    reports.push((Component::Consensus, consensus, detail));
    let (sync, detail) = sync(features.gossip.as_ref());
    reports.push((Component::Sync, sync, detail));
    let (prediction, detail) = prediction(config, models);
    reports.push((Component::Prediction, prediction, detail));
    let (allocation, detail) = match state.faults.placement_error() {
        Some(error) => {
            (ComponentState::Degraded, Some(Detail::new("a pool or a data set needs attention", error)))
        }
        None => learned(models, Learned::Allocator),
    };
    reports.push((Component::Placement, allocation, detail));
    let plain =
        reports.iter().map(|(component, state, _)| Report { component: *component, state: state.policy() });
    let breaker = state.jobs.breakers.node().state(now.uptime);
    let overall = dwcp_resilience::overall(&plain.collect::<Vec<_>>(), breaker);
    let mut parts = vec![
        Part { name: "store".into(), status: store, detail: store_error(state) },
        Part { name: "dataplane".into(), status, detail: dataplane.detail },
    ];
    if let Some(detail) = config_error(state) {
        let (name, detail) = ("configuration".into(), Some(detail));
        parts.push(Part { name, status: ComponentState::Degraded, detail });
    }
    if stalled.is_some() {
        parts.push(Part { name: "storage".into(), status: ComponentState::Degraded, detail: stalled });
    }
    parts.extend(dataplane.cores);
    let is_draining = state.jobs.is_draining();
    let membership_error = membership_error(state);
    Evaluation {
        overall,
        breaker: BreakerState::from_policy(breaker),
        reports,
        is_draining,
        membership_error,
        parts,
    }
}

/// The result of checking the dataplane.
struct DataplaneHealth {
    state: ComponentState,
    detail: Option<Detail>,
    /// Whether to report the result to recovery. False while the dataplane may still be starting, or if only an
    /// operator can fix the failure.
    is_certain: bool,
    cores: Vec<Part>,
}

/// Checks that the dataplane is attached and that all its workers are responsive.
fn check_dataplane(state: &NodeState, now: Now) -> DataplaneHealth {
    if !state.dataplane.is_attached() {
        let absent = if state.dataplane.fingerprint().is_some() {
            "the dataplane disconnected"
        } else {
            "no dataplane yet"
        };
        let detail = Detail::new(absent, state.dataplane.ipc_error().unwrap_or(absent));
        let is_starting = state.dataplane.fingerprint().is_none()
            && !state.dataplane.is_version_mismatch()
            && now.uptime < START_GRACE;
        return DataplaneHealth {
            state: if is_starting { ComponentState::Starting } else { ComponentState::Unhealthy },
            detail: Some(detail),
            is_certain: !is_starting && !state.dataplane.is_version_mismatch(),
            cores: Vec::new(),
        };
    }
    let ages = heartbeat_ages(state);
    let core = |(index, age): (usize, &Duration)| {
        let (status, seconds) = (heartbeat_health(*age), age.as_secs_f64());
        let detail = (status != ComponentState::Healthy).then(|| {
            let message = format!("worker {index} has been unresponsive for {seconds:.1} s");
            Detail::new("a worker is unresponsive", message)
        });
        Part { name: format!("worker {index}"), status, detail }
    };
    let cores: Vec<Part> = ages.iter().enumerate().map(core).collect();
    let slowest = ages.iter().enumerate().max_by_key(|(_, age)| **age);
    let (status, detail) = slowest.map_or((ComponentState::Healthy, None), |(index, age)| {
        (heartbeat_health(*age), cores[index].detail.clone())
    });
    let (status, detail) = match status {
        ComponentState::Healthy if cannot_accept(state) => {
            (ComponentState::Degraded, Some(Detail::constant(ACCEPT_FAILED)))
        }
        _ => (status, detail),
    };
    DataplaneHealth { state: status, detail, is_certain: true, cores }
}

/// The exports and paths whose storage does not respond. The dataplane itself works, so no recovery is attempted.
fn stalled_storage(state: &NodeState) -> Option<Detail> {
    let stalls = state.dataplane.attachment()?.node.stalls().ok()?;
    let stalls: Vec<String> =
        stalls.lines().map(|line| format!("{} for {} s", line.name, line.state)).collect();
    if stalls.is_empty() {
        return None;
    }
    Some(Detail::new("storage is stalled", format!("storage is stalled: {}", stalls.join(", "))))
}

/// Whether `accept` on the peer port failed recently. The dataplane retries at least every two seconds.
fn cannot_accept(state: &NodeState) -> bool {
    let failed_ns = state.dataplane.stats().node.value(NodeCounter::AcceptFailedNs);
    let age = Duration::from_nanos(monotonic_ns().saturating_sub(failed_ns));
    failed_ns != 0 && age < ACCEPT_AGE_MIN
}

/// Maps a worker's heartbeat age to its health. Each worker updates its heartbeat ten times a second, even when idle.
fn heartbeat_health(age: Duration) -> ComponentState {
    match age {
        _ if age <= LATE_AGE_MIN => ComponentState::Healthy,
        _ if age <= HEARTBEAT_AGE_MAX => ComponentState::Degraded,
        _ => ComponentState::Unhealthy,
    }
}

/// The current heartbeat age of each worker.
fn heartbeat_ages(state: &NodeState) -> Vec<Duration> {
    let Some(dataplane) = state.dataplane.attachment() else { return Vec::new() };
    let clock = monotonic_ns();
    let age = |(index, region): (usize, &dwcp_sys::ipc::WorkerRegion)| {
        // A page that cannot be read consistently keeps its previous value, which shows as a stale heartbeat.
        let seen = region.stats().ok().or_else(|| state.dataplane.stats().workers.get(index).cloned());
        let alive_ns = seen.map_or(0, |worker| worker.value(WorkerCounter::HeartbeatNs));
        // Right after attaching, a worker may not have written a heartbeat yet.
        Duration::from_nanos(clock.saturating_sub(alive_ns.max(state.dataplane.attached_ns())))
    };
    dataplane.workers.iter().enumerate().map(age).collect()
}

/// Whether any worker's health changed since the last check. Cheap enough to call several times a second.
pub(crate) fn worker_health_changed(state: &NodeState, parts: &[PartHealth]) -> bool {
    let ages = heartbeat_ages(state);
    let known = parts.iter().filter(|part| part.name.starts_with("worker "));
    known.zip(&ages).any(|(part, age)| part.status != heartbeat_health(*age))
}

/// Whether a worker has been unresponsive for so long that it is considered hung.
pub(crate) fn is_stuck(state: &NodeState) -> bool {
    heartbeat_ages(state).into_iter().any(|age| age > STUCK_AGE_MIN)
}

/// Describes the peer circuit breakers that are not closed.
fn open_breakers(state: &mut NodeState, now: Now) -> Option<Detail> {
    let stats = state.jobs.breakers.peer_stats(now);
    let blocked = stats.iter().filter(|(_, breaker)| breaker.state != dwcp_resilience::BreakerState::Closed);
    let blocked: Vec<String> = blocked
        .map(|(name, breaker)| format!("circuit breaker of {name} is {}", breaker.state.name()))
        .collect();
    (!blocked.is_empty())
        .then(|| Detail::new("the circuit breaker of a peer is not closed", blocked.join(", ")))
}

/// Whether the node accepts work, with the reasons if it does not.
pub(super) fn readiness(is_enabled: bool, evaluation: &Evaluation, audience: Audience) -> Ready {
    let mut reasons = Vec::new();
    if !is_enabled {
        reasons.push("disabled by the configuration (enabled: false)".to_owned());
    }
    if evaluation.is_draining {
        reasons.push(
            "the node is draining (`dwcp undrain` cancels the drain, unless the node is stopping)".to_owned(),
        );
    }
    if evaluation.breaker == BreakerState::Open {
        reasons.push("the circuit breaker is open: transfers are waiting".into());
    }
    for (component, state, detail) in &evaluation.reports {
        let is_needed = matches!(component, Component::Control | Component::Transport);
        let works = matches!(state, ComponentState::Healthy | ComponentState::Degraded);
        if is_needed && !works {
            let detail = detail.as_ref().map_or("no detail", |detail| detail.text(audience));
            reasons.push(format!("{} is {}: {detail}", component.name(), state.policy().name()));
        }
    }
    reasons.extend(evaluation.membership_error.iter().map(|detail| detail.text(audience).to_owned()));
    Ready { ready: reasons.is_empty(), reasons }
}

/// Interval between checks of the workers' heartbeats.
pub(crate) const HEARTBEAT_POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Time that the dataplane may take to start before its absence counts as a failure.
const START_GRACE: Duration = Duration::from_secs(10);
/// Heartbeat age above which a worker is degraded. It is low enough for a stall to be reported within one second.
const LATE_AGE_MIN: Duration = Duration::from_millis(700);
const _: () = assert!(LATE_AGE_MIN.as_millis() + HEARTBEAT_POLL_INTERVAL.as_millis() <= 1000);
/// Heartbeat age above which a worker is unhealthy. A busy host can cause shorter delays.
const HEARTBEAT_AGE_MAX: Duration = Duration::from_secs(2);
/// Heartbeat age above which a worker is considered hung and not just starved of CPU.
const STUCK_AGE_MIN: Duration = Duration::from_secs(5);
/// Time after the last `accept` failure until the node is healthy again.
const ACCEPT_AGE_MIN: Duration = Duration::from_secs(10);
const ACCEPT_FAILED: &str =
    "peers cannot connect: the dataplane is out of file descriptors (`LimitNOFILE=`, `ulimit -n`) or memory";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_is_degraded_before_it_is_unhealthy() {
        let ages = [100, 700, 750, 1000, 2000, 2001, 60_000];
        let states = ages.map(|ms| heartbeat_health(Duration::from_millis(ms)).policy().name());
        assert_eq!(
            states,
            ["healthy", "healthy", "degraded", "degraded", "degraded", "unhealthy", "unhealthy"]
        );
    }
}
