//! A worker: one thread, one proactor, one engine. `turn` is the event loop; `receive`, `transmit` and `files` carry out
//! the engine's operations, and `outputs` dispatches them; `report` and `commands` talk to control. A worker never waits
//! for storage: such work goes to its `io_threads`.
mod buffer_layout;
mod checksums;
mod commands;
mod compression;
mod congestion;
mod deferred_chunks;
mod delta_decoding;
mod delta_encoding;
mod delta_queue;
mod dictionaries;
mod dispatch;
mod event_loop;
mod features;
mod file_io;
mod grants;
mod incoming;
mod io_threads;
mod ipc;
mod keepalive;
mod lane_lifecycle;
mod lane_state;
mod latency_trace;
mod locations;
mod pacing;
mod receive;
mod transmit;
mod user_data;

use std::collections::HashMap;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use crossbeam_channel::{Receiver, unbounded};
use dwcp_abi::shm::{WorkerCounter as Counter, WorkerStats};
use dwcp_engine::{BufferId as Large, Config, Engine, Input, JobKey, LaneId, PeerId, TaskId, Time};
use dwcp_sys::ipc::WorkerLink;
use dwcp_sys::proactor::{BufferId, Completion, OpenError, Options, Proactor};
use dwcp_sys::topology::{allowed_cores, pin_current_thread};

use file_io::{FileTask, Handles};
use ipc::ControlChannel;
use lane_state::{Lane, Lanes};
pub use pacing::UNSENT_BYTES;
use user_data::Token;

use crate::connector::ConnectorHandle;
use crate::jobs::SendTree;
use crate::kernel_features::WorkerUp;
use crate::runtime_config::RuntimeConfig;
use crate::shared::{Inbox, SharedState};

/// A worker's start-up settings.
pub struct WorkerConfig {
    /// The worker's index, from 0.
    pub worker: u16,
    /// The number of workers.
    pub workers: u16,
    /// The CPU to pin the thread to; `None` leaves it unpinned.
    pub core: Option<usize>,
    /// The proactor's backend and hugepage settings. The worker sets the sizes.
    pub proactor: Options,
    /// Bytes of large buffers.
    pub buffer_bytes: u64,
    /// This worker's lane limit.
    pub lanes_max: u16,
}

