//! A receiver's link to one upstream member: the pieces that the member has, the requests that are outstanding, and
//! the rate that sizes the request pipeline.
use std::collections::VecDeque;

use dwcp_abi::wire::swarm::LINK_LANES_MAX;

use crate::bitmap::Bitmap;
use crate::{Local, MILLISECOND, Member, PIPELINE_MAX, Request, SECOND, Time};

#[derive(Debug, Default)]
pub(crate) struct UpstreamLink {
    pub(crate) member: Member,
    pub(crate) is_source: bool,
    pub(crate) rtt: Time,
    /// The pieces that arrive in parallel on several lanes. They have their own requests. If a piece takes longer on its
    /// lane than the pipeline covers, the other lanes would otherwise run dry.
    pub(crate) arriving: u32,
    pub(crate) has: Bitmap,
    pub(crate) segments: u32,
    /// How often a segment was overdue.
    pub(crate) late_segments: u32,
    /// No word below this one has a piece that is both available here and wanted.
    pub(crate) first_word: u32,
    /// Requested pieces, oldest first.
    pub(crate) pending: VecDeque<u32>,
    /// Pieces that the member could not read, with the time of each refusal.
    pub(crate) declined: VecDeque<(Time, u32)>,
    /// Outstanding requests for a piece of the source's choice.
    pub(crate) fresh_pending: u32,
    /// Whether the source may still have pieces that it has never sent.
    pub(crate) has_fresh: bool,
    /// The link is being replaced and gets no new requests.
    pub(crate) is_draining: bool,
    /// When data last arrived.
    pub(crate) progress_at: Time,
    /// The link gets no requests before this time, because it has left requests unanswered.
    pub(crate) suspended_until: Time,
    /// When the member could start on the oldest outstanding request.
    head_since: Time,
    timeout: Time,
    first_request_at: Option<Time>,
    pieces_received: u32,
    /// Exponentially decayed sums of the pieces received and of the time spent waiting for them.
    received: f64,
    waited: f64,
}

impl UpstreamLink {
    pub(crate) fn new(member: Member, source: Option<Member>, rtt: Time) -> Self {
        let is_source = source == Some(member);
        Self {
            member,
            is_source,
            rtt: rtt.min(RTT_MAX),
            has_fresh: is_source,
            timeout: TIMEOUT_MIN,
            received: 1.0,
            waited: INITIAL_INTERVAL as f64,
            ..Self::default()
        }
    }

    /// Makes declined pieces eligible again, because a read error may be transient.
    pub(crate) fn retry_declined(&mut self, now: Time) {
        while let Some(&(_, piece)) = self.declined.front().filter(|declined| now >= declined.0 + TIMEOUT_MIN)
        {
            self.declined.pop_front();
            self.has.insert(piece);
            self.first_word = self.first_word.min(piece / 64);
        }
    }

    pub(crate) fn outstanding(&self) -> u32 {
        self.pending.len() as u32 + self.fresh_pending
    }

    pub(crate) fn is_usable(&self, now: Time) -> bool {
        !self.is_draining && now >= self.suspended_until
    }

    /// The number of requests to keep outstanding. They cover two RTTs and a margin for queues and storage, plus the
    /// piece that is arriving. A link that needs seconds for one piece gets only one request, which keeps rare pieces
    /// from queueing there.
    pub(crate) fn depth(&self) -> u32 {
        self.pieces_in(2 * self.rtt + PIPELINE_MARGIN)
    }

    /// As [`Self::depth`], for a link that must never run dry. Its requests also cover the retransmissions of a lost
    /// request and of a lost packet of a piece.
    ///
    /// The measured rate lags behind TCP's slow start. During it, each lane therefore starts with two requests, and each
    /// piece that arrives adds two more, which triples the depth in every RTT.
    pub(crate) fn eager_depth(&self, now: Time) -> u32 {
        let is_starting = self.first_request_at.is_none_or(|at| now <= at + SLOW_START_RTTS * self.rtt);
        let starting = if is_starting { 2 * (LINK_LANES_MAX as u32 + self.pieces_received) } else { 0 };
        self.pieces_in(4 * self.rtt + PIPELINE_MARGIN).max(starting)
    }

    fn pieces_in(&self, duration: Time) -> u32 {
        (duration as f64 / self.interval() as f64 + 1.75) as u32 + self.arriving.saturating_sub(1)
    }

