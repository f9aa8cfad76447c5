//! Queries and probes the node once, for all checks. If control does not answer, nothing else is requested from it.
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dwcp_api::client::{Client, ClientError};
use dwcp_api::{
    CertificateList, ClusterMember, ComponentList, CompressionStats, EventQuery, ExpectedSettings, Health,
    Installation, NodeEvent, PeerStats, Ready, Status, StoreIntegrity,
};
use dwcp_config::Config;
use tokio::task::JoinSet;

use super::daemon::Daemon;
use super::loopback::{self, Loopback};
use super::metrics::Metrics;
use super::probes::{self, Load, Targets};
use super::system::System;
use crate::checks::finding::{Finding, Known, Outcome, fail, skip};
use crate::configuration;

/// All that is known about the node.
pub(super) struct Facts<'a> {
    pub(super) system: &'a System,
    pub(super) expected: ExpectedSettings,
    pub(super) targets: Targets,
    /// Why control did not answer.
    pub(super) control_error: Option<String>,
    pub(super) status: Known<Status>,
    pub(super) installation: Known<Installation>,
    pub(super) config: Known<Config>,
    /// The keys whose new values need a restart.
    pub(super) restart_required: Vec<String>,
    pub(super) health: Known<Health>,
    pub(super) ready: Known<Ready>,
    pub(super) components: Known<ComponentList>,
    pub(super) certificates: Known<CertificateList>,
    pub(super) compression: Known<CompressionStats>,
    pub(super) store: Known<StoreIntegrity>,
    pub(super) metrics: Known<Metrics>,
    /// The end of control's log.
    pub(super) log: Known<Vec<NodeEvent>>,
    /// Control and the dataplane.
    pub(super) daemons: [Daemon; 2],
    /// The duration of a request that control passes to the dataplane.
    pub(super) round_trip: Known<Duration>,
    pub(super) loopback: Known<Loopback>,
    /// Sequential requests to `/health`.
    pub(super) idle: Known<Load>,
    /// Concurrent requests to `/health`.
    pub(super) load: Known<Load>,
    /// The response to a TLS 1.2 handshake; `None` if HTTPS is off.
    pub(super) tls_response: Known<Option<io::Result<[u8; 7]>>>,
    /// The peer port on each address of this host, starting with the one that the loopback test uses.
    pub(super) own_ports: Known<Vec<Port>>,
    /// The ports of the peers and the other members.
    pub(super) remote_ports: Known<Vec<Port>>,
    /// The ping of each peer, and the connection to each other member.
    pub(super) echoes: Known<Vec<Outcome>>,
}

/// A TCP port that the node needs.
pub(super) struct Port {
    /// Such as `peer paris`.
    pub(super) owner: String,
    pub(super) address: String,
    /// The outer error is that of name resolution, and the inner one that of the connection.
    pub(super) reached: io::Result<io::Result<()>>,
}

impl<'a> Facts<'a> {
    pub(super) async fn gather(
        system: &'a System,
        client: &Client,
        expected: ExpectedSettings,
        targets: Targets,
    ) -> Self {
        let status = client.status().await;
        let control_error = status.as_ref().err().map(ToString::to_string);
        let status = status.map_err(|_| skip("control does not answer", "start the node"));
        let gate = status.as_ref().map(drop).map_err(Finding::from);
        let installation = after(&gate, client.installation()).await;
        let document = after(&gate, client.config()).await;
        let config = document.as_ref().map_err(Finding::from).and_then(|document| {
            let fix = "use the `dwcp` command of the node's version";
            configuration::values_of(document).ok_or_else(|| skip("the configuration is not understood", fix))
        });
        let (control, dataplane) = (installation.as_ref().ok(), status.as_ref().ok());
        let daemons = Daemon::both(
            system,
            control.map(|found| found.pid),
            dataplane.and_then(|found| found.dataplane.pid),
        );
        let neighbours = after(&gate, Neighbours::query(client)).await;
        let http = after(&installation, async { http_address(installation.as_ref()?) }).await;
        let measure = async |requests, concurrency| -> Known<Load> {
            Ok(Load::run(*http.as_ref()?, requests, concurrency, targets.load_duration).await)
        };
        let query = EventQuery { limit: Some(EventQuery::LIMIT_MAX), ..EventQuery::default() };
        // The fields are evaluated in this order. The probes come first, so that the documents include their effects.
        Self {
            round_trip: after(&gate, round_trip(client)).await,
            loopback: after(&gate, Loopback::run(system, client, targets.transfer_bytes)).await,
            tls_response: after(&gate, tls_response(&installation)).await,
            own_ports: after(&gate, own_ports(&config)).await,
            remote_ports: after(&gate, remote_ports(&neighbours)).await,
            echoes: after(&gate, echoes(client, &neighbours)).await,
            store: after(&gate, check_store(client)).await,
            idle: measure(IDLE_REQUESTS.min(targets.requests), 1).await,
            load: measure(targets.requests, CONCURRENCY).await,
            health: after(&gate, client.health()).await,
            ready: after(&gate, client.ready()).await,
            components: after(&gate, client.components()).await,
            certificates: after(&gate, client.certificates()).await,
            compression: after(&gate, client.compression_stats()).await,
            metrics: after(&gate, client.metrics()).await.map(|text| Metrics::parse(&text)),
            log: after(&gate, client.logs(&query)).await.map(|log| log.lines),
            restart_required: document.map(|document| document.restart_required).unwrap_or_default(),
            system,
            expected,
            targets,
            control_error,
            status,
            installation,
            config,
            daemons,
        }
    }

