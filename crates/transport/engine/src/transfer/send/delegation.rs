//! Delegates a job's work from its home worker to the lanes of other workers (carriers), and returns it if those lanes
//! fail.
use alloc::vec::Vec;

use super::SendSide;
use super::queue::{DelegatedWork, SendQueue};
use crate::invariant::Invariant as _;
use crate::io::{Extent, FullPack, JobKey, ObjectRange, Output, PeerId, Source, WorkerMessage};
use crate::transfer::context::Context;

/// The work that this worker carries for a job with another home.
#[derive(Debug, Default)]
pub(super) struct DelegatedJob {
    pub(super) attempt: u32,
    /// The lane count that the job requests.
    pub(super) streams: u16,
    pub(super) work: SendQueue,
    pub(super) requested: bool,
}

impl SendSide {
    /// Hands off work for which this worker has no lane: a home worker announces the work to the other workers, and a
    /// carrier returns it to the home worker.
    pub(super) fn pass_on(&mut self, cx: &mut Context, job: JobKey) {
        if cx.config.is_home(job) {
            self.announce_work(cx, job);
        } else {
            self.return_to_home(cx, job);
        }
    }

    /// Notifies the other workers that a job has work for their lanes.
    pub(super) fn announce_work(&mut self, cx: &mut Context, job: JobKey) {
        if self.stays_home(cx, job) {
            return;
        }
        let Some(send) = self.jobs.get(&job).asserted() else { return };
        let (attempt, streams) = (send.attempt, send.streams);
        cx.outputs.broadcast(&WorkerMessage::Work { job, attempt, streams });
    }

    /// Offers a new pack to the carrier that has waited longest. Packs are filled one at a time, and the home worker's
    /// lanes would take each one before a request could find it.
    pub(super) fn share_packs(&mut self, cx: &mut Context, job: JobKey) {
        let Some(send) = self.jobs.get_mut(&job).asserted() else { return };
        send.large_packs += 1;
        let attempt = send.attempt;
        if let Some(worker) = send.idle_carriers.pop_front() {
            self.delegate(cx, worker, job, attempt);
        } else if send.large_packs % PACKS_PER_ANNOUNCEMENT == FIRST_ANNOUNCED_PACK {
            // The announcement is repeated, because carriers stop asking while a rate limit keeps the job at home.
            self.announce_work(cx, job);
        }
    }

    /// Announces the remaining work of all jobs to a peer.
    pub(crate) fn announce_all_work(&mut self, cx: &mut Context, peer: PeerId) {
        let jobs: Vec<JobKey> = (self.jobs.iter())
            .filter(|(job, send)| job.peer == peer && !send.work.is_empty())
            .map(|(&job, _)| job)
            .collect();
        for job in jobs {
            self.announce_work(cx, job);
        }
    }

    /// Handles a home worker's announcement of work.
    pub(crate) fn work_announced(&mut self, cx: &mut Context, job: JobKey, attempt: u32, streams: u16) {
        if self.delegated.get(&job).is_some_and(|delegated| delegated.attempt != attempt) {
            self.drop_delegated(cx, job);
        }
        let is_new = !self.delegated.contains_key(&job);
        let delegated = self.delegated.entry(job).or_default();
        (delegated.attempt, delegated.streams) = (attempt, streams);
        if is_new {
            self.update_standby_lanes(cx, job.peer);
        }
        self.fair_queue.enqueue(job);
        self.pump(cx, job.peer);
    }

    /// Puts a peer's delegated jobs back into the run queue, because lanes are available again.
    pub(crate) fn requeue_delegated(&mut self, peer: PeerId) {
        for &job in self.delegated.keys().filter(|job| job.peer == peer) {
            self.fair_queue.enqueue(job);
        }
    }

    /// Requests more work from a job's home worker.
    pub(super) fn request_work(&mut self, cx: &mut Context, job: JobKey) {
        let Some(delegated) = self.delegated.get_mut(&job) else { return };
        if !delegated.requested {
            delegated.requested = true;
            let attempt = delegated.attempt;
            cx.outputs.send_home(job, WorkerMessage::RequestWork { job, attempt });
        }
    }

