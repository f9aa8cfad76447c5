//! The lanes that connect this node to one peer for one purpose, with their dialling and keepalives. If a lane in use
//! fails, the whole link is closed.
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::swarm::{
    DATA_BYTES_MAX, FRAME_BYTES_MAX, Frame, Join, Keepalive, LINK_LANES_MAX, LinkKind,
};
use dwcp_sys::socket::{set_pacing_rate, set_unsent_low_water, set_user_timeout, tcp_stats};

use super::context::Context;
use super::poller::Poller;
use super::stream::{LinkError, Stream};
use crate::connector::{DialFailed, Incarnation, LaneReady};
use crate::identity::Fingerprint;
use crate::peer::PeerName;

/// One TCP connection.
pub(super) struct Lane {
    pub(super) stream: Stream,
    pub(super) peer: PeerName,
    /// Distinguishes the lanes of a link. It is below [`LINK_LANES_MAX`].
    number: usize,
    /// Whether the other side has sent a frame on it.
    is_used: bool,
    fingerprint: Fingerprint,
    /// Shows the connector that this incarnation of the peer still has a lane.
    _incarnation: Incarnation,
    _slot: Arc<()>,
}

impl Lane {
    pub(super) fn new(ready: LaneReady, poller: &mut Poller, cx: &Context) -> Result<Self, LinkError> {
        let results = [
            ("TCP_NOTSENT_LOWAT", set_unsent_low_water(&ready.fd, UNSENT_BYTES_MIN)),
            ("TCP_USER_TIMEOUT", set_user_timeout(&ready.fd, USER_TIMEOUT)),
            ("SO_MAX_PACING_RATE", set_pacing_rate(&ready.fd, cx.config.path_limits(&ready.peer).lane)),
        ];
        // A missing option affects performance and not correctness.
        for (option, result) in results {
            if let Err(error) = result {
                tracing::debug!(option, %error, "socket option refused");
            }
        }
        Ok(Self {
            stream: Stream::new(ready.fd, ready.secrets.as_ref(), FRAME_BYTES_MAX, poller)?,
            peer: ready.peer,
            number: 0,
            is_used: false,
            fingerprint: ready.fingerprint,
            _incarnation: ready.incarnation,
            _slot: Arc::clone(&cx.lanes),
        })
    }

    pub(super) fn send(&mut self, frame: &Frame<'_>) {
        let data_bytes = if let Frame::Data(bytes) = frame { bytes.len() } else { 0 };
        self.stream.send(frame, FIELDS_BYTES_MAX + data_bytes);
    }

    /// Sends bytes as [`Frame::Data`], and flushes.
    pub(super) fn send_data(&mut self, bytes: &[u8]) -> Result<(), LinkError> {
        bytes.chunks(DATA_BYTES_MAX).for_each(|chunk| self.send(&Frame::Data(chunk)));
        self.stream.flush()
    }
}

pub(super) struct Link {
    /// The dialler's number for the link.
    pub(super) id: u64,
    pub(super) peer: PeerName,
    /// The first lane carries all frames except pieces.
    pub(super) lanes: Vec<Lane>,
    /// Set if this node is the dialler.
    dial: Option<Dial>,
    /// Whether the other side has sent a frame.
    is_established: bool,
    received_at: Instant,
    keepalive_at: Instant,
    /// An error that the next [`Self::maintain`] reports.
    error: Option<LinkError>,
}

struct Dial {
    join: Join,
    wanted: usize,
    requested: usize,
}

impl Link {
    /// Dials one lane, and the others once the peer has accepted the link.
    pub(super) fn dial(
        peer: PeerName,
        kind: LinkKind,
        order: [u8; 16],
        duration_ms: u32,
        cx: &mut Context,
    ) -> Self {
        let id = cx.next_serial();
        let requested = cx.dialler.dial(&peer, id, 1, cx.now);
        let dial = Dial { join: Join { order, link: id, kind, duration_ms }, wanted: 1, requested };
        Self { dial: Some(dial), is_established: false, ..Self::new(id, peer, cx.now) }
    }

    pub(super) fn accept(id: u64, mut lane: Lane, now: Instant) -> Self {
        lane.send(&Frame::Keepalive(Keepalive));
        let link = Self::new(id, lane.peer.clone(), now);
        Self { lanes: vec![lane], ..link }
    }

