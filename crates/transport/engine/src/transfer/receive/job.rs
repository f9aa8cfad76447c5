//! The receiver's side of a job on its home worker, from the peer's `JobOpen` (or our fetch) to `JobDone`. Chunks and
//! packs may arrive on any worker's lanes, in any order, and more than once.
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use dwcp_abi::ipc::{Counts, Outcome};
use dwcp_abi::wire::{
    ErrorCode, FetchRequest, FrameKind, JobAccept, JobDone, JobEnd, JobOpen, JobShare, ObjectEnd, TreeOptions,
};
use dwcp_outcome::{Cause, CauseKind, Side};

use super::ReceiveSide;
use super::object::ReceiveObject;
use crate::invariant::Invariant as _;
use crate::io::{
    AttemptId, FetchSpec, JobKey, JobSummary, Output, Owner, PartialFilePolicy, SendSpec, Time, WorkerMessage,
};
use crate::range::RangeSet;
use crate::transfer::context::Context;
use crate::transfer::outcome::{CANCELLED, UNNAMED_FAILURES, encode_causes, outcome_of};

#[derive(Debug, Default)]
pub(super) struct ReceiveJob {
    pub(super) attempt: u32,
    pub(super) stage: Stage,
    started: Time,
    /// When the peer last showed activity for this job.
    pub(super) last_seen: Time,
    /// When the last liveness query was sent.
    pub(super) last_query: Time,
    pub(super) options: TreeOptions,
    /// The weight and rate limit that the sender must apply.
    pub(super) share: Option<JobShare>,
    /// The parameters of a local fetch. They are empty if the peer started the job.
    fetch_spec: FetchSpec,
    pub(super) packs: RangeSet,
    /// The most recent replies to offers.
    pub(super) offer_replies: VecDeque<(u64, Vec<u8>)>,
    /// The numbers of the answered offers.
    pub(super) answered_offers: RangeSet,
    pub(super) objects: BTreeMap<u64, ReceiveObject>,
    /// `ObjectEnd` frames that arrived before their object's target was open.
    pub(super) ends: BTreeMap<u64, ObjectEnd>,
    /// Finished objects, whether they succeeded or failed.
    pub(super) finished_objects: RangeSet,
    /// The finished objects that failed.
    pub(super) failed: RangeSet,
    /// The number of finished objects that were superseded. Each has a successor that `JobEnd` does not count.
    pub(super) superseded: u64,
    /// The message of the first failure.
    pub(super) first_error: Option<Cause>,
    pub(super) end: Option<JobEnd>,
    pub(super) counts: Counts,
    pub(super) lanes_peak: u16,
    /// The job has begun to send its report, which the sender must answer.
    awaits_sender: bool,
}

impl ReceiveJob {
    /// Whether this is a fetch that has received everything and awaits no answer, and so can succeed without its peer.
    pub(super) fn can_finish_alone(&self, job: JobKey) -> bool {
        job.owner == Owner::Local && self.stage == Stage::Finishing && !self.awaits_sender
    }

