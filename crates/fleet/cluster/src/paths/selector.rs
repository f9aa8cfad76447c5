//! Drives the path table of one connection: it performs the table's dials, and later finds a replacement on a better
//! path. The owner of the connection detects its failure, and then starts again with a new selector.
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::ipc::PathFault;
use dwcp_engine::paths::{
    Ending, FailedDials, LaneDecision, PathOutput, PathTable, PeerPlan, Requester, Route, Ticket, Uplink,
    Usage,
};
use dwcp_engine::{PathId, PeerId, Time};
use dwcp_sys::identity::Fingerprint;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Connector, PathSettings, Stream, dial, plan};

/// The paths to one node.
pub(crate) struct PathSelector {
    connector: Connector,
    fingerprint: Option<Fingerprint>,
    addresses: Vec<SocketAddr>,
    settings: watch::Receiver<PathSettings>,
    routes: Vec<Route>,
    table: PathTable,
    started: Instant,
    tick_at: Instant,
    plan_at: Instant,
    steps: JoinSet<(Dial, io::Result<Step>)>,
    running: Vec<(PathId, AbortHandle)>,
    /// The latest error of each path, until a connection exists.
    failures: BTreeMap<PathId, (Dial, io::Error)>,
    current: Option<Ticket>,
    standby_use: Option<Arc<str>>,
}

#[derive(Debug, Clone)]
struct Dial {
    path: PathId,
    usage: Usage,
    address: String,
    uplink: Option<Uplink>,
    deadline: Instant,
}

/// What a dial has achieved.
enum Step {
    Connected(TcpStream),
    Authenticated(Box<Stream>),
}

impl PathSelector {
    /// Connects to the node at one of `names`, which are in the order of preference. If every path has failed, it
    /// returns the error of the first.
    pub(super) async fn connect(
        connector: Connector,
        fingerprint: Option<Fingerprint>,
        names: Vec<String>,
    ) -> io::Result<(Stream, Self)> {
        let mut addresses = Vec::new();
        let mut lookup_error = None;
        for name in &names {
            match connector.network.resolve(name).await {
                Ok(found) => addresses.extend(found),
                Err(error) => lookup_error = lookup_error.or(Some(error)),
            }
        }
        if addresses.is_empty() {
            return Err(lookup_error.unwrap_or_else(|| io::Error::other("the name has no address")));
        }
        let mut selector = Self::new(connector, fingerprint, addresses);
        loop {
            if let Some(stream) = selector.advance().await {
                return Ok((stream, selector));
            }
            // The table retries forever, but the caller may have other nodes to try.
            if selector.failures.len() >= selector.routes.len()
                && let Some((_, (_, error))) = selector.failures.pop_first()
            {
                return Err(error);
            }
        }
    }

    fn new(connector: Connector, fingerprint: Option<Fingerprint>, addresses: Vec<SocketAddr>) -> Self {
        let now = Instant::now();
        let mut selector = Self {
            settings: connector.network.settings.subscribe(),
            connector,
            fingerprint,
            addresses,
            routes: Vec::new(),
            table: PathTable::default(),
            started: now,
            tick_at: now + TICK_INTERVAL,
            plan_at: now,
            steps: JoinSet::new(),
            running: Vec::new(),
            failures: BTreeMap::new(),
            current: None,
            standby_use: None,
        };
        selector.plan();
        selector.table.want(selector.now(), NODE, Usage::Signalling, Requester::Owner, 1);
        selector
    }

    /// Returns a connection that should replace the current one, because a better path works or the current path is
    /// no longer configured. It is cancel safe.
    pub(crate) async fn replacement(&mut self) -> Stream {
        loop {
            if let Some(stream) = self.advance().await {
                tracing::info!(
                    component = "acp",
                    remote = ?stream.get_ref().0.peer_addr().ok(),
                    "a cluster connection has moved to another path"
                );
                return stream;
            }
        }
    }

    /// Performs the table's outputs, and handles one event. Returns a connection that has become the current one.
    async fn advance(&mut self) -> Option<Stream> {
        while let Some(output) = self.table.poll_output() {
            self.perform(output);
        }
        // An idle cluster must not wake up for a connection that has no alternative.
        let has_timers = self.addresses.len() > 1
            || !self.settings.borrow().uplinks.is_empty()
            || self
                .current
                .is_some_and(|ticket| self.table.decision(self.now(), ticket) != LaneDecision::Use);
        tokio::select! {
            Some(joined) = self.steps.join_next() => {
                // A cancelled dial has no result.
                let (dial, result) = joined.ok()?;
                return self.handle_step(dial, result);
            }
            Ok(()) = self.settings.changed() => self.plan(),
            () = sleep_until(self.tick_at), if has_timers => self.tick(),
        }
        None
    }

    fn tick(&mut self) {
        // Routes and interfaces change without notice.
        if Instant::now() >= self.plan_at {
            self.plan();
        }
        self.table.handle_time(self.now());
        let is_settled = self.current.is_some() && self.steps.is_empty();
        self.tick_at = Instant::now() + if is_settled { SETTLED_TICK_INTERVAL } else { TICK_INTERVAL };
    }

