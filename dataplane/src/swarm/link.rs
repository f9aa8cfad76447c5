//! The lanes that connect this node to one peer for one purpose, on all active paths, and their keepalives. If a lane in use
//! fails, the whole link is closed.
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use dwcp_abi::wire::swarm::{Frame, Join, Keepalive, LINK_LANES_MAX, LinkKind};
use dwcp_engine::paths::Usage;

use super::context::Context;
use super::lane::{Lane, Traffic};
use crate::network::paths::LaneRequest;
use crate::network::peer::PeerName;
use crate::shared::{PartShare, PieceCommand, PieceEvent};

pub(super) struct PeerLink {
    /// The dialler's number for the link.
    pub(super) id: u64,
    pub(super) peer: PeerName,
    /// The first lane carries all frames except pieces.
    pub(super) lanes: Vec<Lane>,
    /// Set if this node is the dialler.
    dial: Option<Dial>,
    /// Set if this node sends data on the link.
    share: Option<PartShare>,
    /// Whether the other side has sent a frame.
    is_established: bool,
    received_at: Instant,
    keepalive_at: Instant,
    /// An error that the next [`Self::maintain`] reports.
    error: Option<LinkError>,
}

struct Dial {
    /// `None` while the link waits for its order.
    join: Option<Join>,
    wanted: usize,
    /// The lanes that have joined, including closed ones.
    joined: usize,
    request: LaneRequest,
}

/// Why a link is closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("{0}")]
    Lane(String),
    #[error("protocol violation: {0}")]
    Violation(&'static str),
    #[error("the other side does not respond")]
    Silent,
    #[error("this node cannot read an item")]
    Unreadable,
    #[error("this node has started or stopped forwarding")]
    Replaced,
}

/// The receiver of what arrives on a link. Each method gets the number of the lane.
pub(super) trait LinkReader {
    fn handle_event(&mut self, lane: usize, event: PieceEvent) -> Result<(), LinkError>;
    /// It is called before the events that arrived with this traffic.
    fn handle_traffic(&mut self, lane: usize, traffic: Traffic);
}

impl PeerLink {
    /// Starts a link. [`Self::maintain`] dials its lanes.
    pub(super) fn dial(
        peer: PeerName,
        kind: LinkKind,
        order: [u8; 16],
        duration_ms: u32,
        cx: &mut Context,
    ) -> Self {
        Self::unjoined(peer, cx).join(kind, order, duration_ms)
    }

    /// Starts a link whose lanes send nothing before [`Self::join`].
    pub(super) fn unjoined(peer: PeerName, cx: &mut Context) -> Self {
        let id = cx.next_serial();
        let request = cx.node.paths.request(cx.node.peer_id(&peer), Usage::Link(id));
        let dial = Dial { join: None, wanted: 1, joined: 0, request };
        Self { dial: Some(dial), is_established: false, ..Self::new(id, peer, cx.now) }
    }

    /// Tells the peer what the present and the later lanes are for.
    pub(super) fn join(mut self, kind: LinkKind, order: [u8; 16], duration_ms: u32) -> Self {
        if let Some(dial) = &mut self.dial {
            let join = Join { order, link: self.id, kind, duration_ms };
            dial.join = Some(join);
            self.lanes.iter_mut().for_each(|lane| lane.send(&Frame::Join(join)));
        }
        self
    }

    pub(super) fn accept(id: u64, mut lane: Lane, now: Instant) -> Self {
        lane.send(&Frame::Keepalive(Keepalive));
        let link = Self::new(id, lane.peer().clone(), now);
        Self { lanes: vec![lane], ..link }
    }

    fn new(id: u64, peer: PeerName, now: Instant) -> Self {
        Self {
            id,
            peer,
            lanes: Vec::new(),
            dial: None,
            share: None,
            is_established: true,
            received_at: now,
            keepalive_at: now,
            error: None,
        }
    }

    pub(super) fn is_dialled(&self) -> bool {
        self.dial.is_some()
    }

    pub(super) fn is_established(&self) -> bool {
        self.is_established
    }

    /// Raises the number of lanes that a dialled link should have.
    pub(super) fn want_lanes(&mut self, lanes: usize) {
        if let Some(dial) = &mut self.dial {
            dial.wanted = dial.wanted.max(lanes.min(LINK_LANES_MAX));
        }
    }

    /// Dials the missing lanes of a dialled link, up to a total of `lanes_max`.
    pub(super) fn dial_lanes(&mut self, lanes_max: u16) {
        if let Some(dial) = &mut self.dial {
            dial.request.set(lanes_max.min(dial.wanted as u16));
        }
    }

    pub(super) fn add_lane(&mut self, mut lane: Lane) {
        if let Some(dial) = &mut self.dial {
            // A path that was slow to answer may add its lanes to those of the path that stood in for it.
            if dial.joined == LINK_LANES_MAX {
                return;
            }
            dial.joined += 1;
            if let Some(join) = dial.join {
                lane.send(&Frame::Join(join));
            }
        }
        lane.number = self.lanes.last().map_or(0, |last| last.number + 1);
        if lane.number == LINK_LANES_MAX {
            return self.fail(LinkError::Violation("a link has too many lanes"));
        }

        if let Some(share) = self.share {
            lane.command(PieceCommand::Share(share));
        }
        self.lanes.push(lane);
    }

