//! The verdict on every component from what is known. Called for each round of checks; sends nothing and renders
//! nothing.
use std::time::Duration;

use dwcp_abi::shm::{NodeCounter, WorkerCounter};
use dwcp_api::{BreakerState, ComponentState, PartHealth, Ready};
use dwcp_config::Config;
use dwcp_policy::{Component, Overall, RecoveryState, Report};

use super::words::{FromPolicy, Translate};
use crate::app::Shared;
use crate::cluster::Agreement;
use crate::figures::monotonic_ns;
use crate::jobs::Now;
use crate::recovery::Part;
use crate::sync::News;

/// What causes a round of checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Round {
    /// A second has passed: the breaker counts that all is well.
    Scheduled,
    /// Something changed: probes must see it at once.
    Changed,
}

pub(super) struct Verdict {
    pub(super) overall: Overall,
    pub(super) breaker: BreakerState,
    pub(super) reports: Vec<(Component, ComponentState, Option<String>)>,
    /// No transfers are taken.
    pub(super) is_draining: bool,
    /// What components are made of, for the verbose document.
    pub(super) parts: Vec<PartHealth>,
}

/// A cluster that does not decide degrades the node and no more: transfers do not depend on it.
fn consensus(agreement: Option<&Agreement>) -> (ComponentState, Option<String>) {
    match agreement {
        None => (ComponentState::Disabled, Some("in no cluster: dwcp cluster init makes one".into())),
        Some(Agreement::Decides) => (ComponentState::Healthy, None),
        Some(Agreement::Starts) => (ComponentState::Starting, None),
        Some(Agreement::Fails(why)) => (ComponentState::Degraded, Some(why.clone())),
    }
}

/// News that are old degrade the node and no more: nothing is decided by them.
fn sync(news: Option<&News>) -> (ComponentState, Option<String>) {
    match news {
        None => (ComponentState::Disabled, Some("in no cluster, or sync.enabled is false".into())),
        Some(News::Fresh) => (ComponentState::Healthy, None),
        Some(News::Starting) => (ComponentState::Starting, None),
        Some(News::Stale(why)) => (ComponentState::Degraded, Some(why.clone())),
    }
}

/// The control loop works as its store does, and in part where it has to do without what the files say.
fn control(shared: &Shared, store: ComponentState) -> (ComponentState, Option<String>) {
    match &shared.config_trouble {
        Some(trouble) if store == ComponentState::Healthy => {
            (ComponentState::Degraded, Some(trouble.clone()))
        }
        _ => (store, shared.store_trouble.clone()),
    }
}

/// The workers compress what they send: it works where they do.
fn compression(config: &Config, dataplane: ComponentState) -> (ComponentState, Option<String>) {
    match (config.compression.enabled, dataplane) {
        (false, _) => (ComponentState::Disabled, Some("compression.enabled is false".into())),
        (true, ComponentState::Healthy | ComponentState::Degraded) => (ComponentState::Healthy, None),
        (true, _) => (dataplane, Some("a part of the dataplane, which does not work".into())),
    }
}

