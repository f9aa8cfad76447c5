//! The tunnel thread's event loop. It handles messages, ready sockets, pending targets and each peer, and sleeps in
//! `epoll_wait`. Nothing in an iteration blocks and every batch is bounded, so no peer can delay another for long.
mod targets;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dwcp_engine::{ConnectionKey, Time};

use super::compression::Compressor;
use super::lane::Progress;
use super::listener::Listener;
use super::local_socket;
use super::pacing::Pacer;
use super::peer::Peer;
use super::poller::{Poller, Ready, Source};
use super::relay::Relay;
use super::stats::Reporter;
use super::stream::Acceptor;
use super::target::Target;
use crate::connector::resolve::Resolver;
use crate::connector::{no_address, no_peer};
use crate::network::peer::PeerName;
use crate::runtime_config::RuntimeConfig;
use crate::shared::{Inbox, SharedState, TunnelInbox, TunnelMessage};

/// The thread's state.
pub(super) struct EventLoop {
    inbox: TunnelInbox,
    node: Arc<SharedState>,
    config: Arc<RuntimeConfig>,
    poller: Poller,
    resolver: Resolver,
    listeners: BTreeMap<u64, Listener>,
    targets: HashMap<u64, Target>,
    /// Names that wait for a free resolver thread.
    names: Vec<(u64, String)>,
    peers: HashMap<PeerName, Peer>,
    requested: Vec<(PeerName, ConnectionKey, Vec<u8>)>,
    withdrawn: Vec<(PeerName, ConnectionKey)>,
    pongs: Vec<(u64, u64, String)>,
    compressor: Compressor,
    scratch: Vec<u8>,
    reporter: Reporter,
    pacer: Pacer,
    relay: Relay,
    start: Instant,
    next_housekeeping: Instant,
    next_stripe_update: Instant,
    /// Whether unused inherited listeners have been closed.
    has_closed_inherited: bool,
    is_stopping: bool,
}

/// The shared state that the event loop lends to a peer.
pub(super) struct LoopContext<'a> {
    pub(super) poller: &'a mut Poller,
    pub(super) listeners: &'a mut BTreeMap<u64, Listener>,
    pub(super) compressor: &'a mut Compressor,
    pub(super) config: &'a RuntimeConfig,
    pub(super) node: &'a SharedState,
    pub(super) scratch: &'a mut [u8],
    /// Newly requested targets.
    pub(super) requested: &'a mut Vec<(PeerName, ConnectionKey, Vec<u8>)>,
    /// Connections that ended before their target was connected.
    pub(super) withdrawn: &'a mut Vec<(PeerName, ConnectionKey)>,
    /// Ping results: token, RTT in nanoseconds, and error text.
    pub(super) pongs: &'a mut Vec<(u64, u64, String)>,
    pub(super) now: Instant,
    /// `now` on the core's clock.
    pub(super) time: Time,
}

impl EventLoop {
    pub(super) fn new(inbox: TunnelInbox, node: Arc<SharedState>) -> io::Result<Self> {
        let mut poller = Poller::new()?;
        poller.add(&*inbox.wake, Source::Wake)?;
        let resolver = Resolver::new(RESOLVERS_MAX, Arc::clone(&inbox.wake));
        let start = Instant::now();
        Ok(Self {
            inbox,
            node,
            config: Arc::default(),
            poller,
            resolver,
            listeners: BTreeMap::new(),
            targets: HashMap::new(),
            names: Vec::new(),
            peers: HashMap::new(),
            requested: Vec::new(),
            withdrawn: Vec::new(),
            pongs: Vec::new(),
            compressor: Compressor::new(),
            scratch: vec![0; SCRATCH_BYTES],
            reporter: Reporter::new(start),
            pacer: Pacer::new(start),
            relay: Relay::new(start),
            start,
            next_housekeeping: start,
            next_stripe_update: start,
            has_closed_inherited: false,
            is_stopping: false,
        })
    }

