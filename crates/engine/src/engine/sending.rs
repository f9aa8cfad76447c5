//! The sending end of a job, at its home: from the command (or a peer's fetch) to the receiver's `JobDone`.
//!
//! ```text
//! Opening ── scanner ready ─► Running ── accepted, scanned ─► Finals ─► Ending ── JobDone ─► over
//! ```
//! A job costs two round trips beside its bytes, or one: its first packs go with `JobOpen`, and on a long path so does
//! the beginning of what they announce (see `ahead`). Its end is said as soon as all is scanned. The receiver waits for
//! what is still under way.
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use dwcp_abi::link::{Counts, Outcome};
use dwcp_abi::wire::{
    Code, FetchRequest, FrameKind, JobAbort, JobAccept, JobDone, JobEnd, JobOpen, TreeOptions,
};

use super::Engine;
use super::lanes::LaneRef;
use super::objects::{End, SendObject};
use super::receiving::outcome_of;
use super::task::Task;
use super::work::{Extent, Work};
use crate::io::{Asked, JobKey, Offered, Output, Owner, Tell, Time};

#[derive(Debug)]
pub(super) struct SendJob {
    pub(super) attempt: u32,
    offered: Offered,
    pub(super) options: TreeOptions,
    pub(super) streams: u16,
    started: Time,
    /// When the peer was last heard of.
    pub(super) heard: Time,
    /// When it was last asked whether the job lives there.
    pub(super) asked: Time,
    /// It wants to hear again what may have got lost.
    pub(super) restate: bool,
    pub(super) stage: Stage,
    /// The receiver knows of the job.
    pub(super) accepted: bool,
    /// It ends as soon as the receiver knows of it.
    pub(super) is_cancelled: bool,
    /// The lane that its opening went on.
    pub(super) opening: Option<LaneRef>,
    /// Bytes of its objects that were given to the lanes before the receiver had answered.
    pub(super) ahead: u64,
    pub(super) work: Work,
    /// Parts that the receiver holds already, and that are not hashed yet.
    pub(super) known: VecDeque<Extent>,
    pub(super) filling: bool,
    pub(super) scanned: bool,
    pub(super) packs_filled: u64,
    pub(super) packs_open: u32,
    pub(super) entries_sent: u64,
    pub(super) objects_found: u64,
    /// Questions that the receiver has not answered.
    pub(super) questions: BTreeSet<u64>,
    /// Files that the next pack only offers.
    pub(super) only_offered: u64,
    /// What the next pack weighs; 0 = as much as its files.
    pub(super) pack_bytes: u64,
    pub(super) objects: BTreeMap<u64, SendObject>,
    pub(super) counts: Counts,
    pub(super) lanes_most: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Opening,
    Running,
    Finals,
    Ending,
}

/// Lanes to open before the size of a job is known.
const LANES_AT_FIRST: u16 = 4;
/// Most bytes of the paths and filters that a frame names to the peer.
const PATHS_BYTES_MAX: usize = 15 * 1024;
/// For a job whose failures nobody put into words.
pub(super) const UNNAMED_FAILURES: &str =
    "some entries could not be transferred: the logs of both nodes name them";

impl Engine {
    pub(super) fn start_send(
        &mut self,
        job: JobKey,
        attempt: u32,
        offered: Offered,
        streams: u16,
        options: TreeOptions,
    ) {
        if self.refuse_start(job, attempt, offered.destination.len() + offered.filters.len()) {
            return;
        }
        self.add_send(job, attempt, offered, streams, options);
        self.outputs.push_back(Output::OpenScanner { job, attempt, asked: None, options });
        let want = self.streams_of(job).min(LANES_AT_FIRST);
        self.want_lanes(job, want);
        self.send_job_open(job);
    }

    /// A peer's fetch: it numbered the job, and it knows where everything goes.
    pub(super) fn serve_fetch(&mut self, job: JobKey, fetch: FetchRequest<'_>) {
        let attempt = fetch.attempt;
        // Only the node that numbered a job may ask for it.
        if job.owner == Owner::Local {
            return;
        }
        match self.sends.get(&job) {
            Some(send) if send.attempt == attempt => return self.send_job_open(job),
            Some(send) if send.attempt > attempt => return,
            // A new attempt of its owner: nobody waits for the former one.
            Some(_) => self.end_send(job, Outcome::Interrupted, String::new()),
            None if self.receives.contains_key(&job) => return,
            // It was over under this number when the peer asked last, or the peer has not heard why it was given up.
            None if self.last_word_of(job).is_some_and(|past| past >= attempt) => {
                return self.answer_unknown(job, attempt);
            }
            None => {}
        }
        if let Err(limit) = self.admit(job) {
            // `Draining` lets the job wait; after several `Busy` it would fail.
            let refusal = JobAbort { code: Code::Draining, text: limit.as_bytes() };
            return self.send_frame((job, attempt), FrameKind::JobAbort, &refusal);
        }
        self.add_send(job, attempt, Offered::default(), 0, fetch.options);
        let asked = Some(Asked { sources: fetch.sources.to_vec(), filters: fetch.filters.to_vec() });
        self.outputs.push_back(Output::OpenScanner { job, attempt, asked, options: fetch.options });
    }

