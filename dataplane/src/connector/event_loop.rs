//! The connector's event loop. It handles commands, DNS lookups, dials, incoming connections and handshakes, and sleeps
//! in `poll`. Nothing in an iteration blocks, and every batch is bounded.
use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use dwcp_abi::wire::PAIRING_PREFACE;
use dwcp_abi::wire::hello::FEATURE_RDMA;
use dwcp_abi::wire::signalling::{BIND_BYTES, BIND_MAGIC, decode_bind, encode_bind};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::EventFd;

use super::accept::{AcceptResult, Acceptor, source_of};
use super::config::{Payload, PeerConfig, SocketOptions};
use super::connection::{Attempt, Connecting, Origin, Phase};
use super::counters::{Counters, FailureKind};
use super::dial::{Dial, DialQueue, Goal, QueuedDial};
use super::handshake::{Admission, Handshake, LocalParams, Progress};
use super::incarnation::Incarnations;
use super::indirect::{Call, Calls};
use super::rdma_setup::RdmaSetup;
use super::relay_setup::RelaySetups;
use super::rendezvous::Signalling;
use super::resolve::Resolver;
use super::signalling::is_transient;
use super::tls::Tls;
use super::{
    Command, ConnectorConfig, DialCommand, DialFailed, DialFailure, DialRequest, Direction, LaneSink,
    Purpose, dial_error, socket,
};
use crate::identity::{Fingerprint, Identity};
use crate::network::peer::PeerName;
use crate::network::rdma::Rdma;

/// The resources that the thread is started with.
pub(super) struct Parts {
    pub(super) acceptors: Vec<Acceptor>,
    pub(super) commands: Receiver<Command>,
    pub(super) wake: Arc<EventFd>,
    pub(super) counters: Arc<Counters>,
    pub(super) sink: Box<dyn LaneSink>,
}

/// The thread's state.
pub(super) struct EventLoop {
    config: ConnectorConfig,
    pub(super) parts: Parts,
    tls: Tls,
    pub(super) own: Fingerprint,
    pub(super) peer_config: Arc<PeerConfig>,
    is_configured: bool,
    pub(super) incarnations: Incarnations,
    pub(super) queue: DialQueue,
    resolver: Resolver,
    pub(super) attempts: BTreeMap<u64, Attempt>,

    pub(super) signalling: Signalling,
    pub(super) calls: Calls,
    pub(super) relay_setups: RelaySetups,
    next_id: u64,
    warned: Option<Instant>,
}

/// An event source that `poll` reported as ready.
enum Ready {
    Acceptor(usize),
    Attempt(u64),
    Signalling(PeerName, Direction),
}

enum Flow {
    Continue,
    Stop,
}

impl EventLoop {
    pub(super) fn new(config: ConnectorConfig, identity: &Identity, parts: Parts) -> Self {
        let resolver = Resolver::new(config.limits.resolvers_max, Arc::clone(&parts.wake));
        Self {
            config,
            parts,
            tls: Tls::new(identity),
            own: identity.fingerprint(),
            peer_config: Arc::default(),
            is_configured: false,
            incarnations: Incarnations::default(),
            queue: DialQueue::default(),
            resolver,
            attempts: BTreeMap::new(),

            signalling: Signalling::default(),
            calls: Calls::new(),
            relay_setups: RelaySetups::new(),
            next_id: 0,
            warned: None,
        }
    }

