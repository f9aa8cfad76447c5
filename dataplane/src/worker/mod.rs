//! A worker: one thread, one proactor, one engine. This file starts it.
//!
//! The event loop (`event_loop`) and the engine's outputs (`dispatch`) drive four parts, each of which owns its state:
//!
//! - `lane_io` opens, paces and closes lanes, and sends and receives their frames, for jobs and for orders.
//! - `file_io` reads, hashes and writes chunks.
//! - `codec` chooses codecs, compresses, and encodes and decodes deltas.
//! - `job_table` starts jobs and their threads, and reports their results.
//!
//! They borrow the engine, the proactor and the channel to control through a `context`. A worker never waits for
//! storage: such work goes to its `io_threads`.
mod buffer_layout;
mod checksums;
mod codec;
mod context;
mod dispatch;
mod event_loop;
mod file_io;
mod frame;
mod handed_packs;
mod io_threads;
mod ipc;
mod job_table;
mod lane_io;
mod latency_trace;
mod path_reports;
mod spares;
mod user_data;

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use crossbeam_channel::unbounded;
use dwcp_abi::shm::{WorkerCounter as Counter, WorkerStats};
use dwcp_engine::{BufferId as Large, Config, Engine, Time};
use dwcp_sys::ipc::WorkerLink;
use dwcp_sys::proactor::{BufferId, OpenError, Options, Proactor};
use dwcp_sys::topology::{allowed_cores, pin_current_thread};
use dwcp_sys::worker_layout::{LARGE_MAX, WorkerLayout};

pub use lane_io::UNSENT_BYTES;

use crate::jobs::OBJECTS_MAX;
use crate::process::kernel_features::WorkerUp;
use crate::runtime_config::RuntimeConfig;
use crate::shared::SharedState;
use crate::swarm::Swarms;
use checksums::Checksums;
use codec::Codec;
use context::{Clock, Context};
use dispatch::Parts;
use event_loop::Worker;
use file_io::FileIo;
use handed_packs::HandedPacks;
use io_threads::IoThreads;
use ipc::ControlChannel;
use job_table::JobTable;
use lane_io::LaneIo;
use latency_trace::LatencyTracer;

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
    /// The buffers and lanes of all workers.
    pub layout: WorkerLayout,
    /// The swarm thread, which decides what the worker's swarm lanes carry.
    pub swarms: Swarms,
    /// The worker belongs to a temporary node.
    pub is_temporary: bool,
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

/// Starts a worker and waits until it is ready.
///
/// # Errors
/// [`WorkerError`].
pub fn start(
    config: WorkerConfig,
    node: &Arc<SharedState>,

    link: &WorkerLink,
) -> Result<(WorkerUp, JoinHandle<()>), WorkerError> {
    let control = ControlChannel::new(link)?;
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
        match build(WorkerConfig { core: pinned, ..config }, node, control, cpus) {
            Ok((mut worker, up)) => {
                // The starting thread waits for this, so the send cannot fail.
                drop(ready.send(Ok(up)));
                worker.run();
            }
            Err(error) => drop(ready.send(Err(error))),
        }
    })?;
    let up = is_ready.recv().map_err(|_| WorkerError::Gone)??;
    Ok((up, thread))
}

/// Sets up a worker on its own thread. `config.core` is the CPU that the thread was actually pinned to, and `cpus` are
/// those of the process.
fn build(
    config: WorkerConfig,
    node: Arc<SharedState>,

    control: ControlChannel,
    cpus: Vec<usize>,
) -> Result<(Worker, WorkerUp), WorkerError> {
    if config.worker == 0
        && let Some(warning) =
            buffer_limit_warning(config.layout.buffer_bytes / u64::from(config.workers), config.workers)
    {
        tracing::warn!("{warning}");
    }
    let mut proactor = Proactor::open(&Options {
        large_count: config.layout.large().count,
        large_bytes: config.layout.large().bytes,
        small_count: config.layout.small().count,
        small_bytes: config.layout.small().bytes,
        bulk_start: buffer_layout::BULK_START,
        ..config.proactor
    })?;
    let large: Vec<BufferId> = proactor.large().collect();
    let (receive, rest) = large.split_at(large.len() * 3 / 8);
    let (staging, send) = (rest[0], &rest[1..]);
    let for_engine = |buffers: &[BufferId]| buffers.iter().map(|buffer| Large(buffer.0)).collect();
    let engine = Engine::new(Config {
        worker: config.worker,
        workers: config.workers,
        send_buffers: for_engine(send),
        receive_buffers: for_engine(receive),
        initial_streams: node.config().transport.initial_streams,
        max_streams: node.config().transport.max_streams,
        packs_max: (dwcp_sys::limits::mapped_bytes() / MAPPED_BYTES_PER_PACK).clamp(4, PACKS_MAX) as u32,
        objects_max: OBJECTS_MAX,
        jobs_max: JOBS_MAX,
        is_temporary: config.is_temporary,
        timeout: PEER_TIMEOUT_NS,
    });
    let (sender, inbox) = unbounded();
    node.add_worker(sender, proactor.waker());
    control.listen(&mut proactor)?;
    let up = WorkerUp { features: proactor.features().clone(), core: config.core };
    let now = Instant::now();
    let mut cx = Context {
        worker: config.worker,
        node,
        now,
        clock: Clock::new(now),
        engine,
        io_threads: IoThreads::new(config.worker, cpus, &proactor),
        proactor,
        control,
        swarms: config.swarms,
        checksums: Checksums::new(large.len()),
        handed_packs: HandedPacks::new(large.len()),
        scratch: vec![0; buffer_layout::SCRATCH_BYTES],
        stats: WorkerStats::default(),
        tracer: LatencyTracer::default(),
    };
    cx.stats.set(Counter::Core, config.core.map_or(0, |core| core as u64 + 1));
    let parts = Parts {
        lanes: LaneIo::new(&cx, config.layout.lanes_per_worker(), staging),
        files: FileIo::default(),
        codec: Codec::new(&RuntimeConfig::default().transport, config.workers, receive.len()),
        jobs: JobTable::default(),
    };
    Ok((Worker::new(cx, parts, inbox, send.len()), up))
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

/// Limit on unacknowledged packs of all jobs, at up to 512 KiB each. They wait for a lane, an RTT and the receiver's
/// disk. With half this limit, packs would fill 1 Gbit/s at an RTT of 100 ms only if the disk never lagged.
const PACKS_MAX: u64 = 64;
/// Under a limit on memory, packs take at most a thirty-second of it.
const MAPPED_BYTES_PER_PACK: u64 = 16 << 20;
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
        assert!(text.contains("520 MiB per worker") && text.contains("only 1040 MiB"), "{text}");
    }

    #[test]
    fn a_buffer_allocation_failure_names_the_configuration_key() {
        let refused = OpenError::Memory { bytes: 174_059_520, errno: dwcp_sys::proactor::Errno::ENOMEM };
        let text = WorkerError::from(refused).to_string();
        assert!(text.contains("174059520 bytes") && text.contains("`dataplane.buffer_memory`"), "{text}");
    }
}