    /// The counts to report. For a peer's job, they include the entries stored so far: those have changed the export
    /// even if the attempt never finishes.
    pub(super) fn reported(&self, job: JobKey) -> Counts {
        if job.owner == Owner::Local {
            return self.counts;
        }
        let missing = self.counts.failures.saturating_add(self.objects.len() as u64);
        Counts { entries_done: self.counts.entries_total.saturating_sub(missing), ..self.counts }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Stage {
    /// A fetch that the peer has not answered.
    Requesting,
    /// The destination tree is being opened.
    #[default]
    Opening,
    Running,
    Finishing,
}

impl ReceiveSide {
    pub(crate) fn start_fetch(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        attempt: u32,
        request: FetchSpec,
        streams: u16,
        options: TreeOptions,
    ) {
        if cx.refuse_start(job, attempt, request.sources.len() + request.filters.len()) {
            return;
        }
        self.insert(cx, job, attempt, Stage::Requesting, options, request);
        let want = cx.streams(job.peer, streams);
        cx.want_lanes(job, want);
        self.send_fetch(cx, job);
    }

    pub(super) fn send_fetch(&mut self, cx: &mut Context, job: JobKey) {
        let Some(receive) = self.jobs.get(&job).asserted() else { return };
        let FetchSpec { sources, filters } = receive.fetch_spec.clone();
        let attempt = receive.attempt;
        let options = receive.options.for_peer(cx.peers.get(job.peer).map_or(0, |peer| peer.features));
        let fetch = FetchRequest { attempt, options, sources: &sources, filters: &filters };
        cx.send_frame(AttemptId { job, attempt }, FrameKind::Fetch, &fetch);
    }

    fn insert(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        attempt: u32,
        stage: Stage,
        options: TreeOptions,
        fetch_spec: FetchSpec,
    ) {
        let receive = ReceiveJob {
            attempt,
            stage,
            started: cx.now,
            last_seen: cx.now,
            last_query: cx.now,
            options,
            fetch_spec,

            ..ReceiveJob::default()
        };
        self.jobs.insert(job, receive);
        cx.jobs.insert(job);
    }

    /// Handles the sender's `JobOpen`.
    pub(crate) fn job_open(&mut self, cx: &mut Context, job: JobKey, open: JobOpen<'_>) {
        let attempt = open.attempt;
        match self.jobs.get(&job).map(|receive| receive.attempt) {
            // The owner has started a new attempt, so end the previous one first.
            Some(current) if job.owner == Owner::Remote && attempt > current => {
                self.interrupt(cx, job, Vec::new());
            }
            Some(current) if attempt == current => return self.job_open_known(cx, job, &open),
            Some(_) => return,
            None => {}
        }
        if job.owner == Owner::Local || cx.jobs.finished_attempt(job).is_some_and(|past| past >= attempt) {
            return cx.reply_to_unknown(job, attempt);
        }
        if cx.jobs.contains(job) {
            // This node is the job's sender, so ignore the frame.
            return;
        }
        if let Err(limit) = cx.jobs.admit(job, &cx.peers) {
            // This kind has the code `Draining`, which makes the job wait. Several `Busy` refusals would make it fail.
            return self.refuse_job(cx, AttemptId { job, attempt }, Cause::new(CauseKind::Queued, limit));
        }
        if open.packs > 0 {
            return self.refuse_job(cx, AttemptId { job, attempt }, Cause::new(ErrorCode::Again, PACKS_LOST));
        }
        cx.jobs.forget_finished(|finished| finished == job);
        self.insert(cx, job, attempt, Stage::Opening, open.options, FetchSpec::default());
        let (destination, filters) = (open.destination.to_vec(), open.filters.to_vec());
        let (spec, options) = (Some(SendSpec { destination, filters }), open.options);
        let baselines = open.baselines;
        cx.outputs.push(Output::OpenReceiver { job, attempt, spec, options, baselines });
    }

    /// Handles a `JobOpen` that answers a fetch or is a retransmission.
    fn job_open_known(&mut self, cx: &mut Context, job: JobKey, open: &JobOpen<'_>) {
        let Some(receive) = self.jobs.get_mut(&job).asserted() else { return };
        receive.last_seen = cx.now;
        let (attempt, options) = (receive.attempt, receive.options);
        match receive.stage {
            Stage::Requesting if open.packs > 0 => {
                self.abort(cx, job, Cause::new(ErrorCode::Again, PACKS_LOST))
            }
            Stage::Requesting => {
                receive.stage = Stage::Opening;
                let (spec, baselines) = (None, open.baselines);
                cx.outputs.push(Output::OpenReceiver { job, attempt, spec, options, baselines });
                self.send_share(cx, job);
            }
            Stage::Opening => {}
            Stage::Running | Stage::Finishing => {
                cx.send_accept(AttemptId { job, attempt });
            }
        }
    }

    /// Refuses a job and releases the lanes that wait for it. Its speculative packs are dropped, so a retransmitted
    /// `JobOpen` must not start this attempt.
    pub(crate) fn refuse_job(&mut self, cx: &mut Context, id: AttemptId, cause: Cause) {
        let job = id.job;
        self.forget_job(cx, job);
        cx.outputs.broadcast(&WorkerMessage::JobEnded { job });
        cx.outputs.push(Output::CloseReceiver { job, partial_files: PartialFilePolicy::Keep });
        cx.send_abort(id, &cause.at(Side::Receiver));
    }

    pub(crate) fn receiver_opened(&mut self, cx: &mut Context, job: JobKey, result: Result<(), Cause>) {
        let Some(receive) = self.jobs.get_mut(&job) else { return };
        match result {
            Ok(()) => {
                receive.stage = Stage::Running;
                let attempt = receive.attempt;
                cx.send_accept(AttemptId { job, attempt });
                self.maybe_finish(cx, job);
            }
            Err(cause) => self.abort(cx, job, cause),
        }
    }

    /// Handles the sender's liveness query or reply.
    pub(crate) fn job_accepted(&mut self, cx: &mut Context, job: JobKey, accept: JobAccept) {
        let Some(receive) = self.jobs.get_mut(&job).asserted() else { return };
        receive.last_seen = cx.now;
        let attempt = receive.attempt;
        match receive.stage {
            Stage::Requesting | Stage::Opening => {}
            Stage::Running | Stage::Finishing => {
                if accept.is_query {
                    cx.send_accept(AttemptId { job, attempt });
                }
            }
        }
    }

    pub(crate) fn job_ended(&mut self, cx: &mut Context, job: JobKey, end: JobEnd) {
        let Some(receive) = self.jobs.get_mut(&job) else { return };
        receive.last_seen = cx.now;
        receive.end = Some(end);
        self.maybe_finish(cx, job);
    }

    pub(super) fn maybe_finish(&mut self, cx: &mut Context, job: JobKey) {
        let Some(receive) = self.jobs.get_mut(&job) else { return };
        let Some(end) = receive.end else { return };
        if receive.stage != Stage::Running
            // The pack of a successor may follow `JobEnd`, and must not stand in for an earlier one.
            || end.packs > 0 && !receive.packs.covers(0, end.packs)
            || receive.finished_objects.covered() < end.objects.saturating_add(receive.superseded)
            || !receive.objects.is_empty()
        {
            return;
        }
        receive.stage = Stage::Finishing;
        cx.outputs.push(Output::Finish { job });
    }

    pub(crate) fn finished(&mut self, cx: &mut Context, job: JobKey, result: Result<JobSummary, Cause>) {
        let JobSummary { failures, mut causes, changes, report } = match result {
            Ok(summary) => summary,
            Err(cause) => return self.abort(cx, job, cause),
        };
        let Some(receive) = self.jobs.get_mut(&job) else { return };
        receive.counts.failures = receive.counts.failures.max(failures);
        let failures = receive.counts.failures;
        receive.counts.entries_done = receive.counts.entries_total.saturating_sub(failures);
        if failures == 0 {
            causes.clear();
        } else if causes.is_empty() {
            // The driver does not list the objects that failed before it had opened them.
            causes.push(
                receive
                    .first_error
                    .take()
                    .unwrap_or_else(|| Cause::new(CauseKind::Unknown, UNNAMED_FAILURES)),
            );
        }
        let attempt = receive.attempt;
        let text = &encode_causes(&causes);
        let done = JobDone { failures, text, changes: &changes, report: &report };
        cx.send_final(AttemptId { job, attempt }, FrameKind::JobDone, &done);
        let outcome = if failures == 0 { Outcome::Done } else { Outcome::Partial };
        self.end_with(cx, job, outcome, causes, changes);
    }

    pub(crate) fn abort(&mut self, cx: &mut Context, job: JobKey, cause: Cause) {
        let Some(attempt) = self.jobs.get(&job).map(|receive| receive.attempt) else { return };
        let cause = cause.at(Side::Receiver);
        cx.send_abort(AttemptId { job, attempt }, &cause);
        let outcome = outcome_of(cause.code());
        self.close_receiver(cx, job, outcome);
        self.end(cx, job, outcome, alloc::vec![cause]);
    }

    /// Closes the destination tree. Partial files are kept if there will be another attempt.
    pub(super) fn close_receiver(&mut self, cx: &mut Context, job: JobKey, outcome: Outcome) {
        let partial_files = match outcome {
            Outcome::Interrupted | Outcome::Postponed | Outcome::NoSpace => PartialFilePolicy::Keep,
            Outcome::Done | Outcome::Partial | Outcome::Failed | Outcome::Cancelled => {
                PartialFilePolicy::Remove
            }
        };
        if self.jobs.get(&job).is_some_and(|receive| receive.stage != Stage::Requesting) {
            cx.outputs.push(Output::CloseReceiver { job, partial_files });
        }
    }

    /// Ends a job so that it can be retried.
    pub(super) fn interrupt(&mut self, cx: &mut Context, job: JobKey, causes: Vec<Cause>) {
        self.close_receiver(cx, job, Outcome::Interrupted);
        self.end(cx, job, Outcome::Interrupted, causes);
    }

    pub(super) fn end(&mut self, cx: &mut Context, job: JobKey, outcome: Outcome, causes: Vec<Cause>) {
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
        let Some(receive) = self.jobs.remove(&job).asserted() else { return };
        cx.jobs.remove(job);
        self.forget_job(cx, job);
        cx.outputs.broadcast(&WorkerMessage::JobEnded { job });
        let lanes = receive.lanes_peak.max(cx.peers.lanes_of(job.peer));
        let (attempt, counts, elapsed_ns) =
            (receive.attempt, receive.reported(job), cx.now - receive.started);
        let is_accepted = matches!(receive.stage, Stage::Running | Stage::Finishing);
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
        cx.release_lanes(job.peer);
    }

    /// Records that a job sends its report. A fetch that moves then depends on its sender, which removes the sources.
    pub(crate) fn note_report(&mut self, job: JobKey) {
        if let Some(receive) = self.jobs.get_mut(&job) {
            receive.awaits_sender = true;
        }
    }

    /// Ends a job that the sender has aborted, unless it no longer needs the sender.
    pub(crate) fn sender_aborted(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        outcome: Outcome,
        causes: Vec<Cause>,
    ) {
        if self.jobs.get(&job).is_some_and(|receive| !receive.can_finish_alone(job)) {
            self.close_receiver(cx, job, outcome);
            self.end(cx, job, outcome, causes);
        }
    }

    /// Cancels a job on the operator's request.
    pub(crate) fn cancel(&mut self, cx: &mut Context, job: JobKey) {
        let fetch = self.jobs.get_mut(&job).filter(|fetch| fetch.attempt > 1);
        if let Some(fetch) = fetch.filter(|fetch| fetch.stage == Stage::Requesting) {
            // A fetch's partial files are local, so removing them does not need the peer.
            fetch.stage = Stage::Opening;
            let (attempt, options) = (fetch.attempt, fetch.options);
            let (spec, baselines) = (None, false);
            cx.outputs.push(Output::OpenReceiver { job, attempt, spec, options, baselines });
        }
        self.abort(cx, job, Cause::new(ErrorCode::Cancelled, CANCELLED));
    }

    /// Sets the weight and rate limit of a fetch, and forwards them to the peer.
    pub(crate) fn set_share(&mut self, cx: &mut Context, job: JobKey, share: JobShare) {
        if let Some(receive) = self.jobs.get_mut(&job) {
            receive.share = Some(share);
            self.send_share(cx, job);
        }
    }

    /// Sends a fetch's share to the peer, once the peer knows the job.
    pub(super) fn send_share(&mut self, cx: &mut Context, job: JobKey) {
        let Some(receive) = self.jobs.get(&job).asserted() else { return };
        let is_known = job.owner == Owner::Local && receive.stage != Stage::Requesting;
        if let (Some(share), true, attempt) = (receive.share, is_known, receive.attempt) {
            cx.send_frame(AttemptId { job, attempt }, FrameKind::JobShare, &share);
        }
    }
}

/// The receiver dropped the job after it had acknowledged packs, and the sender missed the abort.
const PACKS_LOST: &str = "the receiver lost the start of the job; it will be retried";
