//! The TLS and DWCP handshakes of one connection, for either role. [`super::event_loop`] drives it when the socket is
//! ready. It never blocks and has no timers.
//!
//! ```text
//! dialler                                  acceptor
//!   ── ClientHello ───────────────────────►
//!   ◄──────── ServerHello … Finished ──────
//!   ── Certificate … Finished, Hello ─────►   both in one flight
//!   ◄──────────────── Welcome or Refuse ───
//!   ══ first frame ═══════════════════════►   only now may the acceptor send again
//! ```
//!
//! **The handshake never reads ahead.** The socket is passed to a worker, which must receive the first byte after the
//! handshake. Therefore the dialler sends nothing between `Hello` and `Welcome`, and the acceptor sends nothing after
//! `Welcome` until it has received a frame. Each side reads one record at a time ([`super::record_reader`]), and a
//! handshake message never shares its record. The traffic secrets are then extracted from rustls with their current
//! sequence numbers.
//!
//! If both sides have RDMA, they exchange queue pairs after `Welcome`, the dialler first. The lane then uses the queue
//! pair and the socket stays idle ([`super::rdma_setup`]).
use std::io::{self, Write as _};
use std::net::{IpAddr, TcpStream};
use std::sync::Arc;
use std::time::Instant;

use dwcp_abi::wire::PathLabel;
use dwcp_abi::wire::hello::{
    FEATURE_RDMA, HANDSHAKE_MESSAGE_MAX, HandshakeMessage, Hello, OLDEST_PEER, REFUSE_CLONE,
    REFUSE_STALE_INCARNATION, REFUSE_VERSION, Refuse, VersionRange, Welcome, speaks_protocol,
};
use dwcp_sys::rdma::{Prepared, QueuePair};
use dwcp_uplinks::Endpoints;
use rustls::Connection;

use super::Purpose;
use super::config::{Payload, PeerConfig, PeerEntry};
use super::error::HandshakeError;
use super::incarnation::{Incarnations, Process, StaleIncarnation};
use super::rdma_setup::{Connected, Connecting, Preparing, RdmaSetup, log_unpaired};
use super::record_reader::{RecordReadError, RecordReader, Step};
use super::tls::{ALPN, Tls};
use super::verify::{Verifier, presented};
use crate::identity::Fingerprint;
use crate::tls_record::LaneSecrets;

/// The current state that decides which peers are admitted. A peer removed during its handshake gets no `Welcome`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Admission<'a> {
    pub(super) peer_config: &'a PeerConfig,
    pub(super) incarnations: &'a Incarnations,
    /// The start of the connection and the current time.
    pub(super) times: (Instant, Instant),
}

/// The parameters that this node offers.
#[derive(Debug, Clone, Copy)]
pub(super) struct LocalParams {
    pub(super) versions: VersionRange,
    pub(super) features: u64,
    pub(super) instance: u64,
    pub(super) chunk_length_max: u32,
    pub(super) payload: Payload,
    /// The dialler's label of the lane's path.
    pub(super) label: Option<PathLabel>,
}

/// The negotiated parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Negotiated {
    pub(super) version: u16,
    pub(super) features: u64,
    pub(super) instance: u64,
    pub(super) token: u64,
    pub(super) payload: LanePayload,
    /// The label that the peer has sent.
    pub(super) label: Option<PathLabel>,
    pub(super) chunk_length_max: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LanePayload {
    Encrypted,
    Plaintext,
}

/// The result of a successful handshake.
#[derive(Debug)]
pub(super) struct Established {
    pub(super) endpoints: Option<Endpoints>,
    pub(super) fingerprint: Fingerprint,
    pub(super) agreement: Negotiated,
    /// `None` if the lane continues in plaintext.
    pub(super) secrets: Option<LaneSecrets>,
    /// `None` if the lane uses TCP.
    pub(super) pair: Option<QueuePair>,
}

/// What the handshake waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Readable,
    Writable,
    /// Another thread is connecting the queue pair, and wakes the loop when it has finished.
    Task,
    Complete,
}

/// One handshake.
#[derive(Debug)]
pub(super) struct Handshake {
    connection: Connection,
    verifier: Arc<Verifier>,
    incoming: RecordReader,
    received: Vec<u8>,
    params: LocalParams,
    pairing: RdmaSetup,
    /// This node's address of the connection.
    local: IpAddr,
    endpoints: Option<Endpoints>,
    pair: Option<QueuePair>,
    state: State,
}