/// Looks at everything, tells recovery and breaker what was found, and judges.
pub(super) fn judge(shared: &mut Shared, config: &Config, round: Round, now: Now) -> Verdict {
    let dataplane = look(shared, now);
    if dataplane.is_certain {
        shared.recoveries.handle_look(Part::Dataplane, dataplane.state != ComponentState::Unhealthy, now);
    }
    shared.recoveries.handle_look(Part::Store, shared.store_trouble.is_none(), now);
    if dataplane.state == ComponentState::Healthy && round == Round::Scheduled {
        shared.jobs.gate.node().handle_success(now.uptime);
    }
    let recovering = |state: ComponentState, recovery: RecoveryState| match (state, recovery) {
        (ComponentState::Unhealthy, RecoveryState::Recovering) => ComponentState::Recovering,
        (state, _) => state,
    };
    let store = match &shared.store_trouble {
        Some(_) => recovering(ComponentState::Unhealthy, shared.recoveries.state(Part::Store)),
        None => ComponentState::Healthy,
    };
    let (control, why) = control(shared, store);
    let state = if dataplane.is_certain && shared.fingerprint.is_some() {
        recovering(dataplane.state, shared.recoveries.state(Part::Dataplane))
    } else {
        dataplane.state
    };
    let stalled = stalled_storage(shared);
    let held = stalled.clone().or_else(|| held_back(shared, now));
    let (transport, detail) = match (state, &held) {
        (ComponentState::Healthy, Some(held)) => (ComponentState::Degraded, Some(held.clone())),
        _ => (state, dataplane.detail.clone()),
    };
    let (compression, reason) = compression(config, state);
    let mut reports = vec![
        (Component::Control, control, why),
        (Component::Transport, transport, detail),
        (Component::Compression, compression, reason),
    ];
    let (consensus, trouble) = consensus(shared.agreement.as_ref());
    reports.push((Component::Consensus, consensus, trouble));
    let (sync, trouble) = sync(shared.news.as_ref());
    reports.push((Component::Sync, sync, trouble));
    for component in [Component::Prediction, Component::Placement] {
        reports.push((component, ComponentState::Disabled, Some("not part of this version".into())));
    }
    let plain =
        reports.iter().map(|(component, state, _)| Report { component: *component, state: state.policy() });
    let breaker = shared.jobs.gate.node().state(now.uptime);
    let overall = dwcp_policy::overall(&plain.collect::<Vec<_>>(), breaker);
    let mut parts = vec![
        PartHealth { name: "store".into(), status: store, detail: shared.store_trouble.clone() },
        PartHealth { name: "dataplane".into(), status: state, detail: dataplane.detail },
    ];
    if let Some(trouble) = &shared.config_trouble {
        let (name, detail) = ("configuration".into(), Some(trouble.clone()));
        parts.push(PartHealth { name, status: ComponentState::Degraded, detail });
    }
    if stalled.is_some() {
        parts.push(PartHealth { name: "storage".into(), status: ComponentState::Degraded, detail: stalled });
    }
    parts.extend(dataplane.cores);
    let is_draining = shared.jobs.is_draining();
    Verdict { overall, breaker: BreakerState::from_policy(breaker), reports, is_draining, parts }
}

/// What a look at the dataplane found.
struct Look {
    state: ComponentState,
    detail: Option<String>,
    /// Whether recovery is to know of it: not while it may just be starting, nor where only a person helps.
    is_certain: bool,
    cores: Vec<PartHealth>,
}

/// The dataplane: attached, and every thread of it alive.
fn look(shared: &Shared, now: Now) -> Look {
    if shared.dataplane.is_none() {
        let away = if shared.fingerprint.is_some() { "the dataplane went away" } else { "no dataplane yet" };
        let trouble = shared.link_trouble.clone().unwrap_or_else(|| away.into());
        let is_starting =
            shared.fingerprint.is_none() && !shared.is_version_wrong && now.uptime < START_GRACE;
        return Look {
            state: if is_starting { ComponentState::Starting } else { ComponentState::Unhealthy },
            detail: Some(trouble),
            is_certain: !is_starting && !shared.is_version_wrong,
            cores: Vec::new(),
        };
    }
    let ages = ages(shared);
    let core = |(index, age): (usize, &Duration)| {
        let (status, seconds) = (turning(*age), age.as_secs_f64());
        let detail = (status != ComponentState::Healthy)
            .then(|| format!("worker {index} has not turned for {seconds:.1} s"));
        PartHealth { name: format!("worker {index}"), status, detail }
    };
    let cores: Vec<PartHealth> = ages.iter().enumerate().map(core).collect();
    let slowest = ages.iter().enumerate().max_by_key(|(_, age)| **age);
    let (state, detail) = slowest
        .map_or((ComponentState::Healthy, None), |(index, age)| (turning(*age), cores[index].detail.clone()));
    let (state, detail) = match state {
        ComponentState::Healthy if cannot_accept(shared) => (ComponentState::Degraded, Some(NO_ROOM.into())),
        _ => (state, detail),
    };
    Look { state, detail, is_certain: true, cores }
}

/// The exports and paths whose storage does not respond. The dataplane itself works, so nothing is recovered.
fn stalled_storage(shared: &Shared) -> Option<String> {
    let stalls = shared.dataplane.as_ref()?.node.stalls().ok()?;
    let stalls: Vec<String> =
        stalls.lines().map(|line| format!("{} for {} s", line.name, line.state)).collect();
    (!stalls.is_empty()).then(|| format!("storage is stalled: {}", stalls.join(", ")))
}

/// Whether peers stand before a door that cannot let them in: it tries every two seconds at least.
fn cannot_accept(shared: &Shared) -> bool {
    let failed_ns = shared.figures.node.value(NodeCounter::AcceptFailedNs);
    let age = Duration::from_nanos(monotonic_ns().saturating_sub(failed_ns));
    failed_ns != 0 && age < ACCEPT_AGE_MIN
}