    pub(crate) fn request(&mut self, local: &mut Local, piece: u32) {
        self.start_request(local.now);
        self.pending.push_back(piece);
        local.request(self.member, Request::Piece(piece));
    }

    pub(crate) fn request_fresh(&mut self, local: &mut Local) {
        self.start_request(local.now);
        self.fresh_pending += 1;
        local.request(self.member, Request::Fresh);
    }

    fn start_request(&mut self, now: Time) {
        self.first_request_at.get_or_insert(now);
        if self.outstanding() == 0 {
            self.head_since = now;
        }
    }

    /// Updates the rate for a piece that has arrived.
    pub(crate) fn handle_piece(&mut self, now: Time) {
        let waited = now.saturating_sub(self.head_since) as f64;
        let decay = (RATE_WINDOW as f64 / (RATE_WINDOW as f64 + waited)).max(0.75);
        self.pieces_received = (self.pieces_received + 1).min(PIPELINE_MAX);
        self.received = self.received * decay + 1.0;
        self.waited = self.waited * decay + waited;
        (self.head_since, self.progress_at, self.timeout) = (now, now, TIMEOUT_MIN);
    }

    /// Withdraws the request at `position`. If it was being served, its age is a lower bound of the time per piece.
    /// Recording that keeps two slow links from taking a piece from each other indefinitely.
    pub(crate) fn withdraw(&mut self, position: usize, now: Time) {
        self.pending.remove(position);
        if position == 0 {
            self.waited = self.waited.max(now.saturating_sub(self.head_since) as f64 * self.received);
            self.head_since = now;
        }
    }

    /// The expected wait for the request at `position`. An overdue piece is assumed to take as long again.
    pub(crate) fn remaining(&self, position: usize, now: Time) -> Time {
        let (interval, age) = (self.interval(), now.saturating_sub(self.head_since));
        let head = if age < interval { interval - age } else { age };
        head + position as Time * interval.max(age)
    }

    /// The expected wait for a request that is made now. It is never less than [`Self::remaining`] will be for that
    /// request, or two overdue links would take a piece from each other without end.
    pub(crate) fn next_wait(&self, now: Time) -> Time {
        let behind = self.outstanding() as usize;
        self.rtt
            + if behind == 0 {
                self.interval()
            } else {
                self.remaining(behind, now).max((behind as Time + 1) * self.interval())
            }
    }

    /// Whether a segment is overdue. Partial progress does not count, or a member could hold up the whole download by
    /// sending a byte now and then.
    pub(crate) fn is_segment_late(&self, since: Time, now: Time) -> bool {
        now.saturating_sub(since) > (TIMEOUT_MIN << self.late_segments.min(8)).min(TIMEOUT_MAX)
    }

    /// Whether the member answers keepalives but not its requests, as it does if its storage hangs. Requests for fresh
    /// pieces do not count, because the source may withhold those on purpose.
    pub(crate) fn is_stalled(&self, now: Time) -> bool {
        !self.pending.is_empty() && now.saturating_sub(self.head_since.max(self.progress_at)) > self.timeout
    }

    /// Suspends the link. The timeout doubles, so that a member with a very low rate limit can still finish a piece.
    pub(crate) fn suspend(&mut self, now: Time) {
        self.suspended_until = now + TIMEOUT_MIN;
        self.timeout = (2 * self.timeout).min(TIMEOUT_MAX);
    }

    /// The mean time per piece while requests are outstanding. Counting pieces instead of bytes also suits deltas,
    /// whose size is unknown in advance.
    fn interval(&self) -> Time {
        ((self.waited / self.received) as Time).max(1)
    }
}

const INITIAL_INTERVAL: Time = 250 * MILLISECOND;
const PIPELINE_MARGIN: Time = 200 * MILLISECOND;
const RATE_WINDOW: Time = 500 * MILLISECOND;
const RTT_MAX: Time = 2 * SECOND;
/// From ten segments, a lane's window reaches several MiB in this many RTTs.
const SLOW_START_RTTS: Time = 12;
const TIMEOUT_MIN: Time = 4 * SECOND;
const TIMEOUT_MAX: Time = 256 * SECOND;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_on_a_slow_path_leave_requests_for_the_fast_one() {
        let mut link = UpstreamLink::new(1, None, 20 * MILLISECOND);
        let spare_requests = link.depth() - 1;
        link.arriving = 8;
        assert_eq!(link.depth() - link.arriving, spare_requests);
    }
}
