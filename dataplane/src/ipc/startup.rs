//! Starts the workers, the connector, the tunnel thread and the swarm thread with the settings in control's first
//! `Attach`.
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use dwcp_abi::ipc::Attach;
use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_sys::buffers::Preference;
use dwcp_sys::ipc::Link;
use dwcp_sys::proactor::{BackendChoice, Options};
use dwcp_sys::topology::Topology;
use nix::sys::eventfd::{EfdFlags, EventFd};

use super::server::{Paths, ServeError, ServiceManager};
use super::worker_count::default_workers;
use crate::connector::{Connector, ConnectorConfig, DialFailed, Direction, LaneReady, LaneSink, Purpose};
use crate::identity::Identity;
use crate::kernel_features::WorkerUp;
use crate::peer::PeerName;
use crate::pipes::Streams;
use crate::recv_mode::RecvMode;
use crate::shared::{FirstSeen, Inbox, RoundRobin, SharedState, Stores, TunnelMessage, Tunnels};
use crate::swarm::{self, Swarms};
use crate::tunnel;
use crate::worker::{WorkerConfig, start};
use dwcp_baselines::dictionaries::Dictionaries;
use dwcp_baselines::{ReceivedCatalog, SenderCache};

/// A running dataplane.
pub(super) struct Running {
    pub(super) node: Arc<SharedState>,
    pub(super) link: Link,
    pub(super) connector: Connector,
    pub(super) workers: Vec<WorkerUp>,
    pub(super) tunnels: Tunnels,
    pub(super) swarms: Swarms,
    pub(super) recv_mode: RecvMode,
    /// Signalled when a new peer address is seen.
    pub(super) new_address: Arc<EventFd>,
    threads: Vec<JoinHandle<()>>,
}

/// Lane limit of a dataplane, regardless of configuration. At 136 KiB each, they fit its memory budget.
const LANES_MAX: u16 = 768;
/// Lower bound of the per-worker lane limit, regardless of the number of workers.
const LANES_OF_WORKER_MIN: u16 = 16;

impl Running {
    /// Starts everything.
    ///
    /// # Errors
    /// Fails if any component cannot be started.
    pub(super) fn start(
        attach: &Attach<'_>,
        identity: &Identity,
        instance: u64,
        paths: &Paths,
        manager: &ServiceManager,
        streams: &Arc<Streams>,
    ) -> Result<Self, ServeError> {
        let (state, ServiceManager { listeners, temporary, .. }) = (&paths.state, manager);
        let topology = Topology::of_this_process()?;
        let mut cores = cores(attach, &topology);
        if temporary.is_some() {
            // Several temporary nodes may share a host, and all would choose the same cores.
            cores.fill(None);
        }
        let count = cores.len() as u16;
        let stores = Stores {
            sender_cache: SenderCache::open(state)?,
            received_catalog: ReceivedCatalog::open(state),
            dictionaries: Dictionaries::open(state)?,
        };
        let (seen, kept) = (FirstSeen::open(state)?, Arc::clone(listeners));
        let node = Arc::new(SharedState::new(
            instance,
            identity.fingerprint(),
            seen,
            stores,
            kept,
            Arc::clone(streams),
        ));
        node.rdma.set_numa_nodes(memory_nodes(&topology, &cores));
        let link = Link::create(count, instance)?;
        let (tunnels, tunnel_inbox) = Tunnels::channel()?;
        let (swarms, swarm_inbox) = Swarms::channel()?;
        let new_address = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let new_address = Arc::new(new_address.map_err(io::Error::from)?);
        let (round_robin, bell) = (RoundRobin::default(), Arc::clone(&new_address));
        let sink = Sink {
            node: Arc::clone(&node),
            round_robin,
            tunnels: tunnels.clone(),
            swarms: swarms.clone(),
            new_address: bell,
        };
        let addresses = match temporary {
            Some(temporary) => temporary.listen.into_iter().collect(),
            None => listen(attach)?,
        };
        let mut config = ConnectorConfig::new(addresses, instance, CHUNK_BYTES);
        config.listeners = Arc::clone(listeners);
        config.rdma = Arc::clone(&node.rdma);
        let connector = Connector::open(config, identity, Box::new(sink))?;
        let recv_mode = RecvMode::open(state);
        let (workers, threads) = (Vec::new(), Vec::new());
        let mut running =
            Self { node, link, connector, workers, tunnels, swarms, recv_mode, new_address, threads };
        for (worker, core) in (0..count).zip(cores) {
            let config = WorkerConfig {
                worker,
                workers: count,
                core,
                proactor: Options { paths: running.recv_mode.paths(), ..proactor(attach) },
                buffer_bytes: attach.buffer_bytes / u64::from(count),
                lanes_max: (capped(LANES_MAX, attach.lanes_max) / count).max(LANES_OF_WORKER_MIN),
                swarms: running.swarms.clone(),
            };
            let (up, thread) = start(
                config,
                &running.node,
                running.connector.handle(),
                &running.link.workers[usize::from(worker)],
            )?;
            running.workers.push(up);
            running.threads.push(thread);
        }
        running.node.close_workers();
        let (connector, node) = (running.connector.handle(), Arc::clone(&running.node));
        // This is the only place that sets it.
        drop(node.tunnels.set(running.tunnels.clone()));
        running.threads.push(tunnel::start(tunnel_inbox, connector.clone(), Arc::clone(&node))?);
        let resources = swarm::Resources { connector, node, identity, state, runtime: &paths.runtime };
        running.threads.push(swarm::start(swarm_inbox, resources)?);
        Ok(running)
    }

