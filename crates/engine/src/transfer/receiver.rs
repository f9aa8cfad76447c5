//! The receiver's side of a job on its home worker, from the peer's `JobOpen` (or our fetch) to `JobDone`. Chunks and
//! packs may arrive on any worker's lanes, in any order, and more than once.
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use dwcp_abi::ipc::{Counts, Outcome};
use dwcp_abi::wire::{
    Code, EARLY_PACKS_MAX, FRAME_HEADER_BYTES, FetchRequest, FrameHeader, FrameKind, JobAbort, JobAccept,
    JobDone, JobEnd, JobOpen, JobShare, ObjectEnd, PACK_HEAD_BYTES, PackHead, TreeOptions,
};

use super::Engine;
use super::lanes::Incoming;
use super::receive_object::ReceiveObject;
use super::sender::{UNNAMED_FAILURES, bounded};
use super::task::Task;
use crate::io::{
    BufferId, FetchSpec, JobKey, LaneId, OpenedObject, Output, Owner, PartialFilePolicy, SendSpec, TaskId,
    Time, WorkerMessage,
};
use crate::range::RangeSet;

#[derive(Debug)]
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
    wanted: FetchSpec,
    pub(super) packs: RangeSet,
    /// The most recent replies to offers.
    pub(super) answers: VecDeque<(u64, Vec<u8>)>,
    /// The numbers of the answered offers.
    pub(super) answered: RangeSet,
    pub(super) objects: BTreeMap<u64, ReceiveObject>,
    /// `ObjectEnd` frames that arrived before their object's target was open.
    pub(super) ends: BTreeMap<u64, ObjectEnd>,
    /// Finished objects, whether they succeeded or failed.
    pub(super) finished_objects: RangeSet,
    /// The finished objects that failed.
    pub(super) failed: RangeSet,
    /// The message of the first failure.
    pub(super) first_error: String,
    pub(super) end: Option<JobEnd>,
    pub(super) counts: Counts,
    pub(super) lanes_most: u16,
}

impl ReceiveJob {
    /// Whether this is a fetch that has received everything, and so can succeed without its peer.
    pub(super) fn can_finish_alone(&self, job: JobKey) -> bool {
        job.owner == Owner::Local && self.stage == Stage::Finishing
    }

    /// The counts to report. The record of a peer's job shows the entries stored so far even if the attempt never
    /// finishes, because they have changed the export.
    pub(super) fn reported(&self, job: JobKey) -> Counts {
        if job.owner == Owner::Local {
            return self.counts;
        }
        let missing = self.counts.failures.saturating_add(self.objects.len() as u64);
        Counts { entries_done: self.counts.entries_total.saturating_sub(missing), ..self.counts }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// A fetch that the peer has not answered.
    Requesting,
    /// The destination tree is being opened.
    Opening,
    Running,
    Finishing,
}

impl Engine {
    pub(super) fn start_fetch(
        &mut self,
        job: JobKey,
        attempt: u32,
        request: FetchSpec,
        streams: u16,
        options: TreeOptions,
    ) {
        if self.refuse_start(job, attempt, request.sources.len() + request.filters.len()) {
            return;
        }
        self.add_receive(job, attempt, Stage::Requesting, options, request);
        let want = self.streams(job.peer, streams);
        self.want_lanes(job, want);
        self.send_fetch(job);
    }

    pub(super) fn send_fetch(&mut self, job: JobKey) {
        let Some(receive) = self.receives.get(&job) else { return };
        let FetchSpec { sources, filters } = receive.wanted.clone();
        let (attempt, options) = (receive.attempt, receive.options);
        let fetch = FetchRequest { attempt, options, sources: &sources, filters: &filters };
        self.send_frame((job, attempt), FrameKind::Fetch, &fetch);
    }

    fn add_receive(
        &mut self,
        job: JobKey,
        attempt: u32,
        stage: Stage,
        options: TreeOptions,
        wanted: FetchSpec,
    ) {
        let receive = ReceiveJob {
            attempt,
            stage,
            started: self.now,
            last_seen: self.now,
            last_query: self.now,
            options,
            share: None,
            wanted,
            packs: RangeSet::new(),
            answers: VecDeque::new(),
            answered: RangeSet::new(),
            ends: BTreeMap::new(),
            objects: BTreeMap::new(),
            finished_objects: RangeSet::new(),
            failed: RangeSet::new(),
            first_error: String::new(),
            end: None,
            counts: Counts::NOTHING,
            lanes_most: 0,
        };
        self.receives.insert(job, receive);
    }

