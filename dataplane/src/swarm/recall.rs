//! Keeps a slow path from holding up the end of an order. If a link has no piece left for an idle lane, it takes pieces
//! back from the lanes of other paths that need much longer than that lane. A piece is moved and not copied, because the
//! receiver counts each one as the answer to a request.
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::link::PeerLink;
use crate::shared::PieceCommand;

/// How long a lane takes for a piece.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct PieceTimer {
    /// When the lane was given the piece that it is sending.
    started: Option<Instant>,
    latest: Option<Duration>,
    /// After a recall, the lane gets no piece before this time.
    rests_until: Option<Instant>,
}

impl PieceTimer {
    pub(super) fn start(&mut self, now: Instant) {
        self.stop(now);
        self.started = Some(now);
    }

    fn stop(&mut self, now: Instant) {
        self.latest = self.started.take().map(|started| now - started).or(self.latest);
    }

    pub(super) fn is_resting(&self, now: Instant) -> bool {
        self.rests_until.is_some_and(|until| now < until)
    }
}

/// Stops the timers of the lanes that have sent their pieces.
pub(super) fn update_timers(link: &mut PeerLink, now: Instant) {
    let idle = link.lanes.iter_mut().filter(|lane| lane.counters().unsent_items.load(Relaxed) == 0);
    idle.for_each(|lane| lane.timer.stop(now));
}

/// Recalls the overdue pieces of a link that has no others to send.
pub(super) fn recall_overdue(link: &mut PeerLink, now: Instant) {
    let useful =
        link.lanes.iter().enumerate().filter(|(index, _)| link.is_useful(*index)).map(|(_, lane)| lane);
    let idle = useful.filter(|lane| {
        lane.timer.started.is_none() && !lane.timer.is_resting(now) && !lane.counters().is_minor.load(Relaxed)
    });
    let Some((duration, quick)) = idle.filter_map(|lane| Some((lane.timer.latest?, lane.path()))).min()
    else {
        return;
    };
    let limit = OVERDUE_TIMES * duration + SLACK;
    for index in 0..link.lanes.len() {
        let slow = &mut link.lanes[index];
        let path = slow.path();
        let Some(started) = slow.timer.started.filter(|&started| path != quick && now - started > limit)
        else {
            continue;
        };
        slow.timer.stop(now);
        slow.command(PieceCommand::Recall);
        // No lane of that path may take the piece again.
        let until = now + (now - started).min(REST_MAX);
        link.lanes
            .iter_mut()
            .filter(|lane| lane.path() == path)
            .for_each(|lane| lane.timer.rests_until = Some(until));
    }
}

/// A recall wastes the part that was sent, so the other lane must be much quicker.
const OVERDUE_TIMES: u32 = 3;
const SLACK: Duration = Duration::from_millis(100);
const REST_MAX: Duration = Duration::from_secs(1);