    pub(super) fn run(mut self) {
        let mut ready = Vec::new();
        let mut progress = Progress::Done;
        while !self.is_stopping {
            ready.clear();
            self.inbox.counters.iterations.fetch_add(1, Ordering::Relaxed);
            if let Err(error) = self.poller.wait(self.timeout_ms(progress), &mut ready) {
                // Nothing works without epoll. This exit makes the process restart.
                return tracing::error!(%error, "epoll failed in the tunnel thread");
            }
            for (source, how) in ready.drain(..) {
                self.take_ready(source, how);
            }
            self.take_messages();
            self.accept();
            if Instant::now() >= self.next_stripe_update {
                self.update_stripes();
            }
            progress = self.work();
            self.relay.work(&mut self.scratch, &mut self.poller, Instant::now());
            self.poll_targets();
            for (token, rtt_ns, text) in self.pongs.drain(..) {
                self.node.post(REPORTING_WORKER, Inbox::Pong { token, rtt_ns, text });
            }
            if Instant::now() >= self.next_housekeeping {
                self.housekeeping();
            }
        }
        self.each_peer(|peer, cx| {
            peer.leave_unanswered();
            peer.end("the dataplane is stopping", cx);
        });
    }

    fn timeout_ms(&self, progress: Progress) -> u16 {
        let of_tunnels = match progress {
            Progress::More => 0,
            Progress::Done if self.peers.values().any(Peer::is_striping) => STRIPE_UPDATE_MS,
            Progress::Done if self.peers.values().any(Peer::has_delayed_acks) => ACK_DELAY_MS,
            Progress::Done if self.peers.is_empty() && self.listeners.is_empty() => IDLE_MS,
            Progress::Done => HOUSEKEEPING_MS,
        };
        self.relay.timeout_ms().map_or(of_tunnels, |of_relay| of_relay.min(of_tunnels))
    }

    fn take_ready(&mut self, source: Source, ready: Ready) {
        match source {
            Source::Wake => {
                // Clear the eventfd before draining the messages, so that no wake-up is lost.
                let _ = self.inbox.wake.read();
            }
            Source::Listener(id) => {
                if let Some(listener) = self.listeners.get_mut(&id) {
                    listener.handle_ready();
                }
            }
            Source::Target(id) => {
                if ready.writable {
                    self.target_is_writable(id);
                }
            }
            Source::Relayed(id) => self.relay.handle_ready(id),
            Source::Lane(peer, lane) => {
                if let Some(peer) = self.peers.get_mut(&peer) {
                    peer.lane_is_ready(lane, ready);
                }
            }
            Source::LocalSocket(peer, key) => {
                if let Some(peer) = self.peers.get_mut(&peer) {
                    peer.socket_is_ready(key, ready);
                }
            }
        }
    }

    fn take_messages(&mut self) {
        while let Ok(message) = self.inbox.messages.try_recv() {
            match message {
                TunnelMessage::Config(config) => self.apply_config(config),
                TunnelMessage::Lane(ready, lease) => {
                    let (name, fingerprint) = (ready.peer.clone(), ready.fingerprint);
                    let free_slots = self.free_stripe_slots();
                    self.with_peer(&name, |peer, cx| peer.lane_up(*ready, lease, free_slots, cx));
                    // The connector may have established the lane under an older configuration.
                    if self.config.peer(&name).is_none_or(|peer| peer.fingerprint != fingerprint) {
                        self.end_peer(&name);
                    }
                }
                TunnelMessage::NoLane { peer, reason } => {
                    // With `stay_connected`, the dial for job lanes reports the failure.
                    if !self.config.stays_connected(&peer) {
                        self.report_lanes(&peer);
                        self.node.post(
                            REPORTING_WORKER,
                            Inbox::DialFailed { peer: peer.clone(), text: reason.as_str().into() },
                        );
                    }
                    if self.peers.contains_key(&peer) {
                        self.with_peer(&peer, |peer, cx| peer.dial_failed(reason, cx));
                    }
                }
                TunnelMessage::PathsChanged => self.each_peer(Peer::follow_verdicts),
                TunnelMessage::Relay(legs) => self.relay.add(legs, &self.config, &mut self.poller),
                TunnelMessage::CloseRelayed(member) => self.relay.close_member(&member, &mut self.poller),
                TunnelMessage::Ping { peer, token } => self.ping(&peer, token),
                TunnelMessage::Stop => self.is_stopping = true,
            }
        }
    }

    /// Reports a peer's remaining lanes. Control needs them before a dial failure, because a peer is down only if it
    /// has none.
    fn report_lanes(&mut self, name: &PeerName) {
        let Some(stats) = self.peers.get(name).map(Peer::report) else { return };
        if let Some(report) = self.reporter.report_peer(name, stats) {
            self.node.post(REPORTING_WORKER, Inbox::Tunnels(Box::new(report)));
        }
    }

