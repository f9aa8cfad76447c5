//! Starts the workers, the connector, the tunnel thread and the swarm thread, and gives them each new configuration.
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::num::NonZero;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use dwcp_abi::ipc::Attach;
use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_fstree::Window;
use dwcp_sys::buffers::Preference;
use dwcp_sys::ipc::DaemonLink;
use dwcp_sys::proactor::{BackendChoice, Options};
use dwcp_sys::topology::Topology;
use dwcp_sys::worker_layout::WorkerLayout;
use nix::sys::eventfd::{EfdFlags, EventFd};

use super::config_builder::for_connector;
use super::path_driver::{PathDriver, plans};
use super::server::{Paths, ServeError, ServiceManager};
use crate::connector::{Connector, ConnectorConfig};
use crate::identity::Identity;
use crate::network::recv_mode::RecvMode;
use crate::pipes::Streams;
use crate::process::kernel_features::WorkerUp;
use crate::runtime_config::RuntimeConfig;
use crate::shared::{FirstSeen, Inbox, SharedState, Stores, TunnelInbox, TunnelMessage, Tunnels};
use crate::swarm::{self, SwarmInbox, Swarms};
use crate::tunnel;
use crate::worker::{WorkerConfig, start};
use dwcp_baselines::dictionaries::Dictionaries;
use dwcp_baselines::{ReceivedCatalog, SenderCache};

/// A running dataplane.
pub(super) struct Running {
    pub(super) node: Arc<SharedState>,
    pub(super) link: DaemonLink,
    pub(super) connector: Connector,
    pub(super) workers: Vec<WorkerUp>,
    pub(super) tunnels: Tunnels,
    pub(super) swarms: Swarms,
    pub(super) recv_mode: RecvMode,
    /// Signalled when a new peer address is seen.
    pub(super) new_address: Arc<EventFd>,
    threads: Vec<JoinHandle<()>>,
}

/// The settings that cannot change while a dataplane runs.
pub(super) struct Settings {
    pub(super) layout: WorkerLayout,
    pub(super) is_temporary: bool,
    pub(super) numa_nodes: Vec<usize>,
    pub(super) proactor: Options,
    pub(super) stores: Stores,
    pub(super) recv_mode: RecvMode,
    pub(super) connector: ConnectorConfig,
}

/// The inboxes of the threads that [`Running::start_workers`] does not start. If an inbox is dropped, its lanes are
/// closed.
pub(super) struct Inboxes {
    pub(super) tunnels: TunnelInbox,
    swarms: SwarmInbox,
}

impl Running {
    /// Starts everything with the settings in control's first `Attach`.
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
        let state = &paths.state;
        let topology = Topology::of_this_process()?;
        let layout = WorkerLayout::of(attach, &topology, Path::new("/sys/class/net"));
        let mut connector = ConnectorConfig::new(listen(attach)?, instance, CHUNK_BYTES);
        connector.listeners = Arc::clone(&manager.listeners);
        connector.pairing_socket = Some(paths.runtime.join(dwcp_abi::wire::PAIRING_SOCKET));
        let settings = Settings {
            is_temporary: false,
            numa_nodes: memory_nodes(&topology, &layout.cores),
            layout,
            proactor: proactor(attach),
            stores: Stores {
                sender_cache: SenderCache::open(state)?,
                received_catalog: ReceivedCatalog::open(state),
                dictionaries: Dictionaries::open(state)?,
            },
            recv_mode: RecvMode::open(state),
            connector,
        };
        let (mut running, inboxes) = Self::start_workers(settings, identity, state, streams)?;
        running.start_tunnels(inboxes.tunnels)?;

        let node = Arc::clone(&running.node);
        let resources = swarm::Resources { node, identity, state, runtime: &paths.runtime };
        running.threads.push(swarm::start(inboxes.swarms, resources)?);
        Ok(running)
    }

    /// Starts the workers and the connector, which are enough for jobs.
    pub(super) fn start_workers(
        settings: Settings,
        identity: &Identity,
        state: &Path,
        streams: &Arc<Streams>,
    ) -> Result<(Self, Inboxes), ServeError> {
        let Settings { layout, is_temporary, numa_nodes, proactor, stores, recv_mode, mut connector } =
            settings;
        let instance = connector.instance;
        let count = layout.cores.len() as u16;
        let (seen, kept) = (FirstSeen::open(state)?, Arc::clone(&connector.listeners));
        let node = Arc::new(SharedState::new(
            instance,
            identity.fingerprint(),
            seen,
            stores,
            kept,
            Arc::clone(streams),
        ));
        node.rdma.set_numa_nodes(numa_nodes);
        let link = DaemonLink::create(count, instance)?;
        let (tunnels, tunnel_inbox) = Tunnels::channel()?;
        let (swarms, swarm_inbox) = Swarms::channel()?;
        let new_address = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let new_address = Arc::new(new_address.map_err(io::Error::from)?);
        let sink =
            PathDriver::new(Arc::clone(&node), tunnels.clone(), swarms.clone(), Arc::clone(&new_address));
        connector.rdma = Arc::clone(&node.rdma);
        let connector = Connector::open(connector, identity, Box::new(sink))?;
        node.paths.set_driver(connector.handle().waker());
        let (workers, threads) = (Vec::new(), Vec::new());
        let mut running =
            Self { node, link, connector, workers, tunnels, swarms, recv_mode, new_address, threads };
        for (worker, &core) in (0..count).zip(&layout.cores) {
            let config = WorkerConfig {
                worker,
                workers: count,
                core,
                proactor: Options { paths: running.recv_mode.paths(), ..proactor.clone() },
                layout: layout.clone(),
                swarms: running.swarms.clone(),
                is_temporary,
            };
            let (up, thread) = start(config, &running.node, &running.link.workers[usize::from(worker)])?;
            running.workers.push(up);
            running.threads.push(thread);
        }
        running.node.close_workers();
        Ok((running, Inboxes { tunnels: tunnel_inbox, swarms: swarm_inbox }))
    }

    pub(super) fn start_tunnels(&mut self, inbox: TunnelInbox) -> io::Result<()> {
        // This is the only place that sets it.
        drop(self.node.tunnels.set(self.tunnels.clone()));
        self.threads.push(tunnel::start(inbox, Arc::clone(&self.node))?);
        Ok(())
    }

    /// Gives a new configuration to all threads.
    pub(super) fn configure(&self, config: &Arc<RuntimeConfig>) {
        let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
        Window::configure(config.transport.storage_concurrency.into(), cpus.max(self.workers.len()));
        self.node.rdma.configure(config.rdma.clone());
        let plans = plans(&self.node, config);
        self.connector.handle().set_config(Arc::new(for_connector(config)));
        // Under the table's lock, no thread can see a peer without its paths, or a lane to a peer that it does not know.
        self.node.paths.with(|table, now| {
            self.node.set_config(Arc::clone(config));
            self.tunnels.post(TunnelMessage::Config(Arc::clone(config)));
            table.configure(now, plans);
        });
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
