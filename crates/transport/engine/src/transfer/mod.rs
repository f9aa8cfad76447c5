//! The engine: the state of one worker's lanes, tasks and jobs. All events enter through [`Engine::handle`].
//!
//! | Part | Modules | Responsibility |
//! |---|---|---|
//! | [`Engine`] | `frames`, `lane_events`, `worker_messages` | dispatches inputs; coordinates the two sides |
//! | [`SendSide`] | `send` | outgoing jobs, their scheduling, send buffers and reads |
//! | [`ReceiveSide`] | `receive` | incoming jobs, write targets, receive buffers and writes |
//! | [`Context`] | `context` | small frames, acknowledgements and transmission on lanes |
//! | tables | `lanes`, `peers`, `jobs`, `task`, `outputs` | the state in the context |
//! | queues | `buffers`, `storage_queue` | buffers and storage operations; each side has its own |
//!
//! Calls go only down this table. Each side borrows the context, and cannot reach the other side.
mod attachments;
mod buffers;
mod config;
mod context;
mod frames;
mod jobs;
mod lane_events;
mod lanes;
mod outcome;
mod outputs;
mod peers;
mod receive;
mod schedule;
mod send;
mod storage_queue;
mod task;
mod worker_messages;

use alloc::vec::Vec;

use dwcp_abi::wire::FrameHeader;
use dwcp_outcome::{Cause, CauseKind};

use crate::counters::ErrorCounters;
use crate::io::{
    BufferId, FetchSpec, FileId, Input, JobKey, LaneId, Output, Owner, PackTotals, PeerId, SendSpec, Time,
};
pub use config::Config;
use context::Context;
use receive::ReceiveSide;
use send::SendSide;
pub use send::{BURST_BYTES_PER_S, JobWait, LONG_RTT_NS, LaneWait};
use task::UnpackResult;

/// The transfer state machine of one worker.
#[derive(Debug)]
pub struct Engine {
    cx: Context,
    send: SendSide,
    receive: ReceiveSide,
    next_report: Time,
    forwarded_bytes: u64,
}

impl Engine {
    /// Creates an idle engine.
    #[must_use]
    pub fn new(config: Config) -> Self {
        let (send, receive) =
            (SendSide::new(&config.send_buffers), ReceiveSide::new(&config.receive_buffers));
        Self { cx: Context::new(config), send, receive, next_report: 0, forwarded_bytes: 0 }
    }

