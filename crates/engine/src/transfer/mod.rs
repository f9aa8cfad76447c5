//! The engine: the state of one worker's lanes, tasks and jobs. All events enter through [`Engine::handle`].
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `peers`, `lanes`, `lane_count` | peer state; lane lifecycle; the number of lanes |
//! | `credit`, `outbox`, `frames` | acknowledgements and flow control; sending and receiving small frames |
//! | `buffers` | sharing send and receive buffers among peers |
//! | `storage_queue`, `backpressure` | admission of operations to storage; handling of stalled storage |
//! | `retirement` | the graceful close of a lane whose key is used up |
//! | `stall`, `liveness` | stalled lanes and hedged sends; resynchronization and timeouts |
//! | `work`, `share`, `pump`, `task` | send queues; fair queueing; scheduling onto lanes; tasks in flight |
//! | `slow`, `ceiling` | the in-flight limit of slow paths; lanes under a rate limit |
//! | `sending`, `packs`, `objects` | the sender's side of a job, its packs and its objects |
//! | `ahead`, `offers`, `known`, `signatures` | speculative sends; skipping data that the receiver has |
//! | `receiving`, `storing`, `targets` | the receiver's side of a job and its objects; write targets |
//! | `admission` | whether there is a slot for another job |
//! | `past` | the final frames of finished jobs |
//! | `team`, `carry` | messages between workers; delegation of work to their lanes |
mod admission;
mod backpressure;
mod buffers;
mod cancel;
mod credit;
mod delegation;
mod fair_queue;
mod finished_jobs;
mod frames;
mod inflight_limit;
mod lane_count;
mod lanes;
mod offers;
mod outbox;
mod packs;
mod peers;
mod rate_cap;
mod receive_object;
mod receiver;
mod resume;
mod resync;
mod retirement;
mod scheduler;
mod send_object;
mod send_queue;
mod sender;
mod signatures;
mod speculation;
mod stall;
mod storage_queue;
mod task;
mod worker_messages;
mod write_targets;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use dwcp_abi::wire::Code;

use crate::counters::ErrorCounters;
use crate::io::{
    BufferId, FetchSpec, Input, JobKey, LaneId, Output, Owner, PackId, PeerId, SendSpec, Time, WorkerMessage,
};
use crate::slab::Slab;
use delegation::DelegatedJob;
use fair_queue::FairQueueEntry;
use lanes::Lane;
use peers::Peer;
pub use rate_cap::{BURST_BYTES_PER_S, LONG_RTT_NS};
use receiver::ReceiveJob;
use sender::SendJob;
use storage_queue::StorageQueue;
use task::Task;
use write_targets::Target;

/// The resources and limits of an engine.
#[derive(Debug, Clone)]
pub struct Config {
    /// This worker's index, from 0.
    pub worker: u16,
    /// The number of workers.
    pub workers: u16,
    /// Send buffers. A pack is stored elsewhere but also takes one, so their number bounds the tasks on their way to
    /// the kernel.
    pub send_buffers: Vec<BufferId>,
    /// Receive buffers. They are separate from the send buffers, so that two nodes that send to each other cannot
    /// deadlock.
    pub receive_buffers: Vec<BufferId>,
    /// The default lane count of a large job.
    pub initial_streams: u16,
    /// The maximum lane count of a session.
    pub max_streams: u16,
    /// Maximum filled but unacknowledged packs of all jobs. Each job may have four regardless of the others.
    pub packs_max: u32,
    /// Maximum announced but unfinished objects per job.
    pub objects_max: u32,
    /// Slots for jobs of this worker, in both directions; `admission.rs` divides them.
    pub jobs_max: usize,
    /// How long a job waits for a lane or for the peer's reply, in nanoseconds.
    pub timeout: Time,
}