    /// Runs until a stop command. Commands are handled before ready sockets, so a new configuration applies to every
    /// connection that arrives after it was set.
    pub(super) fn run(mut self) {
        loop {
            self.parts.counters.count_iteration();
            if self.resolve() {
                // The dials of the previous paths must be cancelled first. An error means that the eventfd is
                // already signalled.
                let _ = self.parts.wake.write(1);
            } else {
                self.start_dials();
            }
            self.parts.counters.set_half_open(self.attempts.len());
            let ready = self.wait();
            // Clear the eventfd before looking for work, so that no wake-up is lost. An error means that it was not
            // signalled.
            let _ = self.parts.wake.read();
            // A dial may depend on a configuration that was sent before it.
            let dial_commands = self.parts.sink.take_dial_commands();
            if matches!(self.handle_commands(), Flow::Stop) {
                return self.close();
            }
            for command in dial_commands {
                match command {
                    DialCommand::Start(request) => self.queue_dial(request),
                    DialCommand::Cancel(path) => self.cancel_dials(path),
                }
            }
            for ready in ready {
                // On a starved host, a batch of TLS handshakes can outlast the watchdog although each makes progress.
                self.parts.counters.count_iteration();
                match ready {
                    Ready::Acceptor(index) => self.accept(index),
                    Ready::Attempt(id) => self.advance(id),
                    Ready::Signalling(member, direction) => self.receive_signals(&member, direction),
                }
            }
            self.poll_tasks();
            self.expire();
            let now = Instant::now();
            self.maintain_signalling(now);
            self.maintain_calls(now);
            self.expire_relay_setups(now);
        }
    }

    fn handle_commands(&mut self) -> Flow {
        for _ in 0..COMMANDS_PER_ITERATION {
            match self.parts.commands.try_recv() {
                Ok(Command::SetConfig(peer_config)) => self.set_config(peer_config),
                Ok(Command::Dial(request)) => self.queue_dial(request),
                Ok(Command::Attach(lane, _done)) => self.attach(lane),
                Ok(Command::Stop) => return Flow::Stop,
                Err(_) => return Flow::Continue,
            }
        }
        // More commands may be queued, so the next iteration must not sleep. An error means that the eventfd is already
        // signalled.
        let _ = self.parts.wake.write(1);
        Flow::Continue
    }

