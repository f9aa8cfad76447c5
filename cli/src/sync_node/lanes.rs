//! Gives the near node its lanes to a far node on another host.
//!
//! ```text
//! attached lane inside ssh ─┬─ the far port is open ──► direct lanes take over, and it stays as their standby
//!                           └─ it is not ─────────────► a long transfer adds ssh connections
//! ```
//!
//! Tunnels cannot use attached lanes. A pair with tunnels tries the far port first, and otherwise dials inside ssh.
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use dwcp_sync_node::Node;
use dwcp_sync_node::message::{LaneOffer, Listen, Peer, Prepared, Route};
use dwcp_sync_node::relay::Relay;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::jobs::Activity;
use super::more_connections::MoreConnections;
use super::node_error;
use super::route;
use super::ssh::RemoteShell;
use crate::context::Context;
use crate::exit::{CliError, Code};

/// Everything that the choice of a route depends on.
pub(super) struct Lanes<'a> {
    pub(super) context: &'a Context,
    pub(super) node: &'a Node,
    pub(super) shell: RemoteShell,
    /// The connections inside the first ssh connection.
    pub(super) relay: Relay,
    /// The far node, without an address.
    pub(super) peer: Peer,
    /// The route for a short path.
    pub(super) short_route: Route,
    /// Where the far node was asked to listen.
    pub(super) listen: Listen,
    pub(super) far: Prepared,
    /// How long the first login took.
    pub(super) login: Duration,
    pub(super) activity: watch::Receiver<Activity>,
    pub(super) answers: watch::Receiver<Answers>,
}

/// The far end's answers after `Prepared`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Answers {
    pub(super) is_ready: bool,
    /// The RTT of ssh.
    pub(super) rtt: Option<Duration>,
    pub(super) echoes: u64,
}

/// The lookup of the far host's addresses; `None` if the data must stay inside ssh.
type Lookup = Option<JoinHandle<Vec<SocketAddr>>>;

