//! Delegates a job's work from its home worker to the lanes of other workers (carriers), and returns it if those lanes
//! fail.
use dwcp_abi::wire::Code;

use super::Engine;
use super::send_queue::{DelegatedWork, Extent, FullPack, Piece, SendQueue};
use crate::io::{Hash, JobKey, Output, PeerId, WorkerMessage};

/// The work that this worker carries for a job with another home.
#[derive(Debug, Default)]
pub(super) struct DelegatedJob {
    pub(super) attempt: u32,
    /// The lane count that the job requests.
    pub(super) streams: u16,
    pub(super) work: SendQueue,
    pub(super) asked: bool,
}

impl Engine {
    /// Hands off work for which this worker has no lane: a home announces it, and a carrier returns it.
    pub(super) fn pass_on(&mut self, job: JobKey) {
        if self.is_home(job) {
            self.announce_work(job);
        } else {
            self.send_home(job);
        }
    }

    /// Notifies the other workers that a job has work for their lanes.
    pub(super) fn announce_work(&mut self, job: JobKey) {
        if self.stays_home(job) {
            return;
        }
        let Some(send) = self.sends.get(&job) else { return };
        let (attempt, streams) = (send.attempt, send.streams);
        self.broadcast(&WorkerMessage::Work { job, attempt, streams });
    }

    /// Announces the remaining work of all jobs to a peer.
    pub(super) fn announce_all_work(&mut self, peer: PeerId) {
        let jobs: alloc::vec::Vec<JobKey> = (self.sends.iter())
            .filter(|(job, send)| job.peer == peer && !send.work.is_empty())
            .map(|(&job, _)| job)
            .collect();
        for job in jobs {
            self.announce_work(job);
        }
    }

    /// Handles a home worker's announcement of work.
    pub(super) fn work_announced(&mut self, job: JobKey, attempt: u32, streams: u16) {
        if self.delegated.get(&job).is_some_and(|delegated| delegated.attempt != attempt) {
            self.drop_delegated(job);
        }
        let is_new = !self.delegated.contains_key(&job);
        let delegated = self.delegated.entry(job).or_default();
        (delegated.attempt, delegated.streams) = (attempt, streams);
        if is_new {
            self.update_standby_lanes(job.peer);
        }
        let peer = self.peers.entry(job.peer).or_default();
        if !peer.run_queue.contains(&job) {
            peer.run_queue.push_back(job);
        }
        self.pump(job.peer);
    }

    /// Puts a peer's delegated jobs back into the run queue, because lanes are available again.
    pub(super) fn requeue_delegated(&mut self, peer: PeerId) {
        let Some(state) = self.peers.get_mut(&peer) else { return };
        for &job in self.delegated.keys().filter(|job| job.peer == peer) {
            if !state.run_queue.contains(&job) {
                state.run_queue.push_back(job);
            }
        }
    }

    /// Requests more work from a job's home worker.
    pub(super) fn request_work(&mut self, job: JobKey) {
        let home = self.home(job);
        let Some(delegated) = self.delegated.get_mut(&job) else { return };
        if !delegated.asked {
            delegated.asked = true;
            let attempt = delegated.attempt;
            self.tell(home, WorkerMessage::Want { job, attempt });
        }
    }

    pub(super) fn give(&mut self, worker: u16, job: JobKey, attempt: u32) {
        let have_lanes = self.has_lanes(job.peer);
        let is_limited = self.is_limited(job);
        let may_send = !self.stays_home(job) && (!is_limited || self.may_send(job));
        let send = self.sends.get_mut(&job).filter(|send| send.attempt == attempt && may_send);
        let given = send.and_then(|send| {
            let given = match (is_limited, have_lanes) {
                (true, _) => send.work.take_one(),
                (false, true) => send.work.split().map(|part| (DelegatedWork::Part(part), 0)),
                (false, false) => send.work.take().map(|given| (given, 0)),
            };
            send.work.is_begun |= given.is_some();
            given
        });
        let given = given.map(|(given, bytes)| {
            if is_limited {
                self.charge(job, bytes);
            }
            given
        });
        let tell = match given {
            Some(DelegatedWork::Part(Extent { whole, ahead, object, file, size, start, end, source })) => {
                WorkerMessage::Part { job, attempt, whole, ahead, object, file, size, start, end, source }
            }
            Some(DelegatedWork::Pack(FullPack { pack, number, entries, bytes, weight })) => {
                WorkerMessage::Pack { job, attempt, pack, number, entries, bytes, weight }
            }
            None => WorkerMessage::NoWork { job, attempt },
        };
        self.tell(worker, tell);
    }