#[derive(Debug)]
enum State {
    /// The dialler, until its `Hello` is written.
    Dialling { token: u64, purpose: Purpose },
    /// The dialler, waiting for `Welcome` or `Refuse`.
    AwaitingWelcome { token: u64, purpose: Purpose },
    /// The acceptor, waiting for `Hello`.
    Accepting,
    /// The acceptor, waiting for the dialler's queue pair.
    AwaitingPair(Negotiated),
    /// The dialler, while its queue pair is being created.
    Preparing(Negotiated, Preparing),
    /// The dialler, waiting for the acceptor's queue pair.
    Paired(Negotiated, Prepared),
    /// Either side, while its queue pair is being connected.
    Connecting(Negotiated, Connecting),
    /// Negotiation is complete; buffered output must still be flushed.
    Agreed(Negotiated),
    /// The refusal must still be flushed.
    Refusing(Option<HandshakeError>),
}

impl Admission<'_> {
    /// Rejects a stale incarnation of a peer.
    fn check_incarnation(
        &self,
        identity: Option<Fingerprint>,
        instance: u64,
    ) -> Result<(), StaleIncarnation> {
        let Some(peer) = identity.and_then(|identity| self.peer_config.by_fingerprint(&identity)) else {
            return Ok(());
        };
        let process = Process { identity: peer.fingerprint, instance };
        let (began, now) = self.times;
        self.incarnations.check(&peer.name, process, began, now)
    }
}

impl Handshake {
    /// Starts the dialler's side on a connected socket.
    pub(super) fn dial(
        tls: &Tls,
        expected: Fingerprint,
        stream: &TcpStream,
        params: LocalParams,
        request: (u64, Purpose),
        pairing: RdmaSetup,
    ) -> Result<Self, HandshakeError> {
        let (token, purpose) = request;
        let (connection, verifier) = tls.dial(expected, stream.peer_addr()?.ip())?;
        Self::new(connection.into(), verifier, params, pairing, stream, State::Dialling { token, purpose })
    }

    /// Starts the acceptor's side.
    pub(super) fn accept(
        tls: &Tls,
        stream: &TcpStream,
        peer_config: Arc<PeerConfig>,
        params: LocalParams,
        pairing: RdmaSetup,
    ) -> Result<Self, HandshakeError> {
        let (connection, verifier) = tls.accept(peer_config)?;
        Self::new(connection.into(), verifier, params, pairing, stream, State::Accepting)
    }

    fn new(
        connection: Connection,
        verifier: Arc<Verifier>,
        params: LocalParams,
        pairing: RdmaSetup,
        stream: &TcpStream,
        state: State,
    ) -> Result<Self, HandshakeError> {
        let local = stream.local_addr()?.ip().to_canonical();
        let (incoming, received) = (RecordReader::default(), Vec::new());
        let endpoints = Endpoints::of(stream);
        Ok(Self {
            connection,
            verifier,
            incoming,
            received,
            params,
            pairing,
            local,
            endpoints,
            pair: None,
            state,
        })
    }

    /// Advances until the handshake is complete or would block.
    pub(super) fn advance(
        &mut self,
        stream: &mut TcpStream,
        known: Admission<'_>,
    ) -> Result<Progress, HandshakeError> {
        loop {
            self.send_hello()?;
            self.poll_offer()?;
            self.poll_queue_pair()?;
            if !self.flush(stream)? {
                return Ok(Progress::Writable);
            }
            match &mut self.state {
                State::Agreed(_) => return Ok(Progress::Complete),
                State::Preparing(..) | State::Connecting(..) => return Ok(Progress::Task),
                State::Refusing(why) => {
                    return Err(why.take().unwrap_or(HandshakeError::Protocol("refused")));
                }
                State::Dialling { .. }
                | State::AwaitingWelcome { .. }
                | State::Accepting
                | State::AwaitingPair(_)
                | State::Paired(..) => {}
            }
            match self.incoming.read(stream)? {
                Step::Waiting => return Ok(Progress::Readable),
                Step::Record(record) => feed(&mut self.connection, record).map_err(|error| {
                    // The verifier's result is more specific than the TLS error.
                    identify(error, &self.verifier)
                })?,
            }
            self.read_plaintext(known)?;
        }
    }

    /// Sends a pending TLS alert, if that does not block.
    pub(super) fn send_alert(&mut self, stream: &mut TcpStream) {
        // The connection has failed already: an alert that cannot be sent changes nothing.
        let _ = self.flush(stream);
    }