/// The transfer state machine of one worker.
#[derive(Debug)]
pub struct Engine {
    config: Config,
    now: Time,
    outputs: VecDeque<Output>,
    lanes: Vec<Option<Lane>>,
    peers: BTreeMap<PeerId, Peer>,
    tasks: Slab<Task>,
    /// Jobs whose home this is.
    sends: BTreeMap<JobKey, SendJob>,
    receives: BTreeMap<JobKey, ReceiveJob>,
    /// Those of them with high priority. Entries of ended jobs remain until the next job starts.
    urgent: BTreeSet<JobKey>,
    /// Jobs with another home that this worker carries chunks for.
    delegated: BTreeMap<JobKey, DelegatedJob>,
    /// Packs that are hedged on two lanes, and whether one copy has been acknowledged.
    hedged_packs: BTreeMap<PackId, bool>,
    /// The write targets of incoming objects, for jobs of any home worker.
    targets: BTreeMap<(JobKey, u64), Target>,
    /// Recently ended jobs. Lanes do not wait for these to start.
    ended: VecDeque<JobKey>,
    /// The final frame of each recently finished attempt, kept for retransmission.
    past: VecDeque<(JobKey, u32, Vec<u8>)>,
    /// The fair-queueing state of the sending jobs.
    fair_queue: BTreeMap<JobKey, FairQueueEntry>,
    /// When the next rate-limited job may send.
    due: Option<Time>,
    free_send: Vec<BufferId>,
    free_receive: Vec<BufferId>,
    /// Reads into send buffers.
    reads: StorageQueue,
    /// Writes and unpacking out of receive buffers.
    stores: StorageQueue,
    /// Lanes whose task waits for a buffer.
    starving: VecDeque<LaneId>,
    next_generation: u64,
    /// The peer that was last given a task, for round-robin when buffers are scarce.
    served: Option<PeerId>,
    next_report: Time,
    /// Reads in flight for resumed parts.
    hashing: u32,
    /// Signatures that wait for space on the lanes.
    answers: VecDeque<signatures::SignatureReply>,
    /// Counts retransmitted final frames, to rotate them among equally good lanes.
    resend_count: usize,
    forwarded_bytes: u64,
    error_counters: ErrorCounters,
}

impl Engine {
    /// Creates an idle engine.
    #[must_use]
    pub fn new(config: Config) -> Self {
        // Buffers are reused last-in, first-out, because the last one is still in the CPU cache.
        let (free_send, free_receive) = (config.send_buffers.clone(), config.receive_buffers.clone());
        Self {
            config,
            now: 0,
            outputs: VecDeque::new(),
            lanes: Vec::new(),
            peers: BTreeMap::new(),
            tasks: Slab::new(),
            sends: BTreeMap::new(),
            receives: BTreeMap::new(),
            urgent: BTreeSet::new(),
            delegated: BTreeMap::new(),
            hedged_packs: BTreeMap::new(),
            targets: BTreeMap::new(),
            ended: VecDeque::new(),
            past: VecDeque::new(),
            fair_queue: BTreeMap::new(),
            due: None,
            reads: StorageQueue::new(free_send.len()),
            stores: StorageQueue::new(free_receive.len()),
            free_send,
            free_receive,
            starving: VecDeque::new(),
            next_generation: 0,
            served: None,
            next_report: 0,
            hashing: 0,
            answers: VecDeque::new(),
            resend_count: 0,
            forwarded_bytes: 0,
            error_counters: ErrorCounters::default(),
        }
    }