    fn add_send(&mut self, job: JobKey, attempt: u32, offered: Offered, streams: u16, options: TreeOptions) {
        let send = SendJob {
            attempt,
            offered,
            options,
            streams,
            started: self.now,
            heard: self.now,
            asked: self.now,
            restate: false,
            stage: Stage::Opening,
            accepted: false,
            is_cancelled: false,
            opening: None,
            ahead: 0,
            work: Work::default(),
            known: VecDeque::new(),
            filling: false,
            scanned: false,
            packs_filled: 0,
            packs_open: 0,
            entries_sent: 0,
            objects_found: 0,
            questions: BTreeSet::new(),
            only_offered: 0,
            pack_bytes: 0,
            objects: BTreeMap::new(),
            counts: Counts::NOTHING,
            lanes_most: 0,
        };
        self.sends.insert(job, send);
        self.rest_lanes(job.peer);
    }

    /// True when the job cannot start: it runs already, there are too many, or its paths fit no frame.
    pub(super) fn refuse_start(&mut self, job: JobKey, attempt: u32, paths_bytes: usize) -> bool {
        if self.sends.contains_key(&job) || self.receives.contains_key(&job) {
            return true;
        }
        let (outcome, text) = if paths_bytes > PATHS_BYTES_MAX {
            let text = alloc::format!(
                "the remote paths and patterns together exceed the limit of {PATHS_BYTES_MAX} bytes; name fewer paths, or \
                 their directory"
            );
            (Outcome::Failed, text)
        } else if let Err(limit) = self.admit(job) {
            (Outcome::Interrupted, limit)
        } else {
            return false;
        };
        self.outputs.push_back(Output::Ended {
            job,
            attempt,
            outcome,
            lanes: 0,
            counts: Counts::NOTHING,
            elapsed_ns: 0,
            text,
            changes: Vec::new(),
        });
        true
    }

    pub(super) fn send_job_open(&mut self, job: JobKey) {
        let Some(send) = self.sends.get(&job) else { return };
        let Offered { destination, filters } = send.offered.clone();
        let (attempt, options) = (send.attempt, send.options);
        let baselines = self.deltas_pay(job.peer);
        // A chunk that has arrived says that the pack did which announced it.
        let packs = (send.packs_filled - u64::from(send.packs_open)).max(send.counts.bytes_done.min(1));
        let (destination, filters) = (&destination[..], &filters[..]);
        let open = JobOpen { attempt, options, baselines, packs, destination, filters };
        let lane = self.say((job, attempt), FrameKind::JobOpen, &open);
        if let Some(send) = self.sends.get_mut(&job) {
            send.opening = lane;
        }
    }

    pub(super) fn scanner_opened(&mut self, job: JobKey, result: Result<(), (Code, &str)>) {
        let Some(send) = self.sends.get_mut(&job) else { return };
        if send.is_cancelled {
            // Its source does not matter any more.
            return;
        }
        if let Err((code, text)) = result {
            return self.abort_send(job, code, text);
        }
        if send.stage == Stage::Opening {
            send.stage = Stage::Running;
        }
        if job.owner == Owner::Remote {
            self.send_job_open(job);
        }
        self.fill(job);
    }

    /// The receiver is ready, or asks whether the job lives here, or answers.
    pub(super) fn job_accepted(&mut self, job: JobKey, accept: JobAccept) {
        let Some(send) = self.sends.get_mut(&job) else { return };
        send.heard = self.now;
        if accept.question {
            send.restate = true;
            let attempt = send.attempt;
            self.send_frame((job, attempt), FrameKind::JobAccept, &JobAccept { question: false });
        }
        self.accepted_now(job);
        if self.sends.get(&job).is_some_and(|send| send.is_cancelled) {
            return self.cancel(job);
        }
        self.fill(job);
    }

    pub(super) fn send_job_end(&mut self, job: JobKey) {
        let Some(send) = self.sends.get(&job) else { return };
        let (packs, entries, objects) = (send.packs_filled, send.entries_sent, send.objects_found);
        self.say_behind_open(job, FrameKind::JobEnd, &JobEnd { packs, entries, objects });
    }

    pub(super) fn job_done(&mut self, job: JobKey, done: JobDone<'_>) {
        let (wire, resent) = self.unacknowledged_of(job);
        let Some(send) = self.sends.get_mut(&job) else { return };
        send.counts.bytes_wire += wire;
        send.counts.bytes_resent += resent;
        send.counts.failures = send.counts.failures.max(done.failures);
        send.counts.entries_done = send.counts.entries_total.saturating_sub(send.counts.failures);
        let outcome = if send.counts.failures == 0 { Outcome::Done } else { Outcome::Partial };
        if outcome == Outcome::Done {
            // What other lanes acknowledge of it may still be on its way.
            send.counts.bytes_done = send.counts.bytes_total;
        }
        let mut text = String::from_utf8_lossy(done.text).into_owned();
        if outcome == Outcome::Partial && text.is_empty() {
            text.push_str(UNNAMED_FAILURES);
        }
        self.end_send_with(job, outcome, text, done.changes.to_vec());
    }

