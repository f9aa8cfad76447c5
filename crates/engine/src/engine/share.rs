//! How the jobs of a peer share its lanes: each gets as much as its weight says beside the others', and none more than
//! its own rate.
//!
//! Start-time fair queueing (P. Goyal, H. Vin, H. Cheng, SIGCOMM 1996): in a time that counts bytes by weight, a job's
//! next task starts where its last one finished, and the earliest goes first. Who had nothing to send has saved nothing
//! up. Every worker does so for its own lanes. A job with a rate is sent by its home alone, where there are lanes, so
//! that one place counts.
use alloc::vec::Vec;

use dwcp_abi::wire::{CHUNK_BYTES, FrameKind, JobShare};

use super::backpressure::ProbeTimer;
use super::{Engine, receiving};
use crate::io::{JobKey, Owner, PeerId, Tell, Time};

/// Where a job stands against the others.
#[derive(Debug, Default)]
pub(super) struct Turn {
    share: JobShare,
    /// Where its last task finished, in bytes by weight.
    finish: u64,
    /// Bytes that it may send now; below 0 it waits.
    allowance: i64,
    /// When that was counted.
    counted: Time,
    /// Bytes of it that lie on the lanes.
    laid: u64,
    /// Set from the receiver's deferral of a task until the next acknowledgement.
    probe: Option<ProbeTimer>,
}

impl Turn {
    /// When it may send the next task: now, or later.
    fn ready_at(&mut self, now: Time) -> Time {
        let rate = self.share.bytes_per_s;
        if rate == 0 {
            return now;
        }
        let earned = u128::from(now - self.counted) * u128::from(rate) / NS_PER_S;
        // What was not used lately is not made up for, but for the time that a worker may be late.
        let most = (rate / SPARE).max(1) as i64;
        if earned > 0 {
            self.allowance = self.allowance.saturating_add(i64::try_from(earned).unwrap_or(most)).min(most);
            // Only the time that those bytes took: what is left of a nanosecond's look adds up over many.
            self.counted += (earned * NS_PER_S / u128::from(rate)) as Time;
        }
        let missing = u128::from((-self.allowance).max(0).unsigned_abs());
        now.saturating_add(
            Time::try_from((missing * NS_PER_S).div_ceil(u128::from(rate))).unwrap_or(Time::MAX),
        )
    }
}

impl Engine {
    /// A job's weight and rate from now on. What the peer sends for it, the peer is told of.
    pub(super) fn set_share(&mut self, job: JobKey, share: JobShare) {
        if let Some(receive) = self.receives.get_mut(&job) {
            receive.share = Some(share);
            return self.say_share(job);
        }
        if self.sends.contains_key(&job) {
            self.take_share(job, share);
            self.tell_others(&Tell::Share { job, share });
            self.has_work(job);
            self.announce_work(job);
        }
    }

    /// The time that a job waited for has come. Where its home has no lanes, the others may ask again.
    pub(super) fn wake_limited(&mut self) {
        if self.due.is_none_or(|due| due > self.now) {
            return;
        }
        self.due = None;
        self.pump_all();
        let limited: Vec<JobKey> = (self.sends.iter())
            .filter(|(job, send)| {
                !send.work.is_empty() && self.is_limited(**job) && !self.has_lanes(job.peer)
            })
            .map(|(&job, _)| job)
            .collect();
        for job in limited {
            self.announce_work(job);
        }
    }

    /// Tells the sender of a fetch what share it has, once it knows the job.
    pub(super) fn say_share(&mut self, job: JobKey) {
        let Some(receive) = self.receives.get(&job) else { return };
        let is_known = job.owner == Owner::Local && receive.stage != receiving::Stage::Asking;
        if let (Some(share), true, attempt) = (receive.share, is_known, receive.attempt) {
            self.send_frame((job, attempt), FrameKind::JobShare, &share);
        }
    }

    /// A home says what share its job has. What is limited goes back to where it is counted.
    pub(super) fn share_told(&mut self, job: JobKey, share: JobShare) {
        self.take_share(job, share);
        if share.bytes_per_s > 0 {
            self.send_home(job);
        }
    }

    fn take_share(&mut self, job: JobKey, share: JobShare) {
        let now = self.now;
        let turn = self.turns.entry(job).or_default();
        if turn.share.bytes_per_s != share.bytes_per_s {
            (turn.allowance, turn.counted) = (0, now);
        }
        // A peer may say anything of its fetches, and they share the lanes with our own jobs.
        turn.share = JobShare { weight: share.weight.clamp(1, JobShare::WEIGHT_MAX), ..share };
    }

    /// What a job is worth beside others.
    pub(super) fn weight(&self, job: JobKey) -> u8 {
        self.turns.get(&job).map_or_else(JobShare::default, |turn| turn.share).weight
    }

