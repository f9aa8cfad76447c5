//! What the threads of a dataplane share: the plan, open files, receiving trees, the way into each worker. Nothing
//! here is touched per chunk but the file table, once per file and worker.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use crossbeam_channel::Sender;
use dwcp_abi::wire::hello::{
    FEATURE_AHEAD, FEATURE_LASTING, FEATURE_OFFERS, FEATURE_PATCHES, FEATURE_SAFEGUARDS,
};
use dwcp_engine::{JobKey, Owner, PeerId, Tell};
use dwcp_hde::VersionRules;
use dwcp_sys::proactor::Waker;

use crate::baselines::{Answer, Contents, Kept, Stock};
use crate::dictionaries::Dictionaries;
use crate::door::{LaneReady, PeerName};
use crate::identity::Fingerprint;
use crate::jobs::{FirstSeen, ReceiveTrees, Streamers, TreeReply};
use crate::keeper::Keeper;
use crate::listeners::Listeners;
use crate::packs::PackTable;
use crate::paths::Paths;
use crate::plan::Plan;
use crate::rdma::Rdma;
use crate::stalls::Stalls;
use crate::steady::SteadyClock;
use crate::streams::Streams;
use crate::tree::Flusher;
use crate::worker::FileTable;

/// One per process.
pub struct Node {
    /// Random, new at each start.
    pub instance: u64,
    /// Open files by number.
    pub files: FileTable,
    /// Filled packs by number.
    pub packs: PackTable,
    /// When jobs were first heard of.
    pub first_seen: FirstSeen,
    /// What is so old that nobody comes back for it.
    pub clock: SteadyClock,
    /// What was sent before.
    pub kept: Kept,
    /// What files here consist of.
    pub contents: Contents,
    /// Files that were received, for those that come under other names.
    pub stock: Stock,
    /// What small files that are sent have in common.
    pub dictionaries: Dictionaries,
    /// Sockets that outlive the process.
    pub listeners: Arc<Listeners>,
    /// Where jobs meet the programs whose streams they carry.
    pub streams: Arc<Streams>,
    /// Threads of streams that may outlive an attempt.
    pub streamers: Streamers,
    /// Flushes what is received, now and then.
    pub flusher: Flusher,
    /// Which storage is stalled.
    pub stalls: Stalls,
    /// Threads of receiving jobs.
    pub receive_trees: ReceiveTrees,
    /// How many lanes each peer should have, and has.
    pub keeper: Mutex<Keeper>,
    /// The way to the tunnels' thread, once it is there.
    pub tunnels: OnceLock<crate::tunnel::Tunnels>,
    /// How fast each peer may be sent to.
    pub paths: Mutex<Paths>,
    /// Whether lanes go over RDMA.
    pub rdma: Arc<Rdma>,
    /// Addresses that peers were dialled at, or have had lanes from.
    known: Mutex<BTreeSet<IpAddr>>,
    /// This node's identity.
    own: Fingerprint,
    serials: AtomicU64,
    plan: RwLock<Arc<Plan>>,
    /// Number of the plan in force. Relaxed: whoever goes by a plan has heard of it from a message or an order, which
    /// come after it.
    plan_generation: AtomicU64,
    /// By their numbers.
    peers: RwLock<Vec<PeerName>>,
    /// Bytes of a peer's frames that wait for the workers of their jobs, by its number: one word a frame, and no lock.
    waiting: [AtomicU64; WAITING_PLACES],
    /// Feature bits of the latest lane to each peer.
    features: Mutex<BTreeMap<PeerId, u64>>,
    workers: RwLock<Vec<(Sender<Inbox>, Waker)>>,
    /// The same once all of them have started: workers speak to each other per chunk, without a lock.
    all_workers: OnceLock<Vec<(Sender<Inbox>, Waker)>>,
}

/// What other threads say to a worker.
#[expect(missing_docs, reason = "fields have the names of what the variant's sentence speaks of")]
pub enum Inbox {
    /// Another worker.
    Tell { worker: u16, tell: Tell },
    /// A job's tree, by the number of its thread.
    Tree { serial: u64, reply: TreeReply },
    /// A lane stands and is this worker's now.
    Lane(Box<LaneReady>),
    /// A peer cannot be reached.
    DialFailed { peer: PeerName, text: Arc<str> },
    /// A peer does not answer, and may yet: for control.
    Unanswered { peer: PeerName, text: String },
    /// What became of a ping, for control.
    Pong { token: u64, rtt_ns: u64, text: String },
    /// What is kept of what was sent, for control.
    Baselines { token: u64, answer: Box<Answer> },
    /// Figures of tunnels, for control.
    Tunnels(Box<crate::tunnel::Report>),
    /// A job is over: let go of files that were removed.
    CloseFiles,
    /// Finish what is in hand and end.
    Stop,
}

