//! State shared by the dataplane's threads: the runtime configuration, open files, receiving trees and each worker's
//! inbox. Nothing here is accessed per chunk; a worker reads the file table once per file.
mod first_seen;
mod job_messages;
mod piece_lane;
mod receive_trees;
mod removers;
mod stream_resume;
mod tunnel_channel;
mod tunnel_report;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use crossbeam_channel::Sender;
use dwcp_compression::VersionRules;
use dwcp_engine::{JobKey, LaneId, Owner, PathId, PeerId, WorkerMessage};
use dwcp_sys::proactor::Waker;

use crate::bpf::PathMaps;
use crate::connector::LaneReady;
use crate::files::clock_guard::SteadyClock;
use crate::files::current_file::CurrentFiles;
use crate::files::file_table::FileTable;
use crate::files::holds::Holds;
use crate::files::pack_table::PackTable;
use crate::files::stalls::Stalls;
use crate::identity::Fingerprint;
use crate::network::listeners::Listeners;
use crate::network::paths::{PathLease, SharedPaths};
use crate::network::peer::PeerName;
use crate::network::rdma::Rdma;
use crate::pacing::{PathLimits, Paths, PeerUplinkLimit, UplinkLimit};
use crate::pipes::Streams;
use crate::runtime_config::{Peer, RuntimeConfig};
use dwcp_baselines::dictionaries::Dictionaries;
use dwcp_baselines::{HashCache, PruneResult, ReceivedCatalog, SenderCache};
use dwcp_fstree::Flusher;

pub use dwcp_order_storage::PieceBuffer;
pub use first_seen::FirstSeen;
pub use job_messages::{ArrivedPack, PackBytes, ReceiveCommand, ScanCommand, TreeReply};
pub use piece_lane::{PartShare, PieceCommand, PieceEvent, PieceLaneCounters, PieceLaneUp};
pub use receive_trees::{PackAdmission, ReceiveTrees};
use removers::Removers;
pub(crate) use stream_resume::Attempt;
pub use stream_resume::ResumableStreams;
pub use tunnel_channel::{TunnelInbox, TunnelMessage, Tunnels};
pub use tunnel_report::TunnelReport;
pub(crate) use tunnel_report::{ListenerReport, ListenerStats, PeerReport};

/// One per process.
pub struct SharedState {
    /// Random, new at each start.
    pub instance: u64,
    /// Open files by number.
    pub files: FileTable,
    /// Which jobs still have files open.
    pub(crate) holds: Holds,
    /// The threads that remove the sources of moves.
    pub(crate) removers: Removers,
    /// Filled packs by number.
    pub packs: PackTable,
    /// When each job was first seen.
    pub first_seen: FirstSeen,
    /// The clock used to expire abandoned data.
    pub clock: SteadyClock,
    /// Baselines of previously sent data.
    pub sender_cache: Arc<SenderCache>,
    /// Cached content hashes of local files.
    pub hash_cache: HashCache,
    /// Received files, used as baselines for files with other names.
    pub received_catalog: ReceivedCatalog,
    /// Compression dictionaries for small files.
    pub dictionaries: Dictionaries,
    /// Sockets that outlive the process.
    pub listeners: Arc<Listeners>,
    /// Connects stream jobs to their clients.
    pub streams: Arc<Streams>,
    /// Threads of streams that may outlive an attempt.
    pub resumable_streams: ResumableStreams,
    /// Periodically flushes received data.
    pub flusher: Flusher,
    /// Which storage is stalled.
    pub stalls: Stalls,
    /// The file that each job is working on.
    pub current_files: CurrentFiles,
    /// Threads of receiving jobs.
    pub receive_trees: ReceiveTrees,
    /// The paths to all peers, with their lanes and dials.
    pub paths: Arc<SharedPaths>,
    /// The handle of the tunnel thread, once it has started.
    pub tunnels: OnceLock<Tunnels>,
    /// The rate controller of each path.
    pacing: Mutex<Paths>,
    /// The maps of the eBPF programs, if they can enforce those rates.
    path_maps: Mutex<Option<Arc<PathMaps>>>,
    /// Whether lanes go over RDMA.
    pub rdma: Arc<Rdma>,
    /// Addresses at which peers were dialled or from which they connected.
    known: Mutex<BTreeSet<IpAddr>>,
    /// This node's identity.
    pub own: Fingerprint,
    serials: AtomicU64,
    config: RwLock<Arc<RuntimeConfig>>,
    /// Generation of the current configuration. Relaxed ordering is enough, because a thread that depends on a
    /// configuration learns of it from a later message or command.
    config_generation: AtomicU64,
    /// Peer names, indexed by `PeerId`.
    peers: RwLock<Vec<PeerName>>,
    /// Bytes of each peer's frames that are queued for their home workers. This costs one atomic operation per frame
    /// and no lock.
    queued_bytes: [AtomicU64; QUEUED_COUNTERS],
    /// Feature bits of the latest lane to each peer.
    features: Mutex<BTreeMap<PeerId, u64>>,
    workers: RwLock<Vec<(Sender<Inbox>, Waker)>>,
    /// A copy of `workers` once all have started, so that per-chunk messages between workers need no lock.
    all_workers: OnceLock<Vec<(Sender<Inbox>, Waker)>>,
}