    fn ping(&mut self, name: &PeerName, token: u64) {
        let has_lane = self.peers.get(name).is_some_and(Peer::has_lane);
        let obstacle = match self.config.peer(name) {
            None => Some(no_peer(name)),
            Some(peer) => (!self.config.can_dial(peer) && !has_lane).then(|| no_address(name)),
        };
        if let Some(text) = obstacle {
            return self.node.post(REPORTING_WORKER, Inbox::Pong { token, rtt_ns: 0, text });
        }
        self.with_peer(name, |peer, cx| peer.ping(token, cx));
        // Dial at once, because the operator may just have removed the cause of the last failure.
        self.maintain_lanes(Instant::now());
        let peer = self.node.peer_id(name);
        self.node.paths.with(|table, now| table.check(now, peer));
    }

    /// Applies a new configuration, adding and removing listeners and peers. Connections of a removed listener stay
    /// open.
    fn apply_config(&mut self, config: Arc<RuntimeConfig>) {
        let previous = std::mem::replace(&mut self.config, Arc::clone(&config));
        self.compressor.configure(&config.transport);
        self.relay.configure(&config, &mut self.poller);
        let (poller, node) = (&mut self.poller, &self.node);
        self.listeners.retain(|_, listener| {
            if let Some(tunnel) = config.tunnels.iter().find(|tunnel| tunnel.listen == listener.tunnel.listen)
            {
                listener.retarget(tunnel);
                return true;
            }
            if let Some(number) = listener.number() {
                poller.remove(number);
                listener.close(&node.listeners);
            }
            false
        });
        let now = Instant::now();
        for tunnel in &config.tunnels {
            if !self.listeners.values().any(|listener| listener.tunnel.listen == tunnel.listen) {
                self.listeners.insert(self.poller.number(), Listener::new(tunnel.clone(), now));
            }
        }
        // A name may have been assigned to another node.
        let stays = |name: &PeerName| {
            let named = |config: &RuntimeConfig| config.peer(name).map(|peer| peer.fingerprint);
            named(&config).is_some() && named(&config) == named(&previous)
        };
        let gone: Vec<PeerName> = self.peers.keys().filter(|name| !stays(name)).cloned().collect();
        for name in gone {
            self.end_peer(&name);
        }
        // A disabled node has an empty allow list. It refuses new connections, but open ones continue.
        if config.open || !config.tunnel_allow.is_empty() {
            self.each_peer(Peer::review_targets);
        }
        self.next_housekeeping = now;
        self.reporter.force_report(now);
    }

    /// Closes all connections and lanes of a peer that was removed from the configuration.
    fn end_peer(&mut self, name: &PeerName) {
        self.with_peer(name, |peer, cx| peer.end("the peer was removed from the configuration", cx));
        // Send a final report, because a drain waits for the connections that control knows of.
        self.report_lanes(name);
        self.peers.remove(name);
    }

    /// Accepts clients on all listeners.
    fn accept(&mut self) {
        let ids: Vec<u64> = self.listeners.keys().copied().collect();
        for id in ids {
            for _ in 0..ACCEPTS_PER_ITERATION {
                let Some(listener) = self.listeners.get_mut(&id) else { break };
                let Some(stream) = listener.accept() else { break };
                // If the connection is refused, the client must see a reset and not a clean close.
                local_socket::reset_on_close(&stream);
                let (name, target) = (listener.tunnel.peer.clone(), listener.tunnel.target.clone());
                let begun = if self.config.peer(&name).is_some() {
                    // Without a lane the client waits for one, even if only the peer can dial.
                    self.with_peer(&name, |peer, cx| peer.open_connection(stream, id, &target, cx))
                } else {
                    Err(no_peer(&name))
                };
                if let (Err(why), Some(listener)) = (begun, self.listeners.get_mut(&id)) {
                    tracing::warn!(
                        listen = listener.tunnel.listen,
                        why,
                        "a tunnelled connection was refused"
                    );
                    listener.record_refusal(&why);
                }
            }
        }
    }

    fn work(&mut self) -> Progress {
        let mut progress = Progress::Done;
        self.each_peer(|peer, cx| {
            if peer.work(cx) == Progress::More {
                progress = Progress::More;
            }
        });
        progress
    }

