//! A worker: one thread, one proactor, one engine. `turn` is the event loop; `receive`, `transmit` and `files` carry out
//! the engine's operations, and `outputs` dispatches them; `report` and `commands` talk to control. A worker never waits
//! for storage: such work goes to its `io_threads`.
mod checksums;
mod coding;
mod commands;
mod congestion;
mod delta_decoding;
mod delta_encoding;
mod delta_queue;
mod dictionaries;
mod features;
mod file_ops;
mod file_table;
mod files;
mod grants;
mod incoming;
mod io_threads;
mod lane;
mod lanes;
mod layout;
mod locations;
mod outputs;
mod pace;
mod receive;
mod report;
mod staying;
mod timing;
mod token;
mod transmit;
mod turn;
mod waiting;

use std::collections::HashMap;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use crossbeam_channel::{Receiver, unbounded};
use dwcp_abi::shm::{WorkerCounter as Counter, WorkerFigures};
use dwcp_engine::{BufferId as Large, Config, Engine, Input, JobKey, LaneId, PeerId, TaskId, Time};
use dwcp_sys::link::WorkerLink;
use dwcp_sys::proactor::{BufferId, Completion, Features, OpenError, Options, Proactor};
use dwcp_sys::topology::{allowed_cores, pin_current_thread};

pub use file_table::{FileTable, part_of};
use files::{FileTask, Handles};
use lane::{Lane, Lanes};
pub use pace::UNSENT_BYTES;
use report::Report;
use token::Token;

use crate::door::DoorHandle;
use crate::jobs::SendTree;
use crate::node::{Inbox, Node};
use crate::plan::Plan;

/// What a worker is made with.
pub struct WorkerConfig {
    /// Which one, from 0.
    pub worker: u16,
    /// How many there are.
    pub workers: u16,
    /// The core to run on; none = wherever the system puts it.
    pub core: Option<usize>,
    /// Shape of the proactor: backend and hugepages; the worker sets sizes.
    pub proactor: Options,
    /// Bytes of large buffers.
    pub buffer_bytes: u64,
    /// Most lanes of this worker.
    pub lanes_max: u16,
}

/// What a worker said when it came up.
#[derive(Debug)]
pub struct WorkerUp {
    /// What the kernel granted.
    pub features: Features,
    /// The core that it is pinned to.
    pub core: Option<usize>,
}

