//! A tunnel lane's socket, keys and buffers. It converts between bytes and frames without interpreting them. Used by
//! [`super::peer`].
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use dwcp_abi::bpf::TUNNEL_DSCP;
use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::{TUNNEL_HEADER_BYTES, TUNNEL_PAYLOAD_MAX, TunnelFrame};
use dwcp_engine::Violation;
use dwcp_sys::socket::{set_unsent_low_water, set_user_timeout};
use nix::sys::socket::{setsockopt, sockopt};

use super::compression::DecompressError;
use super::pacing::PacingState;
use crate::connector::{Incarnation, LaneReady, Purpose, socket::set_dscp};
use crate::network::paths::PathLease;
use crate::pacing::PacingDecision;
use crate::tls_record::{BODY_MAX, HEADER_LENGTH, Opened, Opener, RecordError, Sealer, sealed_length};

/// A lane.
pub(super) struct Lane {
    stream: TcpStream,
    pub(super) number: u64,
    pub(super) is_stripe: bool,
    keys: Option<Keys>,
    inbound: Buffer,
    plain: Buffer,
    /// Frames batched for sealing, and the bytes to write to the socket.
    gathered: Vec<u8>,
    outbound: Vec<u8>,
    outbound_at: usize,
    /// Counts down the sends since the socket was last full. While it is non-zero, the network counts as the
    /// bottleneck.
    backpressure: u16,
    pub(super) readable: bool,
    pub(super) writable: bool,
    /// Whether the peer has sent a frame on this lane.
    pub(super) has_received: bool,
    pub(super) paced: PacingState,
    /// When `close_notify` was queued. From then on the lane only receives, until the peer closes it.
    retired: Option<Instant>,
    /// Shows the connector that this incarnation of the peer still has a lane.
    _incarnation: Incarnation,
    pub(super) lease: PathLease,
    /// A better path works again.
    pub(super) is_replaced: bool,
    /// When it last received something other than a ping or a pong.
    pub(super) data_received_at: Option<Instant>,
}

struct Keys {
    sealer: Sealer,
    opener: Opener,
}