    pub(super) fn part_given(&mut self, job: JobKey, attempt: u32, extent: Extent) {
        // If the job is unknown, it has already ended and the part is not needed.
        let Some(delegated) = self.delegated.get_mut(&job).filter(|delegated| delegated.attempt == attempt)
        else {
            return;
        };
        delegated.asked = false;
        delegated.work.extents.push_back(extent);
        self.has_work(job);
    }

    pub(super) fn pack_given(&mut self, job: JobKey, attempt: u32, pack: FullPack) {
        match self.delegated.get_mut(&job).filter(|delegated| delegated.attempt == attempt) {
            Some(delegated) => {
                delegated.asked = false;
                delegated.work.packs.push_back(pack);
                self.has_work(job);
            }
            None => self.outputs.push_back(Output::DropPack { pack: pack.pack }),
        }
    }

    pub(super) fn nothing_given(&mut self, job: JobKey, attempt: u32) {
        if let Some(delegated) = self.delegated.get_mut(&job).filter(|delegated| delegated.attempt == attempt)
        {
            delegated.asked = false;
        }
    }

    pub(super) fn part_back(
        &mut self,
        job: JobKey,
        attempt: u32,
        piece: (u64, u64, u64),
        source: crate::io::Source,
    ) {
        let (object, start, length) = piece;
        let Some(send) = self.sends.get_mut(&job).filter(|send| send.attempt == attempt) else { return };
        let Some(known) = send.objects.get_mut(&object) else { return };
        let (whole, file, size, end) = (known.whole, known.file, known.size, start + length);
        let extent = Extent { whole, ahead: false, object, file, size, start, end, source };
        if !known.opened || known.preparing {
            // A returned speculative part waits until the object is open and prepared.
            return known.waiting.push(extent);
        }
        send.work.extents.push_front(extent);
        self.has_work(job);
        self.announce_work(job);
    }

    /// Returns all delegated work for a peer to its home workers, which may have usable lanes.
    pub(super) fn return_delegated(&mut self, peer: PeerId) {
        let jobs: alloc::vec::Vec<JobKey> =
            self.delegated.keys().filter(|job| job.peer == peer).copied().collect();
        for job in jobs {
            self.send_home(job);
        }
    }

    pub(super) fn send_home(&mut self, job: JobKey) {
        let home = self.home(job);
        let Some(delegated) = self.delegated.get_mut(&job) else { return };
        let (attempt, work) = (delegated.attempt, core::mem::take(&mut delegated.work));
        for Piece { object, offset, length, source, .. } in work.returned.into_iter().chain(work.hedged) {
            self.tell(home, WorkerMessage::PartBack { job, attempt, object, offset, length, source });
        }
        for Extent { object, start, end, source, .. } in work.extents {
            let (offset, length) = (start, end - start);
            self.tell(home, WorkerMessage::PartBack { job, attempt, object, offset, length, source });
        }
        for FullPack { pack, number, entries, bytes, weight } in work.packs {
            self.tell(home, WorkerMessage::PackBack { job, attempt, pack, number, entries, bytes, weight });
        }
    }

    /// Drops the delegated work of a job that has ended.
    pub(super) fn drop_delegated(&mut self, job: JobKey) {
        self.remove_from_run_queue(job);
        let Some(delegated) = self.delegated.remove(&job) else { return };
        for pack in delegated.work.packs {
            self.outputs.push_back(Output::DropPack { pack: pack.pack });
        }
        self.update_standby_lanes(job.peer);
    }

    pub(super) fn remove_from_run_queue(&mut self, job: JobKey) {
        self.fair_queue.remove(&job);
        if let Some(peer) = self.peers.get_mut(&job.peer) {
            peer.run_queue.retain(|&other| other != job);
        }
    }

    pub(super) fn part_read_anywhere(
        &mut self,
        job: JobKey,
        attempt: u32,
        object: u64,
        part: (u64, u64),
        result: Result<Hash, Code>,
    ) {
        if self.is_home(job) {
            self.part_read(job, attempt, object, part, result);
        } else {
            self.tell(self.home(job), WorkerMessage::PartRead { job, attempt, object, part, result });
        }
    }

    pub(super) fn resent_anywhere(&mut self, job: JobKey, attempt: u32, wire: u64) {
        self.error_counters.resent(wire);
        if self.is_home(job) {
            self.count_resent(job, attempt, wire);
        } else if wire > 0 {
            self.tell(self.home(job), WorkerMessage::Resent { job, attempt, wire });
        }
    }
}