    /// Whether the remote side has sent anything.
    pub(super) fn is_answered(&self) -> bool {
        self.incoming.has_begun()
    }

    /// Whether the handshake has established a signalling connection instead of a lane.
    pub(super) fn is_signalling(&self) -> bool {
        matches!(self.state, State::Agreed(agreement) if Purpose::of(agreement.features) == Purpose::Signalling)
    }

    /// The authenticated node, its label, and the TLS session, which a signalling connection continues to use.
    pub(super) fn into_session(self) -> Option<(Fingerprint, Option<PathLabel>, Connection)> {
        let State::Agreed(agreement) = self.state else { return None };
        Some((presented(&self.verifier)?, agreement.label, self.connection))
    }

    /// Extracts the secrets. Call it only after [`Progress::Complete`].
    pub(super) fn finish(mut self) -> Result<Established, HandshakeError> {
        let State::Agreed(agreement) = self.state else {
            return Err(HandshakeError::Protocol("incomplete"));
        };
        let fingerprint =
            presented(&self.verifier).ok_or(HandshakeError::Protocol("the peer is not authenticated"))?;
        if self.connection.process_new_packets()?.plaintext_bytes_to_read() != 0 {
            return Err(HandshakeError::Protocol("trailing bytes after the message"));
        }
        let secrets = match agreement.payload {
            LanePayload::Plaintext => None,
            LanePayload::Encrypted => {
                Some(LaneSecrets::from_extracted(self.connection.dangerous_extract_secrets()?)?)
            }
        };
        Ok(Established { endpoints: self.endpoints, fingerprint, agreement, secrets, pair: self.pair })
    }

    /// Sends the dialler's `Hello` once the TLS handshake is complete.
    fn send_hello(&mut self) -> Result<(), HandshakeError> {
        let State::Dialling { token, purpose } = self.state else { return Ok(()) };
        if self.connection.is_handshaking() {
            return Ok(());
        }
        self.check_alpn()?;
        let hello = Hello {
            versions: self.params.versions,
            features: self.params.features,
            instance: self.params.instance,
            token,
            plaintext: self.params.payload == Payload::PlaintextIfBoth,
            chunk_length_max: self.params.chunk_length_max,
            path: self.params.label,
        };
        self.send(&HandshakeMessage::Hello(hello))?;
        self.state = State::AwaitingWelcome { token, purpose };
        Ok(())
    }

    /// Sends the dialler's queue pair once it has been created, or the reason why there is none.
    fn poll_offer(&mut self) -> Result<(), HandshakeError> {
        let State::Preparing(agreement, task) = &self.state else { return Ok(()) };
        let Some((message, prepared)) = task.poll()? else { return Ok(()) };
        self.state = match prepared {
            Some(prepared) => State::Paired(*agreement, prepared),
            None => State::Agreed(*agreement),
        };
        self.send(&message.to_wire())
    }

    /// Takes the queue pair once it is connected, and sends the acceptor's answer.
    fn poll_queue_pair(&mut self) -> Result<(), HandshakeError> {
        let State::Connecting(agreement, task) = &self.state else { return Ok(()) };
        let Some(Connected { answer, pair }) = task.poll()?.transpose()? else { return Ok(()) };
        (self.state, self.pair) = (State::Agreed(*agreement), pair);
        answer.map_or(Ok(()), |answer| self.send(&answer.to_wire()))
    }

    fn check_alpn(&self) -> Result<(), HandshakeError> {
        if self.connection.alpn_protocol() == Some(ALPN) { Ok(()) } else { Err(HandshakeError::Alpn) }
    }

    fn send(&mut self, greeting: &HandshakeMessage<'_>) -> Result<(), HandshakeError> {
        let mut bytes = [0; HANDSHAKE_MESSAGE_MAX];
        let length = greeting.encode_framed(&mut bytes)?;
        Ok(self.connection.writer().write_all(&bytes[..length])?)
    }

