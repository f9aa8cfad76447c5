//! One temporary node: a dataplane in this process, an identity that is never stored, and a private directory. It is
//! not restarted after a failure.
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once, mpsc};
use std::time::Duration;

use dwcp_abi::ipc::Transport;
use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_api::PathText;
use dwcp_config::{ByteSize, Config};
use dwcp_dataplane::connector::{ConnectorConfig, Direction, LaneParameters, PeerName};
use dwcp_dataplane::ipc::{Embedded, EmbeddedSettings, Scale};
use dwcp_dataplane::network::handover::Handover;
use dwcp_dataplane::runtime_config;
use dwcp_dataplane::sync_node::{LocalSources, Providers, Temporary};
use dwcp_sys::identity::Identity;
use dwcp_sys::state_files::InMemory;
use dwcp_sys::{limits, threads};

use crate::directory::Directory;
use crate::message::{LaneOffer, Peer, Route};
use crate::{Failure, NamedPaths, Rings, join};

/// A running node. Dropping it stops the node and removes its directory.
pub struct Node {
    /// It is taken only when the node is dropped.
    dataplane: Option<Embedded>,
    fingerprint: String,
    directory: Option<Directory>,
    state: PathBuf,
    storage_concurrency: Option<u16>,
    always_compresses: bool,
    _state_files: InMemory,
}

/// What a node serves.
#[derive(Debug, Default)]
pub struct Setup {
    /// The paths that its peer may use.
    pub paths: NamedPaths,
    /// Without a listener, its peer cannot dial it.
    pub listener: Option<TcpListener>,
    /// Set for both nodes of a local copy, to the same value.
    pub local_sources: Option<Arc<LocalSources>>,
    /// It gets no private directory, and thus no spool.
    pub omits_directory: bool,
    /// Replaces the default of `dataplane.storage_concurrency`.
    pub storage_concurrency: Option<u16>,
    /// It compresses with Zstandard, whatever the speed of the path.
    pub always_compresses: bool,
    /// The paths of the Unix sockets at which it listens. Each leads to the same path at its peer.
    pub forwarded_sockets: Vec<String>,
    /// The Unix sockets that its peer's tunnels may reach.
    pub served_sockets: Vec<String>,
    /// As [`crate::message::Prepare::counterpart`].
    pub counterpart: String,
}

impl Node {
    /// Starts a node that has no peer yet. Its rings must be served.
    ///
    /// # Errors
    /// The dataplane cannot be created.
    pub fn start(setup: Setup) -> Result<(Self, Rings), Failure> {
        let Setup {
            paths,
            listener,
            local_sources,
            omits_directory,
            storage_concurrency,
            always_compresses,
            forwarded_sockets,
            served_sockets,
            counterpart,
        } = setup;
        prepare_process();
        let is_limited =
            has_little_memory() || threads::are_scarce() || limits::open_files() < OPEN_FILES_MIN;
        let scale = match (is_limited, local_sources.is_some()) {
            (true, _) => Scale::Small,
            (false, true) => Scale::Local,
            (false, false) => Scale::Network,
        };
        let directory = if omits_directory { None } else { Directory::create() };
        let identity = Identity::generate().map_err(cannot_start)?;
        let fingerprint = identity.fingerprint().to_string();
        // Without a directory, the path only identifies the node's files in memory. Nothing can be created below a device.
        let state =
            directory.as_ref().map_or_else(|| format!("/dev/null/{fingerprint}").into(), Directory::state);
        let state_files = InMemory::new(&state);
        let temporary = Temporary {
            local_sources,
            forwarded_sockets,
            served_sockets,
            counterpart: counterpart.into_bytes(),
            ..access(&paths)
        };
        let settings = EmbeddedSettings { temporary, listener, scale };
        let dataplane = Embedded::start(settings, &identity, &state).map_err(cannot_start_dataplane)?;
        let node = Self {
            dataplane: Some(dataplane),
            fingerprint,
            directory,
            state,
            storage_concurrency,
            always_compresses,
            _state_files: state_files,
        };
        let rings = Rings::open(node.dataplane().workers()).map_err(cannot_start)?;
        Ok((node, rings))
    }

    /// The fingerprint of its identity.
    #[must_use]
    pub fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    /// Its state directory.
    #[must_use]
    pub fn state(&self) -> PathBuf {
        self.state.clone()
    }

