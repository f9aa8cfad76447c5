//! The dataplane's main loop, which serves control on the setup socket.
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::{Attached, IPC_VERSION, STREAM_SOCKET, Setup};
use dwcp_abi::shm::{NodeCounter, NodeStats};
use dwcp_fstree::OwnPaths;
use dwcp_sys::clock::monotonic_ns;
use dwcp_sys::dir_lock::DirLock;
use dwcp_sys::fd_passing::peer_credentials;
use dwcp_sys::ipc::{DaemonLink, LinkError, receive_message};
use dwcp_sys::payload_counters;
use dwcp_sys::service::Notifier;
use dwcp_sys::state_dir::{self, RUNTIME_MODE};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use ring::rand::{SecureRandom as _, SystemRandom};

use super::config_builder::Builder;
use super::startup::Running;
use super::watchdog::Watchdog;
use crate::connector::ConnectorError;
use crate::identity::{Identity, IdentityError};
use crate::network::listeners::Listeners;
use crate::pipes::Streams;
use crate::process::kernel_features;
use crate::worker::WorkerError;

/// The dataplane's directories.
#[derive(Debug, Clone)]
pub struct Paths {
    /// Holds the identity and other persistent state.
    pub state: PathBuf,
    /// Holds the setup socket.
    pub runtime: PathBuf,
}

