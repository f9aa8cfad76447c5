//! Divides a job's tasks among the paths to its peer. Each path pulls tasks up to its own in-flight limit. A slower path
//! takes a task only if it will deliver it before the paths together have delivered the rest: earliest completion first
//! (Lim, Nahum, Towsley and Gibbens 2017, doi:10.1145/3143361.3143376). [`super::reinjection`] corrects wrong estimates.
use super::SendSide;
use super::scheduler::overdue_bytes;
use crate::io::{JobKey, PathId, PathRole, PathUse, Time, floor_power_of_two};
use crate::transfer::context::Context;
use crate::transfer::lanes::LaneRef;
use crate::transfer::peers::inflight_limit::{CHUNK, SLICE};
use crate::transfer::peers::{Path, Peer};

/// The lane for a task. It is at the front of the idle list.
pub(super) struct Placement {
    pub(super) lane: LaneRef,
    pub(super) slice_bytes_max: u64,
}

/// What one worker has given to one path.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct PathLoad {
    /// The bytes that are not acknowledged.
    pending_bytes: u64,
    /// The part of them that counts against the in-flight limit.
    queued_bytes: u64,
    tasks: u64,
    /// The tasks that hold a send buffer.
    buffers: usize,
    /// The lanes that carry tasks and are not late.
    lanes: u64,
    /// The load of the least loaded lane that can take a task.
    pub(super) least_load: Option<u8>,
    /// The age of the oldest task that may not have arrived.
    pub(super) oldest_age: Time,
}

/// When the work that is known will be done.
struct Forecast {
    /// The path with the highest known rate. It takes every task that it can.
    fastest: PathId,
    duration: Time,
}

impl SendSide {
    pub(crate) fn path_use(&mut self, cx: &mut Context, path: PathId, usage: PathUse) {
        let peer = path.peer;
        let previous = core::mem::replace(&mut cx.peers.path_mut(path).usage, usage);
        if previous.role != usage.role {
            self.update_standby_lanes(cx, peer);
            if usage.role == PathRole::Held {
                self.leave_path(cx, path);
            }
            // This worker may have gained or lost its only usable lanes.
            if cx.has_lanes(peer) {
                self.requeue_delegated(peer);
            } else {
                self.return_delegated(cx, peer);
            }
            self.announce_all_work(cx, peer);
            self.want_lanes_to(cx, peer);
        }
        self.pump(cx, peer);
        self.reinject(cx, peer);
    }

    /// Moves the tasks that a path has not started to the other paths, and repeats the small frames that wait behind
    /// the started ones.
    fn leave_path(&mut self, cx: &mut Context, path: PathId) {
        for id in cx.lanes.ids() {
            let Some(lane) = cx.lanes.get(id).filter(|lane| lane.path == path) else { continue };
            cx.peers.get_or_insert(path.peer).resync |= !lane.unacknowledged.is_empty();
            self.withdraw_ready(cx, id);
        }
    }

    /// Chooses the path that would deliver a job's next task first.
    pub(super) fn place_on_paths(&mut self, cx: &mut Context, job: JobKey) -> Option<Placement> {
        let is_scanning = self.jobs.get(&job).is_some_and(|send| !send.scanned);
        let (_, work) = self.work_of(job)?;
        let whole_bytes = work.next_whole_bytes();
        // The scanner is ahead of the paths, so the tree has more work than its bounded queue shows.
        let unseen = if is_scanning && work.packs.len() >= PACKS_AHEAD { UNSEEN_WORK } else { 0 };
        let forecast = Forecast::new(cx, cx.peers.get(job.peer)?, work.bytes(), unseen);
        let mut best = None;
        for position in 0..cx.peers.get(job.peer)?.paths.len() {
            let peer = cx.peers.get(job.peer)?;
            let path = &peer.paths[position];
            let load = PathLoad::of(cx, peer, path);
            let Some(least_load) = load.least_load else { continue };
            let limit = self.inflight_limit_for(cx, job, path);
            if limit.is_some_and(|limit| load.queued_bytes >= limit.bytes_max || self.delays_urgent_tail(job))
            {
                cx.peers.path_mut(path.id).ack_window.on_limiting();
                continue;
            }
            // A dead or slow path must leave buffers to the others.
            let buffers = cx.config.send_buffers.len() - self.buffers.lent();
            if peer.current_paths().count() > 1
                && load.buffers >= buffers - buffers / RESERVED_BUFFERS_DIVISOR
            {
                continue;
            }
            let deadline = forecast
                .as_ref()
                .filter(|forecast| forecast.fastest != path.id)
                .map(|forecast| forecast.duration);
            let slice = load.slice_bytes(peer, path, deadline);
            let duration = load.duration(peer, path, whole_bytes.unwrap_or(slice));
            // An idle lane comes first, because near the end the scheduler gives nothing to a busy one.
            let candidate = (least_load, duration, path.id, slice);
            if deadline.is_none_or(|deadline| duration <= deadline)
                && best.is_none_or(|best| candidate < best)
            {
                best = Some(candidate);
            }
        }
        let (_, _, path, slice_bytes_max) = best?;
        Some(Placement { lane: cx.next_idle_lane_on(path)?, slice_bytes_max })
    }
}