    /// Handles one input. Afterwards, call [`Engine::poll_output`] until it is empty, and [`Engine::flush`] before
    /// sleeping.
    pub fn handle(&mut self, now: Time, input: Input<'_>) {
        self.now = self.now.max(now);
        match input {
            Input::Send { job, attempt, destination, filters, streams, options } => {
                let offered = SendSpec { destination: destination.to_vec(), filters: filters.to_vec() };
                self.start_send(job, attempt, offered, streams, options);
            }
            Input::Fetch { job, attempt, sources, filters, streams, options } => {
                let asked = FetchSpec { sources: sources.to_vec(), filters: filters.to_vec() };
                self.start_fetch(job, attempt, asked, streams, options);
            }
            Input::Priority { job, is_urgent } => self.set_urgent(job, is_urgent),
            Input::PeerFeatures { peer, accepts_urgent } => self.peer_greeted(peer, accepts_urgent),
            Input::Cancel { job } => self.cancel(job),
            // `Again` signals that another attempt follows, so peers of every version keep their partial files.
            Input::Pause { job } => self.stop(job, Code::Again, "paused by the operator"),
            Input::Share { job, share } => self.set_share(job, share),
            Input::Settings { initial_streams, max_streams, timeout: patience } => {
                self.config.timeout = patience;
                self.allow_streams(initial_streams, max_streams);
            }
            Input::PathLanes { peer, lanes, window_bytes } => self.path_lanes(peer, lanes, window_bytes),
            Input::PathRate { peer, bytes_per_s, round_trip } => {
                self.path_rate(peer, bytes_per_s, round_trip);
            }
            Input::LaneRate { peer, bytes_per_s } => self.lane_rate(peer, bytes_per_s),
            Input::Alive { peer } => self.peers.entry(peer).or_default().alive = self.now,
            Input::Deltas { peer, worthwhile: pay } => self.peers.entry(peer).or_default().deltas = pay,
            Input::DialFailed { peer, text } => self.dial_failed(peer, text),
            Input::LaneUp { lane, peer, instance, end } => self.lane_up(lane, peer, instance, end),
            Input::TakesDeferrals { lane } => self.allow_deferrals(lane),
            Input::RetireLane { lane } => self.retire_lane(lane),
            Input::PeerLeft { lane } => self.peer_left(lane),
            Input::LaneClosing { lane } => self.lane_closing(lane),
            Input::LaneDown { lane } => self.lane_down(lane),
            Input::Sent { lane, bytes } => self.sent(lane, bytes),
            Input::Frame { lane, header, payload } => self.frame(lane, header, payload),
            Input::SendFrame { lane, kind, payload } => self.append_frame(lane, kind, 0, 0, payload),
            Input::TaskHeader { lane, header } => self.task_header(lane, header),
            Input::Chunk { lane, header, head, buffer } => self.chunk(lane, header, head, buffer),
            Input::DecodeFailed { lane, header, head, buffer, lack } => {
                self.handle_undecodable(lane, header, head, buffer, lack);
            }
            Input::Pack { lane, header, head, buffer } => self.pack(lane, header, head, buffer),
            Input::Read { task, result } => self.read(task, result),
            Input::Written { task, result, text } => self.written(task, result, text),
            Input::ScannerOpened { job, result } => self.scanner_opened(job, result),
            Input::Filled { job, pack, entries, bytes, objects, failures, end } => {
                self.filled(job, pack, (entries, bytes, failures), objects, end);
            }
            Input::Offers { job, offers } => self.offers(job, offers),
            Input::Wanted { job, question, missing, held } => self.wanted(job, question, missing, held),
            Input::DirMetadataFilled { job, pack, entries, end } => {
                self.finals_filled(job, pack, entries, end)
            }
            Input::Prepared { job, object, whole } => self.object_prepared(job, object, whole),
            Input::RequestSignature { job, object, seed } => self.request_signature(job, object, seed),
            Input::Signed { job, object, signature } => self.signed(job, object, signature),
            Input::SourceChecked { job, object, check } => self.source_checked(job, object, check),
            Input::ReceiverOpened { job, result } => self.receiver_opened(job, result),
            Input::Unpacked { task, entries, bytes, opened, failures, fatal } => {
                self.unpacked(task, (entries, bytes, failures), opened, fatal);
            }
            Input::Unclaimed { task } => self.pack_unclaimed(task),
            Input::Placed { job, placed } => self.object_placed(job, placed),
            Input::Committed { job, object, result } => self.committed(job, object, result),
            Input::Finished { job, result, failures, text, changes } => {
                self.finished(job, result, (failures, text, changes));
            }
            Input::FromWorker { worker, tell } => self.handle_worker_message(worker, tell),
            Input::Tick => self.tick(),
        }
    }

    /// Returns the next action for the driver.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Whether the driver may feed more frames (backpressure). Peers can send thousands of small frames at once, and
    /// each can cause an output per worker. Further input must wait until those outputs are executed.
    #[must_use]
    pub fn takes_more(&self) -> bool {
        self.outputs.len() < OUTPUTS_MAX
    }

    /// Total bytes of the frames forwarded to other workers, as counted by [`ToWorker::frame_of`].
    #[must_use]
    pub fn forwarded_bytes(&self) -> u64 {
        self.forwarded_bytes
    }