    /// Whether a worker, the tunnel thread or the swarm thread has exited, which is fatal for the process.
    pub(super) fn is_broken(&self) -> bool {
        self.threads.iter().any(JoinHandle::is_finished)
    }

    /// Stops the workers, and waits for them and for pending baseline writes.
    pub(super) fn stop(self) {
        self.tunnels.post(TunnelMessage::Stop);
        self.swarms.stop();
        for worker in 0..self.node.worker_count() {
            self.node.post(worker, Inbox::Stop);
        }
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!("a worker, the tunnel thread or the swarm thread panicked");
            }
        }
        self.node.sender_cache.stop();
    }
}

fn proactor(attach: &Attach<'_>) -> Options {
    Options {
        backend: match attach.backend {
            1 => BackendChoice::IoUring,
            2 => BackendChoice::Epoll,
            _ => BackendChoice::Auto,
        },
        hugepages: if attach.hugepages { Preference::Wanted } else { Preference::Never },
        ..Options::default()
    }
}

/// The workers' CPUs: as configured, or one per physical core, avoiding control's.
fn cores(attach: &Attach<'_>, topology: &Topology) -> Vec<Option<usize>> {
    let named: Vec<usize> = attach
        .cores
        .chunks_exact(2)
        .map(|core| usize::from(u16::from_le_bytes([core[0], core[1]])))
        .collect();
    let workers = match (usize::from(attach.workers), named.len()) {
        (0, 0) => default_workers(topology.physical_cores(), Path::new("/sys/class/net")),
        (0, named) => named,
        (workers, _) => workers.min(usize::from(dwcp_abi::shm::WORKERS_MAX)),
    };
    let workers = capped(workers, attach.workers_max.into());
    let chosen = if named.is_empty() { topology.choose_cores(workers, 1) } else { named };
    (0..workers).map(|worker| chosen.get(worker).copied()).collect()
}

/// Applies an upper limit, of which zero means none.
fn capped<T: Ord + Default>(value: T, limit: T) -> T {
    if limit == T::default() { value } else { value.min(limit) }
}

/// The NUMA nodes of the workers' buffers, which are allocated on first touch.
fn memory_nodes(topology: &Topology, cores: &[Option<usize>]) -> Vec<usize> {
    let runs = |core| cores.contains(&Some(core));
    topology.processors().iter().filter(|found| runs(found.core)).map(|found| found.node).collect()
}

