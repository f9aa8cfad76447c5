//! The simulated control: creates, submits, retries and cancels jobs, and schedules the run's faults.
use dwcp_abi::ipc::{Counts, Outcome};
use dwcp_abi::wire::{JobShare, TreeOptions};
use dwcp_engine::{JobKey, Owner, PeerId};

use super::disk::path_of;
use super::{Event, World};
use crate::op::Completion;
use crate::scenario::{MS, SECOND};
use crate::source::Entry;

/// A job as seen by the control of the node that started it.
#[derive(Debug)]
pub(super) struct Job {
    /// The node that started the job.
    pub(super) owner: usize,
    pub(super) peer: usize,
    pub(super) is_fetch: bool,
    pub(super) id: u64,
    pub(super) attempt: u32,
    pub(super) entries: Vec<Entry>,
    /// Entries that the scanner cannot read at all.
    pub(super) scan_failures: u64,
    pub(super) options: TreeOptions,
    pub(super) running: bool,
    pub(super) cancelled: bool,
    pub(super) end: Option<(Outcome, Counts, String)>,
}

/// A job that needs this many attempts fails the run.
const ATTEMPTS_MAX: u32 = 200;

impl Job {
    /// The node that has the source.
    pub(super) fn from(&self) -> usize {
        if self.is_fetch { self.peer } else { self.owner }
    }

    /// The node that receives.
    pub(super) fn to(&self) -> usize {
        if self.is_fetch { self.owner } else { self.peer }
    }

    fn key(&self) -> JobKey {
        JobKey { peer: PeerId(self.peer as u16), owner: Owner::Local, id: self.id }
    }
}

impl World {
    pub(super) fn schedule_jobs(&mut self) {
        for index in 0..self.scenario.jobs {
            let honest = if self.scenario.hostile { 2 } else { self.nodes.len() as u64 };
            let owner = self.rng.below(honest) as usize;
            let mut peer = self.rng.below(honest - 1) as usize;
            peer += usize::from(peer >= owner);
            let count = self.rng.between(0, 14);
            self.add_job(index, owner, peer, count);
        }
        if self.scenario.hostile {
            let (owner, peer) = (self.rng.below(2) as usize, 2);
            self.add_job(self.scenario.jobs, owner, peer, 5);
        }
    }

    fn add_job(&mut self, index: usize, owner: usize, peer: usize, entries: u64) {
        let faults = self.scenario.object_faults;
        let entries: Vec<Entry> = match self.scenario.sizes {
            Some(sizes) => sizes.iter().map(|&size| Entry::without_faults(&mut self.rng, size)).collect(),
            None => (0..entries).map(|_| Entry::new(&mut self.rng, &faults)).collect(),
        };
        for (entry, _) in entries.iter().enumerate().filter(|(_, entry)| entry.will_change) {
            let at = self.rng.below(3 * SECOND);
            self.at(at, Event::Change { job: index, entry });
        }
        let scan_failures = u64::from(self.rng.chance(faults.scan_failures));
        self.jobs.push(Job {
            owner,
            peer,
            is_fetch: self.rng.chance(400),
            id: index as u64 * 7 + self.rng.below(7),
            attempt: 1,
            entries,
            scan_failures,
            options: TreeOptions::NONE.with(TreeOptions::SKIP_UNCHANGED, self.rng.chance(300)),
            running: false,
            cancelled: false,
            end: None,
        });
        let at = self.rng.below(SECOND);
        self.at(at, Event::Submit { job: index, attempt: 1 });
        if self.scenario.cancels || self.is_hostile(peer) {
            let at = at + self.rng.below(20 * SECOND);
            self.at(at, Event::Cancel { job: index });
        }
    }

    pub(super) fn schedule_faults(&mut self) {
        if self.scenario.lane_failure_interval > 0 {
            let at = self.rng.below(2 * self.scenario.lane_failure_interval);
            self.at(at, Event::LaneFault);
        }
        for _ in 0..self.scenario.crashes {
            let at = self.rng.below(self.scenario.faults_until);
            let node = self.rng.below(self.nodes.len() as u64) as usize;
            self.at(at, Event::Crash { node });
        }
        for _ in 0..self.scenario.retries {
            let at = self.rng.below(self.scenario.faults_until);
            let job = self.rng.below(self.jobs.len() as u64) as usize;
            self.at(at, Event::Retry { job });
        }
        for _ in 0..self.scenario.shares {
            let at = self.rng.below(10 * SECOND);
            let job = self.rng.below(self.jobs.len() as u64) as usize;
            self.at(at, Event::Share { job });
        }
        if let Some(at) = self.scenario.stall {
            self.at(at, Event::Stall);
        }
        if let Some(at) = self.scenario.stall_with_standby {
            self.at(at, Event::StallWithStandby);
        }
        if let Some((link, during)) = self.scenario.cut.clone() {
            self.at(during.start, Event::Cut { link });
        }
        if let Some((at, length)) = self.scenario.outage {
            self.at(at, Event::Outage { length });
        }
        if self.scenario.hostile {
            self.at(100 * MS, Event::HostileSend);
        }
    }