    /// Handles the sender's `JobOpen`.
    pub(super) fn job_open(&mut self, job: JobKey, open: JobOpen<'_>) {
        let attempt = open.attempt;
        match self.receives.get(&job).map(|receive| receive.attempt) {
            // The owner has started a new attempt, so end the previous one first.
            Some(current) if job.owner == Owner::Remote && attempt > current => {
                self.interrupt_receive(job, String::new());
            }
            Some(current) if attempt == current => return self.job_open_known(job, &open),
            Some(_) => return,
            None => {}
        }
        if job.owner == Owner::Local || self.finished_attempt(job).is_some_and(|past| past >= attempt) {
            return self.answer_unknown(job, attempt);
        }
        if self.sends.contains_key(&job) {
            return;
        }
        if let Err(limit) = self.admit(job) {
            // `Draining` lets the job wait; after several `Busy` it would fail.
            return self.refuse_job((job, attempt), Code::Draining, &limit);
        }
        if open.packs > 0 {
            return self.refuse_job((job, attempt), Code::Again, PACKS_LOST);
        }
        self.past.retain(|(past, _, _)| *past != job);
        self.add_receive(job, attempt, Stage::Opening, open.options, FetchSpec::default());
        let (destination, filters) = (open.destination.to_vec(), open.filters.to_vec());
        let (offered, options) = (Some(SendSpec { destination, filters }), open.options);
        let baselines = open.baselines;
        self.outputs.push_back(Output::OpenReceiver { job, attempt, offered, options, baselines });
    }

    /// Handles a `JobOpen` that answers a fetch or is a retransmission.
    fn job_open_known(&mut self, job: JobKey, open: &JobOpen<'_>) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        receive.last_seen = self.now;
        let (attempt, options) = (receive.attempt, receive.options);
        match receive.stage {
            Stage::Requesting if open.packs > 0 => self.abort_receive(job, Code::Again, PACKS_LOST),
            Stage::Requesting => {
                receive.stage = Stage::Opening;
                let (offered, baselines) = (None, open.baselines);
                self.outputs.push_back(Output::OpenReceiver { job, attempt, offered, options, baselines });
                self.send_share(job);
            }
            Stage::Opening => {}
            Stage::Running | Stage::Finishing => {
                self.send_frame((job, attempt), FrameKind::JobAccept, &JobAccept { question: false });
            }
        }
    }

    /// Refuses a job and releases the lanes that wait for it. Its speculative packs are dropped, so a retransmitted
    /// `JobOpen` must not start this attempt.
    pub(super) fn refuse_job(&mut self, (job, attempt): (JobKey, u32), code: Code, text: &str) {
        self.receive_gone(job);
        self.broadcast(&WorkerMessage::JobGone { job });
        self.outputs.push_back(Output::CloseReceiver { job, leftovers: PartialFilePolicy::Keep });
        self.send_final((job, attempt), FrameKind::JobAbort, &JobAbort { code, text: text.as_bytes() });
    }

    pub(super) fn receiver_opened(&mut self, job: JobKey, result: Result<(), (Code, &str)>) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        match result {
            Ok(()) => {
                receive.stage = Stage::Running;
                let attempt = receive.attempt;
                self.send_frame((job, attempt), FrameKind::JobAccept, &JobAccept { question: false });
                self.maybe_finish(job);
            }
            Err((code, text)) => self.abort_receive(job, code, text),
        }
    }

