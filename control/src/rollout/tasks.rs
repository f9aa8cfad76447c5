//! Drives this node's part in a rollout once a second: it follows the cluster's state, measures, shares the measurements
//! by gossip, runs the controller, and reports the end.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::shm::WorkerCounter;
use dwcp_api::{RolloutEvent, TransferState};
use dwcp_orchestration::rollout::{Action, Comparison, Controller, Event, MemberReport, Phase};
use dwcp_outcome::CauseKind;
use dwcp_resilience::BreakerState;
use serde::{Deserialize, Serialize};

use crate::cluster::gossip::facts::SILENT_AFTER;
use crate::jobs::JobRecord;
use crate::monitoring::log_buffer::Buffer;
use crate::rollout::{Backlog, Progress, Role, RolloutHandle, Stored, Vitals, baseline, report, webhook};
use crate::store::PageQuery;
use crate::util::ticks;
use crate::work::Work;

/// One member's measurements.
#[derive(Serialize, Deserialize)]
struct Measurements {
    step: (u64, usize),
    own: Comparison,
}

/// Runs until the process ends.
pub(crate) async fn run(handle: Arc<RolloutHandle>) {
    resume(&handle).await;
    let mut step = None;
    loop {
        ticks::until_next(TICK).await;
        follow(&handle).await;
        let active = handle.rollouts.current().filter(|stored| !stored.rollout().phase.is_final());
        let own = measure(&handle, active.as_ref());
        store_recoveries(&handle).await;
        let Some(stored) = active else {
            if step.take().is_some() {
                handle.rollouts.observer().stop();
                handle.gossip.retract(TOPIC);
            }
            continue;
        };
        // The analysis compares all members. The request outlasts the guard by more than a tick.
        let _guard = handle.cluster.member().map(|local| local.request_full_excerpt());
        let key = (stored.rollout().plan.id, stored.rollout().step);
        match &mut step {
            Some((current, controller)) if *current == key => {
                analyse(
                    &handle,
                    &stored,
                    controller,
                    Measurements { step: key, own: own.unwrap_or_default() },
                )
                .await;
            }
            _ => {
                begin(&handle, &stored).await;
                step = Some((key, Controller::new(handle.node.now().uptime)));
            }
        }
    }
}

/// Applies the stored rollout. Control may have stopped between storing a state and applying it.
async fn resume(handle: &Arc<RolloutHandle>) {
    let _one_at_a_time = handle.rollouts.changing.lock().await;
    if let Some(stored) = handle.rollouts.current() {
        store(handle, stored).await;
    }
}

/// Follows the cluster's records, and settles a rollout that has ended.
async fn follow(handle: &Arc<RolloutHandle>) {
    let _one_at_a_time = handle.rollouts.changing.lock().await;
    let Ok(member) = handle.rollout_member() else { return };
    handle.adopt_rollout(member.as_deref()).await;
    let Some(mut stored) = handle.rollouts.current() else { return };
    let member = member.as_deref();
    if stored.cluster.as_ref() != member.map(|member| member.cluster()) {
        let cause =
            Event { at_ms: handle.node.now().unix_ms, member: stored.member.clone(), text: MOVED.into() };
        if let Ok(undone) = stored.rollout().apply(Action::RollBack, cause, &Comparison::default()) {
            stored.signed.rollout = undone;
            store(handle, stored.clone()).await;
        }
    } else if stored.is_settled
        && stored.rollout().phase == Phase::RolledBack
        && let Some(member) = member
    {
        handle.republish_rollback(member, &stored.signed).await;
    }
    if stored.rollout().phase.is_final() && !stored.is_settled {
        if stored.takes_part() {
            conclude(handle, &stored).await;
        }
        store(handle, Stored { is_settled: true, ..stored }).await;
    }
}

/// Removes the peers that work again from those that were failing before the rollout, so that their next failure counts.
async fn store_recoveries(handle: &Arc<RolloutHandle>) {
    let _one_at_a_time = handle.rollouts.changing.lock().await;
    let recovered = handle.rollouts.observer().take_recovered();
    let Some(mut stored) = handle.rollouts.current() else { return };
    if stored.rollout().phase.is_final() || stored.failing_before.is_disjoint(&recovered) {
        return;
    }
    stored.failing_before.retain(|peer| !recovered.contains(peer));
    store(handle, stored).await;
}

async fn store(handle: &Arc<RolloutHandle>, stored: Stored) {
    if let Err(error) = handle.store_rollout(stored).await {
        tracing::error!(component = "rollout", %error, "cannot store the rollout");
    }
}

fn vitals(handle: &RolloutHandle) -> Vitals {
    let is_ready = handle.node.condition.verdict().is_ready;
    let state = handle.node.lock();
    Vitals {
        is_ready: is_ready || state.jobs.is_draining(),
        restarts: state.dataplane.totals().restarts,
        integrity_failures: state.dataplane.stats().sum(WorkerCounter::IntegrityFailures),
    }
}