    /// Bytes of a job that nobody has acknowledged, and those of them that are second copies of packs. The word of its
    /// end may be faster than what other lanes say of it.
    fn unacknowledged_of(&self, job: JobKey) -> (u64, u64) {
        let (mut bytes, mut again) = (0u64, 0u64);
        let mut raced = self.raced_packs.clone();
        for task in self.tasks.iter() {
            match *task {
                Task::Chunk { job: of, wire, .. } if of == job => bytes += wire,
                Task::Pack { job: of, pack, wire, .. } if of == job => {
                    bytes += wire;
                    // Where both are under way, one of them is the first.
                    let other = raced.get_mut(&pack.pack);
                    if other.is_some_and(|has_arrived| core::mem::replace(has_arrived, true)) {
                        again += wire;
                    }
                }
                _ => {}
            }
        }
        (bytes, again)
    }

    /// Ends a job that cannot go on, and tells the peer.
    pub(super) fn abort_send(&mut self, job: JobKey, code: Code, text: &str) {
        let Some(attempt) = self.sends.get(&job).map(|send| send.attempt) else { return };
        self.say_last((job, attempt), FrameKind::JobAbort, &JobAbort { code, text: bounded(text) });
        self.end_send(job, outcome_of(code), String::from(text));
    }

    pub(super) fn end_send(&mut self, job: JobKey, outcome: Outcome, text: String) {
        self.end_send_with(job, outcome, text, Vec::new());
    }

    fn end_send_with(&mut self, job: JobKey, outcome: Outcome, text: String, changes: Vec<u8>) {
        let Some(mut send) = self.sends.remove(&job) else { return };
        // Whatever came in between.
        let outcome = if send.is_cancelled { Outcome::Cancelled } else { outcome };
        for pack in send.work.packs.drain(..) {
            self.outputs.push_back(Output::DropPack { pack: pack.pack });
        }
        // The word about an object may be on a slower lane than that about the whole job.
        let arrived = outcome == Outcome::Done && self.deltas_pay(job.peer);
        for (&object, state) in &send.objects {
            let keep = match state.end {
                Some(End::Sent(digest)) if arrived => Some(digest),
                _ => None,
            };
            self.outputs.push_back(Output::CloseFile { job, object, file: state.file, keep });
        }
        self.outputs.push_back(Output::CloseScanner { job });
        if job.owner == Owner::Remote && self.last_word_of(job) != Some(send.attempt) {
            // Its acknowledgements may still be under way: a question for it that is late must not begin it anew.
            self.remember(job, send.attempt, Vec::new());
        }
        self.tell_others(&Tell::JobGone { job });
        self.end_turns(job);
        let elapsed_ns = self.now - send.started;
        let lanes = send.lanes_most.max(self.lanes_for(job.peer, send.streams));
        let (attempt, counts) = (send.attempt, send.counts);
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

/// The first part of a text that surely fits a frame.
pub(super) fn bounded(text: &str) -> &[u8] {
    &text.as_bytes()[..text.len().min(4096)]
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::super::work::FullPack;
    use super::*;
    use crate::io::{Input, PackId, PeerId};

    /// As the node counts them when their acknowledgements come.
    #[test]
    fn second_copies_that_are_under_way_at_the_end_count_as_sent_again() {
        let (job, attempt, buffer) = (JobKey { peer: PeerId(1), owner: Owner::Local, id: 5 }, 1, None);
        let (destination, filters, options) = (&b"there"[..], &b""[..], TreeOptions::NONE);
        for (first_has_arrived, copies, expected) in [(true, 1, (9, 9)), (false, 2, (18, 9))] {
            let mut engine = Engine::new(Config::for_lanes(2));
            engine.handle(1, Input::Send { job, attempt, destination, filters, streams: 2, options });
            let pack = FullPack { pack: PackId(3), number: 0, entries: 1, bytes: 9, weight: 9 };
            for _ in 0..copies {
                engine.tasks.insert(Task::Pack { job, attempt, pack, buffer, wire: 9 });
            }
            engine.raced_packs.insert(pack.pack, first_has_arrived);
            engine.job_done(job, JobDone { failures: 0, text: b"", changes: b"" });
            let counts = core::iter::from_fn(|| engine.poll_output()).find_map(|output| match output {
                Output::Ended { counts, .. } => Some((counts.bytes_wire, counts.bytes_resent)),
                _ => None,
            });
            assert_eq!(counts, Some(expected), "{copies} copies");
        }
    }
}