    /// Handles the sender's liveness query or reply.
    pub(super) fn receive_accepted(&mut self, job: JobKey, accept: JobAccept) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        receive.last_seen = self.now;
        let attempt = receive.attempt;
        match receive.stage {
            Stage::Requesting | Stage::Opening => {}
            Stage::Running | Stage::Finishing => {
                if accept.question {
                    self.send_frame((job, attempt), FrameKind::JobAccept, &JobAccept { question: false });
                }
            }
        }
    }

    /// A pack is in its buffer.
    pub(super) fn pack(&mut self, lane: LaneId, header: FrameHeader, head: PackHead, buffer: BufferId) {
        let Some(state) = self.lane_mut(lane) else { return };
        state.incoming = Incoming::Nothing;
        if self.discard_if_retiring(lane, buffer) {
            return;
        }
        let (Some(lane), Some(job)) = (self.lane_ref(lane), self.key_of(lane, &header)) else { return };
        let from = (lane, header.sequence);
        let length = match head.plain_length {
            0 => header.length - PACK_HEAD_BYTES as u32,
            plain => plain,
        };
        let wire = wire_bytes(&header);
        let task = TaskId(self.tasks.insert(Task::Unpack { job, head, from, buffer, wire }));
        let (attempt, early) = (head.attempt, head.number < EARLY_PACKS_MAX);
        self.store(job, task, Output::Unpack { task, job, attempt, early, buffer, length });
    }

    pub(super) fn unpacked(
        &mut self,
        task: TaskId,
        totals: (u64, u64, u64),
        opened: Vec<OpenedObject>,
        fatal: Option<(Code, &str)>,
    ) {
        let Some(Task::Unpack { job, head, from, buffer, wire }) = self.tasks.remove(task.0) else { return };
        self.stores.completed(job, self.now);
        self.start_stores();
        self.release_receive(job.peer, buffer);
        self.acknowledge(from);
        self.error_counters.refused += u64::from(matches!(fatal, Some((Code::Integrity, _))));
        if self.is_home(job) {
            return self.pack_unpacked(job, head, wire, totals, opened, fatal);
        }
        let (entries, bytes, failures) = totals;
        let fatal = fatal.map(|(code, text)| (code, String::from(text)));
        let tell = WorkerMessage::Unpacked { job, head, wire, entries, bytes, opened, failures, fatal };
        self.tell(self.home(job), tell);
    }

    /// The job of an early pack never arrived. Closing the lane makes the sender retransmit the pack.
    pub(super) fn pack_unclaimed(&mut self, task: TaskId) {
        let Some(Task::Unpack { job, from, buffer, .. }) = self.tasks.remove(task.0) else { return };
        self.stores.completed(job, self.now);
        self.start_stores();
        self.release_receive(job.peer, buffer);
        if self.lane_at(from.0).is_some_and(|lane| !lane.closing) {
            self.close_lane(from.0.id, Code::Again, "timed out waiting for the job of an early pack");
        }
    }

    pub(super) fn pack_unpacked(
        &mut self,
        job: JobKey,
        head: PackHead,
        wire: u64,
        (entries, bytes, failures): (u64, u64, u64),
        opened: Vec<OpenedObject>,
        fatal: Option<(Code, &str)>,
    ) {
        let Some(receive) = self.receives.get_mut(&job) else {
            // An early pack may belong to a refused job, whose sender gets the reason separately.
            if head.number >= EARLY_PACKS_MAX {
                self.answer_unknown(job, head.attempt);
            }
            return;
        };
        if receive.attempt != head.attempt || !matches!(receive.stage, Stage::Opening | Stage::Running) {
            return;
        }
        receive.last_seen = self.now;
        receive.counts.bytes_wire = receive.counts.bytes_wire.saturating_add(wire);
        if receive.packs.insert(head.number, head.number.saturating_add(1)) > 0 {
            let counts = &mut receive.counts;
            counts.entries_total = counts.entries_total.saturating_add(entries);
            counts.bytes_done = counts.bytes_done.saturating_add(bytes);
            counts.bytes_total = counts.bytes_total.saturating_add(bytes);
            counts.failures = counts.failures.saturating_add(failures);
        }
        if receive.packs.fragments() > FRAGMENTS_MAX {
            return self.abort_receive(
                job,
                Code::Protocol,
                "the received packs of this job have too many gaps",
            );
        }
        if let Some((code, text)) = fatal {
            return self.abort_receive(job, code, text);
        }
        for object in opened {
            self.object_placed(job, object);
        }
        self.resume_lanes(job);
        self.maybe_finish(job);
    }

    pub(super) fn job_ended(&mut self, job: JobKey, end: JobEnd) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        receive.last_seen = self.now;
        receive.end = Some(end);
        self.maybe_finish(job);
    }

    pub(super) fn maybe_finish(&mut self, job: JobKey) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        let Some(end) = receive.end else { return };
        if receive.stage != Stage::Running
            || receive.packs.covered() < end.packs
            || receive.finished_objects.covered() < end.objects
            || !receive.objects.is_empty()
        {
            return;
        }
        receive.stage = Stage::Finishing;
        self.outputs.push_back(Output::Finish { job });
    }

    pub(super) fn finished(
        &mut self,
        job: JobKey,
        result: Result<(), (Code, &str)>,
        (failures, text, changes): (u64, &str, &[u8]),
    ) {
        if let Err((code, text)) = result {
            return self.abort_receive(job, code, text);
        }
        let Some(receive) = self.receives.get_mut(&job) else { return };
        receive.counts.failures = receive.counts.failures.max(failures);
        let failures = receive.counts.failures;
        receive.counts.entries_done = receive.counts.entries_total.saturating_sub(failures);
        let first_error = core::mem::take(&mut receive.first_error);
        let text = match (failures, text, first_error.as_str()) {
            (0, _, _) => "",
            (_, "", "") => UNNAMED_FAILURES,
            (_, "", first_error) => first_error,
            (_, text, _) => text,
        };
        let attempt = receive.attempt;
        let done = JobDone { failures, text: bounded(text), changes };
        self.send_final((job, attempt), FrameKind::JobDone, &done);
        let outcome = if failures == 0 { Outcome::Done } else { Outcome::Partial };
        self.end_receive_with(job, outcome, String::from(text), changes.to_vec());
    }

    pub(super) fn abort_receive(&mut self, job: JobKey, code: Code, text: &str) {
        let Some(attempt) = self.receives.get(&job).map(|receive| receive.attempt) else { return };
        self.send_final((job, attempt), FrameKind::JobAbort, &JobAbort { code, text: bounded(text) });
        let outcome = outcome_of(code);
        self.close_receiver(job, outcome);
        self.end_receive(job, outcome, String::from(text));
    }

    /// Closes the destination tree. Partial files are kept if there will be another attempt.
    pub(super) fn close_receiver(&mut self, job: JobKey, outcome: Outcome) {
        let leftovers = match outcome {
            Outcome::Interrupted | Outcome::Postponed | Outcome::NoSpace => PartialFilePolicy::Keep,
            Outcome::Done | Outcome::Partial | Outcome::Failed | Outcome::Cancelled => {
                PartialFilePolicy::Remove
            }
        };
        if self.receives.get(&job).is_some_and(|receive| receive.stage != Stage::Requesting) {
            self.outputs.push_back(Output::CloseReceiver { job, leftovers });
        }
    }

    /// Ends a job so that it can be retried.
    pub(super) fn interrupt_receive(&mut self, job: JobKey, text: String) {
        self.close_receiver(job, Outcome::Interrupted);
        self.end_receive(job, Outcome::Interrupted, text);
    }

    pub(super) fn end_receive(&mut self, job: JobKey, outcome: Outcome, text: String) {
        self.end_receive_with(job, outcome, text, Vec::new());
    }

    fn end_receive_with(&mut self, job: JobKey, outcome: Outcome, text: String, changes: Vec<u8>) {
        let Some(receive) = self.receives.remove(&job) else { return };
        self.receive_gone(job);
        self.broadcast(&WorkerMessage::JobGone { job });
        let lanes = receive.lanes_most.max(self.lanes_of(job.peer));
        let (attempt, counts, elapsed_ns) =
            (receive.attempt, receive.reported(job), self.now - receive.started);
        self.outputs.push_back(Output::Ended {
            job,
            attempt,
            outcome,
            lanes,
            counts,
            elapsed_ns,
            text,
            changes,
        });
        self.release_lanes(job);
    }
}

/// The size of a frame on the wire.
pub(super) fn wire_bytes(header: &FrameHeader) -> u64 {
    FRAME_HEADER_BYTES as u64 + u64::from(header.length)
}

/// The outcome of a job that either side aborts with this code.
pub(super) fn outcome_of(code: Code) -> Outcome {
    match code {
        Code::Busy | Code::Timeout | Code::Again => Outcome::Interrupted,
        Code::Draining => Outcome::Postponed,
        Code::NoSpace => Outcome::NoSpace,
        Code::Cancelled => Outcome::Cancelled,
        Code::Ok
        | Code::Forbidden
        | Code::NotFound
        | Code::Integrity
        | Code::Changed
        | Code::Io
        | Code::Protocol => Outcome::Failed,
    }
}

/// The receiver dropped the job after it had acknowledged packs, and the sender missed the abort.
const PACKS_LOST: &str = "the receiver lost the start of the job; it will be retried";

/// Maximum number of gaps tracked in a job's received data. An honest sender leaves no more gaps than it has lanes and
/// objects.
pub(super) const FRAGMENTS_MAX: usize = 16_384;