    /// The deadline for the next `Tick`, or `None` while nothing can time out.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        let next = self.due.map_or(self.next_report, |due| due.min(self.next_report));
        (self.jobs_here().next().is_some() || self.has_early()).then(|| next.max(self.now))
    }

    /// Moves the frames accumulated during a batch into the lanes' outboxes: resynchronization frames, and one
    /// acknowledgement per lane however many chunks it covers.
    pub fn flush(&mut self) {
        self.resync_all();
        if !self.answers.is_empty() {
            self.send_signatures();
        }
        for index in 0..self.lanes.len() {
            let lane = LaneId(index as u32);
            if self.lanes[index].as_ref().is_some_and(|lane| lane.ack.is_some() && !lane.closing) {
                self.send_ack(lane);
            }
            self.advance_retirement(lane);
        }
    }

    /// A peer's lane count across all workers, as known to this worker.
    #[must_use]
    pub fn lanes_of(&self, peer: PeerId) -> u16 {
        self.peers.get(&peer).map_or(0, Peer::lanes_everywhere)
    }

    /// The number of active jobs whose home is this worker.
    #[must_use]
    pub fn jobs(&self) -> usize {
        self.sends.len() + self.receives.len()
    }

    /// The number of those jobs that peers started.
    #[must_use]
    pub fn jobs_of_peers(&self) -> usize {
        self.sends.keys().chain(self.receives.keys()).filter(|job| job.owner == Owner::Remote).count()
    }

    /// Jobs whose home is this worker, or for which it sends or receives chunks.
    fn jobs_here(&self) -> impl Iterator<Item = &JobKey> {
        let at_home = self.sends.keys().chain(self.receives.keys());
        at_home.chain(self.delegated.keys()).chain(self.targets.keys().map(|(job, _)| job))
    }

    /// The numbers of free send buffers and free receive buffers.
    #[must_use]
    pub fn buffers_free(&self) -> (usize, usize) {
        (self.free_send.len(), self.free_receive.len())
    }

    /// The retransmission and integrity counters.
    #[must_use]
    pub fn error_counters(&self) -> ErrorCounters {
        self.error_counters
    }

    /// Chunks and packs that are being read, sent, written or unpacked, or wait for an acknowledgement.
    #[must_use]
    pub fn tasks(&self) -> usize {
        self.tasks.len()
    }

    /// Whether no job, lane or operation remains.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.jobs() == 0
            && self.tasks.len() == 0
            && self.delegated.is_empty()
            && self.hedged_packs.is_empty()
            && self.fair_queue.is_empty()
            && self.targets.is_empty()
            && self.starving.is_empty()
            && self.lanes.iter().all(Option::is_none)
    }

    fn home(&self, job: JobKey) -> u16 {
        (job.id % u64::from(self.config.workers)) as u16
    }

    fn is_home(&self, job: JobKey) -> bool {
        self.home(job) == self.config.worker
    }

    fn tell(&mut self, worker: u16, tell: WorkerMessage) {
        self.outputs.push_back(Output::ToWorker { worker, tell });
    }

    fn broadcast(&mut self, tell: &WorkerMessage) {
        for worker in (0..self.config.workers).filter(|&worker| worker != self.config.worker) {
            self.outputs.push_back(Output::ToWorker { worker, tell: tell.clone() });
        }
    }

    fn tick(&mut self) {
        self.wake_limited();
        self.send_tail_pings();
        if self.now < self.next_report {
            return;
        }
        self.next_report = self.now + REPORT_INTERVAL;
        self.resume_late();
        self.watch_storage();
        self.take_buffers_back();
        self.watch_lanes();
        self.watch_sends();
        self.watch_receives();
        self.hash_known();
        self.pump_all();
    }
}

/// The interval between progress reports.
const REPORT_INTERVAL: Time = 200_000_000;
/// Maximum queued outputs before input is paused: a few iterations of the driver's loop, and a few megabytes.
const OUTPUTS_MAX: usize = 16_384;

#[cfg(test)]
impl Config {
    /// A test configuration for a single worker with at most `lanes` lanes and no buffers.
    fn for_lanes(lanes: u16) -> Self {
        Self {
            worker: 0,
            workers: 1,
            send_buffers: Vec::new(),
            receive_buffers: Vec::new(),
            initial_streams: lanes,
            max_streams: lanes,
            packs_max: 1,
            objects_max: 1,
            jobs_max: 8,
            timeout: 60_000_000_000,
        }
    }
}
