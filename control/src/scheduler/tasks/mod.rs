//! Runs the scheduler every second, four times a second while claims compete, and whenever a job or a part begins,
//! changes or ends. Once an hour it replays that hour's jobs under the heuristic and the model, which gives the gate its
//! evidence.
pub(crate) mod forecasts;
pub(crate) mod yielding;

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_api::{Direction, IncomingDirection, IncomingTransfer, TransferAllocation, TransferId};
use dwcp_inference::gate::{Losses, Source};
use dwcp_inference::model::Component;
use dwcp_orchestration::calendar::PromisedTransfer;
use dwcp_scheduler::steering::Share;
use dwcp_scheduler::{History, Job, replay};

use crate::jobs::Outgoing;
use crate::node::state::NodeState;
use crate::scheduler::order_parts::running_parts;
use crate::scheduler::{Circumstances, Decisions, PeerJob, Planner, SchedulerHandle, Traffic};
use crate::util::Now;
use yielding::Yielding;

/// Runs until the process ends.
pub(crate) async fn run(handle: Arc<SchedulerHandle>) {
    let mut rounds = Rounds::default();
    let mut parts = handle.fleet.swarms.watch();
    loop {
        let tick = if rounds.is_busy { BUSY_TICK } else { TICK };
        tokio::select! {
            () = tokio::time::sleep(tick - ROUND_GAP) => {}
            () = handle.node.jobs_changed.notified() => {}
            // A new part needs its cap before it requests its first pieces.
            Ok(()) = parts.changed() => {}
        }
        let handle = Arc::clone(&handle);
        let round = tokio::task::spawn_blocking(move || {
            rounds.run(&handle);
            rounds
        });
        rounds = round.await.unwrap_or_else(|error| {
            tracing::error!(component = "itp", %error, "the scheduler failed; starting it again");
            Rounds::default()
        });
        tokio::time::sleep(ROUND_GAP).await;
    }
}

#[derive(Default)]
struct Rounds {
    planner: Planner,
    /// Judges the deadlines of fetches, which rest on the forecasts of the downlink.
    fetch_judge: Planner,
    yielding: Yielding,
    is_busy: bool,
}

impl Rounds {
    fn run(&mut self, handle: &Arc<SchedulerHandle>) {
        let (settings, now) = (handle.node.settings(), handle.node.now());
        let state = handle.node.lock();
        let jobs = state.jobs.outgoing();
        let mut fetches = state.jobs.due_fetches();
        let paths = state.peers.paths();
        let mut traffic = traffic(&state, now);
        drop(state);
        traffic.parts = running_parts(&handle.fleet);
        let circumstances = Circumstances { now, ..handle.circumstances(&settings.config) };
        let clock = || handle.node.now().uptime;
        let mut outlooks = circumstances
            .with_links(Direction::Send, |links| self.planner.judge(&mut jobs.clone(), links, &clock));
        if !fetches.is_empty() {
            let judge = &mut self.fetch_judge;
            outlooks.extend(
                circumstances.with_links(Direction::Fetch, |links| judge.judge(&mut fetches, links, &clock)),
            );
        }
        self.planner.set_path_caps(self.yielding.poll(handle, &jobs, &paths));
        let start = Instant::now();
        let decisions = circumstances
            .with_links(Direction::Send, |links| self.planner.share(&jobs, &traffic, links, outlooks));
        if !decisions.shares.is_empty() {
            handle.scheduler.allocation_times.observe(start.elapsed());
        }
        self.is_busy = decisions.is_busy;
        handle.scheduler.publish(allocations(&jobs, &decisions), self.planner.sharing_peers());
        apply(handle, decisions, now);
        if let Some(history) = self.planner.poll_history(now) {
            score(handle, &history);
        }
    }
}

/// Everything that the state knows about traffic other than the node's sends.
fn traffic(state: &NodeState, now: Now) -> Traffic {
    let peer_job = |(serial, transfer): (u64, &IncomingTransfer)| PeerJob {
        serial,
        peer_job: transfer.peer_transfer,
        peer: transfer.peer.clone(),
        is_fetch: transfer.direction == IncomingDirection::Serve,
        counts: transfer.counts,
        urgency: state.peer_messages.urgency(serial, now),
    };
    Traffic {
        fetches: state.jobs.fetches(),
        peer_jobs: state.incoming.moving().map(peer_job).collect(),
        parts: Vec::new(),
        grants: state.peer_messages.grants(),
    }
}

/// The shares of the node's sends, as the API shows them.
fn allocations(jobs: &[Outgoing], decisions: &Decisions) -> Vec<TransferAllocation> {
    let allocation = |(id, share): &(u64, Share)| {
        Some(TransferAllocation {
            id: TransferId(*id),
            peer: jobs.iter().find(|job| job.id == *id)?.request.peer.clone(),
            weight: share.weight,
            cap_bytes_per_s: share.cap.map(|cap| cap as u64),
        })
    };
    decisions.shares.iter().filter_map(allocation).collect()
}

fn apply(handle: &Arc<SchedulerHandle>, decisions: Decisions, now: Now) {
    let Decisions { outlooks, mut shares, statements, mut incoming_leases, part_leases, .. } = decisions;
    // If the caps of a path end, the first job to lose its cap fills the lanes, so that must be the heaviest.
    shares.sort_by_key(|(_, share)| Reverse(share.weight));
    incoming_leases.sort_by_key(|(_, lease)| Reverse(lease.share.weight));
    handle.node.change(|state, now| {
        outlooks.into_iter().for_each(|(id, outlook)| state.jobs.set_outlook(id, outlook));
        shares.into_iter().for_each(|(id, share)| state.jobs.lease(id, share, now));
        statements.into_iter().for_each(|statement| state.jobs.command_urgency(statement));
        incoming_leases.into_iter().for_each(|(job, lease)| state.jobs.command_lease_incoming(job, lease));
    });
    part_leases.into_iter().for_each(|(key, lease)| handle.fleet.swarms.set_lease(key, lease));
    decisions.part_weights.into_iter().for_each(|(key, weight)| handle.fleet.swarms.set_weight(key, weight));
    handle.scheduler.publish_backlogs(decisions.backlogs);
    let promised = |job: &Job| {
        let deadline_ms = now.unix_ms.saturating_add((job.deadline?.due_in_s * 1000.0) as u64);
        Some(PromisedTransfer { bytes_left: job.bytes_left as u64, deadline_ms })
    };
    let transfers = decisions.promised_incoming.iter().filter_map(promised).collect();
    handle.fleet.core.give(|| dwcp_member::Input::PromisedIncoming(transfers));
}

fn score(handle: &SchedulerHandle, history: &History) {
    let choice = handle.models.allocator();
    let Some(loaded) = choice.loaded else { return };
    let Some(score) = replay(history, &loaded.model) else { return };
    let losses = Losses { heuristic: 1.0 - score.heuristic, model: 1.0 - score.model };
    handle.models.record(Component::Allocator, &loaded.file.id(), losses);
    handle
        .scheduler
        .record_replay(&score, if choice.source == Source::Model { score.model } else { score.heuristic });
}

const TICK: Duration = Duration::from_secs(1);
const BUSY_TICK: Duration = Duration::from_millis(250);
/// The least time between two rounds, which bounds their cost while many short jobs come and go.
const ROUND_GAP: Duration = Duration::from_millis(100);