    fn new(id: u64, peer: PeerName, now: Instant) -> Self {
        Self {
            id,
            peer,
            lanes: Vec::new(),
            dial: None,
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

    pub(super) fn add_lane(&mut self, mut lane: Lane) {
        lane.number = self.lanes.last().map_or(0, |last| last.number + 1);
        if lane.number == LINK_LANES_MAX {
            return self.fail(LinkError::Violation("a link has too many lanes"));
        }
        if let Some(dial) = &self.dial {
            lane.send(&Frame::Join(dial.join));
        }
        self.lanes.push(lane);
    }

    /// A link that has a lane continues without the ones that failed.
    pub(super) fn handle_dial_failed(&mut self, failed: DialFailed) {
        if self.lanes.is_empty() {
            self.fail(LinkError::Dial(failed.reason));
        }
    }

    pub(super) fn fail(&mut self, error: LinkError) {
        self.error.get_or_insert(error);
    }

    pub(super) fn send(&mut self, frame: &Frame<'_>) {
        if let Some(lane) = self.lanes.first_mut() {
            lane.send(frame);
        }
    }

    /// Passes a bounded number of frames to `take`, with the number of their lane. Returns whether more may be waiting.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        mut take: impl FnMut(usize, Frame<'_>) -> Result<(), LinkError>,
    ) -> bool {
        let mut has_more = false;
        self.lanes.retain_mut(|lane| {
            let mut receive_batch = || {
                for _ in 0..FRAMES_PER_ITERATION {
                    let Some(bytes) = lane.stream.receive()? else { return Ok(false) };
                    (self.is_established, lane.is_used) = (true, true);
                    take(lane.number, Frame::decode(bytes)?)?;
                }
                Ok(true)
            };
            match receive_batch() {
                Ok(more) => has_more |= more,
                // An acceptor that is short of lanes closes additional ones before it uses them.
                Err(_) if self.dial.is_some() && lane.number > 0 && !lane.is_used => return false,
                Err(error) => self.error = self.error.take().or(Some(error)),
            }
            if lane.stream.take_activity() {
                self.received_at = now;
            }
            true
        });
        has_more
    }

    /// Dials missing lanes, sends keepalives and flushes. After an error the link must be dropped.
    pub(super) fn maintain(&mut self, cx: &mut Context) -> Result<(), LinkError> {
        let timeout = if self.is_established { SILENCE_TIMEOUT } else { CONNECT_TIMEOUT };
        if cx.now.saturating_duration_since(self.received_at) > timeout {
            return Err(LinkError::Silent);
        }
        if let Some(dial) = &mut self.dial {
            let wanted = if self.is_established && cx.has_spare_lanes() { dial.wanted } else { 1 };
            if dial.requested < wanted {
                dial.requested += cx.dialler.dial(&self.peer, self.id, wanted - dial.requested, cx.now);
            }
        }
        if cx.now.saturating_duration_since(self.keepalive_at) >= KEEPALIVE_INTERVAL {
            self.keepalive_at = cx.now;
            self.send(&Frame::Keepalive(Keepalive));
            // The name may have been removed or assigned to another node.
            let fingerprint = cx.config.peer(&self.peer).map(|peer| peer.fingerprint);
            if self.lanes.iter().any(|lane| Some(lane.fingerprint) != fingerprint) {
                return Err(LinkError::Removed);
            }
        }
        self.flush();
        self.error.take().map_or(Ok(()), Err)
    }

    pub(super) fn flush(&mut self) {
        for lane in &mut self.lanes {
            if let Err(error) = lane.stream.flush() {
                self.error.get_or_insert(error);
            } else if lane.stream.backlog() > BACKLOG_BYTES_MAX {
                self.error.get_or_insert(LinkError::Violation("the other side does not read"));
            }
        }
    }

    /// The minimum RTT of the first lane; 0 if it is unknown.
    pub(super) fn rtt_us(&self) -> u32 {
        let stats = self.lanes.first().and_then(|lane| tcp_stats(&lane.stream.socket).ok());
        stats.map(|stats| stats.rtt_min_us).filter(|&rtt| rtt != u32::MAX).unwrap_or(0)
    }

    /// Lets the kernel queue 25 ms of data per lane. That bridges scheduling delays, and barely delays notices.
    pub(super) fn size_send_queues(&self, bytes_per_s: u64) {
        let bytes = bytes_per_s / 40 / self.lanes.len().max(1) as u64;
        for lane in &self.lanes {
            let bytes = bytes.clamp(UNSENT_BYTES_MIN.into(), UNSENT_BYTES_MAX.into()) as u32;
            // `Lane::new` has already logged a kernel that refuses the option.
            let _ = set_unsent_low_water(&lane.stream.socket, bytes);
        }
    }
}

/// The data that a lane is given at once.
pub(super) const BATCH_BYTES: usize = 2 * DATA_BYTES_MAX;
/// Holds the announcement of the largest order, which is 18 bytes for every 64 pieces.
const BACKLOG_BYTES_MAX: usize = 6 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest frame, apart from the bytes of [`Frame::Data`].
const FIELDS_BYTES_MAX: usize = 32;
const FRAMES_PER_ITERATION: usize = 64;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(4);
const UNSENT_BYTES_MIN: u32 = 64 * 1024;
const UNSENT_BYTES_MAX: u32 = 1024 * 1024;
/// A lane is dead if its data stays unacknowledged for this long (RFC 5482), even if other lanes work.
const USER_TIMEOUT: Duration = Duration::from_secs(15);