/// The persistent stores of reference data. The default value stores nothing and has no threads.
#[derive(Default)]
pub struct Stores {
    /// Baselines of previously sent data.
    pub sender_cache: SenderCache,
    /// The catalog of received files.
    pub received_catalog: ReceivedCatalog,
    /// Compression dictionaries.
    pub dictionaries: Dictionaries,
}

/// A message from another thread to a worker.
#[expect(missing_docs, reason = "each variant's comment describes its fields")]
pub enum Inbox {
    /// A message from another worker.
    EngineMessage { worker: u16, message: WorkerMessage },
    /// A reply from a job's tree thread, identified by its serial number.
    Tree { serial: u64, reply: TreeReply },
    /// A new lane for this worker.
    Lane(Box<LaneReady>, PathLease),
    /// The swarm thread's command for the lane that has this ID and these counters.
    Pieces { lane: LaneId, counters: Arc<PieceLaneCounters>, command: PieceCommand },
    /// A path has failed or was removed.
    PathsChanged,
    /// A peer cannot be reached.
    DialFailed { peer: PeerName, text: Arc<str> },
    /// A peer has not responded yet. Forwarded to control.
    Unanswered { peer: PeerName, text: String },
    /// A peer needs an upgrade. Forwarded to control.
    PeerOutdated { peer: PeerName, text: String },
    /// The result of a ping. Forwarded to control.
    Pong { token: u64, rtt_ns: u64, text: String },
    /// A response about stored baselines. Forwarded to control.
    Baselines { token: u64, answer: Box<PruneResult> },
    /// Tunnel statistics. Forwarded to control.
    Tunnels(Box<TunnelReport>),
    /// A job has finished: close the files that were removed from the table.
    CloseFiles,
    /// A finished job has closed its last file.
    FilesClosed(JobKey),
    /// There is a new runtime configuration.
    Configured,
    /// Finish the current work and exit.
    Stop,
}

