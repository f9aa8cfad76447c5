//! The state of a connection whose handshake is incomplete. [`super::event_loop`] drives it.
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use dwcp_abi::wire::signalling::BIND_BYTES;
use dwcp_engine::PathId;
use nix::poll::PollFlags;

use super::Direction;
use super::dial::Dial;
use super::handshake::{Handshake, Progress};
use super::linger::Linger;

/// A connecting socket and its remote address.
pub(super) type Connecting = (SocketAddr, TcpStream);

/// A connection whose handshake is incomplete.
pub(super) struct Attempt {
    pub(super) stream: TcpStream,
    pub(super) remote: SocketAddr,
    pub(super) started: Instant,
    pub(super) deadline: Instant,
    pub(super) origin: Origin,
    pub(super) phase: Phase,
}

pub(super) enum Origin {
    Dialled(Box<Dial>),
    Accepted,
    /// The failure has already been reported.
    Failed(Direction),
}

pub(super) enum Phase {
    /// At `until`, the next address is tried in parallel with those still pending.
    Connecting {
        until: Instant,
        others: Vec<Connecting>,
    },
    Handshake {
        handshake: Box<Handshake>,
        wanted: Progress,
        /// When to report that the peer has not responded; `None` if that was already reported or is not needed.
        silent: Option<Instant>,
    },
    /// An accepted connection has started with a bind or the pairing preface instead of TLS.
    Binding {
        bytes: [u8; BIND_BYTES],
        length: usize,
    },
    Linger(Linger),
}

impl Attempt {
    pub(super) fn direction(&self) -> Direction {
        self.origin.direction()
    }

    /// The time of the next timeout.
    pub(super) fn due(&self) -> Instant {
        let of_phase = match self.phase {
            Phase::Connecting { until, .. } => Some(until),
            Phase::Handshake { silent, .. } => silent,
            Phase::Binding { .. } | Phase::Linger(_) => None,
        };
        of_phase.map_or(self.deadline, |due| due.min(self.deadline))
    }

    pub(super) fn dial(&self) -> Option<&Dial> {
        match &self.origin {
            Origin::Dialled(dial) => Some(dial),
            Origin::Accepted | Origin::Failed(_) => None,
        }
    }

    /// Suppresses the no-response report, because another connection on this path has made it.
    pub(super) fn cancel_silence_report(&mut self, of: PathId) {
        if let (Origin::Dialled(dial), Phase::Handshake { silent, .. }) = (&self.origin, &mut self.phase)
            && dial.path_id() == Some(of)
        {
            *silent = None;
        }
    }

    /// The sockets. There can be several while connecting.
    pub(super) fn streams(&self) -> impl Iterator<Item = &TcpStream> {
        self.others().iter().map(|(_, stream)| stream).chain([&self.stream])
    }

    /// Whether it waits for another thread instead of its socket.
    pub(super) fn awaits_task(&self) -> bool {
        matches!(self.phase, Phase::Handshake { wanted: Progress::Task, .. })
    }

    /// The remote addresses of the sockets.
    pub(super) fn remotes(&self) -> Vec<String> {
        let remotes = self.others().iter().map(|(remote, _)| remote).chain([&self.remote]);
        remotes.map(ToString::to_string).collect()
    }

    fn others(&self) -> &[Connecting] {
        match &self.phase {
            Phase::Connecting { others, .. } => others,
            Phase::Handshake { .. } | Phase::Binding { .. } | Phase::Linger(_) => &[],
        }
    }

    pub(super) fn interest(&self) -> PollFlags {
        match &self.phase {
            Phase::Connecting { .. } | Phase::Handshake { wanted: Progress::Writable, .. } => {
                PollFlags::POLLOUT
            }
            Phase::Handshake { wanted: Progress::Readable | Progress::Complete, .. }
            | Phase::Binding { .. }
            | Phase::Linger(_) => PollFlags::POLLIN,
            Phase::Handshake { wanted: Progress::Task, .. } => PollFlags::empty(),
        }
    }
}

impl Origin {
    pub(super) fn direction(&self) -> Direction {
        match self {
            Self::Dialled(_) => Direction::Dialled,
            Self::Accepted => Direction::Accepted,
            Self::Failed(direction) => *direction,
        }
    }
}