impl Node {
    /// A node without workers and with an empty plan.
    #[must_use]
    pub fn new(
        (instance, own): (u64, Fingerprint),
        first_seen: FirstSeen,
        (kept, stock, dictionaries): (Kept, Stock, Dictionaries),
        listeners: Arc<Listeners>,
        streams: Arc<Streams>,
    ) -> Self {
        Self {
            instance,
            own,
            files: FileTable::default(),
            packs: PackTable::default(),
            first_seen,
            clock: SteadyClock::default(),
            kept,
            contents: Contents::default(),
            stock,
            dictionaries,
            listeners,
            streams,
            streamers: Streamers::default(),
            flusher: Flusher::default(),
            stalls: Stalls::default(),
            receive_trees: ReceiveTrees::default(),
            keeper: Mutex::new(Keeper::default()),
            tunnels: OnceLock::new(),
            paths: Mutex::new(Paths::default()),
            rdma: Arc::default(),
            known: Mutex::new(BTreeSet::new()),
            serials: AtomicU64::new(0),
            plan: RwLock::new(Arc::new(Plan::default())),
            plan_generation: AtomicU64::new(0),
            peers: RwLock::new(Vec::new()),
            waiting: [const { AtomicU64::new(0) }; WAITING_PLACES],
            features: Mutex::new(BTreeMap::new()),
            workers: RwLock::new(Vec::new()),
            all_workers: OnceLock::new(),
        }
    }

    /// A number for a tree's thread.
    #[must_use]
    pub fn next_serial(&self) -> u64 {
        self.serials.fetch_add(1, Ordering::Relaxed)
    }