    /// Returns true if all output was written.
    fn flush(&mut self, stream: &mut TcpStream) -> Result<bool, HandshakeError> {
        while self.connection.wants_write() {
            match self.connection.write_tls(stream) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    /// Reads decrypted data, which may hold at most one message and no trailing bytes.
    fn read_plaintext(&mut self, known: Admission<'_>) -> Result<(), HandshakeError> {
        let had = self.received.len();
        self.received.resize(had + HANDSHAKE_MESSAGE_MAX, 0);
        let read = io::Read::read(&mut self.connection.reader(), &mut self.received[had..]);
        self.received.truncate(had + *read.as_ref().unwrap_or(&0));
        match read {
            Ok(0) => return Err(RecordReadError::Closed.into()),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error.into()),
        }
        let received = std::mem::take(&mut self.received);
        let Some((greeting, taken)) = HandshakeMessage::decode_framed(&received)? else {
            self.received = received;
            return Ok(());
        };
        if taken != received.len() {
            return Err(HandshakeError::Protocol("trailing bytes after the message"));
        }
        self.handle_message(greeting, known)
    }

    fn handle_message(
        &mut self,
        greeting: HandshakeMessage<'_>,
        known: Admission<'_>,
    ) -> Result<(), HandshakeError> {
        match (&self.state, greeting) {
            (State::Accepting, HandshakeMessage::Hello(hello)) => self.handle_hello(hello, known),
            (State::AwaitingWelcome { token, purpose }, HandshakeMessage::Welcome(welcome)) => {
                if !speaks_protocol(welcome.features) {
                    return Err(HandshakeError::Outdated(self.peer(known.peer_config)?.name.clone()));
                }
                let agreement = self.accept_welcome(welcome, *token, *purpose)?;
                known.check_incarnation(presented(&self.verifier), agreement.instance)?;
                self.agree_as_dialler(agreement)
            }
            (State::AwaitingPair(agreement), HandshakeMessage::Pair(theirs)) => {
                let task = self.pairing.accept(self.local, theirs, self.peer(known.peer_config)?)?;
                self.state = State::Connecting(*agreement, task);
                Ok(())
            }
            (&State::Paired(agreement, _), HandshakeMessage::Pair(theirs)) => {
                if let State::Paired(_, ours) = std::mem::replace(&mut self.state, State::Refusing(None)) {
                    self.state = State::Connecting(agreement, self.pairing.connect(ours, theirs)?);
                }
                Ok(())
            }
            (
                State::AwaitingPair(agreement) | State::Paired(agreement, _),
                HandshakeMessage::RdmaDeclined(unpaired),
            ) => {
                log_unpaired(&unpaired);
                self.state = State::Agreed(*agreement);
                Ok(())
            }
            (State::AwaitingWelcome { .. }, HandshakeMessage::Refuse(refuse)) => {
                Err(HandshakeError::Refused {
                    code: refuse.code,
                    text: String::from_utf8_lossy(refuse.text).into_owned(),
                })
            }
            (
                State::Dialling { .. }
                | State::AwaitingWelcome { .. }
                | State::Accepting
                | State::AwaitingPair(_)
                | State::Paired(..)
                | State::Preparing(..)
                | State::Connecting(..)
                | State::Agreed(_)
                | State::Refusing(_),
                _,
            ) => Err(HandshakeError::Protocol("unexpected message")),
        }
    }

    /// The authenticated peer. It may have been removed from the configuration since the TLS handshake.
    fn peer<'a>(&self, peer_config: &'a PeerConfig) -> Result<&'a PeerEntry, HandshakeError> {
        let presented =
            presented(&self.verifier).ok_or(HandshakeError::Protocol("the peer is not authenticated"))?;
        peer_config.by_fingerprint(&presented).ok_or(HandshakeError::Identity { presented })
    }

    /// Sends the acceptor's `Welcome` or `Refuse`.
    fn handle_hello(&mut self, hello: Hello, known: Admission<'_>) -> Result<(), HandshakeError> {
        self.check_alpn()?;
        let peer = self.peer(known.peer_config)?;
        if Purpose::of(hello.features).is_for_workers() && self.pairing.offers(&peer.name) {
            self.params.features |= FEATURE_RDMA;
        }
        let (ours, theirs) = (self.params.versions, hello.versions);
        let Some(version) = ours.common(theirs) else {
            let text = format!(
                "this node speaks versions {ours}, the dialler {theirs}: update the older of the two"
            );
            return self.refuse(REFUSE_VERSION, &text, HandshakeError::Version { ours, theirs });
        };
        if !speaks_protocol(hello.features) {
            let name = &peer.name;
            let text =
                format!("it needs DWCP {OLDEST_PEER} or later at both ends: upgrade this node, `{name}`");
            return self.refuse(REFUSE_VERSION, &text, HandshakeError::Outdated(name.clone()));
        }
        if let Err(stale) = known.check_incarnation(Some(peer.fingerprint), hello.instance) {
            let text = format!("another process uses this node's identity, from {}", stale.other);
            let code = if stale.is_clone() { REFUSE_CLONE } else { REFUSE_STALE_INCARNATION };
            return self.refuse(code, &text, stale.into());
        }
        let plaintext = hello.plaintext && known.peer_config.payload == Payload::PlaintextIfBoth;
        let uplink = known.peer_config.uplink_of(self.endpoints.as_ref());
        let is_standby = uplink.is_some_and(|uplink| uplink.is_standby);
        let limit_bytes_per_s = uplink.map_or(0, |uplink| uplink.limit_bytes_per_s);
        let welcome = Welcome {
            version,
            features: self.params.features & hello.features,
            instance: self.params.instance,
            plaintext,
            chunk_length_max: self.params.chunk_length_max,
            path: hello.path.map(|label| PathLabel { is_standby, limit_bytes_per_s, ..label }),
        };
        self.send(&HandshakeMessage::Welcome(welcome))?;
        let agreement = Negotiated {
            version,
            features: welcome.features,
            instance: hello.instance,
            token: hello.token,
            label: hello.path,
            payload: if plaintext { LanePayload::Plaintext } else { LanePayload::Encrypted },
            chunk_length_max: hello.chunk_length_max.min(self.params.chunk_length_max),
        };
        let paired = agreement.features & FEATURE_RDMA != 0;
        self.state = if paired { State::AwaitingPair(agreement) } else { State::Agreed(agreement) };
        Ok(())
    }

    /// If both sides have RDMA, starts to create this node's queue pair.
    fn agree_as_dialler(&mut self, agreement: Negotiated) -> Result<(), HandshakeError> {
        self.state = State::Agreed(agreement);
        if agreement.features & FEATURE_RDMA != 0 {
            let task = self.pairing.offer(self.local, presented(&self.verifier))?;
            self.state = State::Preparing(agreement, task);
        }
        Ok(())
    }

    /// Sends `Refuse`. `text` is shown to the dialler's operator.
    fn refuse(&mut self, code: u16, text: &str, why: HandshakeError) -> Result<(), HandshakeError> {
        let refuse = Refuse { code, versions: self.params.versions, text: text.as_bytes() };
        self.send(&HandshakeMessage::Refuse(refuse))?;
        self.connection.send_close_notify();
        self.state = State::Refusing(Some(why));
        Ok(())
    }

    /// Checks that the acceptor chose only parameters that were offered.
    fn accept_welcome(
        &self,
        welcome: Welcome,
        token: u64,
        purpose: Purpose,
    ) -> Result<Negotiated, HandshakeError> {
        if Purpose::of(welcome.features & self.params.features) != purpose {
            return Err(HandshakeError::Protocol("the peer chose another kind of lane"));
        }
        let ours = self.params.versions;
        let chosen = VersionRange { min: welcome.version, max: welcome.version };
        if ours.common(chosen).is_none() {
            return Err(HandshakeError::Version { ours, theirs: chosen });
        }
        let payload = match (welcome.plaintext, self.params.payload) {
            (false, _) => LanePayload::Encrypted,
            (true, Payload::PlaintextIfBoth) => LanePayload::Plaintext,
            (true, Payload::Encrypted) => {
                return Err(HandshakeError::Protocol(
                    "the peer chose plaintext, which this node does not allow",
                ));
            }
        };
        Ok(Negotiated {
            version: welcome.version,
            features: welcome.features & self.params.features,
            instance: welcome.instance,
            label: welcome.path,
            token,
            payload,
            chunk_length_max: welcome.chunk_length_max.min(self.params.chunk_length_max),
        })
    }
}

/// Passes one record to rustls and processes it.
fn feed(connection: &mut Connection, mut record: &[u8]) -> Result<(), HandshakeError> {
    while !record.is_empty() {
        if connection.read_tls(&mut record)? == 0 {
            return Err(RecordReadError::Closed.into());
        }
        connection.process_new_packets()?;
    }
    Ok(())
}

fn identify(error: HandshakeError, verifier: &Verifier) -> HandshakeError {
    let refused = rustls::CertificateError::ApplicationVerificationFailure;
    match (&error, presented(verifier)) {
        (HandshakeError::Tls(rustls::Error::InvalidCertificate(kind)), Some(presented))
            if *kind == refused =>
        {
            HandshakeError::Identity { presented }
        }
        _ => error,
    }
}
