//! Admission control: whether a worker has a slot for one more job.
//!
//! Three nested limits apply. This node and its peers leave each other an eighth of the slots, so that two nodes with
//! many jobs for each other cannot deadlock. The jobs with one peer leave another eighth to the other peers. Within each
//! limit, a sixteenth of the worker's slots is reserved for urgent jobs.
//!
//! A job holds its slot only while its peer has a lane. Jobs that wait for an unreachable peer therefore never keep out
//! a job for a connected peer, or the first job for any other peer, which is the one that dials. They do count against
//! further jobs that would wait as well, which bounds their number. When a peer returns, the worker may be over a limit
//! until enough jobs have ended.
use alloc::format;
use alloc::string::String;

use super::Engine;
use crate::io::{JobKey, Owner, PeerId, WorkerMessage};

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

impl Engine {
    /// Checks that there is a slot for a new job. The error names the limit that was reached.
    pub(super) fn admit(&self, job: JobKey) -> Result<(), String> {
        let all = self.sends.keys().chain(self.receives.keys()).copied();
        let is_connected = |peer| self.lanes_of(peer) > 0;
        let would_wait = !is_connected(job.peer) && all.clone().any(|other| other.peer == job.peer);
        let competing = all.filter(|other| would_wait || is_connected(other.peer));
        let reserved = self.config.jobs_max / 16;
        for scope in [Scope::Peer, Scope::Owner, Scope::Worker] {
            let slots = scope.slots(self.config.jobs_max);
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

    /// Records the priority of a job that is about to start, and forgets that of jobs that have ended.
    pub(super) fn set_urgent(&mut self, job: JobKey, is_urgent: bool) {
        let is_live = |other: &JobKey| self.sends.contains_key(other) || self.receives.contains_key(other);
        self.urgent.retain(|other| *other != job && is_live(other));
        if is_urgent {
            self.urgent.insert(job);
        }
    }

    /// Records whether a peer accepts the urgent flag. All workers are notified, because a job's home may have no lane.
    pub(super) fn peer_greeted(&mut self, peer: PeerId, accepts_urgent: bool) {
        self.peers.entry(peer).or_default().accepts_urgent = accepts_urgent;
        self.broadcast(&WorkerMessage::Greeted { peer, accepts_urgent });
    }

    /// Whether the frame that opens this job at its peer carries the urgent flag.
    pub(super) fn announces_urgency(&self, job: JobKey) -> bool {
        job.owner == Owner::Local
            && self.urgent.contains(&job)
            && self.peers.get(&job.peer).is_some_and(|peer| peer.accepts_urgent)
    }
}