    /// The plan in force.
    #[must_use]
    pub fn plan(&self) -> Arc<Plan> {
        Arc::clone(&self.plan.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Its number: workers ask in each turn, without a lock.
    #[must_use]
    pub fn plan_generation(&self) -> u64 {
        self.plan_generation.load(Ordering::Relaxed)
    }

    /// Puts a plan in force.
    pub fn set_plan(&self, plan: Arc<Plan>) {
        let transport = &plan.transport;
        self.kept.limit(VersionRules {
            chain_max: u32::from(transport.baseline_chain_max),
            interval: Duration::from_secs(u64::from(transport.baseline_interval_s)),
            bytes_max: transport.baseline_store_bytes,
        });
        let mut in_force = self.plan.write().unwrap_or_else(PoisonError::into_inner);
        self.plan_generation.store(plan.generation, Ordering::Relaxed);
        *in_force = plan;
    }

    /// Notes an address of a peer. Says whether it is a new one.
    pub fn know_address(&self, address: IpAddr) -> bool {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.len() < KNOWN_MAX && known.insert(address.to_canonical())
    }

    /// Addresses of peers: those that they were dialled at or have had lanes from, and those that the plan names by
    /// number.
    #[must_use]
    pub fn known_addresses(&self) -> BTreeSet<IpAddr> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let plan = self.plan();
        let numbers = plan.peers.iter().filter_map(|peer| peer.address.parse::<SocketAddr>().ok());
        known.extend(numbers.map(|address| address.ip().to_canonical()));
        known
    }

    /// The number of a peer; the same for as long as the process lives.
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

    /// A frame of a peer waits for another worker than it came to. False when more of that peer's wait than may: it
    /// could fill the memory otherwise.
    #[must_use]
    pub fn frame_waits(&self, peer: PeerId, bytes: u64) -> bool {
        self.waiting_of(peer).fetch_add(bytes, Ordering::Relaxed) + bytes <= WAITING_BYTES_MAX
    }

    /// Its worker has taken it.
    pub fn frame_taken(&self, peer: PeerId, bytes: u64) {
        self.waiting_of(peer).fetch_sub(bytes, Ordering::Relaxed);
    }

    fn waiting_of(&self, peer: PeerId) -> &AtomicU64 {
        &self.waiting[usize::from(peer.0) % WAITING_PLACES]
    }

    /// Who has a peer's name in the plan; none = nobody any more. What was sent to a peer is known by that, because its
    /// name may be another's later.
    #[must_use]
    pub fn identity(&self, id: PeerId) -> Option<Fingerprint> {
        self.plan().peer(&self.peer_name(id)).map(|peer| peer.fingerprint)
    }

    /// Notes what a peer has greeted with: it may have been replaced by another version.
    pub fn greeted(&self, peer: PeerId, features: u64) {
        self.features.lock().unwrap_or_else(PoisonError::into_inner).insert(peer, features);
    }

    /// Whether a peer says which of the files that it is offered it wants. False until it was met.
    #[must_use]
    pub fn answers_offers(&self, peer: PeerId) -> bool {
        self.has(peer, FEATURE_OFFERS)
    }

    /// Whether chunks may leave before a peer has answered that it has a place for them. False until it was met.
    #[must_use]
    pub fn takes_ahead(&self, peer: PeerId) -> bool {
        self.has(peer, FEATURE_AHEAD)
    }

    /// Whether a peer understands what it is told of former versions of small files. False until it was met.
    #[must_use]
    pub fn takes_patches(&self, peer: PeerId) -> bool {
        self.has(peer, FEATURE_PATCHES)
    }

    /// Whether a peer goes on with a stream whose attempt was interrupted. False until it was met.
    #[must_use]
    pub fn goes_on_with_streams(&self, peer: PeerId) -> bool {
        self.has(peer, FEATURE_LASTING)
    }

    /// Whether a peer was met and cannot honour `--max-delete` and `--backup-dir`.
    #[must_use]
    pub fn lacks_safeguards(&self, peer: PeerId) -> bool {
        let features = self.features.lock().unwrap_or_else(PoisonError::into_inner);
        features.get(&peer).is_some_and(|features| features & FEATURE_SAFEGUARDS == 0)
    }

    fn has(&self, peer: PeerId, feature: u64) -> bool {
        let features = self.features.lock().unwrap_or_else(PoisonError::into_inner);
        features.get(&peer).is_some_and(|features| features & feature != 0)
    }

    /// Adds the next worker's way in.
    pub fn add_worker(&self, inbox: Sender<Inbox>, waker: Waker) {
        self.workers.write().unwrap_or_else(PoisonError::into_inner).push((inbox, waker));
    }

    /// No more workers come.
    pub fn close_workers(&self) {
        let workers = self.workers.read().unwrap_or_else(PoisonError::into_inner).clone();
        // The first to say so has said it.
        drop(self.all_workers.set(workers));
    }

    /// Says something to a worker, and wakes it if it sleeps.
    pub fn post(&self, worker: u16, message: Inbox) {
        if let Some(workers) = self.all_workers.get() {
            return post_to(workers, worker, message);
        }
        post_to(&self.workers.read().unwrap_or_else(PoisonError::into_inner), worker, message);
    }

    /// Has all workers let go of files that were removed from the table: a file that is deleted now gives its room back.
    pub fn close_files(&self) {
        for worker in 0..self.worker_count() {
            self.post(worker, Inbox::CloseFiles);
        }
    }

    /// Workers that can be spoken to.
    #[must_use]
    pub fn worker_count(&self) -> u16 {
        self.workers.read().unwrap_or_else(PoisonError::into_inner).len() as u16
    }

    /// Names the temporary files of a job: the same for each attempt, so that what a crash left is used or removed.
    #[must_use]
    pub fn job_tag(&self, job: JobKey) -> [u8; 8] {
        let mut hasher = blake3::Hasher::new();
        // Several nodes may fill one directory, each with jobs of its own numbers.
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
    // A worker that is gone needs to hear nothing.
    if inbox.send(message).is_ok() {
        waker.wake();
    }
}

/// Lanes that came up go to the workers in turn, per peer.
#[derive(Debug, Default)]
pub struct Turns {
    next: HashMap<PeerName, u16>,
}

impl Turns {
    /// The worker of a peer's next lane.
    pub fn take(&mut self, peer: &PeerName, workers: u16) -> u16 {
        let next = self.next.entry(peer.clone()).or_default();
        let worker = *next % workers.max(1);
        *next = next.wrapping_add(1);
        worker
    }
}

/// Addresses that are remembered: peers that move about are authenticated each time, but not kept for ever.
const KNOWN_MAX: usize = 2048;
/// Most bytes of one peer's frames that wait. An honest one says no more at once than signatures of files, which it
/// bounds likewise; and workers take in what comes within a millisecond.
const WAITING_BYTES_MAX: u64 = 32 << 20;
/// Peers that are counted each for itself. Where a node has met more, some of them are counted together.
const WAITING_PLACES: usize = 1024;

#[cfg(test)]
impl Node {
    /// A node for unit tests, whose state lies in this directory.
    pub(crate) fn alone(directory: &std::path::Path) -> Arc<Self> {
        let parts =
            (Kept::open(directory).unwrap(), Stock::default(), Dictionaries::open(directory).unwrap());
        let streams = Arc::new(Streams::new(directory));
        Arc::new(Self::new((1, Fingerprint([0; 32])), FirstSeen::default(), parts, Arc::default(), streams))
    }
}

/// Bytes for unit tests that have nothing in common with those of another seed.
#[cfg(test)]
pub(crate) fn noise(length: usize, seed: u8) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_whose_frames_wait_in_masses_is_noticed_and_nobody_else() {
        let directory = tempfile::TempDir::new().unwrap();
        let node = Node::alone(directory.path());
        let [loud, quiet] = ["loud", "quiet"].map(|name| node.peer_id(&PeerName::from(name)));
        let frame = 16 << 10;
        let frames = (1..).find(|_| !node.frame_waits(loud, frame)).unwrap();
        assert_eq!(frames, WAITING_BYTES_MAX / frame + 1);
        assert!(node.frame_waits(quiet, frame));
        for _ in 0..frames {
            node.frame_taken(loud, frame);
        }
        assert!(node.frame_waits(loud, WAITING_BYTES_MAX), "all of its frames were taken");
    }
}