/// Feeds the observer. This also runs without a rollout, for the metrics and the baseline.
fn measure(handle: &RolloutHandle, active: Option<&Stored>) -> Option<Comparison> {
    let now = handle.node.now();
    let mut vitals = vitals(handle);
    vitals.restarts = vitals.restarts.saturating_add(active.map_or(0, |stored| stored.control_restarts));
    let is_rejected = active
        .is_some_and(|stored| handle.node.settings().rollout != stored.layer() || stored.refuses_a_key());
    let excused = active.map(|stored| excused_peers(handle, stored)).unwrap_or_default();
    let mut state = handle.node.lock();
    let attachment = state.dataplane.attachment().cloned();
    let breakers = state.jobs.breakers.peer_stats(now);
    let is_draining = state.jobs.is_draining();
    let lost_paths = state.peers.path_lists().filter(|(_, list)| active.is_some() && list.has_lost_one());
    let lost_paths = lost_paths.map(|(peer, _)| peer.to_owned()).collect();
    let jobs = Vec::from_iter(active.map(|_| state.jobs.list().map(|job| job.0)).into_iter().flatten());
    let postponed = active.map(|_| state.jobs.postponed(now)).unwrap_or_default();
    drop(state);
    let peers = |predicate: fn(BreakerState) -> bool| -> BTreeSet<String> {
        breakers
            .iter()
            .filter(|(_, breaker)| predicate(breaker.state))
            .map(|(peer, _)| peer.clone())
            .collect()
    };
    let failing = peers(|state| state != BreakerState::Closed);
    let mut observer = handle.rollouts.observer();
    for (worker, region) in attachment.iter().flat_map(|attachment| attachment.workers.iter().enumerate()) {
        if let Ok(traces) = region.traces() {
            observer.handle_chunks(worker, traces.iter(), now);
        }
    }
    observer.handle_lost_paths(lost_paths, now);
    let running = jobs.iter().filter(|job| job.state == TransferState::Running);
    running.for_each(|job| observer.handle_running(job, now));
    observer.handle_failing(failing);
    if active.is_some() {
        // A draining node starts no jobs on purpose.
        let jobs = if is_draining { &[] } else { &jobs[..] };
        let open_breakers = peers(|state| state == BreakerState::Open);
        observer.handle_backlog(&Backlog { jobs, postponed, open_breakers, excused }, now);
    }
    observer.tick(vitals, is_rejected)
}

/// The peers whose failures say nothing about this node's group. A member that is down fails for both groups. A canary's
/// failure must not count against the control group, because it would then excuse itself. A failure that began before
/// the rollout has another cause than the change.
fn excused_peers(handle: &RolloutHandle, stored: &Stored) -> BTreeSet<String> {
    let ages = handle.gossip.ages();
    let down = ages.iter().filter(|(_, age)| **age > SILENT_AFTER).map(|(name, _)| name.as_str());
    let is_control = stored.rollout().is_of_nodes() && !stored.is_canary();
    let canaries = if is_control { stored.rollout().canaries() } else { Default::default() }.into_iter();
    let mesh = handle.node.mesh();
    let peer = |name| Some(mesh.peer_name(&mesh.member_named(name)?.fingerprint)?.to_owned());
    down.chain(canaries).filter_map(peer).chain(stored.failing_before.iter().cloned()).collect()
}

async fn begin(handle: &RolloutHandle, stored: &Stored) {
    let rollout = stored.rollout();
    let latency_max = Duration::from_millis(rollout.plan.profile.latency_max_ms);
    let mut role = Role::Split(rollout.percent());
    if rollout.is_of_nodes() {
        let mut baseline = baseline(&baseline_jobs(handle, stored).await);
        handle.rollouts.observer().add_latencies(&mut baseline, latency_max, |ms| stored.is_in_baseline(ms));
        role = Role::Member { is_canary: stored.is_canary(), baseline };
    }
    // A node that the change has already made unready must not count as unready from the start.
    let vitals = vitals(handle);
    let at_start =
        Vitals { is_ready: vitals.is_ready || rollout.is_of_nodes() && stored.is_canary(), ..vitals };
    handle.rollouts.observer().begin(role, latency_max, at_start, handle.node.now());
}

/// The last undisturbed jobs that ended before the rollout. If the store fails or has none, the node contributes no
/// goodput, and the status says that samples are missing.
async fn baseline_jobs(handle: &RolloutHandle, stored: &Stored) -> Vec<JobRecord> {
    let is_included = |job: &JobRecord| {
        let started_ms = job.started_ms.unwrap_or(job.created_ms);
        job.finished_ms.is_some_and(|finished_ms| stored.is_in_baseline(&(started_ms..finished_ms)))
    };
    let (mut jobs, mut below) = (Vec::new(), None);
    for _ in 0..PAGES_MAX {
        let page =
            handle.node.store.page(PageQuery { state: None, peer: None, below, limit: BASELINE_JOBS }).await;
        let page = page.unwrap_or_default();
        below = page.last().map(|job| job.id);
        jobs.extend(page.into_iter().filter(is_included));
        if below.is_none() || jobs.len() >= usize::from(BASELINE_JOBS) {
            break;
        }
    }
    jobs.truncate(BASELINE_JOBS.into());
    jobs
}

