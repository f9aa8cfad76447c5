//! The sender's side of a job on its home worker, from the command (or a peer's fetch) to the receiver's `JobDone`.
//!
//! ```text
//! Opening ── scanner ready ─► Running ── accepted, scanned ─► Finals ─► Ending ── JobDone ─► finished
//! ```
//! A job costs one or two RTTs in addition to its transfer time. Its first packs are sent with `JobOpen`, and on a long
//! path so are the first parts of its objects (see `speculation`). `JobEnd` is sent as soon as the scan is complete,
//! and the receiver waits for the data that is still in flight.
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use dwcp_abi::ipc::{Counts, Outcome};
use dwcp_abi::wire::{FetchRequest, FrameKind, JobAccept, JobDone, JobEnd, JobOpen, TreeOptions};
use dwcp_outcome::{Cause, CauseKind, Side, list, released};

use super::SendSide;
use super::comparison::Comparison;
use super::object::{End, SendObject};
use super::queue::SendQueue;
use crate::invariant::Invariant as _;
use crate::io::{AttemptId, Extent, FetchSpec, JobKey, Output, Owner, SendSpec, Time, WorkerMessage};
use crate::transfer::context::Context;
use crate::transfer::lanes::LaneRef;
use crate::transfer::outcome::{UNNAMED_FAILURES, outcome_of};
use crate::transfer::task::Task;

#[derive(Debug, Default)]
pub(super) struct SendJob {
    pub(super) attempt: u32,
    spec: SendSpec,
    pub(super) options: TreeOptions,
    pub(super) streams: u16,
    started: Time,
    /// When the peer last showed activity for this job.
    pub(super) last_seen: Time,
    /// When the last liveness query was sent.
    pub(super) last_query: Time,
    /// The receiver has requested a retransmission of frames that may have been lost.
    pub(super) needs_resync: bool,
    pub(super) stage: Stage,
    /// The receiver has accepted the job.
    pub(super) accepted: bool,
    /// The job is aborted as soon as the receiver has accepted it.
    pub(super) is_cancelled: bool,
    /// The lane that carried `JobOpen`.
    pub(super) opening: Option<LaneRef>,
    /// Bytes of objects that were queued speculatively.
    pub(super) speculative_bytes: u64,
    pub(super) work: SendQueue,
    /// Parts that the receiver already has and that remain to be hashed.
    pub(super) resumed_extents: VecDeque<Extent>,
    pub(super) filling: bool,
    pub(super) scanned: bool,
    pub(super) packs_filled: u64,
    /// Those of them that consist of offers. They take little of the path's window.
    pub(super) light_packs: u64,
    pub(super) packs_open: u32,
    /// The number of filled packs that were worth delegating.
    pub(super) large_packs: u64,
    /// The carriers whose latest request found no work, oldest first.
    pub(super) idle_carriers: VecDeque<u16>,
    pub(super) entries_sent: u64,
    pub(super) objects_found: u64,
    /// The numbers of the unanswered offers.
    pub(super) open_offers: BTreeSet<u64>,
    /// The number of files that the next pack offers without content.
    pub(super) only_offered: u64,
    /// The size of the next pack, or 0 if it equals the size of its files.
    pub(super) pack_bytes: u64,
    pub(super) objects: BTreeMap<u64, SendObject>,
    /// The objects that are being compared with the receiver's baseline.
    pub(super) comparisons: BTreeMap<u64, Comparison>,
    pub(super) counts: Counts,
    pub(super) lanes_peak: u16,
}

