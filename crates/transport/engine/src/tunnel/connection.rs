//! The state of one tunnelled connection: its two directions and its pending control frames. The other tunnel modules
//! update it.
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use dwcp_abi::wire::{TUNNEL_INITIAL_WINDOW, TUNNEL_PAYLOAD_MAX};

use super::TunnelLane;
use super::reassembly::Reassembly;
use super::stripes::{FRAME_BYTES, StripedFrames};
use crate::io::Time;

/// A tunnelled connection.
#[derive(Debug)]
pub(super) struct Connection {
    /// The home lane, on which this side sends all frames of the connection that are not striped.
    pub(super) lane: Option<TunnelLane>,
    pub(super) opening: Opening,
    pub(super) pending: PendingControl,
    pub(super) out: Outgoing,
    pub(super) incoming: Incoming,
    pub(super) queued: Queued,
    pub(super) readable_notified: bool,
    pub(super) writable_notified: bool,
    /// The bytes that had been written and consumed at the last check for idleness.
    progress_checked: u64,
}

/// The progress of connection setup.
#[derive(Debug)]
pub(super) enum Opening {
    /// This side sent `Open`, and the peer has not replied.
    Requesting { target: Vec<u8>, since: Time },
    /// The peer sent `Open`, and the driver is connecting to the target.
    Connecting,
    /// The target is connected.
    Done,
}

/// Control frames that wait to be sent.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct PendingControl {
    pub(super) open: bool,
    pub(super) accept: bool,
    pub(super) ack: bool,
}

/// The queues that contain a connection.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Queued {
    pub(super) data: bool,
    pub(super) control: bool,
    pub(super) stripe: bool,
}

/// The sending direction. Offsets count from the first byte of the stream.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    /// Unacknowledged data, starting at `acked`.
    pub(super) buffer: VecDeque<u8>,
    pub(super) acked: u64,
    /// The next offset to send.
    pub(super) sent: u64,
    /// The highest offset ever sent.
    pub(super) sent_max: u64,
    pub(super) credit: u64,
    /// The final offset of the stream, once it is known.
    pub(super) end: Option<u64>,
    pub(super) end_sent: bool,
    pub(super) end_acked: bool,
    /// The credit at which the peer was last notified that this side is blocked.
    pub(super) blocked_sent_at: Option<u64>,
    /// The last offset at which all written data was acknowledged.
    pub(super) burst_start: u64,
    pub(super) striped: StripedFrames,
}

/// The receiving direction.
#[derive(Debug, Default)]
pub(super) struct Incoming {
    pub(super) buffer: Reassembly,
    /// Data has arrived on a stripe lane.
    pub(super) is_striped: bool,
    pub(super) window: u64,
    /// The window may grow again once the peer has sent up to this offset.
    pub(super) grown_until: u64,
    pub(super) acked_sent: u64,
    pub(super) credit_sent: u64,
    /// The offset of the FIN, which may overtake striped data.
    pub(super) final_offset: Option<u64>,
    /// The same offset, once all data before it has arrived.
    pub(super) end: Option<u64>,
    pub(super) end_taken: bool,
    pub(super) end_acked: bool,
}

impl Connection {
    pub(super) fn new(opening: Opening) -> Self {
        Self {
            lane: None,
            opening,
            pending: PendingControl::default(),
            out: Outgoing::default(),
            incoming: Incoming::new(),
            queued: Queued::default(),
            readable_notified: false,
            writable_notified: false,
            progress_checked: 0,
        }
    }

    /// Whether both directions have finished and both FINs are acknowledged.
    pub(super) fn is_finished(&self) -> bool {
        self.out.end_acked && self.incoming.end_taken && self.incoming.end_acked
    }

    /// Whether both sides have finished their streams, so that at most the acknowledgement of our FIN is missing.
    pub(super) fn is_closing(&self) -> bool {
        self.incoming.end.is_some() && self.out.end.is_some()
    }

    /// When this side requested the connection, if it is still waiting for the reply; otherwise 0.
    pub(super) fn requested_at(&self) -> Time {
        if let Opening::Requesting { since, .. } = self.opening { since } else { 0 }
    }

    /// Whether `Open` can be repeated safely. No data has been sent, so the target cannot receive anything twice.
    pub(super) fn may_reopen(&self) -> bool {
        matches!(self.opening, Opening::Requesting { .. }) && self.out.sent_max == 0 && !self.out.end_acked
    }

    /// Whether the peer's request is pending, and the peer has sent nothing that it could not safely resend.
    pub(super) fn is_unanswered(&self) -> bool {
        matches!(self.opening, Opening::Connecting)
            && self.incoming.buffer.highest() == 0
            && self.incoming.end.is_none()
    }

    pub(super) fn has_open_timed_out(&self, now: Time, answer_max: Time) -> bool {
        matches!(self.opening, Opening::Requesting { since, .. } if now.saturating_sub(since) > answer_max)
    }

    /// Whether the connection has data, a FIN or a blocked signal to send.
    pub(super) fn has_data(&self) -> bool {
        // The acceptor sends no data before it has accepted.
        !matches!(self.opening, Opening::Connecting)
            && (self.out.may_send() || self.out.must_signal_blocked())
    }