    /// Handles one input. Afterwards, call [`Engine::poll_output`] until it is empty, and [`Engine::flush`] before
    /// sleeping.
    pub fn handle(&mut self, now: Time, input: Input<'_>) {
        let Self { cx, send, receive, .. } = self;
        cx.now = cx.now.max(now);
        match input {
            Input::Send { job, attempt, destination, filters, streams, options } => {
                let spec = SendSpec { destination: destination.to_vec(), filters: filters.to_vec() };
                send.start(cx, job, attempt, spec, streams, options);
            }
            Input::Fetch { job, attempt, sources, filters, streams, options } => {
                let spec = FetchSpec { sources: sources.to_vec(), filters: filters.to_vec() };
                receive.start_fetch(cx, job, attempt, spec, streams, options);
            }
            Input::Priority { job, is_urgent } => cx.jobs.set_urgent(job, is_urgent),
            Input::PeerFeatures { peer, features } => self.set_peer_features(peer, features),
            Input::Cancel { job } if send.contains(job) => send.cancel(cx, job),
            Input::Cancel { job } => receive.cancel(cx, job),
            // `Again` signals that another attempt follows, so the peer keeps its partial files.
            Input::Pause { job } => self.stop(job, Cause::new(CauseKind::Paused, "paused by the operator")),
            Input::Share { job, share } if send.contains(job) => send.set_share(cx, job, share),
            Input::Share { job, share } => receive.set_share(cx, job, share),
            Input::Lease { job, share } => send.set_lease(cx, job, share),
            Input::SendUrgency { job, urgency } => self.send_urgency(job, urgency),
            Input::SendGrant { job, grant } => self.send_grant(job, grant),
            Input::Settings { initial_streams, max_streams, timeout } => {
                cx.config.timeout = timeout;
                send.set_lane_limits(cx, initial_streams, max_streams);
            }
            Input::PathLanes { path, lanes, window_bytes } => send.path_lanes(cx, path, lanes, window_bytes),
            Input::UnpacedLanes { path, lanes } => send.unpaced_lanes(cx, path, lanes),
            Input::PathRate { path, bytes_per_s, rtt_ns } => send.path_rate(cx, path, bytes_per_s, rtt_ns),
            Input::LaneRate { path, bytes_per_s } => {
                cx.peers.path_mut(path).pacing_delay.set_rate(bytes_per_s, cx.now)
            }
            Input::PathUse { path, usage } => send.path_use(cx, path, usage),
            Input::Alive { peer } => cx.peers.get_or_insert(peer).alive = cx.now,
            Input::Deltas { peer, worthwhile } => self.set_deltas(peer, worthwhile),
            Input::DialFailed { peer, text } => self.dial_failed(peer, text),
            Input::LaneUp { lane, path, instance, end } => self.lane_up(lane, path, instance, end),
            Input::RetireLane { lane } => cx.lanes.retire(lane),
            Input::PeerLeft { lane } => cx.lanes.peer_left(lane),
            Input::LaneClosing { lane } => cx.lanes.mark_closing(lane),
            Input::LaneDown { lane } => self.lane_down(lane),
            Input::PackCompressed { lane, bytes } => send.pack_compressed(cx, lane, bytes),
            Input::Sent { lane, bytes } => send.sent(cx, lane, bytes),
            Input::Frame { lane, header, payload } => self.handle_frame(lane, header, payload),
            Input::SendFrame { lane, kind, payload } => cx.append_frame(lane, kind, 0, 0, payload),
            Input::TaskHeader { lane, header } => self.task_header(lane, header),
            Input::Chunk { lane, header, head, buffer } => {
                receive.chunk_received(cx, lane, header, head, buffer)
            }
            Input::DecodeFailed { lane, header, head, buffer, missing } => {
                receive.handle_undecodable(cx, lane, header, head, buffer, missing)
            }
            Input::Pack { lane, header, head, buffer } => {
                receive.pack_received(cx, lane, header, head, buffer)
            }
            Input::Read { task, result } => send.read(cx, task, result.map_err(Into::into)),
            Input::ReadFailed { task, error } => send.read(cx, task, Err(error)),
            Input::Written { task, result } => receive.written(cx, task, result),
            Input::ScannerOpened { job, result } => send.scanner_opened(cx, job, result),
            Input::Filled { job, pack, entries, bytes, objects, failures, end } => {
                send.filled(cx, job, pack, PackTotals { entries, bytes, failures }, objects, end)
            }
            Input::Offers { job, offers } => send.offers(job, offers),
            Input::OffersChecked { job, offer_id, missing, held } => {
                receive.offers_checked(cx, job, offer_id, missing, held)
            }
            Input::DirMetadataFilled { job, pack, entries, end } => {
                send.dir_metadata_filled(cx, job, pack, entries, end)
            }
            Input::Reannounced { job, pack, found } => send.reannounced(cx, job, pack, found),
            Input::Prepared { job, object, whole } => send.object_prepared(cx, job, object, whole),
            Input::RequestSignature { job, object, seed } => send.request_signature(cx, job, object, seed),
            Input::ProposeOriginal { job, object, original } => {
                send.propose_original(cx, job, object, original)
            }
            Input::Compare { job, object, seed, baseline } => {
                send.start_comparison(cx, job, object, seed, baseline)
            }
            Input::SegmentsHashed { job, range, result } => send.segments_hashed(cx, job, range, result),
            Input::SegmentsCompared { job, range, result } => {
                receive.segments_compared(cx, job, range, result)
            }
            Input::Signed { job, object, signature } => receive.signed(job, object, signature),
            Input::SourceChecked { job, object, check } => send.source_checked(cx, job, object, check),
            Input::ReceiverOpened { job, result } => receive.receiver_opened(cx, job, result),
            Input::Unpacked { task, entries, bytes, opened, failures, fatal } => {
                let totals = PackTotals { entries, bytes, failures };
                receive.unpacked(cx, task, UnpackResult { totals, opened, fatal });
            }
            Input::SendAttachment { job, payload } => self.send_attachment(job, payload),
            Input::Unclaimed { task } => receive.pack_unclaimed(cx, task),
            Input::TargetOpened { job, opened } => receive.target_opened(cx, job, opened),
            Input::Committed { job, object, result } => receive.committed(cx, job, object, result),
            Input::Finished { job, result } => receive.finished(cx, job, result),
            Input::FromWorker { worker, message } => self.handle_worker_message(worker, message),
            Input::Tick => self.tick(),
        }
    }