    pub(super) fn submit(&mut self, index: usize, attempt: u32) {
        let as_configured = self.scenario.sizes.is_some() || self.rng.chance(500);
        let streams = if as_configured { 0 } else { self.rng.between(1, 8) as u16 };
        let job = &mut self.jobs[index];
        if job.attempt != attempt || job.end.is_some() || !self.nodes[job.owner].up {
            return;
        }
        job.running = true;
        let (key, owner, path) = (job.key(), job.owner, path_of(index));
        let options = job.options;
        let completion = if job.is_fetch {
            Completion::Fetch { job: key, attempt, sources: path, streams, options }
        } else {
            Completion::Send { job: key, attempt, destination: path, streams, options }
        };
        let worker = self.home(owner, key);
        self.complete(owner, worker, completion);
    }

    pub(super) fn home(&self, node: usize, job: JobKey) -> usize {
        (job.id % self.nodes[node].workers.len() as u64) as usize
    }

    /// Cancels or pauses the current attempt. The job is resubmitted when the attempt has ended.
    pub(super) fn retry(&mut self, index: usize) {
        let job = &self.jobs[index];
        let (owner, key) = (job.owner, job.key());
        let is_pause = job.attempt % 2 == 1;
        if job.end.is_none() && job.running && self.nodes[owner].up {
            let worker = self.home(owner, key);
            let stop =
                if is_pause { Completion::Pause { job: key } } else { Completion::Cancel { job: key } };
            self.complete(owner, worker, stop);
        }
    }

    /// Gives a job a random weight and rate limit.
    pub(super) fn share(&mut self, index: usize) {
        let share = JobShare {
            weight: self.rng.pick(&[1, 4, 16]),
            bytes_per_s: self.rng.pick(&[0, 1_000_000, 30_000_000]),
        };
        let job = &self.jobs[index];
        let (owner, key) = (job.owner, job.key());
        if job.end.is_none() && job.running && self.nodes[owner].up {
            let worker = self.home(owner, key);
            self.complete(owner, worker, Completion::Share { job: key, share });
        }
    }

    pub(super) fn cancel(&mut self, index: usize) {
        let job = &mut self.jobs[index];
        job.cancelled = true;
        if job.end.is_some() {
            return;
        }
        let (owner, key) = (job.owner, job.key());
        if !job.running || !self.nodes[owner].up {
            let text = String::from("cancelled before it ran");
            job.end = Some((Outcome::Cancelled, Counts::NOTHING, text));
            return;
        }
        let worker = self.home(owner, key);
        self.complete(owner, worker, Completion::Cancel { job: key });
    }

    /// Handles an engine's report that an attempt has ended.
    pub(super) fn ended(
        &mut self,
        node: usize,
        key: JobKey,
        attempt: u32,
        outcome: Outcome,
        counts: Counts,
        text: String,
    ) {
        let index = self.job_of_key(node, key).expect("only known jobs end");
        assert_eq!(key.owner, Owner::Local, "only the owner's control receives a result");
        let job = &mut self.jobs[index];
        assert!(job.end.is_none() && job.running && job.attempt == attempt, "a job ends twice");
        job.running = false;
        let is_retried = matches!(
            outcome,
            Outcome::Interrupted | Outcome::Postponed | Outcome::NoSpace | Outcome::Cancelled
        );
        if is_retried && !job.cancelled {
            assert!(!text.is_empty(), "an interruption has no reason");
            job.attempt += 1;
            let attempt = job.attempt;
            assert!(attempt < ATTEMPTS_MAX, "job {index} is interrupted for ever: {text}");
            let most = if outcome == Outcome::Cancelled { 2 * MS } else { 2000 * MS };
            let after = self.rng.below(most);
            self.after(after, Event::Submit { job: index, attempt });
        } else {
            job.end = Some((outcome, counts, text));
        }
    }

    /// Resubmits a node's unfinished jobs after it has booted.
    pub(super) fn resubmit_after_boot(&mut self, node: usize) {
        for index in 0..self.jobs.len() {
            let job = &mut self.jobs[index];
            if job.owner != node || job.end.is_some() {
                continue;
            }
            if job.cancelled {
                job.end =
                    Some((Outcome::Cancelled, Counts::NOTHING, String::from("cancelled while it was down")));
                continue;
            }
            if self.nodes[node].epoch > 0 {
                (job.attempt, job.running) = (job.attempt + 1, false);
                let attempt = job.attempt;
                let after = self.rng.below(500 * MS);
                self.after(after, Event::Submit { job: index, attempt });
            }
        }
    }

    /// The index of the job that has this key on `node`.
    pub(super) fn job_of_key(&self, node: usize, key: JobKey) -> Option<usize> {
        let peer = usize::from(key.peer.0);
        self.jobs.iter().position(|job| {
            let (owner, other) = match key.owner {
                Owner::Local => (node, peer),
                Owner::Remote => (peer, node),
            };
            job.id == key.id && job.owner == owner && job.peer == other
        })
    }

    /// Whether the peer in `key` may fetch the job's source from `node`.
    pub(super) fn is_fetched_from(&self, job: usize, node: usize, key: JobKey) -> bool {
        let peer = usize::from(key.peer.0);
        self.jobs.get(job).is_some_and(|job| job.is_fetch && job.peer == node && job.owner == peer)
    }

    /// Whether the peer in `key` may send the job's entries to `node`.
    pub(super) fn is_sent_to(&self, job: usize, node: usize, key: JobKey) -> bool {
        let peer = usize::from(key.peer.0);
        self.jobs.get(job).is_some_and(|job| !job.is_fetch && job.peer == node && job.owner == peer)
    }
}