    /// Whether the node runs under the packaged systemd units.
    pub(super) fn is_packaged(&self) -> bool {
        self.daemons[0].unit.is_some()
    }
}

/// Runs `work` only if `precondition` is known.
async fn after<P, T, E: Into<Finding>>(
    precondition: &Known<P>,
    work: impl Future<Output = Result<T, E>>,
) -> Known<T> {
    precondition.as_ref()?;
    work.await.map_err(Into::into)
}

fn http_address(installation: &Installation) -> Known<SocketAddr> {
    let address = installation.http_address.as_deref().and_then(|address| address.parse().ok());
    let fix = "free the port of api.listen, or set that key; `dwcp doctor` names the process that has it";
    address.map(probes::local).ok_or_else(|| fail("the HTTP API does not listen on TCP", fix))
}

/// The dataplane itself answers a request for its baselines.
async fn round_trip(client: &Client) -> Result<Duration, ClientError> {
    let start = Instant::now();
    client.baselines().await.map(|_| start.elapsed())
}

/// Copying a large database takes longer than an ordinary request.
async fn check_store(client: &Client) -> Result<StoreIntegrity, ClientError> {
    Client::new(client.endpoint().clone(), STORE_TIMEOUT).check_store().await
}

async fn tls_response(installation: &Known<Installation>) -> Known<Option<io::Result<[u8; 7]>>> {
    match installation.as_ref()?.https_address.as_deref().and_then(|address| address.parse().ok()) {
        Some(address) => Ok(Some(probes::offer_tls_1_2(probes::local(address)).await)),
        None => Ok(None),
    }
}

/// The peers, and the other members of the cluster.
struct Neighbours {
    peers: Vec<PeerStats>,
    members: Vec<ClusterMember>,
}

impl Neighbours {
    async fn query(client: &Client) -> Result<Self, ClientError> {
        let mut peers = client.peers().await?.peers;
        peers.retain(|peer| peer.name != loopback::NAME);
        let members = match client.cluster_members().await {
            Ok(list) => list.members.into_iter().filter(|member| member.replica != list.replica).collect(),
            Err(ClientError::Refused(problem)) if problem.status == 404 => Vec::new(),
            Err(error) => return Err(error),
        };
        Ok(Self { peers, members })
    }
}

async fn own_ports(config: &Known<Config>) -> Known<Vec<Port>> {
    let addresses = probes::served_addresses(config.as_ref()?.peer_listen);
    let probes = addresses.iter().map(|address| probe_port("this node".to_owned(), address.to_string()));
    Ok(concurrently(probes.collect()).await)
}

async fn remote_ports(neighbours: &Known<Neighbours>) -> Known<Vec<Port>> {
    let Neighbours { peers, members } = neighbours.as_ref()?;
    let peers = peers.iter().filter_map(|peer| Some((format!("peer {}", peer.name), peer.address.clone()?)));
    // A member that only dials out has no address.
    let members = members.iter().filter(|member| !member.address.is_empty());
    let members = members.map(|member| (format!("member {}", member.name), member.address.clone()));
    Ok(concurrently(peers.chain(members).map(|(owner, address)| probe_port(owner, address)).collect()).await)
}

async fn probe_port(owner: String, address: String) -> Port {
    let reached = match probes::resolve(&address).await {
        Ok(addresses) => Ok(probes::connect(&addresses).await),
        Err(error) => Err(error),
    };
    Port { owner, address, reached }
}

async fn echoes(client: &Client, neighbours: &Known<Neighbours>) -> Known<Vec<Outcome>> {
    let Neighbours { peers, members } = neighbours.as_ref()?;
    // A peer without an address connects only when it has work, so its absence is not a fault.
    let pings = peers.iter().filter(|peer| peer.address.is_some() || peer.lanes > 0).map(|peer| {
        let (client, name) = (client.clone(), peer.name.clone());
        async move { loopback::ping(&client, &name).await }
    });
    let mut echoes = concurrently(pings.collect()).await;
    echoes.extend(members.iter().map(|member| match member.reached {
        Some(true) => Ok(format!("member {} is connected", member.name)),
        _ => Err(fail(format!("member {} is not connected", member.name), "dwcp cluster list")),
    }));
    Ok(echoes)
}

/// Runs up to [`PROBES_MAX`] tasks at a time, and returns their results in order.
pub(super) async fn concurrently<T: Send + 'static>(
    tasks: Vec<impl Future<Output = T> + Send + 'static>,
) -> Vec<T> {
    let permits = std::sync::Arc::new(tokio::sync::Semaphore::new(PROBES_MAX));
    let mut running = JoinSet::new();
    for (index, task) in tasks.into_iter().enumerate() {
        let permits = std::sync::Arc::clone(&permits);
        running.spawn(async move {
            let _permit = permits.acquire().await;
            (index, task.await)
        });
    }
    let mut results = running.join_all().await;
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

/// The number of clients in the load test.
pub(super) const CONCURRENCY: usize = 10;
const IDLE_REQUESTS: usize = 21;
/// A member accepts at most this many concurrent calls from another.
const PROBES_MAX: usize = 32;
const STORE_TIMEOUT: Duration = Duration::from_secs(120);