    /// The path at which further ssh connections may join it.
    pub(crate) fn socket(&self) -> PathBuf {
        let name = join::socket_name(self.dataplane().lane_parameters().instance);
        self.directory.as_ref().map_or_else(|| self.state.join(&name), |directory| directory.join(&name))
    }

    /// The sources of its own jobs that are not files.
    #[must_use]
    pub fn providers(&self) -> Providers {
        self.dataplane().temporary().providers.clone()
    }

    /// Makes its jobs and lanes respect the peer's limit on open files. Call it before [`Self::set_peer`].
    pub fn set_peer_open_files(&self, limit: Option<u64>) {
        self.dataplane().temporary().peer_open_files.get_or_init(|| limit.unwrap_or(u64::MAX));
    }

    /// Tells its first sending job that the peer's destination is missing or empty.
    pub fn note_empty_destination(&self) {
        self.dataplane().temporary().is_destination_empty.store(true, Ordering::Relaxed);
    }

    /// Sets its only peer, or changes that peer's route.
    ///
    /// # Errors
    /// The fingerprint is malformed.
    pub fn set_peer(&self, peer: &Peer) -> Result<(), Failure> {
        let entry = runtime_config::Peer {
            name: PeerName::from(peer.name.as_str()),
            fingerprint: peer.fingerprint.parse().map_err(cannot_start)?,
            address: peer.address.map(|address| address.to_string()).unwrap_or_default(),
            further_addresses: Vec::new(),
            pacing_bytes_per_s: 0,
            // The peer cannot dial this node, and a watch may be idle for a long time.
            stay_connected: peer.address.is_some(),
            is_configured: true,
        };
        let of_peer = self.dataplane().temporary().peer_open_files.get().copied();
        let open_files = limits::open_files().min(of_peer.unwrap_or(u64::MAX));
        let mut transport = transport(peer.route, self.dataplane().workers().len(), open_files);
        transport.storage_concurrency = self.storage_concurrency.unwrap_or(transport.storage_concurrency);
        transport.codec_adaptive &= !self.always_compresses;
        self.dataplane().set_peer(entry, transport);
        Ok(())
    }

    /// Its offer of attached lanes.
    #[must_use]
    pub fn offer(&self) -> LaneOffer {
        self.dataplane().lane_parameters().into()
    }

    /// Whether a node of this build can have attached lanes to a peer with this offer.
    #[must_use]
    pub fn accepts(offer: LaneOffer) -> bool {
        let own = ConnectorConfig::new(Vec::new(), 0, CHUNK_BYTES);
        LaneParameters::of(&own).agree(&offer.into()).is_some()
    }

    /// Makes a socket the near end of a lane to a peer with an accepted offer.
    pub fn attach_near(&self, socket: UnixStream, offer: LaneOffer) {
        self.attach(socket, None, Direction::Dialled, offer);
    }

    /// Makes a socket the far end of such a lane.
    pub fn attach_far(&self, socket: UnixStream, offer: LaneOffer) {
        self.attach(socket, None, Direction::Accepted, offer);
    }

    /// Connects the nodes of a local copy, with one lane for each worker.
    ///
    /// # Errors
    /// A socket or its buffers cannot be created.
    pub fn connect_locally(&self, far: &Self) -> Result<(), Failure> {
        for _ in self.dataplane().workers() {
            let (near_end, far_end) = UnixStream::pair().map_err(cannot_start)?;
            let (near_buffers, far_buffers) = Handover::pair().map_err(cannot_start)?;
            far.attach(far_end, Some(far_buffers), Direction::Accepted, self.offer());
            self.attach(near_end, Some(near_buffers), Direction::Dialled, far.offer());
        }
        Ok(())
    }

    /// The number of its established lanes.
    #[must_use]
    pub fn lanes(&self) -> u16 {
        self.dataplane().lanes()
    }

    /// Completes if a thread of the dataplane exits.
    pub async fn failure(&self) -> Failure {
        while !self.dataplane().is_broken() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        Failure::general("a worker exited unexpectedly")
            .with_hint("set DWCP_LOG_LEVEL=error to see its last message")
    }

    fn attach(&self, socket: UnixStream, handover: Option<Handover>, direction: Direction, offer: LaneOffer) {
        if let Some(agreed) = self.dataplane().lane_parameters().agree(&offer.into()) {
            self.dataplane().attach(socket, handover, direction, agreed);
        }
    }