/// Why a lane closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum LaneError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the peer closed it")]
    Closed,
    #[error("{0}")]
    Record(#[from] RecordError),
    #[error("{0}")]
    Frame(#[from] CodecError),
    #[error("{0}")]
    Violation(#[from] Violation),
    #[error("{0}")]
    Decompress(#[from] DecompressError),
    #[error("its TLS key is retired")]
    Retired,
}

/// Whether a bounded batch completed all pending work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Done,
    More,
}

impl Lane {
    /// Takes over an established lane from the connector.
    pub(super) fn new(ready: LaneReady, lease: PathLease) -> Result<Self, LaneError> {
        let stream = TcpStream::from(ready.fd);
        stream.set_nonblocking(true)?;
        let is_stripe = ready.purpose == Purpose::Stripes;
        prioritise(&stream, if is_stripe { STRIPE_PRIORITY } else { PRIORITY });
        let keys = match &ready.secrets {
            None => None,
            Some(secrets) => {
                Some(Keys { sealer: Sealer::new(&secrets.send)?, opener: Opener::new(&secrets.receive)? })
            }
        };
        Ok(Self {
            stream,
            number: 0,
            is_stripe,
            keys,
            inbound: Buffer::new(INBOUND_BYTES),
            plain: Buffer::new(PLAIN_BYTES),
            gathered: Vec::with_capacity(GATHER_BYTES),
            outbound: Vec::new(),
            outbound_at: 0,
            backpressure: 0,
            readable: false,
            writable: true,
            has_received: false,
            paced: PacingState::new(Instant::now()),
            retired: None,
            _incarnation: ready.incarnation,
            lease,
            is_replaced: false,
            data_received_at: None,
        })
    }

    pub(super) const fn is_encrypted(&self) -> bool {
        self.keys.is_some()
    }

    pub(super) fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Applies the congestion control that the rate controller has chosen. `number` differs between a peer's lanes.
    pub(super) fn select_congestion(&mut self, decision: &PacingDecision, number: u32, now: Instant) {
        let is_sending = self.paced.reported.is_some_and(|stats| stats.unsent_bytes > 0);
        let is_steered = is_sending && decision.bottleneck_bytes_per_s.is_some();
        self.paced.congestion.select(&self.stream, decision.congestion, is_steered.then_some(number), now);
    }

    /// Whether the peer has failed to close a retired lane in time.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.retired.is_some_and(|since| now.saturating_duration_since(since) > USER_TIMEOUT)
    }

    /// Whether an error is the expected end of a lane that one side has retired.
    pub(super) fn ends_cleanly(&self, error: &LaneError) -> bool {
        let is_closed = matches!(error, LaneError::Closed | LaneError::Io(_));
        matches!(error, LaneError::Retired) || is_closed && self.retired.is_some()
    }

    /// Reads a bounded amount and passes each complete frame to `take`.
    pub(super) fn receive(
        &mut self,
        mut take: impl FnMut(&TunnelFrame<'_>) -> Result<(), LaneError>,
    ) -> Result<Progress, LaneError> {
        for _ in 0..READS_PER_ITERATION {
            if !self.readable {
                return Ok(Progress::Done);
            }
            match self.stream.read(self.inbound.spare()) {
                Ok(0) => return Err(LaneError::Closed),
                Ok(count) => self.inbound.added(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.readable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
            match &mut self.keys {
                Some(keys) => {
                    while open_record(&mut keys.opener, &mut self.inbound, &mut self.plain)? {
                        take_frames(&mut self.plain, &mut take)?;
                    }
                }
                None => take_frames(&mut self.inbound, &mut take)?,
            }
            self.inbound.compact();
        }
        Ok(Progress::More)
    }

    /// Sends a bounded number of frames from `next`, until the socket is full. `next` writes one frame and returns its
    /// length; its second argument is true under backpressure.
    pub(super) fn send(
        &mut self,
        mut next: impl FnMut(&mut [u8], bool) -> Option<usize>,
    ) -> Result<Progress, LaneError> {
        // Stripe lanes take turns, so that data which arrives slowly is spread over all of them.
        let (sends, backpressure) = if self.is_stripe {
            (1, STRIPE_BACKPRESSURE_SENDS)
        } else {
            (SENDS_PER_ITERATION, BACKPRESSURE_SENDS)
        };
        for _ in 0..sends {
            if !self.writable {
                return Ok(Progress::Done);
            }
            if self.outbound_at == self.outbound.len() && !self.gather(&mut next)? {
                return Ok(Progress::Done);
            }
            match self.stream.write(&self.outbound[self.outbound_at..]) {
                Ok(count) => self.outbound_at += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    (self.writable, self.backpressure) = (false, backpressure);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Progress::More)
    }

    /// Fills the outbound buffer; false if there is nothing to send. The last record of a key is `close_notify`.
    fn gather(&mut self, next: &mut impl FnMut(&mut [u8], bool) -> Option<usize>) -> Result<bool, LaneError> {
        if self.retired.is_some() {
            return Ok(false);
        }
        // A lane that moves to a better path is replaced in the same way as one whose key is used up.
        if let Some(keys) = &mut self.keys
            && (self.is_replaced || keys.sealer.needs_retirement() || keys.opener.needs_retirement())
        {
            (self.outbound_at, self.outbound) = (0, keys.sealer.seal_close_notify()?.to_vec());
            self.retired = Some(Instant::now());
            return Ok(true);
        }
        self.gathered.clear();
        self.backpressure = self.backpressure.saturating_sub(1);
        while self.gathered.len() + FRAME_BYTES_MAX <= GATHER_BYTES {
            let at = self.gathered.len();
            self.gathered.resize(at + FRAME_BYTES_MAX, 0);
            let length = next(&mut self.gathered[at..], self.backpressure > 0);
            self.gathered.truncate(at + length.unwrap_or(0));
            if length.is_none() {
                break;
            }
        }
        (self.outbound_at, self.outbound) = (0, std::mem::take(&mut self.outbound));
        self.outbound.clear();
        match &mut self.keys {
            _ if self.gathered.is_empty() => {}
            Some(keys) => {
                self.outbound.resize(sealed_length(self.gathered.len()), 0);
                keys.sealer.seal(&self.gathered, &mut self.outbound)?;
            }
            None => std::mem::swap(&mut self.outbound, &mut self.gathered),
        }
        Ok(!self.outbound.is_empty())
    }
}

/// Decrypts one record. Returns false if no complete record is buffered.
fn open_record(opener: &mut Opener, inbound: &mut Buffer, plain: &mut Buffer) -> Result<bool, LaneError> {
    let Some(header) = inbound.bytes().first_chunk::<HEADER_LENGTH>() else { return Ok(false) };
    let length = Opener::record_length(header)?;
    if inbound.bytes().len() < length {
        return Ok(false);
    }
    plain.compact();
    let opened = opener.open(&mut inbound.bytes_mut()[..length], plain.spare())?;
    inbound.consume(length);
    match opened {
        Opened::Data(count) => plain.added(count),
        Opened::CloseNotify => return Err(LaneError::Retired),
    }
    Ok(true)
}

fn take_frames(
    bytes: &mut Buffer,
    take: &mut impl FnMut(&TunnelFrame<'_>) -> Result<(), LaneError>,
) -> Result<(), LaneError> {
    while let Some(frame) = TunnelFrame::decode_front(bytes.bytes())? {
        take(&frame)?;
        let length = frame.length();
        bytes.consume(length);
    }
    Ok(())
}

/// Keeps the socket's queue short, and gives it priority over bulk traffic on this host and on networks that honour
/// DSCP.
fn prioritise(stream: &TcpStream, priority: i32) {
    let results = [
        ("IP_TOS", set_dscp(stream, TUNNEL_DSCP)),
        ("SO_PRIORITY", setsockopt(stream, sockopt::Priority, &priority).map_err(io::Error::from)),
        ("TCP_NOTSENT_LOWAT", set_unsent_low_water(stream, UNSENT_BYTES)),
        ("TCP_USER_TIMEOUT", set_user_timeout(stream, USER_TIMEOUT)),
    ];
    // A missing option affects performance and not correctness.
    for (option, result) in results {
        if let Err(error) = result {
            tracing::debug!(option, %error, "socket option refused");
        }
    }
}

/// A byte buffer that is consumed from the front.
struct Buffer {
    bytes: Box<[u8]>,
    start: usize,
    end: usize,
}

impl Buffer {
    fn new(length: usize) -> Self {
        Self { bytes: vec![0; length].into(), start: 0, end: 0 }
    }

    fn bytes(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..self.end]
    }

    fn spare(&mut self) -> &mut [u8] {
        &mut self.bytes[self.end..]
    }

    fn added(&mut self, count: usize) {
        self.end += count;
    }

    fn consume(&mut self, count: usize) {
        self.start += count;
    }

    /// Moves the unconsumed bytes, which are less than one record or frame, to the front.
    fn compact(&mut self) {
        self.bytes.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
    }
}

const FRAME_BYTES_MAX: usize = TUNNEL_HEADER_BYTES + TUNNEL_PAYLOAD_MAX;
/// Frames that are sealed together.
const GATHER_BYTES: usize = 4 * FRAME_BYTES_MAX;
const INBOUND_BYTES: usize = 128 * 1024;
/// Holds a partial frame and a whole record.
const PLAIN_BYTES: usize = FRAME_BYTES_MAX + BODY_MAX;
const READS_PER_ITERATION: usize = 8;
const SENDS_PER_ITERATION: usize = 8;
/// The number of sends for which the network still counts as the bottleneck after the socket was full. They amount to a
/// few megabytes, because the socket also drains if a flow-control window is exhausted, which does not mean that the
/// network is faster.
const BACKPRESSURE_SENDS: u16 = 64;
/// The same for a stripe lane. It is small, so that compression stops as soon as it cannot keep up with a fast path.
const STRIPE_BACKPRESSURE_SENDS: u16 = 3;
/// Urgent frames cannot overtake data that is already queued in the kernel.
const UNSENT_BYTES: u32 = 64 * 1024;
/// `TC_PRIO_INTERACTIVE`: the first band of pfifo_fast (tc-prio(8)).
const PRIORITY: i32 = 6;
/// `TC_PRIO_BESTEFFORT`, as for the lanes of jobs.
const STRIPE_PRIORITY: i32 = 0;
/// The connection is dead if sent data stays unacknowledged for this long (RFC 5482).
const USER_TIMEOUT: Duration = Duration::from_secs(15);