    /// What a task has on the lanes has changed, in bytes.
    pub(super) fn lay(&mut self, job: JobKey, before: u64, now: u64) {
        if let Some(turn) = self.turns.get_mut(&job) {
            // Tasks of a former attempt may still be there, and were not counted for this one.
            turn.laid = (turn.laid + now).saturating_sub(before);
        }
    }

    /// Bytes on the lanes to a job's peer of all jobs that are worth as much, itself included.
    pub(super) fn laid_beside(&self, job: JobKey) -> u64 {
        let (weight, of_peer) = (self.weight(job), |owner, id| JobKey { peer: job.peer, owner, id });
        let turns = self.turns.range(of_peer(Owner::Local, 0)..=of_peer(Owner::Remote, u64::MAX));
        turns.filter(|(_, turn)| turn.share.weight >= weight).map(|(_, turn)| turn.laid).sum()
    }

    /// Whether a job's own rate keeps it from being handed to other workers.
    pub(super) fn is_limited(&self, job: JobKey) -> bool {
        self.turns.get(&job).is_some_and(|turn| turn.share.bytes_per_s > 0)
    }

    /// Whether all that there is to send to a peer waits for the jobs' own rates.
    #[must_use]
    pub fn waits_for_rates(&self, peer: PeerId) -> bool {
        let all = self.sends.keys().chain(self.carried.keys());
        let mut jobs = all.filter(|job| job.peer == peer).peekable();
        self.due.is_some() && jobs.peek().is_some() && jobs.all(|&job| self.is_limited(job))
    }

    /// Whether there is more to send to the peer than its lanes have taken, or may be at another worker.
    #[must_use]
    pub fn has_more_for(&self, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| !peer.turns.is_empty())
            || self.carried.keys().any(|job| job.peer == peer)
    }

    /// The receiver has deferred a task of this job: only probes are sent from here on.
    pub(super) fn start_probing(&mut self, job: JobKey) {
        if let Some(turn) = self.turns.get_mut(&job) {
            turn.probe.get_or_insert(ProbeTimer::new(self.now));
        }
    }

    pub(super) fn stop_probing(&mut self, job: JobKey) {
        if let Some(turn) = self.turns.get_mut(&job) {
            turn.probe = None;
        }
    }

    /// Whether a job may send a task now. If its rate or its probe timer forbids that, a tick is scheduled.
    pub(super) fn may_send(&mut self, job: JobKey) -> bool {
        if self.reads.is_stalled(job) {
            return false;
        }
        let now = self.now;
        let ready_at = |turn: &mut Turn| turn.ready_at(now).max(turn.probe.map_or(now, |probe| probe.due));
        let at = self.turns.get_mut(&job).map_or(now, ready_at);
        if at > now {
            self.due = Some(self.due.map_or(at, |due| due.min(at)));
        }
        at <= now
    }

    /// Where the next task of a job starts.
    pub(super) fn start_of(&self, peer: PeerId, job: JobKey) -> u64 {
        let clock = self.peers.get(&peer).map_or(0, |peer| peer.clock);
        self.turns.get(&job).map_or(clock, |turn| turn.finish.max(clock))
    }

    /// A job got a task of so many bytes.
    pub(super) fn charge(&mut self, job: JobKey, bytes: u64) {
        let start = self.start_of(job.peer, job);
        if let Some(peer) = self.peers.get_mut(&job.peer) {
            peer.clock = start;
        }
        let turn = self.turns.entry(job).or_default();
        if let Some(probe) = &mut turn.probe {
            probe.restart(self.now);
        }
        let weight = u64::from(turn.share.weight);
        // A hole costs its frame: a sparse file must not stand before all others.
        turn.finish = start + bytes.max(FRAME_COST) * WEIGHT_SCALE / weight;
        turn.allowance = turn.allowance.saturating_sub(bytes as i64);
    }

    /// Fewer bytes than that went over the wire.
    pub(super) fn refund(&mut self, job: JobKey, bytes: u64) {
        if let Some(turn) = self.turns.get_mut(&job) {
            turn.allowance = turn.allowance.saturating_add(bytes as i64);
        }
    }
}

const NS_PER_S: u128 = 1_000_000_000;
/// A tenth of a second's bytes may be sent at once.
const SPARE: u64 = 10;
/// Keeps small tasks of heavy jobs from costing nothing.
const WEIGHT_SCALE: u64 = 16;
const FRAME_COST: u64 = CHUNK_BYTES as u64 / 512;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looking_often_costs_nothing() {
        let share = JobShare { bytes_per_s: 1_000_000, ..JobShare::default() };
        let mut turn = Turn { share, ..Turn::default() };
        turn.allowance = -900_000;
        for now in (0..900_000_000).step_by(1_700) {
            turn.ready_at(now);
        }
        assert_eq!(turn.ready_at(900_000_000), 900_000_000);
    }
}