fn listen(attach: &Attach<'_>) -> Result<Vec<SocketAddr>, ServeError> {
    if attach.listen.is_empty() {
        return Ok(Vec::new());
    }
    let text = String::from_utf8_lossy(attach.listen).into_owned();
    let addresses =
        text.to_socket_addrs().map_err(|source| ServeError::Listen { text: text.clone(), source })?;
    Ok(addresses.collect())
}

/// Passes lanes from the connector to the workers.
struct Sink {
    node: Arc<SharedState>,
    round_robin: RoundRobin,
    tunnels: Tunnels,
    swarms: Swarms,
    new_address: Arc<EventFd>,
}

impl Sink {
    fn count_job_lane(&self, lane: &LaneReady) {
        let mut pool = self.node.lane_pool.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let was_failing = pool.is_failing(&lane.peer);
        match lane.direction {
            Direction::Dialled => pool.dialled(&lane.peer),
            Direction::Accepted => pool.accepted(&lane.peer),
        }
        let is_back = was_failing && !pool.is_failing(&lane.peer);
        drop(pool);
        if is_back {
            tracing::info!(peer = %lane.peer, "the peer is reachable again");
        }
    }
}

impl LaneSink for Sink {
    fn dialling(&mut self, remote: SocketAddr) {
        if self.node.add_peer_address(remote.ip()) {
            // This fails only if the counter is full, and then the reader wakes up anyway.
            let _ = self.new_address.write(1);
        }
    }

    fn lane_ready(&mut self, lane: LaneReady) {
        self.dialling(lane.remote);
        match lane.purpose {
            Purpose::Jobs => self.count_job_lane(&lane),
            // The swarm thread counts and dials the lanes of its links.
            Purpose::Swarm => {}
            Purpose::Tunnels | Purpose::Stripes => {
                return self.tunnels.post(TunnelMessage::Lane(Box::new(lane)));
            }
        }
        let worker = self.round_robin.take(&lane.peer, self.node.worker_count());
        self.node.post(worker, Inbox::Lane(Box::new(lane)));
    }

    fn peer_cloned(&mut self, peer: &PeerName, text: &str) {
        // One worker is enough to notify control.
        self.node.post(0, Inbox::DialFailed { peer: peer.clone(), text: text.into() });
    }

    fn dial_unanswered(&mut self, peer: &PeerName, text: &str) {
        let pool = self.node.lane_pool.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let (lanes, _) = pool.lanes(peer);
        drop(pool);
        tracing::debug!(%peer, lanes, text, "a dial is not answered yet");
        if lanes == 0 {
            self.node.post(0, Inbox::Unanswered { peer: peer.clone(), text: text.to_owned() });
        }
    }

    fn dial_failed(&mut self, failed: DialFailed) {
        match failed.purpose {
            Purpose::Jobs => {}
            Purpose::Tunnels | Purpose::Stripes => {
                return self.tunnels.post(TunnelMessage::DialFailed(failed));
            }
            Purpose::Swarm => return self.swarms.dial_failed(failed),
        }
        let mut pool = self.node.lane_pool.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let is_known = pool.is_failing(&failed.peer);
        for _ in 0..failed.lanes {
            pool.failed(&failed.peer, Instant::now());
        }
        drop(pool);
        // Dials are retried indefinitely, so warn only once until the peer is back.
        if is_known {
            tracing::debug!(peer = %failed.peer, reason = failed.reason, "dial failed again");
        } else {
            tracing::warn!(peer = %failed.peer, reason = failed.reason, "dial failed");
        }
        let text: Arc<str> = failed.reason.into();
        for worker in 0..self.node.worker_count() {
            self.node.post(worker, Inbox::DialFailed { peer: failed.peer.clone(), text: Arc::clone(&text) });
        }
    }
}