impl SendJob {
    /// The counts to report. A receiver also acknowledges the early packs of a job that it refuses, and drops them.
    /// Nothing therefore counts as done before the job is accepted.
    pub(super) fn reported(&self) -> Counts {
        if self.accepted {
            return self.counts;
        }
        Counts { bytes_done: 0, bytes_resumed: 0, entries_done: 0, ..self.counts }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Stage {
    #[default]
    Opening,
    Running,
    DirMetadata,
    Ending,
}

impl SendSide {
    pub(crate) fn start(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        attempt: u32,
        spec: SendSpec,
        streams: u16,
        options: TreeOptions,
    ) {
        if cx.refuse_start(job, attempt, spec.destination.len() + spec.filters.len()) {
            return;
        }
        self.insert(cx, job, attempt, spec, streams, options);
        cx.outputs.push(Output::OpenScanner { job, attempt, spec: None, options });
        let want = self.streams_of(cx, job).min(INITIAL_LANES);
        cx.want_lanes(job, want);
        self.send_job_open(cx, job);
    }

    /// Serves a peer's fetch. The peer owns the job ID and knows the destination.
    pub(crate) fn serve_fetch(&mut self, cx: &mut Context, job: JobKey, fetch: FetchRequest<'_>) {
        let attempt = fetch.attempt;
        // Only a job's owner may request it.
        if job.owner == Owner::Local {
            return;
        }
        match self.jobs.get(&job) {
            Some(send) if send.attempt == attempt => return self.send_job_open(cx, job),
            Some(send) if send.attempt > attempt => return,
            // The owner has started a new attempt, so the previous one is obsolete.
            Some(_) => self.end(cx, job, Outcome::Interrupted, Vec::new()),
            None if cx.jobs.contains(job) => return,
            // This is a late retransmission for a finished attempt, or the peer has missed the abort.
            None if cx.jobs.finished_attempt(job).is_some_and(|past| past >= attempt) => {
                return cx.reply_to_unknown(job, attempt);
            }
            None => {}
        }
        if let Err(limit) = cx.jobs.admit(job, &cx.peers) {
            // This kind has the code `Draining`, which makes the job wait. Several `Busy` refusals would make it fail.
            return cx.send_abort(AttemptId { job, attempt }, &Cause::new(CauseKind::Queued, limit));
        }
        self.insert(cx, job, attempt, SendSpec::default(), 0, fetch.options);
        let spec = Some(FetchSpec { sources: fetch.sources.to_vec(), filters: fetch.filters.to_vec() });
        cx.outputs.push(Output::OpenScanner { job, attempt, spec, options: fetch.options });
    }

    fn insert(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        attempt: u32,
        spec: SendSpec,
        streams: u16,
        options: TreeOptions,
    ) {
        let send = SendJob {
            attempt,
            spec,
            options,
            streams,
            started: cx.now,
            last_seen: cx.now,
            last_query: cx.now,
            stage: Stage::Opening,

            ..SendJob::default()
        };
        self.jobs.insert(job, send);
        cx.jobs.insert(job);
        self.update_standby_lanes(cx, job.peer);
    }

    pub(super) fn send_job_open(&mut self, cx: &mut Context, job: JobKey) {
        let Some(send) = self.jobs.get(&job).asserted() else { return };
        let SendSpec { destination, filters } = send.spec.clone();
        let attempt = send.attempt;
        let features = cx.peers.get(job.peer).map_or(0, |peer| peer.features);
        let options = send.options.for_peer(features);
        let baselines = cx.peers.deltas_are_worthwhile(job.peer);
        // An acknowledged chunk implies that the pack which announced it has arrived.
        let packs = (send.packs_filled - u64::from(send.packs_open)).max(send.counts.bytes_done.min(1));
        let (destination, filters) = (&destination[..], &filters[..]);
        let open = JobOpen { attempt, options, baselines, packs, destination, filters };
        let lane = cx.send_on_any_lane(AttemptId { job, attempt }, FrameKind::JobOpen, &open);
        if let Some(send) = self.jobs.get_mut(&job) {
            send.opening = lane;
        }
    }

    pub(crate) fn scanner_opened(&mut self, cx: &mut Context, job: JobKey, result: Result<(), Cause>) {
        let Some(send) = self.jobs.get_mut(&job) else { return };
        if send.is_cancelled {
            // The source of a cancelled job is irrelevant.
            return;
        }
        if let Err(cause) = result {
            return self.abort(cx, job, cause);
        }
        if send.stage == Stage::Opening {
            send.stage = Stage::Running;
        }
        if job.owner == Owner::Remote {
            self.send_job_open(cx, job);
        }
        self.fill(cx, job);
    }

    /// Handles `JobAccept`: the receiver's acceptance, liveness query or reply.
    pub(crate) fn job_accepted(&mut self, cx: &mut Context, job: JobKey, accept: JobAccept) {
        let Some(send) = self.jobs.get_mut(&job).asserted() else { return };
        send.last_seen = cx.now;
        if accept.is_query {
            send.needs_resync = true;
            let attempt = send.attempt;
            cx.send_accept(AttemptId { job, attempt });
        }
        self.mark_accepted(cx, job);
        if self.jobs.get(&job).is_some_and(|send| send.is_cancelled) {
            return self.cancel(cx, job);
        }
        self.fill(cx, job);
    }

    pub(super) fn send_job_end(&mut self, cx: &mut Context, job: JobKey) {
        let Some(send) = self.jobs.get(&job).asserted() else { return };
        let (packs, entries, objects) = (send.packs_filled, send.entries_sent, send.objects_found);
        self.send_after_open(cx, job, FrameKind::JobEnd, &JobEnd { packs, entries, objects });
    }

    pub(crate) fn job_done(&mut self, cx: &mut Context, job: JobKey, done: JobDone<'_>) {
        let (wire, resent) = self.unacknowledged_of(cx, job);
        let Some(send) = self.jobs.get_mut(&job) else { return };
        // `JobAccept` may still be in flight on a slower lane.
        send.accepted = true;
        send.counts.bytes_wire += wire;
        send.counts.bytes_resent += resent;
        send.counts.failures = send.counts.failures.max(done.failures);
        send.counts.entries_done = send.counts.entries_total.saturating_sub(send.counts.failures);
        let outcome = if send.counts.failures == 0 { Outcome::Done } else { Outcome::Partial };
        if outcome == Outcome::Done {
            // Acknowledgements may still be in flight on other lanes.
            send.counts.bytes_done = send.counts.bytes_total;
        }
        let mut causes = list::decode(done.text, released::Origin::Failures);
        if outcome == Outcome::Partial && causes.is_empty() {
            causes.push(Cause::new(CauseKind::Unknown, UNNAMED_FAILURES));
        }
        if !done.report.is_empty() {
            cx.outputs.push(Output::OnReport { job, report: done.report.to_vec() });
        }
        self.end_with(cx, job, outcome, causes, done.changes.to_vec());
    }

    /// A job's unacknowledged bytes, and how many of them belong to second copies of hedged packs. `JobDone` can
    /// overtake the acknowledgements on other lanes.
    fn unacknowledged_of(&self, cx: &Context, job: JobKey) -> (u64, u64) {
        let (mut bytes, mut again) = (0u64, 0u64);
        let mut hedged = self.hedged_packs.clone();
        for task in cx.tasks.iter() {
            match *task {
                Task::Chunk { job: of, wire, .. } if of == job => bytes += wire,
                Task::Pack { job: of, pack, wire, .. } if of == job => {
                    bytes += wire;
                    // If both copies are in flight, only one counts as a retransmission.
                    let other = hedged.get_mut(&pack.pack);
                    if other.is_some_and(|has_arrived| core::mem::replace(has_arrived, true)) {
                        again += wire;
                    }
                }
                _ => {}
            }
        }
        (bytes, again)
    }

    /// Aborts a job and notifies the peer.
    pub(crate) fn abort(&mut self, cx: &mut Context, job: JobKey, cause: Cause) {
        let Some(attempt) = self.jobs.get(&job).map(|send| send.attempt).asserted() else { return };
        let cause = cause.at(Side::Sender);
        cx.send_abort(AttemptId { job, attempt }, &cause);
        self.end(cx, job, outcome_of(cause.code()), alloc::vec![cause]);
    }

    pub(crate) fn end(&mut self, cx: &mut Context, job: JobKey, outcome: Outcome, causes: Vec<Cause>) {
        self.end_with(cx, job, outcome, causes, Vec::new());
    }

    fn end_with(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        outcome: Outcome,
        causes: Vec<Cause>,
        changes: Vec<u8>,
    ) {
        let Some(mut send) = self.jobs.remove(&job).asserted() else { return };
        cx.jobs.remove(job);
        // Cancellation overrides any later outcome.
        let outcome = if send.is_cancelled { Outcome::Cancelled } else { outcome };
        for pack in send.work.packs.drain(..) {
            cx.outputs.push(Output::DropPack { pack: pack.pack });
        }
        // `JobDone` may have overtaken an `ObjectDone` on a slower lane.
        let arrived = outcome == Outcome::Done && cx.peers.deltas_are_worthwhile(job.peer);
        for (&object, state) in &send.objects {
            let keep = match state.end {
                Some(End::Sent(digest)) if arrived && !state.sparse => Some(digest),
                _ => None,
            };
            cx.outputs.push(Output::CloseFile { job, object, file: state.file, keep });
        }
        cx.outputs.push(Output::CloseScanner { job, is_done: outcome == Outcome::Done });
        if job.owner == Owner::Remote && cx.jobs.finished_attempt(job) != Some(send.attempt) {
            // Frames may still be in flight, and a late `Fetch` must not restart this attempt.
            cx.jobs.remember(AttemptId { job, attempt: send.attempt }, Vec::new());
        }
        cx.outputs.broadcast(&WorkerMessage::JobEnded { job });
        self.fair_queue.remove(job);
        let elapsed_ns = cx.now - send.started;
        let lanes = send.lanes_peak.max(cx.lanes_for(job.peer, send.streams));
        let (attempt, counts) = (send.attempt, send.reported());
        let is_accepted = send.accepted && send.stage != Stage::Opening;
        cx.outputs.push(Output::Ended {
            job,
            attempt,
            outcome,
            lanes,
            counts,
            elapsed_ns,
            causes,
            changes,
            is_accepted,
        });
        self.update_standby_lanes(cx, job.peer);
        cx.release_lanes(job.peer);
    }
}

/// Lanes to open before the size of a job is known.
const INITIAL_LANES: u16 = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{FullPack, Input, PackId, PackTotals, PeerId};
    use crate::transfer::Engine;
    use crate::transfer::config::Config;
    use crate::transfer::lanes::LaneRef;

    /// The acknowledgement of an early pack can overtake the refusal of its job on another lane.
    #[test]
    fn acknowledged_packs_count_only_once_the_job_is_accepted() {
        let (job, attempt) = (JobKey { peer: PeerId(1), owner: Owner::Local, id: 5 }, 1);
        let (destination, filters, options) = (&b"there"[..], &b""[..], TreeOptions::NONE);
        for (accepts, done) in [(false, (0, 0)), (true, (9, 1))] {
            let mut engine = Engine::new(Config::for_lanes(2));
            engine.handle(1, Input::Send { job, attempt, destination, filters, streams: 2, options });
            let Engine { cx, send, .. } = &mut engine;
            send.scanner_opened(cx, job, Ok(()));
            let totals = PackTotals { entries: 1, bytes: 9, failures: 0 };
            send.filled(cx, job, PackId(3), totals, Vec::new(), true);
            let pack = FullPack { pack: PackId(3), number: 0, entries: 1, bytes: 9, weight: 9 };
            send.pack_counted(cx, AttemptId { job, attempt }, pack, 9);
            if accepts {
                send.mark_accepted(cx, job);
            }
            send.watch_jobs(cx);
            send.end(cx, job, Outcome::Postponed, Vec::new());
            let reports = core::iter::from_fn(|| engine.poll_output()).filter_map(|output| match output {
                Output::Progress { counts, .. } => Some((counts, None)),
                Output::Ended { counts, is_accepted, .. } => Some((counts, Some(is_accepted))),
                _ => None,
            });
            let reports = reports.map(|(counts, end)| ((counts.bytes_done, counts.entries_done), end));
            assert_eq!(Vec::from_iter(reports), [(done, None), (done, Some(accepts))]);
        }
    }

    /// The job's counts must match those that the node records when the acknowledgements arrive.
    #[test]
    fn hedged_copies_in_flight_at_the_end_count_as_retransmitted() {
        let (job, attempt, buffer) = (JobKey { peer: PeerId(1), owner: Owner::Local, id: 5 }, 1, None);
        let (destination, filters, options) = (&b"there"[..], &b""[..], TreeOptions::NONE);
        for (first_has_arrived, copies, expected) in [(true, 1, (9, 9)), (false, 2, (18, 9))] {
            let mut engine = Engine::new(Config::for_lanes(2));
            engine.handle(1, Input::Send { job, attempt, destination, filters, streams: 2, options });
            let pack = FullPack { pack: PackId(3), number: 0, entries: 1, bytes: 9, weight: 9 };
            for _ in 0..copies {
                engine.cx.tasks.insert(Task::Pack {
                    compressed: None,
                    job,
                    attempt,
                    pack,
                    lane: LaneRef::NONE,
                    buffer,
                    wire: 9,
                });
            }
            engine.send.hedged_packs.insert(pack.pack, first_has_arrived);
            engine.send.job_done(&mut engine.cx, job, JobDone::default());
            let counts = core::iter::from_fn(|| engine.poll_output()).find_map(|output| match output {
                Output::Ended { counts, .. } => Some((counts.bytes_wire, counts.bytes_resent)),
                _ => None,
            });
            assert_eq!(counts, Some(expected), "{copies} copies");
        }
    }
}