    /// Advances the handshakes that wait for another thread. The eventfd was read before, so no wake-up is lost.
    fn poll_tasks(&mut self) {
        let waiting = self.attempts.iter().filter(|(_, attempt)| attempt.awaits_task());
        for id in waiting.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.advance(id);
        }
    }

    fn set_config(&mut self, peer_config: Arc<PeerConfig>) {
        if peer_config.socket != self.peer_config.socket {
            socket::warn_of_capped_buffers(&peer_config.socket);
        }
        for acceptor in &self.parts.acceptors {
            acceptor.set_options(&peer_config.socket);
        }
        let previous = std::mem::replace(&mut self.peer_config, peer_config);
        self.is_configured = true;

        self.configure_signalling();
        self.follow_address_changes(&previous);
    }

    pub(super) fn queue_dial(&mut self, request: DialRequest) {
        let DialRequest { lanes, token, purpose, .. } = request;
        let peer = request.peer.clone();
        let path = request.path.as_ref().map(|path| path.id);
        let refuse =
            |failure, reason| DialFailed { peer: peer.clone(), token, purpose, lanes, path, failure, reason };
        let failed = match self.peer_config.by_name(&peer) {
            None => refuse(DialFailure::NoPeer, dial_error::no_peer(&peer)),
            Some(known) if known.address.is_empty() && path.is_none() => {
                refuse(DialFailure::NoPeer, dial_error::no_address(&peer))
            }
            Some(_) if self.queue.len() >= self.config.limits.queued_dials_max => {
                refuse(DialFailure::Busy, format!("cannot dial the peer `{peer}`: too many dials are queued"))
            }
            Some(_) if lanes == 0 => return,
            Some(known) => {
                let resolve_by = Instant::now() + self.peer_config.connect_timeout;
                return self.queue.push(known.clone(), request, resolve_by);
            }
        };
        self.parts.sink.dial_failed(failed);
    }

    /// Returns whether a result has changed the paths to a peer.
    fn resolve(&mut self) -> bool {
        let mut has_new_paths = false;
        let failed = self.queue.resolve(&mut self.resolver, |peer, remotes| {
            has_new_paths |= self.parts.sink.resolved(peer, remotes)
        });
        for (waiting, error) in failed {
            let reason = dial_error::unresolved(&waiting.peer, &error.to_string());
            self.fail_queued(waiting, DialFailure::Unresolved, reason);
        }
        has_new_paths
    }

    fn start_dials(&mut self) {
        let limits = self.config.limits;
        loop {
            // Lanes and auxiliary dials have separate slots, because a lane may be waiting for an auxiliary dial.
            let mut of_path = BTreeMap::<_, usize>::new();
            let dials = self.attempts.values().filter_map(Attempt::dial);
            for dial in dials.clone().chain(self.calls.values().map(|call| &call.dial)) {
                *of_path.entry((&dial.peer.name, dial.path_id(), dial.goal == Goal::Lane)).or_default() += 1;
            }
            let auxiliary = dials.filter(|dial| dial.goal != Goal::Lane).count();
            let lanes = self.count(Direction::Dialled) - auxiliary;
            let has_slot = |queued: &QueuedDial| {
                let is_lane = queued.goal == Goal::Lane;
                let has_room =
                    if is_lane { lanes < limits.dialling_max } else { auxiliary < AUXILIARY_DIALS_MAX };
                let busy = of_path.get(&(&queued.peer.name, queued.path_id(), is_lane)).copied().unwrap_or(0);
                has_room && busy < limits.dialling_per_path_max
            };
            let Some(dial) = self.queue.next(has_slot) else { return };
            self.start_dial(dial);
        }
    }

    /// Connects to the dial's next address, skipping those that fail immediately. Pending connects continue in
    /// parallel.
    pub(super) fn connect(
        &mut self,
        mut dial: Dial,
        mut others: Vec<Connecting>,
        started: Instant,
        deadline: Instant,
    ) {
        while let Some(remote) = dial.addresses.pop_front() {
            self.parts.sink.dialling(remote);
            let options = SocketOptions { dscp: dial.purpose.dscp(), ..self.peer_config.socket };
            match socket::start_connect_over(dial.uplink(), remote, &options) {
                Ok(stream) => {
                    others.push((remote, stream));
                    break;
                }
                Err(error) => dial.note_failure(remote, &error),
            }
        }
        let Some((remote, stream)) = others.pop() else {
            return self.fail_unreachable(&dial);
        };
        let until =
            if dial.addresses.is_empty() { deadline } else { Instant::now() + CONNECTION_ATTEMPT_DELAY };
        let (origin, phase) = (Origin::Dialled(Box::new(dial)), Phase::Connecting { until, others });
        self.add(Attempt { stream, remote, started, deadline, origin, phase });
    }

    /// Tries another address in parallel, because none has responded within the attempt delay.
    pub(super) fn try_next(&mut self, attempt: Attempt) {
        let Attempt { stream, remote, started, deadline, origin, phase } = attempt;
        let (Origin::Dialled(dial), Phase::Connecting { mut others, .. }) = (origin, phase) else { return };
        others.push((remote, stream));
        self.connect(*dial, others, started, deadline);
    }

    fn add(&mut self, attempt: Attempt) {
        self.attempts.insert(self.next_id, attempt);
        self.next_id += 1;
    }

    fn accept(&mut self, index: usize) {
        // The batch is bounded, so that a flood of connections cannot starve other work.
        for _ in 0..ACCEPTS_PER_ITERATION {
            if self.is_full() {
                return;
            }
            let now = Instant::now();
            let Some(acceptor) = self.parts.acceptors.get_mut(index) else { return };
            match acceptor.accept(now, &self.peer_config.socket) {
                AcceptResult::Connection(stream, remote) => self.admit(stream, remote, now),
                AcceptResult::WouldBlock => return,
                AcceptResult::Lost(error) => tracing::debug!(%error, "an incoming connection was lost"),
                AcceptResult::Paused(error) => {
                    self.parts.counters.count_pause();
                    return self
                        .warn(|| tracing::warn!(%error, "cannot accept connections; pausing the listener"));
                }
            }
        }
    }

    pub(super) fn admit(&mut self, stream: TcpStream, remote: SocketAddr, started: Instant) {
        let source = source_of(remote);
        let accepted = self.attempts.values().filter(|attempt| attempt.direction() == Direction::Accepted);
        let of_source = accepted.filter(|attempt| source_of(attempt.remote) == source).count();
        let is_full = of_source >= self.config.limits.accepting_per_source_max;
        if is_full && !self.replace_slow(source, started) {
            self.parts.counters.count_over_limit();
            return self.warn(|| tracing::warn!(%remote, "too many incomplete handshakes from one source"));
        }
        self.accept_handshake(stream, remote, started);
    }

    /// Starts the acceptor's side of a handshake.
    fn accept_handshake(&mut self, stream: TcpStream, remote: SocketAddr, started: Instant) {
        let params = self.params(Purpose::ALL_FEATURES);
        let handshake = match Handshake::accept(
            &self.tls,
            &stream,
            Arc::clone(&self.peer_config),
            params,
            self.pairing(),
        ) {
            Ok(handshake) => Box::new(handshake),
            Err(error) => {
                self.parts.counters.count(FailureKind::Failed);
                return tracing::error!(%error, "cannot set up TLS");
            }
        };
        let deadline = started + self.peer_config.connect_timeout;
        let phase = Phase::Handshake { handshake, wanted: Progress::Readable, silent: None };
        self.add(Attempt { stream, remote, started, deadline, origin: Origin::Accepted, phase });
    }

    pub(super) fn advance(&mut self, id: u64) {
        let Some(mut attempt) = self.attempts.remove(&id) else { return };
        if starts_with_bind(&attempt) {
            attempt.phase = Phase::Binding { bytes: [0; BIND_BYTES], length: 0 };
        }
        match &mut attempt.phase {
            Phase::Connecting { .. } => self.finish_connect(id, attempt),
            Phase::Binding { bytes, length } => {
                match attempt.stream.read(&mut bytes[*length..]) {
                    Ok(count @ 1..) => *length += count,
                    Err(error) if is_transient(&error) => {}
                    Ok(0) | Err(_) => return self.parts.counters.count(FailureKind::Failed),
                }
                match decode_bind(bytes) {
                    _ if *length < BIND_BYTES => drop(self.attempts.insert(id, attempt)),
                    Some(ticket) => self.handle_bind(id, ticket, attempt.stream, attempt.remote),
                    None if *bytes == PAIRING_PREFACE => self.pass_pairing(&attempt.stream),
                    None => self.parts.counters.count(FailureKind::Failed),
                }
            }
            Phase::Handshake { handshake, wanted, .. } => {
                let times = (attempt.started, Instant::now());
                let known =
                    Admission { peer_config: &self.peer_config, incarnations: &self.incarnations, times };
                match handshake.advance(&mut attempt.stream, known) {
                    Ok(Progress::Complete) => self.finish_handshake(attempt),
                    Ok(progress) => {
                        *wanted = progress;
                        if handshake.is_answered() {
                            self.report_progress(attempt.dial(), &attempt.stream);
                        }
                        self.attempts.insert(id, attempt);
                    }
                    Err(error) => {
                        handshake.send_alert(&mut attempt.stream);
                        self.fail_handshake(id, attempt, &error);
                    }
                }
            }
            Phase::Linger(linger) => {
                if !linger.drain(&mut attempt.stream) {
                    self.attempts.insert(id, attempt);
                }
            }
        }
    }

    fn pass_pairing(&mut self, stream: &TcpStream) {
        let Some(socket) = &self.config.pairing_socket else {
            return self.parts.counters.count(FailureKind::Failed);
        };
        if let Err(error) = super::pairing::pass_to_control(socket, stream) {
            self.parts.counters.count(FailureKind::Failed);
            self.warn(|| tracing::warn!(%error, "cannot pass a pairing connection to control"));
        }
    }

    /// Handles a connect that completed or failed. The first connected socket is used; the other addresses remain as
    /// fallbacks in case it leads to another node.
    fn finish_connect(&mut self, id: u64, attempt: Attempt) {
        let Attempt { stream, remote, started, deadline, origin, phase } = attempt;
        let (Origin::Dialled(mut dial), Phase::Connecting { mut others, .. }) = (origin, phase) else {
            return;
        };
        others.push((remote, stream));
        let (mut first, mut waiting) = (None, Vec::new());
        for (remote, stream) in others {
            match socket::is_connected(&stream) {
                Ok(true) if first.is_none() => first = Some((remote, stream)),
                Ok(_) => waiting.push((remote, stream)),
                Err(error) => dial.note_failure(remote, &error),
            }
        }
        match first {
            Some(connected) => {
                dial.addresses.extend(waiting.into_iter().map(|(remote, _)| remote));
                self.use_connection(id, *dial, connected, started, deadline);
            }
            None => self.connect(*dial, waiting, started, deadline),
        }
    }

    fn use_connection(
        &mut self,
        id: u64,
        mut dial: Dial,
        connected: Connecting,
        started: Instant,
        deadline: Instant,
    ) {
        let (remote, mut stream) = connected;
        self.report_progress(Some(&dial), &stream);
        // The send buffer of a new socket has room for the bind.
        if let Some(ticket) = dial.bind
            && let Err(error) = stream.write_all(&encode_bind(&ticket))
        {
            dial.note_failure(remote, &error);
            return self.connect(dial, Vec::new(), started, deadline);
        }
        match dial.goal {
            Goal::Lane | Goal::Signalling => {
                self.start_handshake(id, dial, remote, stream, started, deadline);
            }
            Goal::Answer(_) => {
                self.signalling.remember_answer(&stream, dial.path);
                self.accept_handshake(stream, remote, Instant::now());
            }
            Goal::RelayLeg(ticket) => self.add_relay_leg(ticket, stream),
        }
    }

    /// Starts the dialler's side of a handshake.
    pub(super) fn start_handshake(
        &mut self,
        id: u64,
        dial: Dial,
        remote: SocketAddr,
        stream: TcpStream,
        started: Instant,
        deadline: Instant,
    ) {
        let (expected, token, purpose) = (dial.peer.fingerprint, dial.token, dial.purpose);
        let rdma = &self.config.rdma;
        let mut params = self.params(purpose.features());
        params.label = self.label(&dial, &stream);
        if purpose.is_for_workers()
            && dial.indirect_route().is_none()
            && rdma.offers(&dial.peer.name, Instant::now())
        {
            params.features |= FEATURE_RDMA;
        }
        let mut silent = None;
        if dial.is_relayed() {
            // The dialler's choice binds the acceptor, so a relay never sees plaintext.
            params.payload = Payload::Encrypted;
        } else {
            silent = (dial.goal == Goal::Lane).then(|| Instant::now() + SILENCE_TIMEOUT);
        }
        let handshake =
            Handshake::dial(&self.tls, expected, &stream, params, (token, purpose), self.pairing());
        let attempt = |phase| Attempt {
            stream,
            remote,
            started,
            deadline,
            origin: Origin::Dialled(Box::new(dial)),
            phase,
        };
        match handshake {
            Ok(handshake) => {
                let (handshake, wanted) = (Box::new(handshake), Progress::Writable);
                self.attempts.insert(id, attempt(Phase::Handshake { handshake, wanted, silent }));
                self.advance(id);
            }
            Err(error) => {
                let phase = Phase::Connecting { until: deadline, others: Vec::new() };
                self.fail_handshake(id, attempt(phase), &error);
            }
        }
    }

    /// Sleeps until a socket is ready, the eventfd is signalled, or the next deadline.
    fn wait(&self) -> Vec<Ready> {
        let now = Instant::now();
        let mut sources = Vec::new();
        let mut polled = Vec::new();
        // No peer can be authenticated before the first configuration, so connections wait in the backlog until then.
        let open = self.is_configured && !self.is_full();
        for (index, acceptor) in self.parts.acceptors.iter().enumerate() {
            if open && acceptor.paused_until(now).is_none() {
                sources.push(Ready::Acceptor(index));
                polled.push(PollFd::new(acceptor.as_fd(), PollFlags::POLLIN));
            }
        }
        // poll(2) reports a closed socket whatever the interest, so the loop would spin until the task has finished.
        for (id, attempt) in self.attempts.iter().filter(|(_, attempt)| !attempt.awaits_task()) {
            for stream in attempt.streams() {
                sources.push(Ready::Attempt(*id));
                polled.push(PollFd::new(stream.as_fd(), attempt.interest()));
            }
        }
        for ((member, direction), connection) in &self.signalling.connections {
            sources.push(Ready::Signalling(member.clone(), *direction));
            polled.push(PollFd::new(connection.stream.as_fd(), connection.interest()));
        }
        polled.push(PollFd::new(self.parts.wake.as_fd(), PollFlags::POLLIN));
        match poll(&mut polled, self.timeout(now)) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => {
                // The kernel is out of memory, or the descriptor limit was lowered. Pause so that the loop does not
                // spin.
                tracing::error!(%error, descriptors = polled.len(), "poll failed");
                thread::park_timeout(POLL_PAUSE);
                return Vec::new();
            }
        }
        let ready = polled.iter().map(|polled| polled.any().unwrap_or(true));
        sources.into_iter().zip(ready).filter_map(|(source, ready)| ready.then_some(source)).collect()
    }

    fn timeout(&self, now: Instant) -> PollTimeout {
        let attempts = self.attempts.values().map(Attempt::due).chain(self.calls.values().map(Call::due));
        let pauses = self.parts.acceptors.iter().filter_map(|acceptor| acceptor.paused_until(now));
        let due = attempts.chain(pauses).chain(self.queue.next_deadline()).chain(self.signalling.due());
        // Wake up even when idle, because the watchdog checks the iteration count.
        let interval = if self.peer_config.uplinks.is_empty() { IDLE_INTERVAL } else { ROUTE_INTERVAL };
        let until = due.chain([now + interval]).min().unwrap_or(now);
        // Rounded up, so that the deadline has passed when poll returns.
        let wait = until.saturating_duration_since(now) + Duration::from_millis(1);
        PollTimeout::try_from(wait).unwrap_or(PollTimeout::MAX)
    }

    /// Whether all slots for incoming handshakes are in use.
    pub(super) fn is_full(&self) -> bool {
        self.count(Direction::Accepted) >= self.config.limits.accepting_max
    }

    pub(super) fn rdma(&self) -> &Rdma {
        &self.config.rdma
    }

    fn pairing(&self) -> RdmaSetup {
        RdmaSetup::new(&self.config.rdma, &self.parts.wake)
    }

    fn count(&self, direction: Direction) -> usize {
        self.attempts.values().filter(|attempt| attempt.direction() == direction).count()
    }

    /// The parameters to offer. A dialler offers the features of one purpose; an acceptor offers all of them.
    fn params(&self, purpose_features: u64) -> LocalParams {
        LocalParams {
            versions: self.config.versions,
            features: self.config.features | purpose_features,
            instance: self.config.instance,
            chunk_length_max: self.config.chunk_length_max,
            payload: self.peer_config.payload,
            label: None,
        }
    }

    /// Logs at most one warning a second, so that unauthenticated clients cannot flood the log.
    pub(super) fn warn(&mut self, warn: impl FnOnce()) {
        let now = Instant::now();
        if self.warned.is_none_or(|warned| now.duration_since(warned) >= WARNING_INTERVAL) {
            self.warned = Some(now);
            warn();
        }
    }
}

/// Whether the first byte of an accepted connection is that of a bind.
fn starts_with_bind(attempt: &Attempt) -> bool {
    let (Origin::Accepted, Phase::Handshake { handshake, .. }) = (&attempt.origin, &attempt.phase) else {
        return false;
    };
    let mut first = [0];
    !handshake.is_answered() && attempt.stream.peek(&mut first).is_ok() && first[0] == BIND_MAGIC[0]
}

const AUXILIARY_DIALS_MAX: usize = 128;
const POLL_PAUSE: Duration = Duration::from_millis(100);
/// The Connection Attempt Delay of RFC 8305, section 8.
const CONNECTION_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Longer than the RTT of any usual path.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1500);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// With uplinks, the sink must notice soon that a route has changed.
const ROUTE_INTERVAL: Duration = Duration::from_millis(100);
const COMMANDS_PER_ITERATION: usize = 256;
const ACCEPTS_PER_ITERATION: usize = 64;
const WARNING_INTERVAL: Duration = Duration::from_secs(1);
