//! Sets up a lane's RDMA queue pair after the handshake. Used by [`super::handshake`]; [`crate::network::rdma`] decides whether
//! RDMA is tried at all.
//!
//! The acceptor connects its queue pair before it answers, so nothing that the dialler writes arrives too early. If the
//! dialler then cannot connect there is no lane, because the acceptor no longer reads the socket.
//!
//! Every step runs in a [`Task`]. Creating a queue pair reads sysfs and pins memory, and on RoCE, connecting waits up to
//! a second for neighbour resolution.
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use dwcp_abi::wire::hello::HandshakeMessage;
use dwcp_abi::wire::rdma::{QueuePairInfo, RDMA_DECLINED_TEXT_MAX, RdmaDeclined};
use dwcp_sys::identity::Fingerprint;
use dwcp_sys::rdma::{Prepared, QueuePair, RdmaError};
use nix::sys::eventfd::EventFd;

use super::config::PeerEntry;
use super::task::Task;
use crate::network::peer::PeerName;
use crate::network::rdma::Rdma;

/// What one side needs to set up a queue pair.
#[derive(Debug, Clone)]
pub(super) struct RdmaSetup {
    rdma: Arc<Rdma>,
    /// Wakes the handshake loop when a task has finished.
    wake: Arc<EventFd>,
    /// Tasks hold a weak reference, which shows whether their handshake still exists.
    handshake: Arc<()>,
}

/// The message that one side sends about its queue pair.
#[derive(Debug)]
pub(super) enum PairMessage {
    Pair(QueuePairInfo),
    None(String),
}

/// The result of connecting a queue pair.
#[derive(Debug)]
pub(super) struct Connected {
    /// The acceptor's answer; the dialler sends none.
    pub(super) answer: Option<PairMessage>,
    /// `None` if the lane uses the TCP connection.
    pub(super) pair: Option<QueuePair>,
}

/// A queue pair that is being connected. An error means that there is no lane.
pub(super) type Connecting = Task<Result<Connected, RdmaError>>;

/// The dialler's queue pair while it is being created, with the message that announces or declines it.
pub(super) type Preparing = Task<(PairMessage, Option<Prepared>)>;

impl RdmaSetup {
    pub(super) fn new(rdma: &Arc<Rdma>, wake: &Arc<EventFd>) -> Self {
        Self { rdma: Arc::clone(rdma), wake: Arc::clone(wake), handshake: Arc::default() }
    }

    /// Whether this side tries RDMA with that peer.
    pub(super) fn offers(&self, peer: &PeerName) -> bool {
        self.rdma.offers(peer, Instant::now())
    }

    /// Creates the dialler's queue pair; `local` is this node's address of the TCP connection. If that fails, the lane
    /// uses TCP and the acceptor sends no answer.
    pub(super) fn offer(&self, local: IpAddr, peer: Option<Fingerprint>) -> io::Result<Preparing> {
        let rdma = Arc::clone(&self.rdma);
        let handshake = Arc::downgrade(&self.handshake);
        Task::start(THREAD_NAME, &self.wake, move || match rdma.prepare(local, None, peer, &handshake) {
            Ok(prepared) => (PairMessage::Pair(*prepared.end()), Some(prepared)),
            Err(error) => {
                tracing::warn!(%error, "cannot create a queue pair; the lane uses TCP");
                (PairMessage::None(error.to_string()), None)
            }
        })
    }

    /// Creates and connects the acceptor's queue pair. If that fails, the lane uses TCP, and the failure is recorded so
    /// that the peer's next lanes do not wait for the same timeout.
    pub(super) fn accept(
        &self,
        local: IpAddr,
        theirs: QueuePairInfo,
        peer: &PeerEntry,
    ) -> io::Result<Connecting> {
        let (rdma, name, fingerprint) = (Arc::clone(&self.rdma), peer.name.clone(), peer.fingerprint);
        let handshake = Arc::downgrade(&self.handshake);
        Task::start(THREAD_NAME, &self.wake, move || {
            let checked = theirs.check().map_err(|error| RdmaError::End(error.to_string()));
            let connected = checked.and_then(|()| {
                let prepared = rdma.prepare(local, Some(&theirs), Some(fingerprint), &handshake)?;
                let answer = Some(PairMessage::Pair(*prepared.end()));
                Ok(Connected { answer, pair: Some(prepared.connect(&theirs)?) })
            });
            Ok(connected.unwrap_or_else(|error| {
                let reason = error.to_string();
                rdma.record_failure(&name, &reason, Instant::now());
                Connected { answer: Some(PairMessage::None(reason)), pair: None }
            }))
        })
    }

    /// Connects the dialler's queue pair to the one in the acceptor's answer.
    pub(super) fn connect(&self, ours: Prepared, theirs: QueuePairInfo) -> io::Result<Connecting> {
        let connect = move || Ok(Connected { answer: None, pair: Some(ours.connect(&theirs)?) });
        Task::start(THREAD_NAME, &self.wake, connect)
    }
}

impl PairMessage {
    /// The wire message.
    pub(super) fn to_wire(&self) -> HandshakeMessage<'_> {
        match self {
            Self::Pair(end) => HandshakeMessage::Pair(*end),
            Self::None(text) => {
                let end = text.floor_char_boundary(RDMA_DECLINED_TEXT_MAX);
                HandshakeMessage::RdmaDeclined(RdmaDeclined { text: &text.as_bytes()[..end] })
            }
        }
    }
}

/// Logs why the peer has no queue pair.
pub(super) fn log_unpaired(unpaired: &RdmaDeclined<'_>) {
    let why = String::from_utf8_lossy(unpaired.text);
    tracing::info!(%why, "the peer has no queue pair; the lane uses TCP");
}

const THREAD_NAME: &str = "dwcp-rdma";
