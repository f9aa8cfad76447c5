//! Measures the goodput to or from a member by sending filler for a few seconds. Both ends use this type.
use std::time::{Duration, Instant};

use dwcp_abi::ipc::swarm as ipc;
use dwcp_abi::wire::swarm::{Frame, Join, LinkKind, PROBE_MS_MAX, Probed};
use dwcp_abi::wire::{ErrorCode, JobShare};

use super::context::Context;
use super::inbox::Message;
use super::lane::{Lane, Traffic};
use super::link::{LinkError, LinkReader, PeerLink};
use super::queries::Answer;
use crate::runtime_config::Refusal;
use crate::shared::{PartShare, PieceCommand, PieceEvent};

pub(super) struct GoodputProbe {
    pub(super) link: PeerLink,
    /// The token of control's query, at the end that dialled.
    token: Option<u64>,
    sends: bool,
    duration: Duration,
    deadline: Instant,
    /// When the first filler was sent or received.
    started_at: Option<Instant>,
    /// When the warm-up was seen to be over. The filler that has arrived since then is counted.
    counted_from: Option<Instant>,
    counted_bytes: u64,
    /// The number of lanes that were told to send filler.
    filling_lanes: usize,
    bytes_per_s: Option<u64>,
}

/// What arrives on a probe's link in one iteration.
struct Reader {
    sends: bool,
    filler_bytes: u64,
    result: Option<u64>,
}

impl GoodputProbe {
    pub(super) fn dial(query: &ipc::ProbeQuery<'_>, cx: &mut Context) -> Self {
        let kind = if query.sends { LinkKind::ProbeSend } else { LinkKind::ProbeReceive };
        let mut link = PeerLink::dial(query.peer.into(), kind, [0; 16], query.duration_ms, cx);
        link.want_lanes(LANES);
        Self { token: Some(query.token), ..Self::new(link, query.sends, query.duration_ms, cx) }
    }

    pub(super) fn accept(join: &Join, lane: Lane, cx: &mut Context) -> Self {
        let link = PeerLink::accept(join.link, lane, cx.now);
        Self::new(link, join.kind == LinkKind::ProbeReceive, join.duration_ms, cx)
    }

    fn new(mut link: PeerLink, sends: bool, duration_ms: u32, cx: &mut Context) -> Self {
        if sends {
            link.set_share(PartShare {
                part: cx.next_serial(),
                weight: JobShare::default().weight,
                cap: None,
            });
        }
        let duration = Duration::from_millis(duration_ms.clamp(PROBE_MS_MIN, PROBE_MS_MAX).into());
        let deadline = cx.now + duration + SETUP_TIMEOUT;
        Self {
            link,
            token: None,
            sends,
            duration,
            deadline,
            started_at: None,
            counted_from: None,
            counted_bytes: 0,
            filling_lanes: 0,
            bytes_per_s: None,
        }
    }

    /// Returns whether more frames may be waiting.
    pub(super) fn receive(&mut self, now: Instant) -> bool {
        let mut reader = Reader { sends: self.sends, filler_bytes: 0, result: None };
        let has_more = self.link.receive(now, &mut reader);
        self.bytes_per_s = self.bytes_per_s.or(reader.result);
        if self.counted_from.is_some() {
            self.counted_bytes += reader.filler_bytes;
        } else if reader.filler_bytes > 0 {
            let warm_at = *self.started_at.get_or_insert(now) + self.duration / WARM_UP_DIVISOR;
            self.counted_from = (now >= warm_at).then_some(now);
        }
        has_more
    }

    /// Lets each useful lane send filler until the time is over.
    fn send_filler(&mut self, now: Instant) {
        let is_over = now > *self.started_at.get_or_insert(now) + self.duration + OVERRUN;
        let wanted = if is_over { 0 } else { self.link.useful_lanes() };
        let before = std::mem::replace(&mut self.filling_lanes, wanted);
        if wanted != before {
            for (index, lane) in self.link.lanes.iter().enumerate() {
                lane.command(if !is_over && self.link.is_useful(index) {
                    PieceCommand::StartFiller
                } else {
                    PieceCommand::StopFiller
                });
            }
        }
    }

    /// Returns false once the probe has ended.
    pub(super) fn maintain(&mut self, cx: &mut Context) -> bool {
        if self.sends && self.link.is_established() {
            self.link.flush();
            self.send_filler(cx.now);
        }
        let is_over = self.started_at.is_some_and(|at| cx.now >= at + self.duration);
        if !self.sends && is_over && self.bytes_per_s.is_none() {
            let measured = self.counted_from.map_or(Duration::ZERO, |from| cx.now - from);
            let bytes_per_s = self.counted_bytes * 1000 / measured.as_millis().max(1) as u64;
            self.bytes_per_s = Some(bytes_per_s);
            self.link.send(&Frame::Probed(Probed { bytes_per_s }));
        }
        let alive = if cx.now < self.deadline { self.link.maintain(cx) } else { Err(LinkError::Silent) };
        // The dialler closes the link, so that the result cannot be lost in a reset.
        let Some(token) = self.token else { return alive.is_ok() };
        let result = match (self.bytes_per_s, alive) {
            (None, Ok(())) => return true,
            (Some(bytes_per_s), _) => {
                Ok(Answer::Probed(ipc::Probed { token, bytes_per_s, rtt_us: self.link.rtt_us() }))
            }
            (None, Err(error)) => {
                Err(Refusal::new(ErrorCode::Timeout, format!("cannot probe `{}`: {error}", self.link.peer)))
            }
        };
        cx.inbox.post(Message::Answered { token, result });
        false
    }
}

impl LinkReader for Reader {
    fn handle_event(&mut self, _: usize, event: PieceEvent) -> Result<(), LinkError> {
        match event {
            PieceEvent::Frame(Frame::Keepalive(_)) => {}
            PieceEvent::Filler if !self.sends => {}
            PieceEvent::Frame(Frame::Probed(probed)) if self.sends => self.result = Some(probed.bytes_per_s),
            PieceEvent::Frame(_)
            | PieceEvent::Item(..)
            | PieceEvent::Filler
            | PieceEvent::Recalled(_)
            | PieceEvent::Closed(_) => {
                return Err(LinkError::Violation("a frame does not belong to a probe"));
            }
        }
        Ok(())
    }

    fn handle_traffic(&mut self, _: usize, traffic: Traffic) {
        self.filler_bytes += traffic.data_received_bytes;
    }
}

const LANES: usize = 4;
/// The sender continues a little longer, because the receiver's clock starts later.
const OVERRUN: Duration = Duration::from_millis(500);
const PROBE_MS_MIN: u32 = 1000;
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The first third of a probe is not counted, because TCP is in slow start.
const WARM_UP_DIVISOR: u32 = 3;