/// Why a worker did not start.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// No thread.
    #[error("cannot start a worker's thread: {0}")]
    Thread(#[from] std::io::Error),
    /// No proactor.
    #[error("a worker cannot have its buffers or its kernel interface: {0}{way_out}", way_out = way_out(.0))]
    Proactor(#[from] OpenError),
    /// Its rings are unusable.
    #[error("a worker cannot use its shared memory: {0}")]
    Ring(#[from] dwcp_abi::shm::RingError),
    /// A descriptor was refused.
    #[error("a worker's doorbell was refused: {0}")]
    Doorbell(#[from] dwcp_sys::proactor::AddError),
    /// It ended before it was ready.
    #[error("a worker ended before it was ready")]
    Gone,
}

/// What an operator can do about it.
fn way_out(error: &OpenError) -> &'static str {
    match error {
        OpenError::Memory { .. } => {
            "; lower `dataplane.buffer_memory`, or raise the limit of address space (`ulimit -v`, `LimitAS=`)"
        }
        OpenError::TooLarge { .. } | OpenError::IoUring { .. } | OpenError::Descriptor { .. } => "",
    }
}

/// The state of one worker's thread.
pub(crate) struct Worker {
    node: Arc<Node>,
    door: DoorHandle,
    index: u16,
    proactor: Proactor,
    engine: Engine,
    inbox: Receiver<Inbox>,
    lanes: Lanes,
    free_lanes: Vec<LaneId>,
    free_small: Vec<BufferId>,
    /// Large buffers for packs and ciphertext: one for each task that the engine lets be on its way.
    staging: Vec<BufferId>,
    /// Rooms of packs that were sent, to be filled again.
    rooms: Vec<Vec<u8>>,
    file_tasks: HashMap<TaskId, FileTask>,
    handles: Handles,
    io: io_threads::IoThreads,
    /// Whether the last report to `Node::stalls` listed a job.
    has_stalls: bool,
    /// Local jobs: what only their driver needs to know.
    local: HashMap<JobKey, LocalJob>,
    send_trees: HashMap<JobKey, SendTree>,
    /// What peers' jobs may do here.
    grants: HashMap<JobKey, grants::Grant>,
    /// Lines about failures, for the end of a job.
    failures: HashMap<JobKey, Vec<String>>,
    checksums: checksums::Checksums,
    coding: coding::Coding,
    encoding: delta_encoding::DeltaEncoding,
    decoding: delta_decoding::DeltaDecoding,
    waiting: waiting::Waiting,
    /// What is known of the paths to peers.
    links: HashMap<PeerId, coding::Link>,
    /// Bytes to and from each peer since that counted as a sign of life.
    moved: HashMap<PeerId, u64>,
    figures: WorkerFigures,
    timing: timing::Timing,
    report: Report,
    scratch: Vec<u8>,
    completions: Vec<Completion>,
    clock: Clock,
    now: Instant,
    next_chores: Instant,
    next_pace: Instant,
    /// The plan that is followed; 0 = none came yet.
    plan_generation: u64,
    stopping: bool,
}

/// What control ordered and the engine does not need.
struct LocalJob {
    sources: Vec<Vec<u8>>,
    filters: Vec<u8>,
    destination: Vec<u8>,
    /// It is a send, and its receiver must honour `Safeguards`.
    needs_safeguards: bool,
    /// The safeguards of a fetch, which the peer does not get.
    max_delete: u64,
    backup_dir: Vec<u8>,
    /// By the operator: its end is no failure.
    stopped: bool,
}

/// Instants as the engine counts them.
#[derive(Clone, Copy)]
pub(crate) struct Clock {
    start: Instant,
}

impl Clock {
    pub(crate) fn nanoseconds(&self, now: Instant) -> Time {
        now.saturating_duration_since(self.start).as_nanos() as Time
    }
}

/// Starts a worker and waits until it is ready.
///
/// # Errors
/// [`WorkerError`].
pub fn start(
    config: WorkerConfig,
    node: &Arc<Node>,
    door: DoorHandle,
    link: &WorkerLink,
) -> Result<(WorkerUp, JoinHandle<()>), WorkerError> {
    let report = Report::new(link)?;
    let node = Arc::clone(node);
    let cpus = allowed_cores()?.into_iter().collect();
    let (ready, is_ready) = crossbeam_channel::bounded(1);
    let thread = thread::Builder::new().name(format!("worker-{}", config.worker)).spawn(move || {
        let pinned = config.core.filter(|&core| match pin_current_thread(core) {
            Ok(()) => true,
            Err(error) => {
                tracing::warn!(core, %error, "a worker stays unpinned");
                false
            }
        });
        match Worker::new(config, node, door, report, cpus) {
            Ok(mut worker) => {
                worker.figures.set(Counter::Core, pinned.map_or(0, |core| core as u64 + 1));
                let features = worker.proactor.features().clone();
                // Whoever waits for this has started us; it cannot be gone.
                drop(ready.send(Ok(WorkerUp { features, core: pinned })));
                worker.run();
            }
            Err(error) => drop(ready.send(Err(error))),
        }
    })?;
    let up = is_ready.recv().map_err(|_| WorkerError::Gone)??;
    Ok((up, thread))
}

impl Worker {
    fn new(
        config: WorkerConfig,
        node: Arc<Node>,
        door: DoorHandle,
        report: Report,
        cpus: Vec<usize>,
    ) -> Result<Self, WorkerError> {
        let large_count =
            (config.buffer_bytes / u64::from(layout::LARGE_BYTES)).clamp(LARGE_MIN, LARGE_MAX) as u32;
        if config.worker == 0
            && let Some(warning) = buffer_limit_warning(config.buffer_bytes, config.workers)
        {
            tracing::warn!("{warning}");
        }
        let small_count = u32::from(config.lanes_max) * 2;
        let options = Options {
            large_count,
            large_bytes: layout::LARGE_BYTES,
            small_count,
            small_bytes: layout::SMALL_BYTES,
            ..config.proactor
        };
        let mut proactor = Proactor::open(&options)?;
        let large: Vec<BufferId> = proactor.large().collect();
        let (receive, rest) = large.split_at(large.len() * 3 / 8);
        let (send, staging) = rest.split_at(rest.len() / 2);
        let named = |buffers: &[BufferId]| buffers.iter().map(|buffer| Large(buffer.0)).collect();
        let engine = Engine::new(Config {
            worker: config.worker,
            workers: config.workers,
            send_buffers: named(send),
            receive_buffers: named(receive),
            initial_streams: node.plan().transport.initial_streams,
            max_streams: node.plan().transport.max_streams,
            packs_max: PACKS_MAX,
            objects_max: OBJECTS_MAX,
            jobs_max: JOBS_MAX,
            patience: PATIENCE_NS,
        });
        let (sender, inbox) = unbounded();
        node.add_worker(sender, proactor.waker());
        report.listen(&mut proactor)?;
        let now = Instant::now();
        let free_small = proactor.small().collect();
        Ok(Self {
            node,
            door,
            index: config.worker,
            engine,
            inbox,
            lanes: Lanes::default(),
            free_lanes: (0..u32::from(config.lanes_max)).rev().map(LaneId).collect(),
            free_small,
            staging: staging.to_vec(),
            rooms: Vec::new(),
            file_tasks: HashMap::new(),
            handles: Handles::default(),
            io: io_threads::IoThreads::new(config.worker, cpus, proactor.waker()),
            has_stalls: false,
            local: HashMap::new(),
            send_trees: HashMap::new(),
            grants: HashMap::new(),
            failures: HashMap::new(),
            checksums: checksums::Checksums::new(large.len()),
            coding: coding::Coding::new(&Plan::default().transport, config.workers),
            encoding: delta_encoding::DeltaEncoding::new(config.workers),
            decoding: delta_decoding::DeltaDecoding::new(),
            waiting: waiting::Waiting::new(receive.len()),
            links: HashMap::new(),
            moved: HashMap::new(),
            figures: WorkerFigures::default(),
            timing: timing::Timing::default(),
            report,
            scratch: vec![0; SCRATCH_BYTES],
            completions: Vec::with_capacity(256),
            clock: Clock { start: now },
            now,
            next_chores: now,
            next_pace: now,
            plan_generation: 0,
            stopping: false,
            proactor,
        })
    }

    fn engine_input(&mut self, input: Input<'_>) {
        let now = self.clock.nanoseconds(self.now);
        self.engine.handle(now, input);
    }

    /// Takes over a new plan's codecs, rates, numbers of lanes and exports. A job waits for a peer that is gone as long as a
    /// connection may take.
    fn follow_plan(&mut self) {
        if self.node.plan_generation() == self.plan_generation {
            return;
        }
        let plan = self.node.plan();
        self.plan_generation = plan.generation;
        let transport = &plan.transport;
        self.coding = coding::Coding::new(transport, self.node.worker_count());
        // Rates are set in this turn, before anything more is sent.
        self.next_pace = self.now;
        self.engine_input(Input::Settings {
            initial_streams: transport.initial_streams,
            max_streams: transport.max_streams,
            patience: Time::from(transport.connect_timeout_ms.clamp(100, 600_000)) * 1_000_000,
        });
        self.review_grants(&plan);
        self.review_lanes(&plan);
    }

    fn level_figures(&mut self) {
        let (send, receive) = self.engine.buffers_free();
        let counters = self.proactor.counters();
        self.figures.set(Counter::Lanes, self.lanes.values().filter(|lane| !lane.closing).count() as u64);
        let is_rdma = |lane: &&Lane| lane.rdma && !lane.closing;
        self.figures.set(Counter::RdmaLanes, self.lanes.values().filter(is_rdma).count() as u64);
        self.figures.set(Counter::JobsActive, self.engine.jobs() as u64);
        self.figures.set(Counter::JobsOfPeers, self.engine.jobs_of_peers() as u64);
        self.figures.set(Counter::BuffersFree, (send + receive + self.staging.len()) as u64);
        let troubles = self.engine.troubles();
        self.figures.set(Counter::ChunksResent, troubles.tasks_resent);
        self.figures.set(Counter::BytesResent, troubles.bytes_resent);
        self.figures.set(Counter::IntegrityFailures, troubles.refused);
        self.figures.set(Counter::Completions, counters.completions);
        self.figures.set(Counter::Submissions, counters.submissions);
        self.figures.set(Counter::QueueFull, counters.queue_full);
    }
}

/// The warning for a share of `dataplane.buffer_memory` that is more than a worker can use.
fn buffer_limit_warning(share_bytes: u64, workers: u16) -> Option<String> {
    let limit_bytes = LARGE_MAX * u64::from(layout::LARGE_BYTES);
    let (limit, total) = (limit_bytes >> 20, (limit_bytes * u64::from(workers)) >> 20);
    (share_bytes > limit_bytes).then(|| {
        format!(
            "`dataplane.buffer_memory` exceeds the limit of {limit} MiB per worker, so only {total} MiB are used; \
             lower it or raise `dataplane.workers`"
        )
    })
}

/// A coded chunk with its headers, or a pack with its: both below a large buffer's size.
const SCRATCH_BYTES: usize = layout::LARGE_BYTES as usize;
/// Large buffers of a worker: enough for a few lanes, and no more than anybody keeps hot.
const LARGE_MIN: u64 = 16;
const LARGE_MAX: u64 = 1024;
/// Packs of all jobs that are filled and not acknowledged; each has up to 512 KiB. They wait for a lane, for a round trip and
/// for the receiver's disk: half as many keep 1 Gbit/s over 100 ms full only while that never lags.
const PACKS_MAX: u32 = 64;
/// Objects of a job that are announced and not done; each is an open file at both ends.
const OBJECTS_MAX: u32 = 128;
/// Jobs of a worker.
const JOBS_MAX: usize = 64;
/// How long a job waits for a peer that is gone before it is interrupted, until the first plan says.
const PATIENCE_NS: Time = 30_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_memory_above_the_limit_is_reported_with_the_limit() {
        assert_eq!(buffer_limit_warning(516 << 20, 2), None);
        let text = buffer_limit_warning(1 << 30, 2).unwrap();
        assert!(text.contains("516 MiB per worker") && text.contains("only 1032 MiB"), "{text}");
    }

    #[test]
    fn buffers_that_find_no_memory_name_their_key() {
        let refused = OpenError::Memory { bytes: 174_059_520, errno: dwcp_sys::proactor::Errno::ENOMEM };
        let text = WorkerError::from(refused).to_string();
        assert!(text.contains("174059520 bytes") && text.contains("`dataplane.buffer_memory`"), "{text}");
    }
}
