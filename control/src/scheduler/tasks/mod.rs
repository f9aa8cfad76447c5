//! Runs the scheduler every second, four times a second while claims compete, and whenever a job or a part begins,
//! changes or ends, or a neighbour reports. Once an hour it replays that hour's jobs, to compare them with fair sharing.
pub(crate) mod forecasts;
pub(crate) mod summaries;

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_api::{Direction, IncomingDirection, IncomingTransfer, TransferAllocation, TransferId};
use dwcp_orchestration::calendar::PromisedTransfer;
use dwcp_scheduler::steering::Share;
use dwcp_scheduler::{Job, replay};

use crate::jobs::Outgoing;
use crate::node::state::NodeState;
use crate::scheduler::allocator::{Allocator, Turn};
use crate::scheduler::neighbourhood::{neighbours, peers_in_site};
use crate::scheduler::order_parts::running_parts;
use crate::scheduler::sharing::{Surroundings, TRANSFER};
use crate::scheduler::{Circumstances, Decisions, PeerJob, Planner, SchedulerHandle, Traffic};
use crate::util::Now;

/// Runs until the process ends.
pub(crate) async fn run(handle: Arc<SchedulerHandle>) {
    let mut rounds = Rounds::default();
    let mut parts = handle.fleet.swarms.watch();
    loop {
        let tick = if rounds.is_busy { BUSY_TICK } else { TICK };
        tokio::select! {
            () = tokio::time::sleep(tick - ROUND_GAP) => {}
            () = handle.node.jobs_changed.notified() => {}
            () = handle.scheduler.mailbox.arrival.notified() => {}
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
    allocator: Allocator,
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
        let mesh = handle.node.mesh();
        let neighbours = neighbours(&mesh).len();
        if neighbours > 0 {
            traffic.surroundings = Some(Surroundings { peers_in_site: peers_in_site(&mesh), paths });
        }
        self.hear_neighbours(handle, now);
        let deadlines = self.planner.site().deadlines(now.uptime.as_secs_f64());
        handle.scheduler.publish(|status| status.site = super::SiteLoad { neighbours, deadlines });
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
        let mut turn = Turn { allocator: &mut self.allocator, handle, clock: &clock };
        let start = Instant::now();
        let decisions = circumstances.with_links(Direction::Send, |links| {
            self.planner.share(&jobs, &traffic, links, outlooks, &mut turn)
        });
        if !decisions.shares.is_empty() {
            handle.scheduler.allocation_times.observe(start.elapsed());
        }
        self.is_busy = decisions.is_busy;
        handle.scheduler.publish(|status| {
            status.transfers = allocations(&jobs, &decisions);
            status.shared_bottleneck = self.planner.sharing_peers();
            status.yielding.clone_from(&decisions.shared.yielding);
            status.neighbours = self.planner.site().neighbours().cloned().collect();
            status.has_sent_deadline |= decisions.sends_deadline;
        });
        apply(handle, decisions, now);
        if let Some(score) = self.planner.poll_history(now).and_then(|history| replay(&history)) {
            handle.scheduler.record_replay(&score);
        }
    }

    /// Takes the new summaries, so that the verdicts of this round allow for them.
    fn hear_neighbours(&mut self, handle: &SchedulerHandle, now: Now) {
        let site = self.planner.site();
        for (neighbour, (at, summary)) in handle.scheduler.mailbox.take() {
            site.handle_summary(at.min(now.uptime).as_secs_f64(), neighbour, summary);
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
        grants: state.peer_messages.grants(),
        ..Traffic::default()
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
    let Decisions { outlooks, mut shares, statements, mut incoming_leases, part_leases, shared, .. } =
        decisions;
    shared.summary.into_iter().for_each(|summary| handle.scheduler.mailbox.send(summary));
    let transfers = shared.yielding.into_iter().filter(|work| work.kind == TRANSFER);
    let yields = transfers.map(|work| (work.id, work.yields)).collect();
    // If the caps of a path end, the first job to lose its cap fills the lanes, so that must be the heaviest.
    shares.sort_by_key(|(_, share)| Reverse(share.weight));
    incoming_leases.sort_by_key(|(_, lease)| Reverse(lease.share.weight));
    handle.node.change(|state, now| {
        outlooks.into_iter().for_each(|(id, outlook)| state.jobs.set_outlook(id, outlook));
        shares.into_iter().for_each(|(id, share)| state.jobs.lease(id, share, now));
        state.jobs.set_yields(yields);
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

const TICK: Duration = Duration::from_secs(1);
const BUSY_TICK: Duration = Duration::from_millis(250);
/// The least time between two rounds, which bounds their cost while many short jobs come and go.
const ROUND_GAP: Duration = Duration::from_millis(100);