    fn dataplane(&self) -> &Embedded {
        let Some(dataplane) = &self.dataplane else { unreachable!("the node has not been dropped") };
        dataplane
    }
}

impl Drop for Node {
    /// A job's thread may hang on its storage, so another thread waits for it, and the process can still exit.
    fn drop(&mut self) {
        let Some(dataplane) = self.dataplane.take() else { return };
        let (handover, handed_over) = mpsc::channel::<Embedded>();
        let (stopping, stopped) = mpsc::channel::<()>();
        let stop = move || {
            if let Ok(dataplane) = handed_over.recv() {
                dataplane.stop();
            }
            drop(stopping);
        };
        if std::thread::Builder::new().name("stop".to_owned()).spawn(stop).is_err() {
            // Staged files must be removed even if no thread is left.
            return dataplane.stop();
        }
        // The thread is waiting for it, so this cannot fail.
        drop(handover.send(dataplane));
        // Nothing is sent, so the result is an error in any case.
        let _ = stopped.recv_timeout(STOP_TIMEOUT);
    }
}

/// Whether `ulimit -v` or `ulimit -d` leaves too little for the usual buffers and arenas.
fn has_little_memory() -> bool {
    limits::mapped_bytes() < MAPPED_BYTES_MIN
}

fn prepare_process() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if std::env::var_os("DWCP_LOG_LEVEL").is_some() {
            dwcp_dataplane::process::logging::start();
        }
        if has_little_memory() {
            dwcp_sys::process::use_one_arena();
        }
        dwcp_dataplane::prepare_process();
        threads::adapt_to_limits();
    });
}

fn access(paths: &NamedPaths) -> Temporary {
    let bytes = |paths: &[PathText]| paths.iter().map(|path| path.as_bytes().to_vec()).collect::<Vec<_>>();
    let mut read = paths.served_sources();
    let mut write = bytes(&paths.write);
    if paths.removes_sources {
        write.splice(..0, read.drain(..));
    }
    Temporary {
        read,
        write,
        sources: paths.read.iter().map(|path| path.as_path().to_owned()).collect(),
        removes_sources: paths.removes_sources,
        confinement: paths.confinement.clone(),
        ..Temporary::default()
    }
}

/// The default settings, without those that need state from earlier runs.
fn transport(route: Route, workers: usize, open_files: u64) -> Transport {
    let mut config = Config::default();
    config.compression.baseline_store_size = ByteSize(0);
    config.compression.enable_dictionary = false;
    match route {
        Route::Direct => {}
        // A short path is not paced, so more lanes would only overflow the switch's buffer and cost handshakes.
        Route::Nearby => {
            let lanes = config.transport.initial_streams.min(NEARBY_LANES_PER_WORKER * workers as u16);
            config.transport.initial_streams = lanes;
            config.transport.min_streams = config.transport.min_streams.min(lanes);
        }
        // The data does not leave the process.
        Route::SameHost => {
            config.security.enable_tls = false;
            config.compression.enabled = false;
        }
        Route::InsideSsh => {
            config.transport.min_streams = 1;
            config.transport.initial_streams = 1;
            config.transport.max_streams = 1;
            // The relay has a loopback address, which would count as a fast path.
            config.compression.enable_adaptive = false;
        }
    }
    // Each lane is an open file at both ends.
    let lanes_max = limits::descriptors_within(config.transport.max_streams.into(), open_files) as u16;
    let lanes = &mut config.transport;
    for count in [&mut lanes.min_streams, &mut lanes.initial_streams, &mut lanes.max_streams] {
        *count = lanes_max.min(*count);
    }
    dwcp_job_adapter::transport::transport(&config, 0)
}

fn cannot_start(error: impl std::fmt::Display) -> Failure {
    Failure::general(format!("cannot start: {error}"))
}

/// The dataplane's own advice follows a semicolon. It names settings that a temporary node does not read.
fn cannot_start_dataplane(error: impl std::fmt::Display) -> Failure {
    let text = error.to_string();
    cannot_start(text.split_once("; ").map_or(text.as_str(), |(cause, _)| cause)).with_hint(
        "check the limits on tasks, memory, open files and file size (`ulimit -u`, `-d`, `-v`, `-n`, `-f`)",
    )
}

/// Below this limit, the descriptors of further workers are better spent on files.
const OPEN_FILES_MIN: u64 = 512;
const MAPPED_BYTES_MIN: u64 = 4 << 30;
const NEARBY_LANES_PER_WORKER: u16 = 4;
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