    /// Tells the workers how to pace the link's data.
    pub(super) fn set_share(&mut self, share: PartShare) {
        if self.share.replace(share) != Some(share) {
            self.lanes.iter().for_each(|lane| lane.command(PieceCommand::Share(share)));
        }
    }

    /// A link that has a lane continues without the ones that failed.
    pub(super) fn handle_dial_failed(&mut self, reason: String) {
        if self.lanes.is_empty() {
            self.fail(LinkError::Lane(reason));
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    pub(super) fn fail(&mut self, error: LinkError) {
        self.error.get_or_insert(error);
    }

    pub(super) fn send(&mut self, frame: &Frame<'_>) {
        if let Some(lane) = self.lanes.first_mut() {
            lane.send(frame);
        }
    }

    /// Sends a frame together with the next one, which is a keepalive at the latest.
    pub(super) fn defer(&mut self, frame: &Frame<'_>) {
        if let Some(lane) = self.lanes.first_mut() {
            lane.defer(frame);
        }
    }

    /// Passes a bounded number of events to `reader`. Returns whether more may be waiting.
    pub(super) fn receive(&mut self, now: Instant, reader: &mut impl LinkReader) -> bool {
        let mut has_more = false;
        self.lanes.retain_mut(|lane| {
            let traffic = lane.take_traffic();
            reader.handle_traffic(lane.number, traffic);
            if traffic.received_bytes > 0 {
                self.received_at = now;
            }
            let mut receive_batch = || {
                for _ in 0..EVENTS_PER_ITERATION {
                    let event = match lane.receive() {
                        None => return Ok(false),
                        Some(PieceEvent::Closed(reason)) => return Err(LinkError::Lane(reason)),
                        Some(event) => event,
                    };
                    self.is_established = true;
                    lane.is_used = true;
                    reader.handle_event(lane.number, event)?;
                }
                Ok(true)
            };
            match receive_batch() {
                Ok(more) => has_more |= more,
                // An acceptor that is short of lanes closes additional ones before it uses them.
                Err(_) if self.dial.is_some() && lane.number > 0 && !lane.is_used => return false,
                Err(error) => self.error = self.error.take().or(Some(error)),
            }
            true
        });
        has_more
    }

    /// Dials missing lanes, sends keepalives and flushes. After an error the link must be dropped.
    pub(super) fn maintain(&mut self, cx: &mut Context) -> Result<(), LinkError> {
        let timeout = if self.is_established { SILENCE_TIMEOUT } else { CONNECT_TIMEOUT };
        if cx.now.saturating_duration_since(self.received_at) > timeout {
            self.lanes.iter().take(1).for_each(|lane| lane.command(PieceCommand::TimedOut));
            return Err(LinkError::Silent);
        }
        // All lanes are dialled at once, so that they are ready when the first pieces are requested.
        let lanes_max = if cx.has_spare_lanes() { cx.config.transport.max_streams.max(1) } else { 1 };
        self.dial_lanes(lanes_max);
        self.send_keepalives(cx.now);
        self.flush();
        self.error.take().map_or(Ok(()), Err)
    }

    /// Uses the first lane of each path. The path table needs the traffic to notice that a path has failed.
    fn send_keepalives(&mut self, now: Instant) {
        let interval =
            if self.has_several_paths() { MULTIPATH_KEEPALIVE_INTERVAL } else { KEEPALIVE_INTERVAL };
        if now.saturating_duration_since(self.keepalive_at) < interval {
            return;
        }
        self.keepalive_at = now;
        for index in 0..self.lanes.len() {
            if self.rank_on_path(index) == 0 {
                self.lanes[index].send(&Frame::Keepalive(Keepalive));
            }
        }
    }

    pub(super) fn has_several_paths(&self) -> bool {
        self.lanes.iter().any(|lane| lane.path() != self.lanes[0].path())
    }

    /// The number of earlier lanes on the same path.
    fn rank_on_path(&self, index: usize) -> usize {
        self.lanes[..index].iter().filter(|lane| lane.path() == self.lanes[index].path()).count()
    }

    /// Additional lanes join only after the first, because an acceptor that is short of lanes keeps only its first.
    pub(super) fn flush(&mut self) {
        let joined = if self.is_established { self.lanes.len() } else { 1 };
        self.lanes.iter_mut().take(joined).for_each(Lane::flush);
    }

    /// Whether a lane should carry data. The others are on standby, because their path's rate cannot keep them busy.
    pub(super) fn is_useful(&self, index: usize) -> bool {
        let counters = self.lanes[index].counters();
        // On a slow path, a piece would hold up the notices that the fast paths' requests depend on.
        if index == 0 && counters.is_minor.load(Relaxed) && self.has_several_paths() {
            return false;
        }
        self.rank_on_path(index) < usize::from(counters.useful_lanes.load(Relaxed).max(1))
    }

    pub(super) fn useful_lanes(&self) -> usize {
        (0..self.lanes.len()).filter(|&index| self.is_useful(index)).count()
    }

    /// The minimum RTT of the first lane; 0 if it is unknown.
    pub(super) fn rtt_us(&self) -> u32 {
        self.lanes.first().map_or(0, |lane| lane.counters().rtt_min_us.load(Relaxed))
    }
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const EVENTS_PER_ITERATION: usize = 64;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const MULTIPATH_KEEPALIVE_INTERVAL: Duration = Duration::from_millis(200);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(4);