impl PathLoad {
    pub(super) fn of(cx: &Context, peer: &Peer, path: &Path) -> Self {
        let mut load = Self::default();
        if !path.is_in_use() {
            return load;
        }
        for task in cx
            .tasks
            .iter()
            .filter(|task| task.lane().and_then(|lane| cx.lanes.path_of(lane)) == Some(path.id))
        {
            load.pending_bytes += task.bytes().1;
            load.queued_bytes += task.queued_bytes().1;
            load.tasks += 1;
        }
        for &id in &peer.lanes {
            let Some(lane) = cx.lanes.get(id).filter(|lane| lane.path == path.id) else { continue };
            load.buffers += usize::from(lane.assigned);
            load.lanes += u64::from(!lane.standby && !lane.late && !lane.closing && !lane.silent);
            if lane.can_take() && lane.listed {
                load.least_load = Some(lane.load().min(load.least_load.unwrap_or(u8::MAX)));
            }
            if let Some(oldest) = lane.unacknowledged.iter().find(|unacked| unacked.since >= lane.arrived) {
                load.oldest_age = load.oldest_age.max(cx.now - oldest.since);
            }
            let overdue = path.inflight_limit.map_or(0, |limit| overdue_bytes(cx, id, limit));
            load.queued_bytes = load.queued_bytes.saturating_sub(overdue);
        }
        load
    }

    pub(super) fn is_full(&self, path: &Path) -> bool {
        path.inflight_limit.is_some_and(|limit| self.queued_bytes >= limit.bytes_max)
    }

    /// The largest slice that one lane delivers well within `deadline`.
    fn slice_bytes(&self, peer: &Peer, path: &Path, deadline: Option<Time>) -> u64 {
        let most = path.inflight_limit.map_or(CHUNK, |limit| limit.slice);
        let Some((rate, deadline)) = rate_of(peer, path).zip(deadline) else { return most };
        let bytes = rate / self.lanes.max(1) as f64 * deadline as f64 / SLICES_PER_DEADLINE;
        floor_power_of_two(bytes as u64).clamp(SLICE, most)
    }

    /// The time until one more task would be acknowledged. Only the RTT is known of a path that has not been full.
    fn duration(&self, peer: &Peer, path: &Path, bytes: u64) -> Time {
        let Some(rate) = rate_of(peer, path) else { return path.usage.rtt_ns };
        let of_path = (self.pending_bytes + bytes) as f64 / rate;
        // The task gets only its lane's share of the rate.
        let of_lane = (bytes * self.lanes.min(self.tasks + 1)) as f64 / rate + path.usage.rtt_ns as f64;
        of_path.max(of_lane) as Time
    }
}

impl Forecast {
    /// Returns `None` if no working path has a known rate.
    fn new(cx: &Context, peer: &Peer, queued_bytes: u64, unseen: Time) -> Option<Self> {
        let mut bytes = queued_bytes as f64;
        let mut total_rate = 0.0;
        let mut fastest: Option<&Path> = None;
        for path in &peer.paths {
            let Some(rate) = rate_of(peer, path) else { continue };
            let load = PathLoad::of(cx, peer, path);
            // No task may wait for a path whose lanes are all late.
            if load.lanes == 0 {
                continue;
            }
            bytes += load.pending_bytes as f64;
            total_rate += rate;
            fastest =
                fastest.filter(|fastest| fastest.usage.bytes_per_s >= path.usage.bytes_per_s).or(Some(path));
        }
        let fastest = fastest?;
        let duration = ((bytes / total_rate) as Time).saturating_add(fastest.usage.rtt_ns + unseen);
        Some(Self { fastest: fastest.id, duration })
    }
}

/// One worker's share of a path's rate, in bytes per nanosecond.
fn rate_of(peer: &Peer, path: &Path) -> Option<f64> {
    path.usage.bytes_per_s.map(|rate| rate.max(1) as f64 / 1e9 / f64::from(peer.workers().max(1)))
}

/// A path leaves one in this many send buffers to the other paths.
const RESERVED_BUFFERS_DIVISOR: usize = 4;
const SLICES_PER_DEADLINE: f64 = 4.0;
/// With this many queued packs, the paths are slower than the scanner.
const PACKS_AHEAD: usize = 4;
const UNSEEN_WORK: Time = 1_000_000_000;