    /// Whether the connection belongs in the data queue of its home lane.
    pub(super) fn has_home_data(&self, stripes_are_exclusive: bool) -> bool {
        self.has_data() && !(stripes_are_exclusive && self.has_stripe_data())
    }

    /// Whether a stripe lane could send a frame of this connection.
    pub(super) fn has_stripe_data(&self) -> bool {
        self.out.striped.has_lost() || self.is_bulk() && self.out.sendable() >= FRAME_BYTES
    }

    /// Whether the application has written a lot without a pause. The peer must also have acknowledged data, so that
    /// striped frames cannot overtake `Open` or `Accept`.
    pub(super) fn is_bulk(&self) -> bool {
        let out = &self.out;
        matches!(self.opening, Opening::Done)
            && out.acked > 0
            && out.written() - out.burst_start >= BULK_BYTES
    }

    /// Frees unused buffer memory if nothing was written or consumed since the last call.
    pub(super) fn shrink_if_idle(&mut self) {
        let progress = self.out.written() + self.incoming.buffer.consumed();
        if core::mem::replace(&mut self.progress_checked, progress) == progress {
            self.out.buffer.shrink_to_fit();
            self.incoming.buffer.shrink();
        }
    }

    pub(super) fn has_control_frames(&self) -> bool {
        self.pending.open || self.pending.accept || self.pending.ack
    }
}

impl Outgoing {
    /// Free space in the send buffer. The buffer may exceed the credit by one frame, so that the sender notices that it
    /// is blocked.
    pub(super) fn free_space(&self, window_max: u64) -> usize {
        if self.end.is_some() {
            return 0;
        }
        let credit = self.credit.saturating_sub(self.acked).min(window_max);
        let within_credit = (credit as usize + TUNNEL_PAYLOAD_MAX).saturating_sub(self.buffer.len());
        within_credit.min(UNSENT_BYTES_MAX.saturating_sub(self.written() - self.sent) as usize)
    }

    /// The offset after the last written byte.
    pub(super) fn written(&self) -> u64 {
        self.acked + self.buffer.len() as u64
    }

    /// Bytes that may be sent now.
    pub(super) fn sendable(&self) -> u64 {
        self.written().min(self.credit).saturating_sub(self.sent)
    }

    pub(super) fn may_send(&self) -> bool {
        self.sendable() > 0 || self.may_end() || self.striped.has_lost()
    }

    /// Whether only the FIN remains to be sent.
    pub(super) fn may_end(&self) -> bool {
        self.end == Some(self.sent) && !self.end_sent
    }

    /// Whether the stream is blocked by flow control and the peer has not been notified.
    pub(super) fn must_signal_blocked(&self) -> bool {
        self.is_blocked() && self.blocked_sent_at != Some(self.credit)
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.sent == self.credit && self.written() > self.sent
    }

    /// Whether more than half of the window is in flight.
    pub(super) fn is_window_half_used(&self) -> bool {
        self.sent - self.acked > self.credit.saturating_sub(self.sent)
    }

    /// Restarts sending at the last acknowledged offset.
    pub(super) fn rewind(&mut self) {
        self.sent = self.acked;
        self.end_sent = self.end_acked;
        self.blocked_sent_at = None;
        self.striped = StripedFrames::default();
    }
}

impl Incoming {
    fn new() -> Self {
        Self { window: TUNNEL_INITIAL_WINDOW, credit_sent: TUNNEL_INITIAL_WINDOW, ..Self::default() }
    }

    /// The offset up to which the peer may send.
    pub(super) fn credit(&self) -> u64 {
        self.buffer.consumed() + self.window
    }

    /// Whether a window update is due, because the peer is blocked or soon will be.
    pub(super) fn needs_window_update(&self) -> bool {
        self.end.is_none() && self.credit() - self.credit_sent >= self.window / 4
    }

    /// Whether received data or a FIN is unacknowledged.
    pub(super) fn needs_ack(&self) -> bool {
        self.buffer.received() > self.acked_sent || (self.end.is_some() && !self.end_acked)
    }

    /// The offset to acknowledge. The FIN counts as one byte.
    pub(super) fn acknowledged(&self) -> u64 {
        self.buffer.received() + u64::from(self.end.is_some())
    }

    /// Whether the data has more gaps than striping can cause. Striped frames are full, so an honest peer causes at
    /// most one gap per frame.
    pub(super) fn is_fragmented(&self) -> bool {
        self.buffer.gaps() as u64 > GAPS_SPARE + 2 * self.window / FRAME_BYTES
    }
}

/// A connection counts as bulk after this many bytes without a pause. Smaller requests and responses stay on one lane.
const BULK_BYTES: u64 = 256 * 1024;
/// The most unsent data in a send buffer. Further data waits in the application's socket, so a large window costs
/// memory only while it is in flight.
pub(super) const UNSENT_BYTES_MAX: u64 = 1 << 20;
/// Allows for the gaps between small frames from home lanes that have failed.
const GAPS_SPARE: u64 = 16;