    fn plan(&mut self) {
        self.plan_at = Instant::now() + PLAN_INTERVAL;
        let uplinks = self.settings.borrow_and_update().uplinks.clone();
        let routes = plan::routes(&self.addresses, &uplinks);
        if routes != self.routes {
            self.routes.clone_from(&routes);
            self.failures.clear();
            self.table.configure(self.now(), [(NODE, PeerPlan { routes, ..PeerPlan::default() })].into());
        }
    }

    fn perform(&mut self, output: PathOutput) {
        match output {
            PathOutput::Dial { path, route: Route::Direct { address, uplink }, usage, .. } => {
                let deadline = Instant::now() + dial::CONNECT_TIMEOUT;
                self.start_dial(Dial { path, usage, address, uplink, deadline });
            }
            PathOutput::CancelDials { path } => {
                self.running.iter().filter(|(other, _)| *other == path).for_each(|(_, task)| task.abort());
            }
            // Only direct routes are planned, and the owner of the connection logs its failures.
            PathOutput::Dial { .. }
            | PathOutput::Forget { .. }
            | PathOutput::NoLane { .. }
            | PathOutput::Changed { .. } => {}
        }
    }

    fn start_dial(&mut self, dial: Dial) {
        let is_refused = self.failures.values().any(|(other, error)| {
            other.address == dial.address && error.kind() == io::ErrorKind::ConnectionRefused
        });
        let is_skipped = is_refused
            && dial.standby_uplink().is_some()
            && !self.connector.network.may_retry_on_standby(&dial.address);
        let (address, uplink) = (dial.address.clone(), dial.uplink.clone());
        self.spawn(dial, async move {
            if is_skipped {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            dial::connect(&address, uplink.as_ref()).await.map(Step::Connected)
        });
    }

    fn spawn(&mut self, dial: Dial, step: impl Future<Output = io::Result<Step>> + Send + 'static) {
        let path = dial.path;
        let task = self.steps.spawn(async move {
            let result = timeout_at(dial.deadline, step).await;
            (dial, result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())))
        });
        self.running.retain(|(_, task)| !task.is_finished());
        self.running.push((path, task));
    }

    fn handle_step(&mut self, dial: Dial, result: io::Result<Step>) -> Option<Stream> {
        match result {
            Ok(Step::Connected(stream)) => {
                // The table waits longer for a path on which TCP has connected.
                let connect_time =
                    (Instant::now() + dial::CONNECT_TIMEOUT).saturating_duration_since(dial.deadline);
                self.table.handle_dial_progress(self.now(), dial.path, connect_time.as_nanos() as u64);
                let (tls, fingerprint) = (self.connector.tls.clone(), self.fingerprint);
                self.spawn(dial, async move {
                    let stream = dial::handshake(&tls, fingerprint, stream).await?;
                    Ok(Step::Authenticated(Box::new(stream)))
                });
                None
            }
            Ok(Step::Authenticated(stream)) => self.adopt(&dial).then_some(*stream),
            Err(error) => {
                let (path, usage, text) = (dial.path, dial.usage, error.to_string());
                let failed = FailedDials { path, usage, lanes: 1, fault: PathFault::Unreachable, text };
                self.table.handle_failed(self.now(), failed);
                if self.current.is_none() {
                    self.failures.insert(path, (dial, error));
                }
                None
            }
        }
    }

    /// Enters a successful dial in the table. Returns whether its connection becomes the current one.
    fn adopt(&mut self, dial: &Dial) -> bool {
        let now = self.now();
        let remote = dial.address.parse().map_or(Ipv4Addr::UNSPECIFIED.into(), |it: SocketAddr| it.ip());
        // Without a label, the table ranks the paths by their order, and uses one at a time.
        let Some(ticket) = self.table.handle_dialled(now, dial.path, dial.usage, remote, None) else {
            return false;
        };
        // A slow dial can finish after one on a better path.
        let is_best = self.current.is_none() || self.table.decision(now, ticket) == LaneDecision::Use;
        if dial.usage == Usage::Probe || !is_best {
            self.table.handle_lane_down(now, ticket, Ending::Closed);
            return false;
        }
        if let Some(previous) = self.current.replace(ticket) {
            self.table.handle_lane_down(now, previous, Ending::Closed);
        }
        self.failures.clear();
        let network = &self.connector.network;
        network.forget_refusals(&dial.address);
        self.standby_use = dial.standby_uplink().map(|name| network.begin_standby_use(name));
        if let Some(uplink) = dial.standby_uplink() {
            tracing::info!(component = "acp", %remote, uplink, "a cluster connection uses a standby uplink");
        }
        true
    }

    fn now(&self) -> Time {
        self.started.elapsed().as_nanos() as Time
    }
}

impl Dial {
    fn standby_uplink(&self) -> Option<&str> {
        self.uplink.as_ref().filter(|uplink| uplink.is_standby).map(|uplink| uplink.name.as_str())
    }
}

/// The only peer of the table.
const NODE: PeerId = PeerId(0);
const TICK_INTERVAL: Duration = Duration::from_millis(100);
const SETTLED_TICK_INTERVAL: Duration = Duration::from_millis(500);
const PLAN_INTERVAL: Duration = Duration::from_secs(2);
