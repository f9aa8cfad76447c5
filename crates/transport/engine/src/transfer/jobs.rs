//! The jobs whose home is this worker, in both directions: admission to a slot, and the final frames of finished jobs.
//!
//! Three nested limits apply. The first is the worker's number of slots. Second, local jobs leave an eighth of the
//! slots to jobs that peers start, and vice versa, so that two nodes with many jobs for each other cannot deadlock.
//! Third, the jobs with any one peer leave another eighth to the other peers. Within each limit, a sixteenth of the
//! worker's slots is reserved for urgent jobs.
//!
//! A job holds its slot only while its peer has a lane. Jobs that wait for an unreachable peer therefore never block a
//! job for a connected peer. Nor do they block the first job for any other peer, because that job triggers the dial.
//! Waiting jobs do count when another job would have to wait too, so their number is bounded. When a peer returns, the
//! worker may be over a limit until enough jobs have ended.
use alloc::collections::{BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;

use alloc::vec::Vec;

use super::peers::PeerTable;
use crate::io::{AttemptId, JobKey, Owner, PeerId};

/// The keys of the active jobs, and the recently finished attempts. Each side holds the state of its own jobs.
#[derive(Debug)]
pub(super) struct JobTable {
    slots: usize,
    active: BTreeSet<JobKey>,
    /// Jobs with high priority. Entries of ended jobs remain until the next job starts.
    urgent: BTreeSet<JobKey>,
    /// The final frame of each recently finished attempt. It can be lost with its lane, so it is retransmitted if the
    /// peer still refers to the job.
    finished: VecDeque<(AttemptId, Vec<u8>)>,
}

impl JobTable {
    pub(super) fn new(slots: usize) -> Self {
        Self { slots, active: BTreeSet::new(), urgent: BTreeSet::new(), finished: VecDeque::new() }
    }

    pub(super) fn insert(&mut self, job: JobKey) {
        self.active.insert(job);
    }

    pub(super) fn remove(&mut self, job: JobKey) {
        self.active.remove(&job);
    }

    pub(super) fn contains(&self, job: JobKey) -> bool {
        self.active.contains(&job)
    }

    pub(super) fn has_peer(&self, peer: PeerId) -> bool {
        self.iter().any(|job| job.peer == peer)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = JobKey> + Clone {
        self.active.iter().copied()
    }

    /// Checks that there is a slot for a new job. The error names the limit that was reached.
    pub(super) fn admit(&self, job: JobKey, peers: &PeerTable) -> Result<(), String> {
        let all = self.iter();
        let is_connected = |peer| peers.lanes_of(peer) > 0;
        let would_wait = !is_connected(job.peer) && all.clone().any(|other| other.peer == job.peer);
        let competing = all.filter(|other| would_wait || is_connected(other.peer));
        let reserved = self.slots / 16;
        for scope in [Scope::Peer, Scope::Owner, Scope::Worker] {
            let slots = scope.slots(self.slots);
            let in_scope = competing.clone().filter(|&other| scope.includes(job, other));
            let urgent = in_scope.clone().filter(|other| self.urgent.contains(other)).count();
            let used = in_scope.count();
            let has_slot = if self.urgent.contains(&job) {
                used < slots || urgent < reserved
            } else {
                used < slots && used - urgent < slots - reserved
            };
            if !has_slot {
                let node = if job.owner == Owner::Local { "this node" } else { "the peer" };
                return Err(format!(
                    "{node} runs at most {slots} {} per worker, and reserves {reserved} of these slots for high \
                     priority",
                    scope.describe(job.owner)
                ));
            }
        }
        Ok(())
    }

    /// Records the priority of a job that is about to start, and drops the priorities of jobs that have ended.
    pub(super) fn set_urgent(&mut self, job: JobKey, is_urgent: bool) {
        self.urgent.retain(|other| *other != job && self.active.contains(other));
        if is_urgent {
            self.urgent.insert(job);
        }
    }

    /// Whether the frame that opens this job at its peer carries the urgent flag.
    pub(super) fn announces_urgency(&self, job: JobKey) -> bool {
        job.owner == Owner::Local && self.urgent.contains(&job)
    }

    /// Records that an attempt has ended and must not restart. `frame` is empty if there is nothing to retransmit.
    pub(super) fn remember(&mut self, id: AttemptId, frame: Vec<u8>) {
        self.forget_finished(|job| job == id.job);
        if self.finished.len() == FINISHED_MAX {
            self.finished.pop_front();
        }
        self.finished.push_back((id, frame));
    }

    pub(super) fn forget_finished(&mut self, is_selected: impl Fn(JobKey) -> bool) {
        self.finished.retain(|(id, _)| !is_selected(id.job));
    }

    /// The remembered finished attempt of a job.
    pub(super) fn finished_attempt(&self, job: JobKey) -> Option<u32> {
        self.finished.iter().find(|(id, _)| id.job == job).map(|(id, _)| id.attempt)
    }

    /// The final frame of a finished attempt, if it has one.
    pub(super) fn final_frame(&self, id: AttemptId) -> Option<&[u8]> {
        let (_, frame) =
            self.finished.iter().find(|(finished, frame)| *finished == id && !frame.is_empty())?;
        Some(frame)
    }
}

/// Number of finished jobs to remember.
const FINISHED_MAX: usize = 256;

/// The jobs that one limit counts.
#[derive(Debug, Clone, Copy)]
enum Scope {
    /// Those with the same owner and the same peer.
    Peer,
    /// Those with the same owner.
    Owner,
    /// All of the worker's jobs.
    Worker,
}

impl Scope {
    fn includes(self, job: JobKey, other: JobKey) -> bool {
        match self {
            Self::Peer => other.owner == job.owner && other.peer == job.peer,
            Self::Owner => other.owner == job.owner,
            Self::Worker => true,
        }
    }

    fn slots(self, jobs_max: usize) -> usize {
        match self {
            Self::Peer => jobs_max - 2 * (jobs_max / 8),
            Self::Owner => jobs_max - jobs_max / 8,
            Self::Worker => jobs_max,
        }
    }

    fn describe(self, owner: Owner) -> &'static str {
        match (self, owner) {
            (Self::Peer, _) => "transfers with one peer",
            (Self::Owner, Owner::Local) => "transfers started on this node",
            (Self::Owner, Owner::Remote) => "transfers started by other nodes",
            (Self::Worker, _) => "transfers",
        }
    }
}