async fn analyse(
    handle: &Arc<RolloutHandle>,
    stored: &Stored,
    controller: &mut Controller,
    own: Measurements,
) {
    let rollout = stored.rollout();
    if !stored.takes_part() {
        handle.gossip.retract(TOPIC);
    } else if let Err(error) = handle.gossip.publish(TOPIC, &own) {
        tracing::debug!(component = "rollout", %error, "cannot publish the measurements");
    }
    let comparison = compare(handle, stored, &own);
    let now = handle.node.now().uptime;
    handle.rollouts.set_progress(Progress {
        step: own.step,
        comparison,
        soaked_s: controller.soaked(now).as_secs(),
    });
    let Some((action, why)) = controller.poll(now, rollout, &comparison) else { return };
    // A node that knows only some members can still see harm, but not its absence.
    if !matches!(action, Action::RollBack)
        && handle.cluster.member().is_ok_and(|local| local.roster().is_partial)
    {
        return;
    }
    // If another member records the same decision first, this write fails and the next tick adopts that one.
    if let Err(error) = handle.steer_rollout(action, why, Some(rollout)).await {
        tracing::debug!(component = "rollout", %error, "the decision was not recorded");
    }
}

/// Combines the measurements of the members that take part. A node that has left the cluster no longer does.
fn compare(handle: &RolloutHandle, stored: &Stored, own: &Measurements) -> Comparison {
    let facts = handle.gossip.facts::<Measurements>(TOPIC);
    let ages = handle.gossip.ages();
    let mesh = handle.node.mesh();
    let mut reports = Vec::new();
    for name in &stored.rollout().plan.members {
        if *name == stored.member {
            reports.push(MemberReport { name, age: Duration::ZERO, measurements: Some(own.own) });
        } else if mesh.member_named(name).is_some() {
            let fact = facts.iter().find(|fact| fact.member == *name && fact.value.step == own.step);
            // Until this node's gossip runs, the member is missing but not known to be silent.
            let age = ages.get(name).copied().unwrap_or_default();
            reports.push(MemberReport { name, age, measurements: fact.map(|fact| fact.value.own) });
        }
    }
    Comparison::of_members(stored.rollout(), &reports)
}

/// Writes the report and, after a rollback, calls the webhook.
async fn conclude(handle: &Arc<RolloutHandle>, stored: &Stored) {
    let (rollout, config) = (stored.rollout(), &handle.node.settings().config);
    let keys = dwcp_config::KEYS.iter().filter(|key| stored.changes(0).contains_key(key.name));
    let values = keys.map(|key| (key.name.to_owned(), key.text(config))).collect();
    let log = handle
        .log_buffer
        .read(Buffer::Events, None, |event| event.component != "audit", LOG_LINES)
        .into_iter();
    let log = log.map(|event| RolloutEvent {
        at: event.timestamp,
        member: stored.member.clone(),
        text: event.message,
    });
    let described = report::describe(rollout, &handle.rollouts.progress(rollout));
    let report = Arc::new(report::build(&stored.member, described, values, log.collect()));
    let (state_dir, copy) = (handle.node.files.state_dir.clone(), Arc::clone(&report));
    let written = tokio::task::spawn_blocking(move || report::write(&state_dir, &copy)).await;
    match written.map_err(std::io::Error::from).flatten() {
        Ok(file) if rollout.phase == Phase::RolledBack => {
            tracing::warn!(component = "rollout", report = %file.display(), "the rollout was rolled back");
        }
        Ok(_) => {}
        Err(error) => tracing::error!(component = "rollout", %error, "cannot write the rollout's report"),
    }
    let webhook = config.rollout.webhook.0.clone();
    if rollout.phase == Phase::RolledBack && !webhook.expose().is_empty() {
        let work = handle.node.work.clone();
        tokio::spawn(async move {
            if let Err(error) = webhook::notify(webhook.expose(), &report::message(&report)).await {
                let error = format!("{error:#}");
                tracing::error!(component = "rollout", error, "the webhook failed; check rollout.webhook");
                work.fail(
                    Work::Webhook.trouble(CauseKind::Unreachable, format!("the webhook has failed: {error}")),
                );
            }
        });
    }
}

const TICK: Duration = Duration::from_secs(1);
pub(crate) const TOPIC: &str = "rollout";
const MOVED: &str = "this node left or joined a cluster";
const BASELINE_JOBS: u16 = 1000;
const PAGES_MAX: usize = 200;
const LOG_LINES: usize = 20;