    pub(crate) fn delegate(&mut self, cx: &mut Context, worker: u16, job: JobKey, attempt: u32) {
        let have_lanes = cx.has_lanes(job.peer);
        let is_limited = self.fair_queue.is_limited(job);
        let may_send = !self.stays_home(cx, job) && (!is_limited || self.may_send(cx, job));
        let send = self.jobs.get_mut(&job).filter(|send| send.attempt == attempt && may_send);
        let given = send.and_then(|send| {
            let given = match (is_limited, have_lanes) {
                (true, _) => send.work.take_one(),
                (false, true) => send.work.take_share().map(|given| (given, 0)),
                (false, false) => send.work.take().map(|given| (given, 0)),
            };
            send.work.is_started |= given.is_some();
            send.idle_carriers.retain(|idle| *idle != worker);
            if given.is_none() {
                send.idle_carriers.push_back(worker);
            }
            given
        });
        let given = given.map(|(given, bytes)| {
            if is_limited {
                self.fair_queue.charge(job, bytes, cx.now);
            }
            given
        });
        let message = match given {
            Some(DelegatedWork::Part(extent)) => WorkerMessage::Part { job, attempt, extent },
            Some(DelegatedWork::Pack(pack)) => WorkerMessage::Pack { job, attempt, pack },
            None => WorkerMessage::NoWork { job, attempt },
        };
        cx.outputs.send_to(worker, message);
    }

    pub(crate) fn part_delegated(&mut self, cx: &mut Context, job: JobKey, attempt: u32, extent: Extent) {
        // If the job is unknown, it has already ended and the part is not needed.
        let Some(delegated) = self.delegated.get_mut(&job).filter(|delegated| delegated.attempt == attempt)
        else {
            return;
        };
        delegated.requested = false;
        delegated.work.extents.push_back(extent);
        self.schedule(cx, job);
    }

    pub(crate) fn pack_delegated(&mut self, cx: &mut Context, job: JobKey, attempt: u32, pack: FullPack) {
        match self.delegated.get_mut(&job).filter(|delegated| delegated.attempt == attempt) {
            Some(delegated) => {
                delegated.requested = false;
                delegated.work.packs.push_back(pack);
                self.schedule(cx, job);
            }
            None => cx.outputs.push(Output::DropPack { pack: pack.pack }),
        }
    }

    pub(crate) fn no_work_left(&mut self, job: JobKey, attempt: u32) {
        if let Some(delegated) = self.delegated.get_mut(&job).filter(|delegated| delegated.attempt == attempt)
        {
            delegated.requested = false;
        }
    }

    pub(crate) fn part_returned(&mut self, cx: &mut Context, part: ObjectRange, source: Source) {
        let ObjectRange { job, attempt, object, .. } = part;
        let Some(send) = self.jobs.get_mut(&job).filter(|send| send.attempt == attempt) else { return };
        let Some(known) = send.objects.get_mut(&object) else { return };
        let extent = known.extent(object, part.offset..part.end(), source);
        if !known.opened || known.preparing {
            // A returned speculative part waits until the object is open and prepared.
            return known.waiting.push(extent);
        }
        send.work.extents.push_front(extent);
        self.schedule(cx, job);
        self.announce_work(cx, job);
    }

    /// Returns all delegated work for a peer to its home workers, which may have usable lanes.
    pub(crate) fn return_delegated(&mut self, cx: &mut Context, peer: PeerId) {
        let jobs: Vec<JobKey> = self.delegated.keys().filter(|job| job.peer == peer).copied().collect();
        for job in jobs {
            self.return_to_home(cx, job);
        }
    }

    pub(super) fn return_to_home(&mut self, cx: &mut Context, job: JobKey) {
        // A job's share reaches every worker, also one that has none of its work.
        let Some(delegated) = self.delegated.get_mut(&job) else { return };
        let (attempt, work) = (delegated.attempt, core::mem::take(&mut delegated.work));
        let slices = work.returned.into_iter().chain(work.hedged);
        for Extent { object, start, end, source, .. } in slices.map(Extent::from).chain(work.extents) {
            let part = ObjectRange { job, attempt, object, offset: start, length: end - start };
            cx.outputs.send_home(job, WorkerMessage::PartReturned { part, source });
        }
        for pack in work.packs {
            cx.outputs.send_home(job, WorkerMessage::PackReturned { job, attempt, pack });
        }
    }

    /// Drops the delegated work of a job that has ended.
    pub(crate) fn drop_delegated(&mut self, cx: &mut Context, job: JobKey) {
        self.fair_queue.remove(job);
        let Some(delegated) = self.delegated.remove(&job) else { return };
        for pack in delegated.work.packs {
            cx.outputs.push(Output::DropPack { pack: pack.pack });
        }
        self.update_standby_lanes(cx, job.peer);
    }
}

/// A job with fewer packs does not involve the other workers.
const FIRST_ANNOUNCED_PACK: u64 = 4;
const PACKS_PER_ANNOUNCEMENT: u64 = 64;