/// Why the dataplane exited.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The identity cannot be loaded or created.
    #[error("{0}")]
    Identity(#[from] IdentityError),
    /// A socket cannot be created.
    #[error("cannot listen on {path}: {source}")]
    Socket {
        /// The socket.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Another dataplane uses the runtime directory.
    #[error("another dwcp-dataplane runs in {}; a second node needs its own --runtime-dir and --state-dir", .0.display())]
    Taken(PathBuf),
    /// `peer.listen` is not a valid address.
    #[error("`peer.listen` is {text}, which is not a valid address: {source}")]
    Listen {
        /// As configured.
        text: String,
        /// The system's error.
        source: io::Error,
    },
    /// The connector cannot be started.
    #[error("{0}")]
    Connector(#[from] ConnectorError),
    /// A worker cannot be started.
    #[error("{0}")]
    Worker(#[from] WorkerError),
    /// IPC with control failed.
    #[error("{0}")]
    Link(#[from] LinkError),
    /// A system call failed.
    #[error("{0}")]
    System(#[from] io::Error),
    /// A worker exited unexpectedly.
    #[error("a worker exited unexpectedly: see its last log message")]
    WorkerGone,
}

/// How long to wait for a killed dataplane to exit.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// How often node statistics are published and exited workers are detected.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(500);
/// How long control may take for one message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The service manager, if there is one.
#[derive(Debug, Default)]
pub struct ServiceManager {
    /// Sends readiness and watchdog notifications.
    pub notifier: Arc<Notifier>,
    /// Listeners inherited from the previous process.
    pub listeners: Arc<Listeners>,
}

/// Serves until `stopped` returns true.
///
/// # Errors
/// [`ServeError`]; the supervisor then restarts the process.
pub fn serve(paths: &Paths, manager: ServiceManager, stopped: &dyn Fn() -> bool) -> Result<(), ServeError> {
    let _claim = lock_runtime_dir(&paths.runtime)?;
    let identity = Identity::load_or_create(&paths.state)?;
    if let Err(error) = dwcp_fstree::close_to_other_users(&paths.state) {
        tracing::warn!(%error, "other users can read parts of the state directory; give it the mode 0700");
    }
    let listener = listen(paths)?;
    let streams = Arc::new(Streams::new(&paths.state));
    let failed = |source| ServeError::Socket { path: paths.runtime.join(STREAM_SOCKET), source };
    streams.listen(&paths.runtime).map_err(failed)?;
    let failed =
        |source| ServeError::Socket { path: paths.runtime.join(dwcp_abi::ipc::PATHS_SOCKET), source };
    let node_directories = vec![std::path::absolute(&paths.state)?, std::path::absolute(&paths.runtime)?];
    let own_paths = Arc::new(Mutex::new(Arc::new(OwnPaths { node_directories, ..OwnPaths::default() })));
    crate::jobs::serve_paths(&paths.runtime, &paths.state, Arc::clone(&own_paths)).map_err(failed)?;
    tracing::info!(fingerprint = %identity.fingerprint(), "dataplane ready for control");
    manager.notifier.send("READY=1");
    let mut server = Server {
        identity,
        paths: paths.clone(),
        own_paths,
        instance: instance(),
        running: None,
        control: None,
        status: Status::new(),
        streams,
        watchdog: Watchdog::new(Arc::clone(&manager.notifier)),
        manager,
    };
    let result = server.run(&listener, stopped);
    server.manager.notifier.send("STOPPING=1");
    if let Some(running) = server.running {
        running.stop();
    }
    result
}

struct Server {
    identity: Identity,
    paths: Paths,
    /// Those of the latest configuration, for the thread that serves paths.
    own_paths: Arc<Mutex<Arc<OwnPaths>>>,
    instance: u64,
    running: Option<Running>,
    /// The attached control, and the configuration that it is sending.
    control: Option<(UnixStream, Builder)>,
    status: Status,
    manager: ServiceManager,
    streams: Arc<Streams>,
    watchdog: Watchdog,
}

struct Status {
    published: Option<Instant>,
    kernel: crate::bpf::Kernel,
    /// The status line of the eBPF programs.
    ebpf_line: String,
    /// The feature report that was last published.
    features_text: String,
}

impl Status {
    fn new() -> Self {
        let kernel = crate::bpf::Kernel::default();
        let ebpf_line = format!("ebpf classifier\toff\t{}\n", crate::network::rdma::NO_CONFIG);
        Self { published: None, kernel, ebpf_line, features_text: String::new() }
    }
}

impl Server {
    fn run(&mut self, listener: &UnixListener, stopped: &dyn Fn() -> bool) -> Result<(), ServeError> {
        while !stopped() {
            let mut polled = vec![PollFd::new(listener.as_fd(), PollFlags::POLLIN)];
            if let Some((control, _)) = &self.control {
                polled.push(PollFd::new(control.as_fd(), PollFlags::POLLIN));
            }
            if let Some(running) = &self.running {
                polled.push(PollFd::new(running.new_address.as_fd(), PollFlags::POLLIN));
            }
            let timeout = HOUSEKEEPING_INTERVAL.min(self.watchdog.interval());
            let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::ZERO);
            match poll(&mut polled, timeout) {
                Ok(_) | Err(nix::errno::Errno::EINTR) => {}
                Err(errno) => return Err(io::Error::from(errno).into()),
            }
            let ready = |index: usize| polled.get(index).and_then(PollFd::any).unwrap_or(false);
            let (is_new, is_message) = (ready(0), self.control.is_some() && ready(1));
            self.update_peer_addresses();
            if is_message {
                self.handle_message();
            }
            if is_new {
                match listener.accept() {
                    Ok((socket, _)) => self.attach(socket)?,
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection from control");
                        if !is_message {
                            // The listener stays readable, so sleep to avoid spinning.
                            std::thread::sleep(HOUSEKEEPING_INTERVAL);
                        }
                    }
                }
            }
            self.housekeeping()?;
        }
        Ok(())
    }

    /// Passes a new peer address to the eBPF programs immediately, because the guard would rate-limit its lanes.
    fn update_peer_addresses(&mut self) {
        let Some(running) = &self.running else { return };
        // An error means that the eventfd was not signalled.
        if running.new_address.read().is_ok() {
            self.status.kernel.set_peer_addresses(running.node.known_addresses());
        }
    }

    /// Attaches a new control, which replaces any previous one.
    fn attach(&mut self, socket: UnixStream) -> Result<(), ServeError> {
        let credentials = peer_credentials(socket.as_fd())?;
        let own = nix::unistd::geteuid();
        if credentials.uid() != own.as_raw() && credentials.uid() != 0 {
            tracing::warn!(uid = credentials.uid(), "refused a control connection from another user");
            return Ok(());
        }
        socket.set_read_timeout(Some(MESSAGE_TIMEOUT))?;
        socket.set_write_timeout(Some(MESSAGE_TIMEOUT))?;
        let mut buffer = Vec::new();
        let message = match receive_message(&socket, &mut buffer) {
            Ok(Some(message)) => Setup::decode(message),
            Ok(None) => return Ok(()),
            Err(error) => {
                tracing::warn!(%error, "control did not attach");
                return Ok(());
            }
        };
        let Ok(Setup::Attach(attach)) = message else {
            tracing::warn!("control's first message was not attach");
            return Ok(());
        };
        if self.running.is_none() && attach.version == IPC_VERSION {
            let running = Running::start(
                &attach,
                &self.identity,
                self.instance,
                &self.paths,
                &self.manager,
                &self.streams,
            )
            .inspect_err(|error| {
                // Control shows the error. It is logged here in any case.
                if let Err(send_error) = DaemonLink::decline(&socket, &error.to_string()) {
                    tracing::debug!(%send_error, "cannot send the start-up error to control");
                }
            })?;
            self.running = Some(running);
            self.publish_features();
        }
        let workers = self.running.as_ref().map_or(0, |running| running.link.workers.len()) as u16;
        let attached = Attached {
            version: IPC_VERSION,
            workers,
            instance: self.instance,
            pid: std::process::id(),
            fingerprint: self.identity.fingerprint().0,
        };
        let Some(running) = &self.running else {
            tracing::warn!(theirs = attach.version, ours = IPC_VERSION, "control uses another IPC version");
            return Ok(());
        };
        if let Err(error) = running.link.offer(&socket, &attached) {
            tracing::warn!(%error, "control disconnected while attaching");
            return Ok(());
        }
        tracing::info!(workers, "control attached");
        self.control = Some((socket, Builder::default()));
        Ok(())
    }

    /// Handles one message from control.
    fn handle_message(&mut self) {
        let Some((socket, builder)) = &mut self.control else { return };
        let mut buffer = Vec::new();
        let taken = match receive_message(socket, &mut buffer) {
            Ok(Some(message)) => Setup::decode(message).and_then(|message| builder.take(&message)),
            Ok(None) => {
                tracing::warn!("control disconnected; running transfers continue");
                self.control = None;
                return;
            }
            Err(error) => {
                tracing::warn!(%error, "IPC with control failed; running transfers continue");
                self.control = None;
                return;
            }
        };
        match taken {
            Ok(None) => {}
            Ok(Some(mut config)) => {
                let Some(running) = &mut self.running else { return };
                tracing::info!(
                    generation = config.generation,
                    peers = config.peers.len(),
                    exports = config.exports.len(),
                    "applying configuration"
                );
                crate::process::logging::set_level(config.transport.log_level);
                let mut own_paths = self.own_paths.lock().unwrap_or_else(PoisonError::into_inner);
                Arc::make_mut(&mut config.own_paths).node_directories.clone_from(&own_paths.node_directories);
                *own_paths = Arc::clone(&config.own_paths);
                drop(own_paths);
                let config = Arc::new(config);
                running.configure(&config);
                self.status.kernel.set_peer_addresses(running.node.known_addresses());
                let ports: Vec<u16> =
                    running.connector.addresses().iter().map(|address| address.port()).collect();
                self.status.ebpf_line =
                    self.status.kernel.apply(&config.kernel, &ports, &self.identity.fingerprint().short());
                self.publish_features();
            }
            Err(error) => {
                tracing::warn!(%error, "control sent an invalid message");
                self.control = None;
            }
        }
    }

    /// Publishes the feature report if it has changed, for example because a device appeared.
    fn publish_features(&mut self) {
        let Some(running) = &self.running else { return };
        let (recv_mode, rdma) = (running.recv_mode.line(), running.node.rdma.line());
        let text = format!("{recv_mode}{}{rdma}", self.status.ebpf_line);
        kernel_features::publish(&running.link, &running.workers, &text, &mut self.status.features_text);
    }

    fn housekeeping(&mut self) -> Result<(), ServeError> {
        self.watchdog.feed(self.running.as_ref(), Instant::now());
        let Some(running) = &self.running else { return Ok(()) };
        if running.is_broken() {
            return Err(ServeError::WorkerGone);
        }
        if self.status.published.is_some_and(|at| at.elapsed() < HOUSEKEEPING_INTERVAL) {
            return Ok(());
        }
        self.status.published = Some(Instant::now());
        if let Some(text) = self.status.kernel.poll_load() {
            self.status.ebpf_line = text;
        }
        self.publish_features();
        let Some(running) = &self.running else { return Ok(()) };
        let mut stats = NodeStats::default();
        let connector = running.connector.counters().stats();
        let baselines = running.node.sender_cache.stats();
        let counted = [
            (NodeCounter::StartUnixNs, start_unix_ns()),
            (NodeCounter::ResidentBytes, dwcp_sys::process::resident_bytes().unwrap_or(0)),
            (NodeCounter::CpuNs, cpu_ns()),
            (NodeCounter::CopiedBytes, payload_counters::COPIED.total()),
            (NodeCounter::DirectReadBytes, payload_counters::DIRECT_READ.total()),
            (NodeCounter::DirectWrittenBytes, payload_counters::DIRECT_WRITTEN.total()),
            (NodeCounter::ConfigGeneration, running.node.config().generation),
            (NodeCounter::HandshakesOk, connector.succeeded),
            (NodeCounter::HandshakesFailed, connector.failed),
            (NodeCounter::HandshakesTimedOut, connector.timed_out),
            (NodeCounter::HandshakesRefused, connector.refused + connector.over_limit),
            (NodeCounter::HalfOpen, connector.half_open),
            (NodeCounter::AcceptFailedNs, connector.paused_ns),
            (NodeCounter::Workers, running.link.workers.len() as u64),
            (NodeCounter::HeartbeatNs, monotonic_ns()),
            (NodeCounter::BaselinesStored, baselines.kept),
            (NodeCounter::BaselineBytes, baselines.kept_bytes),
            (NodeCounter::BaselinesAdvertised, baselines.named),
            (NodeCounter::BaselinesFound, baselines.found),
            (NodeCounter::DictionaryBytes, running.node.dictionaries.memory_bytes()),
            (NodeCounter::TunnelMemoryBytes, running.tunnels.context_bytes()),
            (NodeCounter::RelayBytes, running.tunnels.relay_bytes()),
            (NodeCounter::RelayConnections, running.tunnels.relay_connections()),
            (NodeCounter::RelayedPeers, running.node.paths.with(|table, _| table.relayed_peers()) as u64),
        ];
        for (counter, value) in counted {
            stats.set(counter, value);
        }
        self.status.kernel.set_peer_addresses(running.node.known_addresses());
        self.status.kernel.publish(&mut stats, &running.link.node, monotonic_ns());
        running.node.set_path_maps(self.status.kernel.path_maps());
        running.link.node.stalls_writer().publish(&running.node.stalls.poll(Instant::now()));
        running.link.node.stats_writer().publish(&stats);
        Ok(())
    }
}

/// The CPU time of this process. Control cannot read it from procfs, which hides a process that has capabilities.
fn cpu_ns() -> u64 {
    let time = nix::time::ClockId::CLOCK_PROCESS_CPUTIME_ID.now();
    time.map_or(0, |time| std::time::Duration::from(time).as_nanos() as u64)
}

/// Locks the runtime directory against other dataplanes. Returns `None` if it cannot be locked.
fn lock_runtime_dir(runtime: &Path) -> Result<Option<DirLock>, ServeError> {
    let failed = |source| ServeError::Socket { path: runtime.to_owned(), source };
    if let Some(warning) = state_dir::make(runtime, RUNTIME_MODE).map_err(failed)? {
        tracing::warn!(directory = %runtime.display(), "{warning}");
    }
    match DirLock::acquire(runtime, LOCK_TIMEOUT) {
        Ok(None) => Err(ServeError::Taken(runtime.to_owned())),
        Ok(lock_runtime_dir) => Ok(lock_runtime_dir),
        Err(error) => {
            tracing::warn!(%error, directory = %runtime.display(), "cannot lock the runtime directory against a second dataplane");
            Ok(None)
        }
    }
}

fn listen(paths: &Paths) -> Result<UnixListener, ServeError> {
    let path = paths.runtime.join("dataplane.sock");
    if let Err(error) = dwcp_sys::exit_lock::hold(&path) {
        tracing::warn!(%error, "cannot lock a file beside the socket; `dwcp wait stopped` may return early");
    }
    dwcp_sys::fs::listen_private(&path).map_err(|source| ServeError::Socket { path, source })
}

/// A random ID, by which peers and control detect a restart.
pub(super) fn instance() -> u64 {
    let mut bytes = [0; 8];
    match SystemRandom::new().fill(&mut bytes) {
        Ok(()) => u64::from_le_bytes(bytes),
        Err(_) => start_unix_ns() ^ u64::from(std::process::id()),
    }
}

fn start_unix_ns() -> u64 {
    static START: std::sync::OnceLock<u64> = std::sync::OnceLock::new();
    *START.get_or_init(|| {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64)
    })
}