    /// Periodic work: delayed acknowledgements, lane and target timeouts, dials, listener retries and statistics.
    fn housekeeping(&mut self) {
        let now = Instant::now();
        let pause =
            if self.peers.values().any(Peer::has_delayed_acks) { ACK_DELAY_MS } else { HOUSEKEEPING_MS };
        self.next_housekeeping = now + Duration::from_millis(u64::from(pause));
        self.expire_targets(now);
        for (id, listener) in &mut self.listeners {
            if listener.is_due(now) {
                let watch = |socket: &Acceptor| self.poller.add(socket, Source::Listener(*id));
                listener.open(now, &self.node.listeners, watch);
                self.reporter.force_report(now);
            }
        }
        // All listeners of the first configuration have been opened by now.
        if self.config.generation != 0 && !std::mem::replace(&mut self.has_closed_inherited, true) {
            self.node.listeners.close_unused();
        }
        self.maintain_lanes(now);
        let context_bytes: usize = self.peers.values().map(Peer::context_bytes).sum();
        let counters = &self.inbox.counters;
        counters.context_bytes.store(context_bytes as u64, Ordering::Relaxed);
        counters.relay_bytes.store(self.relay.copied_bytes, Ordering::Relaxed);
        counters.relay_connections.store(self.relay.connections() as u64, Ordering::Relaxed);
        self.pacer.update(&self.node, &mut self.peers, now);
        let peers = self.peers.iter().map(|(name, peer)| (name.clone(), peer.report()));
        if let Some(report) = self.reporter.poll(now, self.listeners.values(), peers) {
            self.node.post(REPORTING_WORKER, Inbox::Tunnels(Box::new(report)));
        }
    }

    /// Runs the peers' timers and requests their lanes.
    fn maintain_lanes(&mut self, now: Instant) {
        let config = Arc::clone(&self.config);
        let wanted = |name: &PeerName| {
            config.stays_connected(name) || config.tunnels.iter().any(|tunnel| tunnel.peer == *name)
        };

        for peer in config.peers.iter().filter(|peer| config.can_dial(peer)) {
            if wanted(&peer.name) && !self.peers.contains_key(&peer.name) {
                let new = Peer::new(peer.name.clone(), &self.node, self.poller.number(), now);
                self.peers.insert(peer.name.clone(), new);
            }
        }
        for name in self.peers.keys().cloned().collect::<Vec<_>>() {
            let is_wanted = wanted(&name);
            self.with_peer(&name, |peer, cx| peer.handle_time(is_wanted, cx));
        }
    }

    /// Paces the stripe lanes of all peers, and requests missing ones.
    fn update_stripes(&mut self) {
        self.next_stripe_update = Instant::now() + Duration::from_millis(u64::from(STRIPE_UPDATE_MS));
        let mut free_slots = self.free_stripe_slots();
        self.each_peer(|peer, cx| free_slots -= peer.update_stripes(free_slots, cx));
    }

    fn free_stripe_slots(&self) -> u16 {
        NODE_STRIPES_MAX.saturating_sub(self.peers.values().map(Peer::stripe_lanes).sum())
    }

    /// Calls `act` with a peer, which is created if necessary, and the shared state.
    fn with_peer<R>(&mut self, name: &PeerName, act: impl FnOnce(&mut Peer, &mut LoopContext<'_>) -> R) -> R {
        let (peers, mut cx) = self.split();
        let new = || Peer::new(name.clone(), cx.node, cx.poller.number(), cx.now);
        let peer = peers.entry(name.clone()).or_insert_with(new);
        act(peer, &mut cx)
    }

    fn each_peer(&mut self, mut act: impl FnMut(&mut Peer, &mut LoopContext<'_>)) {
        let (peers, mut cx) = self.split();
        for peer in peers.values_mut() {
            act(peer, &mut cx);
        }
    }

    fn split(&mut self) -> (&mut HashMap<PeerName, Peer>, LoopContext<'_>) {
        let now = Instant::now();
        let cx = LoopContext {
            poller: &mut self.poller,
            listeners: &mut self.listeners,
            compressor: &mut self.compressor,
            config: &self.config,
            node: &self.node,
            scratch: &mut self.scratch,
            requested: &mut self.requested,
            withdrawn: &mut self.withdrawn,
            pongs: &mut self.pongs,
            now,
            time: now.duration_since(self.start).as_nanos() as u64,
        };
        (&mut self.peers, cx)
    }
}

/// The worker that forwards reports to control.
const REPORTING_WORKER: u16 = 0;
const RESOLVERS_MAX: usize = 4;
const ACCEPTS_PER_ITERATION: usize = 64;
const SCRATCH_BYTES: usize = 64 * 1024;
/// The timer interval while delayed acknowledgements are pending.
const ACK_DELAY_MS: u16 = 20;
/// A quarter of the rate controller's shortest interval.
const STRIPE_UPDATE_MS: u16 = 10;
/// Stripe lanes to all peers.
const NODE_STRIPES_MAX: u16 = 256;
const HOUSEKEEPING_MS: u16 = 200;
const IDLE_MS: u16 = 1000;