    /// Returns the next action for the driver.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.cx.outputs.pop()
    }

    /// Whether the driver may feed more frames (backpressure). Peers can send thousands of small frames at once, and
    /// each can cause an output per worker. Further input must wait until those outputs are executed.
    #[must_use]
    pub fn accepts_input(&self) -> bool {
        self.cx.outputs.has_capacity()
    }

    /// Total bytes of the frames forwarded to other workers, as counted by [`crate::WorkerMessage::frame_of`].
    #[must_use]
    pub fn forwarded_bytes(&self) -> u64 {
        self.forwarded_bytes
    }

    /// Returns the number of chunks that were requested in full since the last call, because their delta could not be
    /// decoded. Late duplicates and chunks that were returned to the sender do not count.
    pub fn take_undecodable_chunks(&mut self) -> u64 {
        core::mem::take(&mut self.receive.undecodable_chunks)
    }

    /// The deadline for the next `Tick`, or `None` while nothing can time out.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        let next = self.send.due().map_or(self.next_report, |due| due.min(self.next_report));
        (self.jobs_here().next().is_some() || self.cx.lanes.has_early()).then(|| next.max(self.cx.now))
    }

    /// Moves the frames accumulated during a batch into the lanes' outboxes: resynchronization frames, and one
    /// acknowledgement per lane however many chunks it covers.
    pub fn flush(&mut self) {
        let Self { cx, send, receive, .. } = self;
        send.resync_all(cx);
        receive.resync_all(cx);
        cx.peers.clear_resync();
        receive.send_signatures(cx);
        receive.send_compare_replies(cx);
        send.advance_comparisons(cx);
        for lane in cx.lanes.ids() {
            if cx.lanes.get(lane).is_some_and(|lane| lane.ack.is_some() && !lane.closing) {
                cx.send_ack(lane);
            }
            cx.advance_retirement(lane);
        }
    }

    /// Moves a lane's queued small frames into `bytes` and returns their length. Call it in response to `SendOutbox`.
    pub fn outbox(&mut self, lane: LaneId, bytes: &mut [u8]) -> usize {
        self.cx.lanes.drain_outbox(lane, bytes)
    }

    /// The target file for a chunk of this object on this lane, while the target is open.
    #[must_use]
    pub fn target_file(&self, lane: LaneId, header: &FrameHeader, object: u64) -> Option<FileId> {
        self.receive.target_file(&self.cx, lane, header, object)
    }

    /// Whether this side has asked the peer to close the lane, so that the end of its connection is expected.
    #[must_use]
    pub fn is_retired(&self, lane: LaneId) -> bool {
        self.cx.lanes.is_retired(lane)
    }

    /// A peer's lane count across all workers, as far as this worker knows.
    #[must_use]
    pub fn lanes_of(&self, peer: PeerId) -> u16 {
        self.cx.peers.lanes_of(peer)
    }

    /// Whether the rate limit to a peer supports fewer lanes than there are workers. Each job is then sent by its home
    /// worker alone.
    #[must_use]
    pub fn sends_at_home(&self, peer: PeerId) -> bool {
        self.cx.sends_at_home(peer, false)
    }

    /// Whether all work for a peer is waiting for the jobs' own rate limits.
    #[must_use]
    pub fn waits_for_rates(&self, peer: PeerId) -> bool {
        self.send.waits_for_rates(peer)
    }

    /// Whether work for the peer is queued here, or may be queued on another worker.
    #[must_use]
    pub fn has_more_for(&self, peer: PeerId) -> bool {
        self.send.has_more_for(peer)
    }

    /// Whether this worker takes part in a job with the peer.
    #[must_use]
    pub fn has_job_with(&self, peer: PeerId) -> bool {
        self.jobs_here().any(|job| job.peer == peer)
    }

    /// What a lane is waiting for.
    #[must_use]
    pub fn lane_wait(&self, lane: LaneId) -> LaneWait {
        self.send.lane_wait(&self.cx, lane)
    }

    /// The sum of the weights of the jobs that this worker is sending to a peer.
    pub fn sending_weight(&mut self, peer: PeerId) -> u32 {
        self.send.sending_weight(&self.cx, peer)
    }

    /// Why the jobs to a peer, whose home is this worker, do not queue more work.
    #[must_use]
    pub fn job_wait(&self, peer: PeerId) -> JobWait {
        self.send.job_wait(peer)
    }

    /// Replaces the send buffer of the task that a lane is sending with `filled`, and returns the task's previous
    /// buffer to the driver. The driver calls this after it has encoded the task into a buffer of its own, so that a
    /// send holds one buffer instead of two. Returns `None` if the lane is not sending a task with a buffer.
    pub fn exchange_buffer(&mut self, lane: LaneId, filled: BufferId) -> Option<BufferId> {
        self.cx.exchange_buffer(lane, filled)
    }

    /// Lends the driver a send buffer, up to a total of `lent_max`. If none is free, the next ones that become free are
    /// reserved for later calls.
    pub fn lend_buffer(&mut self, lent_max: usize) -> Option<BufferId> {
        self.send.lend_buffer(lent_max)
    }

    /// Takes back a buffer from [`Self::lend_buffer`]. This may produce outputs.
    pub fn return_buffer(&mut self, buffer: BufferId) {
        self.send.return_buffer(&mut self.cx, buffer);
    }

    /// The number of active jobs whose home is this worker.
    #[must_use]
    pub fn jobs(&self) -> usize {
        self.cx.jobs.iter().count()
    }

    /// The number of those jobs that peers started.
    #[must_use]
    pub fn jobs_of_peers(&self) -> usize {
        self.cx.jobs.iter().filter(|job| job.owner == Owner::Remote).count()
    }

    /// Jobs with a chunk that storage has failed to read or write for several seconds.
    pub fn stalled_jobs(&self) -> impl Iterator<Item = JobKey> {
        self.send.stalled_jobs().chain(self.receive.stalled_jobs(&self.cx))
    }

    /// The numbers of free send buffers and free receive buffers.
    #[must_use]
    pub fn buffers_free(&self) -> (usize, usize) {
        (self.send.buffers_free(), self.receive.buffers_free())
    }

    /// The retransmission and integrity counters.
    #[must_use]
    pub fn error_counters(&self) -> ErrorCounters {
        self.cx.error_counters
    }

    /// Chunks and packs that are being read, sent, written or unpacked, or wait for an acknowledgement.
    #[must_use]
    pub fn tasks(&self) -> usize {
        self.cx.tasks.len()
    }

    /// Whether no job, lane or operation remains.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.send.is_idle()
            && self.receive.is_idle()
            && self.tasks() == 0
            && self.cx.lanes.iter().next().is_none()
    }

    /// Jobs whose home is this worker, or for which it sends or receives chunks.
    fn jobs_here(&self) -> impl Iterator<Item = JobKey> {
        self.send.active_jobs().chain(self.receive.active_jobs())
    }

    fn tick(&mut self) {
        let Self { cx, send, receive, next_report, .. } = self;
        send.wake_limited(cx);
        send.send_tail_pings(cx);
        if cx.now < *next_report {
            return;
        }
        *next_report = cx.now + REPORT_INTERVAL;
        receive.resume_late(cx);
        send.withdraw_stalled_reads(cx);
        receive.shed_stalled_stores(cx);
        send.start_reads(cx);
        receive.start_stores(cx);
        receive.reclaim_buffer(cx);
        send.reclaim_buffer(cx);
        self.watch_lanes();
        self.send.watch_jobs(&mut self.cx);
        self.receive.watch_jobs(&mut self.cx);
        self.send.hash_resumed(&mut self.cx);
        self.send.pump_all(&mut self.cx);
    }

    /// Pings the lanes of peers with active jobs, and detects stalled lanes.
    fn watch_lanes(&mut self) {
        let peers: Vec<PeerId> = self.cx.peers.ids().collect();
        for peer in peers {
            if self.has_job_with(peer) {
                self.cx.ping_lanes(peer);
            }
            self.send.detect_stalls(&mut self.cx, peer);
            self.send.reinject(&mut self.cx, peer);
        }
    }
}

/// The interval between progress reports.
const REPORT_INTERVAL: Time = 200_000_000;
