//! Measures the goodput to or from a member by sending filler for a few seconds. Both ends use this type.
use std::time::{Duration, Instant};

use dwcp_abi::ipc::swarm as ipc;
use dwcp_abi::wire::ErrorCode;
use dwcp_abi::wire::swarm::{Frame, Join, LinkKind, PROBE_MS_MAX, Probed};

use super::context::Context;
use super::inbox::Message;
use super::link::{BATCH_BYTES, Lane, Link};
use super::queries::Answer;
use super::stream::LinkError;

pub(super) struct Probe {
    pub(super) link: Link,
    /// The token of control's query, at the end that dialled.
    token: Option<u64>,
    sends: bool,
    duration: Duration,
    deadline: Instant,
    /// When the first filler was sent or received.
    started_at: Option<Instant>,
    /// The filler that has arrived since the warm-up.
    counted_bytes: u64,
    bytes_per_s: Option<u64>,
}

impl Probe {
    pub(super) fn dial(query: &ipc::Probe<'_>, cx: &mut Context) -> Self {
        let kind = if query.sends { LinkKind::ProbeSend } else { LinkKind::ProbeReceive };
        let mut link = Link::dial(query.peer.into(), kind, [0; 16], query.duration_ms, cx);
        link.want_lanes(LANES);
        Self { token: Some(query.token), ..Self::new(link, query.sends, query.duration_ms, cx.now) }
    }

    pub(super) fn accept(join: &Join, lane: Lane, now: Instant) -> Self {
        Self::new(
            Link::accept(join.link, lane, now),
            join.kind == LinkKind::ProbeReceive,
            join.duration_ms,
            now,
        )
    }

    fn new(link: Link, sends: bool, duration_ms: u32, now: Instant) -> Self {
        let duration = Duration::from_millis(duration_ms.clamp(PROBE_MS_MIN, PROBE_MS_MAX).into());
        let deadline = now + duration + SETUP_TIMEOUT;
        Self {
            link,
            token: None,
            sends,
            duration,
            deadline,
            started_at: None,
            counted_bytes: 0,
            bytes_per_s: None,
        }
    }

    /// Returns whether more frames may be waiting.
    pub(super) fn receive(&mut self, now: Instant) -> bool {
        self.link.receive(now, |_, frame| {
            match frame {
                Frame::Keepalive(_) => {}
                Frame::Data(filler) if !self.sends => {
                    if now >= *self.started_at.get_or_insert(now) + self.duration / WARM_UP_DIVISOR {
                        self.counted_bytes += filler.len() as u64;
                    }
                }
                Frame::Probed(probed) if self.sends => self.bytes_per_s = Some(probed.bytes_per_s),
                _ => return Err(LinkError::Violation("a frame does not belong to a probe")),
            }
            Ok(())
        })
    }

    /// Sends one batch of filler if a lane and the rate limits allow it.
    pub(super) fn send_batch(&mut self, cx: &mut Context) -> bool {
        let is_over = self.started_at.is_some_and(|at| cx.now > at + self.duration + OVERRUN);
        if !self.sends || is_over || !self.link.is_established() || !cx.limits.is_open(&self.link.peer) {
            return false;
        }
        let Some(lane) = self.link.lanes.iter_mut().find(|lane| lane.stream.is_drained()) else {
            return false;
        };
        self.started_at.get_or_insert(cx.now);
        if let Err(error) = lane.send_data(&[0; BATCH_BYTES]) {
            self.link.fail(error);
        }
        cx.limits.charge(&self.link.peer, BATCH_BYTES);
        true
    }

    /// Returns false once the probe has ended.
    pub(super) fn maintain(&mut self, cx: &mut Context) -> bool {
        cx.limits.keep(&self.link.peer, &cx.node, cx.now);
        if let Some(started_at) = self.started_at.filter(|at| !self.sends && cx.now >= *at + self.duration)
            && self.bytes_per_s.is_none()
        {
            let measured = cx.now - started_at - self.duration / WARM_UP_DIVISOR;
            let bytes_per_s = (self.counted_bytes as f64 / measured.as_secs_f64()) as u64;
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
                Err((ErrorCode::Timeout, format!("cannot probe `{}`: {error}", self.link.peer)))
            }
        };
        cx.inbox.post(Message::Answered { token, result });
        false
    }
}

const LANES: usize = 4;
/// The sender continues a little longer, because the receiver's clock starts later.
const OVERRUN: Duration = Duration::from_millis(500);
const PROBE_MS_MIN: u32 = 1000;
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The first third of a probe is not counted, because TCP is in slow start.
const WARM_UP_DIVISOR: u32 = 3;