impl Lanes<'_> {
    /// Calls `on_usable` as soon as a transfer can start, and maintains the lanes from then on.
    pub(super) async fn run(self, lookup: Lookup, on_usable: impl FnOnce()) -> Result<Infallible, CliError> {
        let Some(offer) = self.far.attached else {
            self.connect_for_tunnels(lookup).await?;
            on_usable();
            return std::future::pending().await;
        };
        if !Node::accepts(offer) {
            let message =
                format!("the temporary node on {} offers lanes of an unknown kind", self.shell.host());
            return Err(CliError::new(Code::Unreachable, message)
                .with_hint("install the same version of dwcp at both ends"));
        }
        // A transfer keeps the lanes that it has requested, so it starts with few until the path is known to be long.
        let route = if lookup.is_some() { self.short_route } else { Route::Direct };
        self.node.set_peer(&Peer { route, ..self.peer.clone() }).map_err(node_error)?;
        self.attach(offer).await?;
        on_usable();
        tokio::select! {
            result = self.keep_a_lane(offer) => result,
            result = self.improve(lookup, offer) => result,
        }
    }

    async fn attach(&self, offer: LaneOffer) -> Result<(), CliError> {
        let socket = self.relay.open().await;
        let socket = socket.map_err(|error| CliError::general(format!("cannot create a socket: {error}")))?;
        self.node.attach_near(socket, offer);
        Ok(())
    }

    /// Returns to ssh if all lanes are lost.
    async fn keep_a_lane(&self, offer: LaneOffer) -> Result<Infallible, CliError> {
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.node.lanes() == 0 {
                self.attach(offer).await?;
            }
        }
    }

    /// Moves the data to direct lanes, or else spreads it over more ssh connections.
    async fn improve(&self, lookup: Lookup, offer: LaneOffer) -> Result<Infallible, CliError> {
        if let Some(lookup) = lookup {
            let Err(reason) = self.connect_directly(lookup).await? else {
                return std::future::pending().await;
            };
            self.node.set_peer(&self.peer).map_err(node_error)?;
            // The route does not matter to a small transfer, and a note would only clutter the mail of cron jobs.
            until(&self.activity, |activity| (activity.wire_bytes >= NOTABLE_BYTES).then_some(())).await;
            self.note_inside_ssh(&reason);
        }
        let connections = MoreConnections {
            context: self.context,
            shell: &self.shell,
            socket: &self.far.socket,
            rtt: until(&self.answers, |answers| answers.rtt).await,
            login: self.login,
        };
        Ok(connections.run(&self.activity, |socket| self.node.attach_near(socket, offer)).await)
    }

    async fn connect_for_tunnels(&self, lookup: Lookup) -> Result<(), CliError> {
        if let Some(lookup) = lookup {
            let Err(reason) = self.connect_directly(lookup).await? else { return Ok(()) };
            self.note_inside_ssh(&reason);
        }
        let address = self.relay.listen();
        let address =
            address.map_err(|error| CliError::general(format!("cannot open a TCP port: {error}")))?;
        until(&self.answers, |answers| answers.is_ready.then_some(())).await;
        self.node
            .set_peer(&Peer { address: Some(address), route: Route::InsideSsh, ..self.peer.clone() })
            .map_err(node_error)
    }

    /// Dials the far node's port, and waits for the first lane. An open port does not prove that the far node is behind
    /// it, or that a firewall lets TLS pass. The inner error is the reason why the port cannot be used.
    async fn connect_directly(
        &self,
        lookup: JoinHandle<Vec<SocketAddr>>,
    ) -> Result<Result<(), String>, CliError> {
        if !route::is_possible_port(self.listen, self.far.port) {
            return Ok(Err(CLOSED.to_owned()));
        }
        // The lookup has normally ended during the login.
        let (certain, lookup) = if lookup.is_finished() {
            let named = lookup.await.unwrap_or_default();
            (self.only_address(&named), tokio::spawn(std::future::ready(named)))
        } else {
            (None, lookup)
        };
        let mut probe = pin!(self.probe(lookup));
        let found = match (timeout(NEARBY_RTT_MAX, &mut probe).await, certain) {
            (Ok(found), _) => {
                self.dial(found, self.short_route).await?;
                found
            }
            // On a long path, waiting for the probe would cost an RTT.
            (Err(_), Some(address)) => {
                let (found, dialled) = tokio::join!(probe, self.dial(Some(address), Route::Direct));
                dialled?;
                found
            }
            (Err(_), None) => {
                let found = probe.await;
                self.dial(found, Route::Direct).await?;
                found
            }
        };
        Ok(if found.is_some() { self.first_lane().await } else { Err(CLOSED.to_owned()) })
    }

    /// The far port's address, if there is no other candidate. Dials to a wrong one, such as the private address of a
    /// host behind NAT, could reach an unrelated host.
    fn only_address(&self, named: &[SocketAddr]) -> Option<SocketAddr> {
        let address = self.ssh_address()?;
        let is_only = named.iter().all(|named| named.ip() == address);
        is_only.then(|| SocketAddr::new(address, self.far.port))
    }

    /// Gives the near node the far node's address, if there is one.
    async fn dial(&self, address: Option<SocketAddr>, route: Route) -> Result<(), CliError> {
        if address.is_none() {
            return Ok(());
        }
        until(&self.answers, |answers| answers.is_ready.then_some(())).await;
        self.node.set_peer(&Peer { address, route, ..self.peer.clone() }).map_err(node_error)
    }

    /// Waits for the result of the first dial.
    async fn first_lane(&self) -> Result<(), String> {
        let dialled = until(&self.activity, |activity| activity.dialled.clone());
        timeout(HANDSHAKE_TIMEOUT, dialled).await.unwrap_or_else(|_| Err(TIMED_OUT.to_owned()))
    }

    /// The address at which the far host has accepted ssh, if it may be dialled.
    fn ssh_address(&self) -> Option<IpAddr> {
        self.far.ssh_address.filter(|address| route::is_other_host(*address))
    }

    /// Finds an address at which the far node's port is open. The deadline follows from the RTT of ssh.
    async fn probe(&self, lookup: JoinHandle<Vec<SocketAddr>>) -> Option<SocketAddr> {
        let named = async { lookup.await.unwrap_or_default() };
        let deadline = async { sleep(route::grace(until(&self.answers, |answers| answers.rtt).await)).await };
        tokio::select! {
            biased;
            address = route::first_reachable(self.far.port, self.ssh_address(), named) => address,
            () = deadline => None,
        }
    }

    fn note_inside_ssh(&self, reason: &str) {
        self.context.note(&format!(
            "note: cannot use port {} of {} ({reason}), so the data travels inside {}, which is slower on long paths; \
             DWCP_SYNC_PORTS selects the ports",
            self.far.port,
            self.shell.host(),
            self.shell.name()
        ));
    }
}

/// Waits until `select` returns something for the channel's value.
pub(super) async fn until<T, R>(channel: &watch::Receiver<T>, select: impl Fn(&T) -> Option<R>) -> R {
    let mut channel = channel.clone();
    loop {
        if let Some(selected) = select(&channel.borrow_and_update()) {
            return selected;
        }
        // The sender is dropped only together with the session.
        if channel.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Rate control paces a path with a longer RTT.
const NEARBY_RTT_MAX: Duration = Duration::from_millis(5);
const CLOSED: &str = "it is closed or filtered";
const TIMED_OUT: &str = "the handshake has timed out";
const NOTABLE_BYTES: u64 = 1 << 20;