/// Why a worker did not start.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// The thread cannot be created.
    #[error("cannot start a worker's thread: {0}")]
    Thread(#[from] std::io::Error),
    /// The proactor cannot be opened.
    #[error("cannot set up a worker's buffers or I/O backend: {0}{hint}", hint = hint(.0))]
    Proactor(#[from] OpenError),
    /// Its rings are unusable.
    #[error("a worker cannot use its shared memory: {0}")]
    Ring(#[from] dwcp_abi::shm::RingError),
    /// The doorbell cannot be registered.
    #[error("cannot register a worker's doorbell: {0}")]
    Doorbell(#[from] dwcp_sys::proactor::AddError),
    /// The thread exited before it was ready.
    #[error("a worker exited before it was ready")]
    Gone,
}

/// A hint for the operator on how to fix the error.
fn hint(error: &OpenError) -> &'static str {
    match error {
        OpenError::Memory { .. } => {
            "; lower `dataplane.buffer_memory`, or raise the limit of address space (`ulimit -v`, `LimitAS=`)"
        }
        OpenError::TooLarge { .. } | OpenError::IoUring { .. } | OpenError::Descriptor { .. } => "",
    }
}

/// The state of one worker's thread.
pub(crate) struct Worker {
    node: Arc<SharedState>,
    connector: ConnectorHandle,
    index: u16,
    proactor: Proactor,
    engine: Engine,
    inbox: Receiver<Inbox>,
    lanes: Lanes,
    free_lanes: Vec<LaneId>,
    free_small: Vec<BufferId>,
    /// Large buffers for packs and ciphertext: one for each task that the engine allows in flight.
    staging: Vec<BufferId>,
    /// Buffers of acknowledged packs, for reuse.
    pack_buffers: Vec<Vec<u8>>,
    file_tasks: HashMap<TaskId, FileTask>,
    handles: Handles,
    io: io_threads::IoThreads,
    /// Whether the last report to `SharedState::stalls` listed a job.
    has_stalls: bool,
    /// The driver's state of local jobs.
    local: HashMap<JobKey, LocalJob>,
    send_trees: HashMap<JobKey, SendTree>,
    /// The permissions of incoming jobs.
    grants: HashMap<JobKey, grants::Grant>,
    /// Failure messages, for the job's final report.
    failures: HashMap<JobKey, Vec<String>>,
    checksums: checksums::Checksums,
    compressor: compression::Compressor,
    encoding: delta_encoding::DeltaEncoding,
    decoding: delta_decoding::DeltaDecoding,
    deferred: deferred_chunks::DeferredChunks,
    /// The estimate of the path to each peer.
    path_estimates: HashMap<PeerId, dwcp_hde::PathEstimate>,
    /// Bytes exchanged with each peer since the last liveness signal to the engine.
    moved: HashMap<PeerId, u64>,
    stats: WorkerStats,
    tracer: latency_trace::LatencyTracer,
    control: ControlChannel,
    scratch: Vec<u8>,
    completions: Vec<Completion>,
    clock: Clock,
    now: Instant,
    next_housekeeping: Instant,
    next_pace: Instant,
    /// Generation of the applied configuration; 0 before the first.
    config_generation: u64,
    stopping: bool,
}

/// The parts of a job's command that the engine does not need.
struct LocalJob {
    sources: Vec<Vec<u8>>,
    filters: Vec<u8>,
    destination: Vec<u8>,
    /// It is a send, and its receiver must honour `Safeguards`.
    needs_safeguards: bool,
    /// The safeguards of a fetch, which the peer does not get.
    max_delete: u64,
    backup_dir: Vec<u8>,
    /// The operator stopped the job, so its end is not a failure.
    stopped: bool,
}

/// Converts instants to the engine's time.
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
    node: &Arc<SharedState>,
    connector: ConnectorHandle,
    link: &WorkerLink,
) -> Result<(WorkerUp, JoinHandle<()>), WorkerError> {
    let report = ControlChannel::new(link)?;
    let node = Arc::clone(node);
    let cpus = allowed_cores()?.into_iter().collect();
    let (ready, is_ready) = crossbeam_channel::bounded(1);
    let thread = thread::Builder::new().name(format!("worker-{}", config.worker)).spawn(move || {
        let pinned = config.core.filter(|&core| match pin_current_thread(core) {
            Ok(()) => true,
            Err(error) => {
                tracing::warn!(core, %error, "cannot pin a worker to its CPU");
                false
            }
        });
        match Worker::new(config, node, connector, report, cpus) {
            Ok(mut worker) => {
                worker.stats.set(Counter::Core, pinned.map_or(0, |core| core as u64 + 1));
                let features = worker.proactor.features().clone();
                // The starting thread waits for this, so the send cannot fail.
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
        node: Arc<SharedState>,
        connector: ConnectorHandle,
        control: ControlChannel,
        cpus: Vec<usize>,
    ) -> Result<Self, WorkerError> {
        let large_count =
            (config.buffer_bytes / u64::from(buffer_layout::LARGE_BYTES)).clamp(LARGE_MIN, LARGE_MAX) as u32;
        if config.worker == 0
            && let Some(warning) = buffer_limit_warning(config.buffer_bytes, config.workers)
        {
            tracing::warn!("{warning}");
        }
        let small_count = u32::from(config.lanes_max) * 2;
        let options = Options {
            large_count,
            large_bytes: buffer_layout::LARGE_BYTES,
            small_count,
            small_bytes: buffer_layout::SMALL_BYTES,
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
            initial_streams: node.config().transport.initial_streams,
            max_streams: node.config().transport.max_streams,
            packs_max: PACKS_MAX,
            objects_max: OBJECTS_MAX,
            jobs_max: JOBS_MAX,
            timeout: PEER_TIMEOUT_NS,
        });
        let (sender, inbox) = unbounded();
        node.add_worker(sender, proactor.waker());
        control.listen(&mut proactor)?;
        let now = Instant::now();
        let free_small = proactor.small().collect();
        Ok(Self {
            node,
            connector,
            index: config.worker,
            engine,
            inbox,
            lanes: Lanes::default(),
            free_lanes: (0..u32::from(config.lanes_max)).rev().map(LaneId).collect(),
            free_small,
            staging: staging.to_vec(),
            pack_buffers: Vec::new(),
            file_tasks: HashMap::new(),
            handles: Handles::default(),
            io: io_threads::IoThreads::new(config.worker, cpus, proactor.waker()),
            has_stalls: false,
            local: HashMap::new(),
            send_trees: HashMap::new(),
            grants: HashMap::new(),
            failures: HashMap::new(),
            checksums: checksums::Checksums::new(large.len()),
            compressor: compression::Compressor::new(&RuntimeConfig::default().transport, config.workers),
            encoding: delta_encoding::DeltaEncoding::new(config.workers),
            decoding: delta_decoding::DeltaDecoding::new(),
            deferred: deferred_chunks::DeferredChunks::new(receive.len()),
            path_estimates: HashMap::new(),
            moved: HashMap::new(),
            stats: WorkerStats::default(),
            tracer: latency_trace::LatencyTracer::default(),
            control,
            scratch: vec![0; SCRATCH_BYTES],
            completions: Vec::with_capacity(256),
            clock: Clock { start: now },
            now,
            next_housekeeping: now,
            next_pace: now,
            config_generation: 0,
            stopping: false,
            proactor,
        })
    }

    fn engine_input(&mut self, input: Input<'_>) {
        let now = self.clock.nanoseconds(self.now);
        self.engine.handle(now, input);
    }

    /// Applies a new configuration's codecs, rates, lane counts and exports. A job waits for an unreachable peer for
    /// the connect timeout.
    fn apply_config(&mut self) {
        if self.node.config_generation() == self.config_generation {
            return;
        }
        let plan = self.node.config();
        self.config_generation = plan.generation;
        let transport = &plan.transport;
        self.compressor = compression::Compressor::new(transport, self.node.worker_count());
        // Set the rates in this iteration, before anything more is sent.
        self.next_pace = self.now;
        self.engine_input(Input::Settings {
            initial_streams: transport.initial_streams,
            max_streams: transport.max_streams,
            timeout: Time::from(transport.connect_timeout_ms.clamp(100, 600_000)) * 1_000_000,
        });
        self.review_grants(&plan);
        self.review_lanes(&plan);
    }

    fn update_gauges(&mut self) {
        let (send, receive) = self.engine.buffers_free();
        let counters = self.proactor.counters();
        self.stats.set(Counter::Lanes, self.lanes.values().filter(|lane| !lane.closing).count() as u64);
        let is_rdma = |lane: &&Lane| lane.rdma && !lane.closing;
        self.stats.set(Counter::RdmaLanes, self.lanes.values().filter(is_rdma).count() as u64);
        self.stats.set(Counter::JobsActive, self.engine.jobs() as u64);
        self.stats.set(Counter::JobsOfPeers, self.engine.jobs_of_peers() as u64);
        self.stats.set(Counter::BuffersFree, (send + receive + self.staging.len()) as u64);
        let errors = self.engine.error_counters();
        self.stats.set(Counter::ChunksResent, errors.tasks_resent);
        self.stats.set(Counter::BytesResent, errors.bytes_resent);
        self.stats.set(Counter::IntegrityFailures, errors.refused);
        self.stats.set(Counter::Completions, counters.completions);
        self.stats.set(Counter::Submissions, counters.submissions);
        self.stats.set(Counter::QueueFull, counters.queue_full);
    }
}

/// The warning for a share of `dataplane.buffer_memory` that is more than a worker can use.
fn buffer_limit_warning(share_bytes: u64, workers: u16) -> Option<String> {
    let limit_bytes = LARGE_MAX * u64::from(buffer_layout::LARGE_BYTES);
    let (limit, total) = (limit_bytes >> 20, (limit_bytes * u64::from(workers)) >> 20);
    (share_bytes > limit_bytes).then(|| {
        format!(
            "`dataplane.buffer_memory` exceeds the limit of {limit} MiB per worker, so only {total} MiB are used; \
             lower it or raise `dataplane.workers`"
        )
    })
}

/// Fits a compressed chunk or a pack with its headers; both are smaller than a large buffer.
const SCRATCH_BYTES: usize = buffer_layout::LARGE_BYTES as usize;
/// Bounds on a worker's large buffers: enough for a few lanes, and no more than can be kept in use.
const LARGE_MIN: u64 = 16;
const LARGE_MAX: u64 = 1024;
/// Limit on unacknowledged packs of all jobs, at up to 512 KiB each. They wait for a lane, an RTT and the receiver's
/// disk. Half as many fill 1 Gbit/s at 100 ms only if the disk never lags.
const PACKS_MAX: u32 = 64;
/// Limit on a job's announced and unfinished objects. Each is an open file on both sides.
const OBJECTS_MAX: u32 = 128;
/// Limit on a worker's jobs.
const JOBS_MAX: usize = 64;
/// How long a job waits for an unreachable peer, until the first configuration sets it.
const PEER_TIMEOUT_NS: Time = 30_000_000_000;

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
    fn a_buffer_allocation_failure_names_the_configuration_key() {
        let refused = OpenError::Memory { bytes: 174_059_520, errno: dwcp_sys::proactor::Errno::ENOMEM };
        let text = WorkerError::from(refused).to_string();
        assert!(text.contains("174059520 bytes") && text.contains("`dataplane.buffer_memory`"), "{text}");
    }
}