impl SharedState {
    /// Creates the state with no workers and an empty configuration.
    #[must_use]
    pub fn new(
        instance: u64,
        own: Fingerprint,
        first_seen: FirstSeen,
        stores: Stores,
        listeners: Arc<Listeners>,
        streams: Arc<Streams>,
    ) -> Self {
        let Stores { sender_cache, received_catalog, dictionaries } = stores;
        Self {
            instance,
            own,
            files: FileTable::default(),
            packs: PackTable::default(),
            first_seen,
            clock: SteadyClock::default(),
            sender_cache: Arc::new(sender_cache),
            hash_cache: HashCache::default(),
            received_catalog,
            dictionaries,
            listeners,
            streams,
            resumable_streams: ResumableStreams::default(),
            flusher: Flusher::default(),
            holds: Holds::default(),
            removers: Removers::default(),
            stalls: Stalls::default(),
            current_files: CurrentFiles::default(),
            receive_trees: ReceiveTrees::default(),
            paths: Arc::default(),
            tunnels: OnceLock::new(),
            pacing: Mutex::new(Paths::default()),
            path_maps: Mutex::default(),
            rdma: Arc::default(),
            known: Mutex::new(BTreeSet::new()),
            serials: AtomicU64::new(0),
            config: RwLock::new(Arc::new(RuntimeConfig::default())),
            config_generation: AtomicU64::new(0),
            peers: RwLock::new(Vec::new()),
            queued_bytes: [const { AtomicU64::new(0) }; QUEUED_COUNTERS],
            features: Mutex::new(BTreeMap::new()),
            workers: RwLock::new(Vec::new()),
            all_workers: OnceLock::new(),
        }
    }

    /// Allocates a serial number for a tree thread.
    #[must_use]
    pub fn next_serial(&self) -> u64 {
        self.serials.fetch_add(1, Ordering::Relaxed)
    }