/// How a worker is that has not turned for so long: each turns ten times a second, also without work.
fn turning(age: Duration) -> ComponentState {
    match age {
        _ if age <= LATE_AGE_MIN => ComponentState::Healthy,
        _ if age <= HEARTBEAT_AGE_MAX => ComponentState::Degraded,
        _ => ComponentState::Unhealthy,
    }
}

/// Since when each worker of the attached dataplane has not turned, as it is at this moment.
fn ages(shared: &Shared) -> Vec<Duration> {
    let Some(dataplane) = &shared.dataplane else { return Vec::new() };
    let clock = monotonic_ns();
    let age = |(index, region): (usize, &dwcp_sys::link::WorkerRegion)| {
        // A page that is never consistent keeps its former value; a stale heartbeat then tells.
        let seen = region.stats().ok().or_else(|| shared.figures.workers.get(index).cloned());
        let alive_ns = seen.map_or(0, |worker| worker.value(WorkerCounter::HeartbeatNs));
        // A worker that has just been attached to may not have turned yet.
        Duration::from_nanos(clock.saturating_sub(alive_ns.max(shared.attached_ns)))
    };
    dataplane.workers.iter().enumerate().map(age).collect()
}

/// Whether a worker turns no longer, or again, since the last round of checks. Cheap enough for every quarter of a
/// second.
pub(crate) fn has_news(shared: &Shared, parts: &[PartHealth]) -> bool {
    let ages = ages(shared);
    let known = parts.iter().filter(|part| part.name.starts_with("worker "));
    known.zip(&ages).any(|(part, age)| part.status != turning(*age))
}

/// Whether the attached dataplane has a worker that has not turned for so long that it will not turn again.
pub(crate) fn is_stuck(shared: &Shared) -> bool {
    ages(shared).into_iter().any(|age| age > STUCK_AGE_MIN)
}

/// The peers whose breakers are not closed.
fn held_back(shared: &mut Shared, now: Now) -> Option<String> {
    let figures = shared.jobs.gate.peer_figures(now);
    let held = figures.iter().filter(|(_, breaker)| breaker.state != dwcp_policy::BreakerState::Closed);
    let held: Vec<String> = held
        .map(|(name, breaker)| format!("circuit breaker of {name} is {}", breaker.state.name()))
        .collect();
    (!held.is_empty()).then(|| held.join(", "))
}

/// Whether work is taken, and why not.
pub(super) fn readiness(is_enabled: bool, verdict: &Verdict) -> Ready {
    let mut reasons = Vec::new();
    if !is_enabled {
        reasons.push("disabled by the configuration (enabled: false)".to_owned());
    }
    if verdict.is_draining {
        reasons.push("the node is draining (`dwcp undrain` ends that)".to_owned());
    }
    if verdict.breaker == BreakerState::Open {
        reasons.push("the circuit breaker is open: jobs wait".into());
    }
    for (component, state, detail) in &verdict.reports {
        let is_needed = matches!(component, Component::Control | Component::Transport);
        let works = matches!(state, ComponentState::Healthy | ComponentState::Degraded);
        if is_needed && !works {
            let detail = detail.as_deref().unwrap_or("no detail");
            reasons.push(format!("{} is {}: {detail}", component.name(), state.policy().name()));
        }
    }
    Ready { ready: reasons.is_empty(), reasons }
}

/// How long the dataplane may take to come up beside us before that counts as a failure.
const START_GRACE: Duration = Duration::from_secs(10);
/// A worker that has not turned for so long is worth a word, within a second of its last turn.
const LATE_AGE_MIN: Duration = Duration::from_millis(700);
const _: () = assert!(LATE_AGE_MIN.as_millis() + crate::monitor::GLANCE.as_millis() <= 1000);
/// A machine that does much else makes a worker late; more than that is a failure.
const HEARTBEAT_AGE_MAX: Duration = Duration::from_secs(2);
/// A worker that the machine merely starves turns sooner than that.
const STUCK_AGE_MIN: Duration = Duration::from_secs(5);
/// Connections that could be accepted for so long, or that nobody tried to make, are no trouble any more.
const ACCEPT_AGE_MIN: Duration = Duration::from_secs(10);
const NO_ROOM: &str =
    "peers cannot connect: the dataplane lacks descriptors (`LimitNOFILE=`, `ulimit -n`) or memory for them";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_is_late_before_it_has_failed() {
        let ages = [100, 700, 750, 1000, 2000, 2001, 60_000];
        let states = ages.map(|ms| turning(Duration::from_millis(ms)).policy().name());
        assert_eq!(
            states,
            ["healthy", "healthy", "degraded", "degraded", "degraded", "unhealthy", "unhealthy"]
        );
    }
}
