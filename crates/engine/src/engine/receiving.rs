//! The receiving end of a job, at its home: from the peer's `JobOpen` (or our fetch) to `JobDone`. Chunks and packs
//! may arrive on any worker's lanes, in any order, and more than once.
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use dwcp_abi::link::{Counts, Outcome};
use dwcp_abi::wire::{
    Code, EARLY_PACKS_MAX, FRAME_HEADER_BYTES, FetchRequest, FrameHeader, FrameKind, JobAbort, JobAccept,
    JobDone, JobEnd, JobOpen, JobShare, ObjectEnd, PACK_HEAD_BYTES, PackHead, TreeOptions,
};

use super::Engine;
use super::lanes::Incoming;
use super::sending::{UNNAMED_FAILURES, bounded};
use super::storing::ReceiveObject;
use super::task::Task;
use crate::io::{
    Asked, BufferId, JobKey, LaneId, Leftovers, Offered, OpenedObject, Output, Owner, TaskId, Tell, Time,
};
use crate::range::RangeSet;

#[derive(Debug)]
pub(super) struct ReceiveJob {
    pub(super) attempt: u32,
    pub(super) stage: Stage,
    started: Time,
    /// When the peer was last heard of.
    pub(super) heard: Time,
    /// When it was last asked whether the job lives there.
    pub(super) asked: Time,
    pub(super) options: TreeOptions,
    /// How the sender shall treat it among others.
    pub(super) share: Option<JobShare>,
    /// What a local fetch asks for; empty when the peer started the job.
    wanted: Asked,
    pub(super) packs: RangeSet,
    /// What was said last of files that packs offered.
    pub(super) answers: VecDeque<(u64, Vec<u8>)>,
    /// Questions that were answered.
    pub(super) answered: RangeSet,
    pub(super) objects: BTreeMap<u64, ReceiveObject>,
    /// What was said of objects before there was a place for them.
    pub(super) ends: BTreeMap<u64, ObjectEnd>,
    /// Objects that need nothing more, whatever became of them.
    pub(super) over: RangeSet,
    /// Those of them that failed.
    pub(super) failed: RangeSet,
    /// The first failure in words.
    pub(super) trouble: String,
    pub(super) end: Option<JobEnd>,
    pub(super) counts: Counts,
    pub(super) lanes_most: u16,
}

impl ReceiveJob {
    /// All of a fetch is here: it ends well without its peer.
    pub(super) fn needs_nobody(&self, job: JobKey) -> bool {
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
    Asking,
    /// The tree is being made.
    Opening,
    Running,
    Finishing,
}

impl Engine {
    pub(super) fn start_fetch(
        &mut self,
        job: JobKey,
        attempt: u32,
        asked: Asked,
        streams: u16,
        options: TreeOptions,
    ) {
        if self.refuse_start(job, attempt, asked.sources.len() + asked.filters.len()) {
            return;
        }
        self.add_receive(job, attempt, Stage::Asking, options, asked);
        let want = self.streams(job.peer, streams);
        self.want_lanes(job, want);
        self.send_fetch(job);
    }

    pub(super) fn send_fetch(&mut self, job: JobKey) {
        let Some(receive) = self.receives.get(&job) else { return };
        let Asked { sources, filters } = receive.wanted.clone();
        let (attempt, options) = (receive.attempt, receive.options);
        let fetch = FetchRequest { attempt, options, sources: &sources, filters: &filters };
        self.send_frame((job, attempt), FrameKind::Fetch, &fetch);
    }

    fn add_receive(&mut self, job: JobKey, attempt: u32, stage: Stage, options: TreeOptions, wanted: Asked) {
        let receive = ReceiveJob {
            attempt,
            stage,
            started: self.now,
            heard: self.now,
            asked: self.now,
            options,
            share: None,
            wanted,
            packs: RangeSet::new(),
            answers: VecDeque::new(),
            answered: RangeSet::new(),
            ends: BTreeMap::new(),
            objects: BTreeMap::new(),
            over: RangeSet::new(),
            failed: RangeSet::new(),
            trouble: String::new(),
            end: None,
            counts: Counts::NOTHING,
            lanes_most: 0,
        };
        self.receives.insert(job, receive);
    }