    /// The current runtime configuration.
    #[must_use]
    pub fn config(&self) -> Arc<RuntimeConfig> {
        Arc::clone(&self.config.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// The configuration's generation. Workers poll it in each iteration, without a lock.
    #[must_use]
    pub fn config_generation(&self) -> u64 {
        self.config_generation.load(Ordering::Relaxed)
    }

    /// Installs a new runtime configuration, and wakes the workers so that they apply it.
    pub fn set_config(&self, config: Arc<RuntimeConfig>) {
        let transport = &config.transport;
        self.sender_cache.limit(VersionRules {
            chain_max: u32::from(transport.baseline_chain_max),
            interval: Duration::from_secs(u64::from(transport.baseline_interval_s)),
            bytes_max: transport.baseline_store_bytes,
        });
        let mut current = self.config.write().unwrap_or_else(PoisonError::into_inner);
        self.config_generation.store(config.generation, Ordering::Relaxed);
        *current = config;
        drop(current);
        (0..self.worker_count()).for_each(|worker| self.post(worker, Inbox::Configured));
    }

    /// Locks the rate controllers.
    pub fn pacing(&self) -> MutexGuard<'_, Paths> {
        self.pacing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The maps through which the eBPF programs enforce the rates of paths, if they can.
    pub(crate) fn path_maps(&self) -> Option<Arc<PathMaps>> {
        self.path_maps.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_path_maps(&self, maps: Option<Arc<PathMaps>>) {
        *self.path_maps.lock().unwrap_or_else(PoisonError::into_inner) = maps;
    }

    /// The configured limits of a path.
    #[must_use]
    pub fn path_limits(&self, path: PathId) -> PathLimits {
        let config = self.config();
        let (own, at_peer) = self.paths.with(|table, _| {
            let own = config.uplinks.iter().position(|uplink| table.uplink(path) == Some(uplink));
            (own, table.limit_at_peer(path))
        });
        let uplink =
            own.map(|index| UplinkLimit { index, bytes_per_s: config.uplinks[index].limit_bytes_per_s });
        let uplink = uplink.filter(|limit| limit.bytes_per_s > 0);
        let peer_uplink =
            at_peer.map(|(first_path, bytes_per_s)| PeerUplinkLimit { first_path, bytes_per_s });
        PathLimits { uplink, peer_uplink, ..config.path_limits(&self.peer_name(path.peer)) }
    }

    /// Records a peer address. Returns whether it is new.
    pub fn add_peer_address(&self, address: IpAddr) -> bool {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.len() < KNOWN_MAX && known.insert(address.to_canonical())
    }

    /// All peer addresses: those seen on lanes, and the IP literals in the configuration.
    #[must_use]
    pub fn known_addresses(&self) -> BTreeSet<IpAddr> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let config = self.config();
        let literals = config
            .peers
            .iter()
            .flat_map(Peer::addresses)
            .filter_map(|address| address.parse::<SocketAddr>().ok());
        known.extend(literals.map(|address| address.ip().to_canonical()));
        known
    }

    /// The ID of a peer, which is stable for the lifetime of the process.
    #[must_use]
    pub fn peer_id(&self, name: &PeerName) -> PeerId {
        let known = |peers: &[PeerName]| {
            peers.iter().position(|known| known == name).map(|index| PeerId(index as u16))
        };
        if let Some(id) = known(&self.peers.read().unwrap_or_else(PoisonError::into_inner)) {
            return id;
        }
        let mut peers = self.peers.write().unwrap_or_else(PoisonError::into_inner);
        known(&peers).unwrap_or_else(|| {
            peers.push(name.clone());
            PeerId((peers.len() - 1) as u16)
        })
    }

    /// The name of a peer.
    #[must_use]
    pub fn peer_name(&self, id: PeerId) -> PeerName {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.get(usize::from(id.0)).cloned().unwrap_or_else(|| PeerName(Arc::from(&b""[..])))
    }

    /// Accounts for a frame that is forwarded to another worker. Returns false if the peer exceeds its limit, which
    /// keeps it from exhausting memory.
    #[must_use]
    pub fn queue_frame(&self, peer: PeerId, bytes: u64) -> bool {
        self.queued_bytes_of(peer).fetch_add(bytes, Ordering::Relaxed) + bytes <= QUEUED_BYTES_MAX
    }

    /// Accounts for a forwarded frame that its worker has received.
    pub fn dequeue_frame(&self, peer: PeerId, bytes: u64) {
        self.queued_bytes_of(peer).fetch_sub(bytes, Ordering::Relaxed);
    }

    fn queued_bytes_of(&self, peer: PeerId) -> &AtomicU64 {
        &self.queued_bytes[usize::from(peer.0) % QUEUED_COUNTERS]
    }

    /// The fingerprint that is configured for a peer's name; `None` if the peer was removed. Sent data is recorded by
    /// fingerprint, because a name can be reassigned.
    #[must_use]
    pub fn identity(&self, id: PeerId) -> Option<Fingerprint> {
        self.config().peer(&self.peer_name(id)).map(|peer| peer.fingerprint)
    }

    /// Records the feature bits from a peer's handshake. They can change if it is upgraded.
    pub fn set_peer_features(&self, peer: PeerId, features: u64) {
        self.features.lock().unwrap_or_else(PoisonError::into_inner).insert(peer, features);
    }

    /// Whether a peer's handshake showed that it lacks an optional feature.
    #[must_use]
    pub fn lacks(&self, peer: PeerId, feature: u64) -> bool {
        let features = self.features.lock().unwrap_or_else(PoisonError::into_inner);
        features.get(&peer).is_some_and(|features| features & feature == 0)
    }

    /// Whether a peer's handshake showed that it has an optional feature.
    #[must_use]
    pub fn has(&self, peer: PeerId, feature: u64) -> bool {
        let features = self.features.lock().unwrap_or_else(PoisonError::into_inner);
        features.get(&peer).is_some_and(|features| features & feature != 0)
    }

    /// Registers the next worker's inbox.
    pub fn add_worker(&self, inbox: Sender<Inbox>, waker: Waker) {
        self.workers.write().unwrap_or_else(PoisonError::into_inner).push((inbox, waker));
    }

    /// Marks the list of workers as complete.
    pub fn close_workers(&self) {
        let workers = self.workers.read().unwrap_or_else(PoisonError::into_inner).clone();
        // Only the first call has an effect.
        drop(self.all_workers.set(workers));
    }

    /// Sends a message to a worker and wakes it.
    pub fn post(&self, worker: u16, message: Inbox) {
        if let Some(workers) = self.all_workers.get() {
            return post_to(workers, worker, message);
        }
        post_to(&self.workers.read().unwrap_or_else(PoisonError::into_inner), worker, message);
    }

    /// Makes all workers close the files that were removed from the table, so that deleted files release their disk
    /// space.
    pub fn close_files(&self) {
        for worker in 0..self.worker_count() {
            self.post(worker, Inbox::CloseFiles);
        }
    }

    /// The number of registered workers.
    #[must_use]
    pub fn worker_count(&self) -> u16 {
        self.workers.read().unwrap_or_else(PoisonError::into_inner).len() as u16
    }

    /// The tag in a job's temporary file names. It is the same for every attempt, so files left by a crash are reused
    /// or removed.
    #[must_use]
    pub fn job_tag(&self, job: JobKey) -> [u8; 8] {
        let mut hasher = blake3::Hasher::new();
        // Several nodes may write to one directory, and their job IDs can collide.
        hasher.update(&self.own.0);
        hasher.update(&self.peer_name(job.peer).0);
        hasher.update(&[u8::from(job.owner == Owner::Local)]);
        hasher.update(&job.id.to_le_bytes());
        let mut tag = [0; 8];
        hasher.finalize_xof().fill(&mut tag);
        tag
    }
}

fn post_to(workers: &[(Sender<Inbox>, Waker)], worker: u16, message: Inbox) {
    let Some((inbox, waker)) = workers.get(usize::from(worker)) else { return };
    // Sending fails only if the worker has exited.
    if inbox.send(message).is_ok() {
        waker.wake();
    }
}

/// Assigns each path's new lanes to the workers in round-robin order.
#[derive(Debug, Default)]
pub struct RoundRobin {
    next: HashMap<PathId, u16>,
}

impl RoundRobin {
    /// Drops the state of a path.
    pub fn forget(&mut self, path: PathId) {
        self.next.remove(&path);
    }

    /// The worker of a path's next lane.
    pub fn take(&mut self, path: PathId, workers: u16) -> u16 {
        let next = self.next.entry(path).or_default();
        let worker = *next % workers.max(1);
        *next = next.wrapping_add(1);
        worker
    }
}

/// Limit on remembered peer addresses. A peer with changing addresses is still authenticated, but not recorded
/// indefinitely.
const KNOWN_MAX: usize = 2048;
/// Limit on one peer's queued frames, in bytes. A correct peer's largest burst is its file signatures, which have the
/// same limit, and workers drain their inboxes within a millisecond.
const QUEUED_BYTES_MAX: u64 = 32 << 20;
/// Number of per-peer counters. Beyond this, peers share counters.
const QUEUED_COUNTERS: usize = 1024;

#[cfg(test)]
impl SharedState {
    /// Creates state for unit tests in `directory`.
    pub(crate) fn for_tests(directory: &std::path::Path) -> Arc<Self> {
        let parts = Stores {
            sender_cache: SenderCache::open(directory).unwrap(),
            received_catalog: ReceivedCatalog::default(),
            dictionaries: Dictionaries::open(directory).unwrap(),
        };
        let streams = Arc::new(Streams::new(directory));
        Arc::new(Self::new(1, Fingerprint([0; 32]), FirstSeen::default(), parts, Arc::default(), streams))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_on_queued_frames_applies_per_peer() {
        let directory = tempfile::TempDir::new().unwrap();
        let node = SharedState::for_tests(directory.path());
        let [loud, quiet] = ["loud", "quiet"].map(|name| node.peer_id(&PeerName::from(name)));
        let frame = 16 << 10;
        let frames = (1..).find(|_| !node.queue_frame(loud, frame)).unwrap();
        assert_eq!(frames, QUEUED_BYTES_MAX / frame + 1);
        assert!(node.queue_frame(quiet, frame));
        for _ in 0..frames {
            node.dequeue_frame(loud, frame);
        }
        assert!(node.queue_frame(loud, QUEUED_BYTES_MAX), "all of its frames were taken");
    }
}