    /// The sender asks to start.
    pub(super) fn job_open(&mut self, job: JobKey, open: JobOpen<'_>) {
        let attempt = open.attempt;
        match self.receives.get(&job).map(|receive| receive.attempt) {
            // A new attempt of its owner: what is left of the former one goes first.
            Some(current) if job.owner == Owner::Remote && attempt > current => {
                self.interrupt_receive(job, String::new());
            }
            Some(current) if attempt == current => return self.job_open_known(job, &open),
            Some(_) => return,
            None => {}
        }
        if job.owner == Owner::Local || self.last_word_of(job).is_some_and(|past| past >= attempt) {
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
        self.add_receive(job, attempt, Stage::Opening, open.options, Asked::default());
        let (destination, filters) = (open.destination.to_vec(), open.filters.to_vec());
        let (offered, options) = (Some(Offered { destination, filters }), open.options);
        let baselines = open.baselines;
        self.outputs.push_back(Output::OpenReceiver { job, attempt, offered, options, baselines });
    }

    /// The sender answers a fetch, or asks again.
    fn job_open_known(&mut self, job: JobKey, open: &JobOpen<'_>) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        receive.heard = self.now;
        let (attempt, options) = (receive.attempt, receive.options);
        match receive.stage {
            Stage::Asking if open.packs > 0 => self.abort_receive(job, Code::Again, PACKS_LOST),
            Stage::Asking => {
                receive.stage = Stage::Opening;
                let (offered, baselines) = (None, open.baselines);
                self.outputs.push_back(Output::OpenReceiver { job, attempt, offered, options, baselines });
                self.say_share(job);
            }
            Stage::Opening => {}
            Stage::Running | Stage::Finishing => {
                self.send_frame((job, attempt), FrameKind::JobAccept, &JobAccept { question: false });
            }
        }
    }

    /// What went ahead of the answer must not hold up its lanes. Its packs are lost with that: the attempt must not
    /// begin after all when it is offered again.
    pub(super) fn refuse_job(&mut self, (job, attempt): (JobKey, u32), code: Code, text: &str) {
        self.receive_gone(job);
        self.tell_others(&Tell::JobGone { job });
        self.outputs.push_back(Output::CloseReceiver { job, leftovers: Leftovers::Keep });
        self.say_last((job, attempt), FrameKind::JobAbort, &JobAbort { code, text: text.as_bytes() });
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

    /// The sender asks whether the job lives here, or answers.
    pub(super) fn receive_accepted(&mut self, job: JobKey, accept: JobAccept) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        receive.heard = self.now;
        let attempt = receive.attempt;
        match receive.stage {
            Stage::Asking | Stage::Opening => {}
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
        figures: (u64, u64, u64),
        opened: Vec<OpenedObject>,
        fatal: Option<(Code, &str)>,
    ) {
        let Some(Task::Unpack { job, head, from, buffer, wire }) = self.tasks.remove(task.0) else { return };
        self.stores.completed(job, self.now);
        self.start_stores();
        self.release_receive(job.peer, buffer);
        self.acknowledge(from);
        self.troubles.refused += u64::from(matches!(fatal, Some((Code::Integrity, _))));
        if self.is_home(job) {
            return self.pack_unpacked(job, head, wire, figures, opened, fatal);
        }
        let (entries, bytes, failures) = figures;
        let fatal = fatal.map(|(code, text)| (code, String::from(text)));
        let tell = Tell::Unpacked { job, head, wire, entries, bytes, opened, failures, fatal };
        self.tell(self.home(job), tell);
    }

    /// An early pack whose job did not come: its lane goes, and the sender sends it again.
    pub(super) fn pack_unclaimed(&mut self, task: TaskId) {
        let Some(Task::Unpack { job, from, buffer, .. }) = self.tasks.remove(task.0) else { return };
        self.stores.completed(job, self.now);
        self.start_stores();
        self.release_receive(job.peer, buffer);
        if self.lane_at(from.0).is_some_and(|lane| !lane.closing) {
            self.close_lane(from.0.id, Code::Again, "a pack came and its job did not");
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
            // One that went ahead of a job that was refused: the sender hears why.
            if head.number >= EARLY_PACKS_MAX {
                self.answer_unknown(job, head.attempt);
            }
            return;
        };
        if receive.attempt != head.attempt || !matches!(receive.stage, Stage::Opening | Stage::Running) {
            return;
        }
        receive.heard = self.now;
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
                "the packs of this job arrive in too wild an order",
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
        receive.heard = self.now;
        receive.end = Some(end);
        self.maybe_finish(job);
    }

    pub(super) fn maybe_finish(&mut self, job: JobKey) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        let Some(end) = receive.end else { return };
        if receive.stage != Stage::Running
            || receive.packs.covered() < end.packs
            || receive.over.covered() < end.objects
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
        let trouble = core::mem::take(&mut receive.trouble);
        let text = match (failures, text, trouble.as_str()) {
            (0, _, _) => "",
            (_, "", "") => UNNAMED_FAILURES,
            (_, "", trouble) => trouble,
            (_, text, _) => text,
        };
        let attempt = receive.attempt;
        let done = JobDone { failures, text: bounded(text), changes };
        self.say_last((job, attempt), FrameKind::JobDone, &done);
        let outcome = if failures == 0 { Outcome::Done } else { Outcome::Partial };
        self.end_receive_with(job, outcome, String::from(text), changes.to_vec());
    }

    pub(super) fn abort_receive(&mut self, job: JobKey, code: Code, text: &str) {
        let Some(attempt) = self.receives.get(&job).map(|receive| receive.attempt) else { return };
        self.say_last((job, attempt), FrameKind::JobAbort, &JobAbort { code, text: bounded(text) });
        let outcome = outcome_of(code);
        self.close_receiver(job, outcome);
        self.end_receive(job, outcome, String::from(text));
    }

    /// What is incomplete stays for the next attempt, if there will be one.
    pub(super) fn close_receiver(&mut self, job: JobKey, outcome: Outcome) {
        let leftovers = match outcome {
            Outcome::Interrupted | Outcome::Postponed | Outcome::NoSpace => Leftovers::Keep,
            Outcome::Done | Outcome::Partial | Outcome::Failed | Outcome::Cancelled => Leftovers::Remove,
        };
        if self.receives.get(&job).is_some_and(|receive| receive.stage != Stage::Asking) {
            self.outputs.push_back(Output::CloseReceiver { job, leftovers });
        }
    }

    /// Gives a job up that may be tried again.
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
        self.tell_others(&Tell::JobGone { job });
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

/// Bytes of a frame as it came.
pub(super) fn wire_bytes(header: &FrameHeader) -> u64 {
    FRAME_HEADER_BYTES as u64 + u64::from(header.length)
}

/// How a job ends that either end gives up with this code.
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

/// The receiver gave the job up after it took packs, and the sender has not heard of that.
const PACKS_LOST: &str = "the receiver has lost the beginning of the job: it is tried again";

/// Gaps in what a job has brought that are remembered. An honest sender leaves as many as it has lanes and objects.
pub(super) const FRAGMENTS_MAX: usize = 16_384;
