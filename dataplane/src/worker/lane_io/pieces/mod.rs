//! Swarm lanes, which carry the pieces of orders. They have the sockets, keys, pacing and codecs of all lanes. Their
//! frames differ ([`dwcp_abi::wire::swarm`]), and they take their work from the swarm thread instead of the engine.
mod allowance;
mod batch;
mod reader;
mod writer;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use crossbeam_channel::{Receiver, Sender, unbounded};
use dwcp_abi::shm::{WorkerCounter as Counter, WorkerStats};
use dwcp_abi::wire::swarm::Frame;
use dwcp_abi::wire::{CHUNK_BYTES, ErrorCode};
use dwcp_engine::{BURST_BYTES_PER_S, LaneId, LaneWait};
use dwcp_order_storage::content_bytes;
use dwcp_sys::proactor::Span;

use super::LaneIo;
use super::lane::{CloseReason, Keys, Lane, LaneResult};
use super::receive::protocol_error;
use super::socket::UNSENT_BYTES;
use crate::connector::Direction;
use crate::shared::{PartShare, PieceCommand, PieceEvent, PieceLaneCounters, PieceLaneUp};
use crate::tls_record::{Opener, sealed_length};
use crate::worker::buffer_layout::SMALL_BYTES;
use crate::worker::codec::Codec;
use crate::worker::context::Context;
use allowance::Allowance;
use batch::Batch;
use reader::{FrameReader, Plaintext};
use writer::FrameWriter;

/// The state that only a swarm lane has.
pub(super) struct PieceLane {
    pub(super) counters: Arc<PieceLaneCounters>,
    events: Events,
    /// `None` if the lane sends no data, as at the end of a link that pulls.
    pub(super) share: Option<PartShare>,
    reader: FrameReader,
    writer: FrameWriter,
    allowance: Allowance,
    /// The most data in one send.
    batch_bytes: usize,
    is_paused: bool,
    /// Whether the lane is in [`SendQueue::ready`].
    is_queued: bool,
}

/// The channel to the swarm thread.
struct Events {
    sender: Sender<PieceEvent>,
    counters: Arc<PieceLaneCounters>,
}

/// The swarm lanes that may be able to send.
#[derive(Default)]
pub(super) struct SendQueue {
    ready: VecDeque<LaneId>,
    /// When the first lane that waits for its [`Allowance`] may send.
    due: Option<Instant>,
}

impl PieceLane {
    /// Returns the lane's state, and the channel from which the swarm thread reads its events.
    pub(super) fn new(direction: Direction, now: Instant) -> (Self, Receiver<PieceEvent>) {
        let (sender, receiver) = unbounded();
        let counters = Arc::new(PieceLaneCounters::default());
        let lane = Self {
            events: Events { sender, counters: Arc::clone(&counters) },
            share: None,
            reader: FrameReader::new(direction),
            writer: FrameWriter::new(Arc::clone(&counters)),
            counters,
            allowance: Allowance::new(now),
            batch_bytes: BATCH_BYTES_MAX,
            is_paused: false,
            is_queued: false,
        };
        (lane, receiver)
    }

    /// Whether data waits for the lane's rate, although its socket may be empty.
    pub(super) fn is_throttled(&self) -> bool {
        self.writer.has_data() && self.allowance.is_exhausted()
    }

    /// What the lane waits for while its socket is empty.
    pub(super) fn wait(&self) -> LaneWait {
        if self.writer.has_data() { LaneWait::Driver } else { self.counters.wait() }
    }

    /// Sets the lane's rate, and returns the rate at which the kernel should pace it.
    ///
    /// The kernel sends a whole burst and then pauses, and a higher rate does not shorten that pause. Bursts are large
    /// on a short path, and a cap may be very low, so the pause could outlast the link's keepalive timeout. In both
    /// cases the lane therefore spaces its own sends.
    pub(super) fn set_rate(&mut self, rate: Option<u64>, is_long_path: bool, now: Instant) -> Option<u64> {
        let kernel_min = if is_long_path { LONG_PATH_PACING_MIN_BYTES_PER_S } else { BURST_BYTES_PER_S };
        self.allowance.set_rate(rate.filter(|&rate| !is_long_path || rate < kernel_min), now);
        rate.map(|rate| rate.max(kernel_min))
    }

    /// Returns the limit on the socket's unsent bytes for a lane of this speed. A slow lane gets less, and smaller
    /// sends, because announcements wait behind them.
    pub(super) fn size_queue(&mut self, bytes_per_s: u64) -> u32 {
        let unsent_bytes = if bytes_per_s < FAST_BYTES_PER_S { UNSENT_BYTES / 2 } else { UNSENT_BYTES };
        self.batch_bytes = unsent_bytes as usize / 2;
        unsent_bytes
    }

    /// Tells the swarm thread that the lane has closed.
    pub(super) fn report_closed(&self, cx: &Context, reason: &str) {
        self.events.emit(PieceEvent::Closed(reason.to_owned()));
        cx.swarms.wake();
    }

    /// Handles received plaintext. Returns whether the swarm thread must be woken.
    fn read(&mut self, stats: &mut WorkerStats, plaintext: Plaintext<'_>) -> Result<bool, String> {
        let mut is_urgent = false;
        let data_bytes = self.reader.feed(plaintext, |event| {
            // The other items are segments of the manifest, which hold no file content.
            if let PieceEvent::Item(item, block) = &event
                && item.piece().is_some()
            {
                stats.add(Counter::ChunksReceived, 1);
                stats.add(Counter::PlainBytesReceived, content_bytes(block).map_or(0, u64::from));
            }
            // The start of an item matters only for timeouts, which the swarm thread checks on its own clock.
            is_urgent |= !matches!(event, PieceEvent::Frame(Frame::Begin(_)));
            self.events.emit(event);
        })?;
        self.counters.data_received_bytes.fetch_add(data_bytes as u64, Relaxed);
        Ok(is_urgent)
    }
}

impl Events {
    fn emit(&self, event: PieceEvent) {
        self.counters.unread_bytes.fetch_add(event.memory_bytes(), Relaxed);
        // If the swarm thread has dropped the lane, its command to close the lane follows.
        drop(self.sender.send(event));
    }
}

impl Lane {
    /// Starts a receive on a swarm lane, unless one is in progress or the lane is paused.
    fn receive_piece_frames(&mut self, cx: &mut Context) {
        if self.pieces.as_ref().is_some_and(|pieces| !pieces.is_paused) {
            self.start_receive(cx, Span { buffer: self.inbound, start: 0, length: SMALL_BYTES });
        }
    }

    /// Handles `count` bytes that have arrived in a swarm lane's inbound buffer.
    pub(super) fn on_piece_frames(&mut self, cx: &mut Context, count: u32) -> LaneResult {
        let Some(pieces) = &mut self.pieces else { return Ok(()) };
        pieces.counters.received_bytes.fetch_add(count.into(), Relaxed);
        let mut is_urgent = false;
        if let Some(keys) = &mut self.keys {
            keys.decryption.on_received(count);
            while let Some(record) = keys.decryption.take_record(&cx.proactor, self.inbound)? {
                let record = cx.proactor.bytes_mut(record);
                let spill = &mut cx.scratch[..Opener::output_length(record.len())];
                let plain =
                    pieces.reader.decrypt(spill, |out| keys.decryption.open(&mut cx.stats, record, out))?;
                let read = pieces.read(&mut cx.stats, plain);
                is_urgent |= read.map_err(|error| protocol_error(cx, error))?;
            }
            keys.decryption.compact(&mut cx.proactor, self.inbound);
        } else {
            let plain = cx.proactor.bytes(Span { buffer: self.inbound, start: 0, length: count });
            let read = pieces.read(&mut cx.stats, Plaintext::Frames(plain));
            is_urgent = read.map_err(|error| protocol_error(cx, error))?;
        }
        // This is backpressure: a peer must not fill memory faster than the swarm thread reads.
        if pieces.counters.unread_bytes.load(Relaxed) > UNREAD_BYTES_MAX {
            pieces.is_paused = true;
            pieces.counters.is_paused.store(true, Relaxed);
        }
        if is_urgent || pieces.is_paused {
            cx.swarms.wake();
        }
        self.receive_piece_frames(cx);
        Ok(())
    }

    /// Starts the next send of a swarm lane. Returns when to try again, if the lane waits for its rate.
    fn send_pieces(&mut self, cx: &mut Context, codec: &mut Codec) -> Result<Option<Instant>, CloseReason> {
        let span = self.outbound_span();
        if self.sending.is_some() {
            return Ok(None);
        }
        let Some(pieces) = self.pieces.as_mut() else { return Ok(None) };
        // The swarm thread dials the link again, with new keys.
        if self.keys.as_ref().is_some_and(Keys::need_retirement) {
            return Err(CloseReason::new(ErrorCode::Ok, "the TLS key has reached its usage limit"));
        }
        let wanted_item = pieces.counters.wants_item();
        let items = pieces.writer.item_count();
        let data_bytes_max = pieces.allowance.batch_bytes(cx.now).min(pieces.batch_bytes);
        let part = pieces.share.map_or(0, |share| share.part);
        pieces.writer.encode(data_bytes_max, |piece, block| {
            codec.compress_piece(cx, self.info.peer, part, piece, block);
        });
        let sealer = self.keys.as_mut().map(|keys| &mut keys.sealer);
        let mut batch = Batch::new(cx.proactor.bytes_mut(span), sealer);
        pieces.writer.write(&mut batch, data_bytes_max)?;
        let length = batch.length();
        // The swarm thread can now give the lane another item, or load one into the memory that is free. If the lane still
        // has enough data, that load can wait until the lane wants more.
        let has_finished_item = pieces.writer.item_count() < items;
        if pieces.counters.wants_item() && (!wanted_item || has_finished_item) {
            cx.swarms.wake();
        }
        if length == 0 {
            return Ok(pieces.writer.has_data().then(|| pieces.allowance.ready_at()));
        }
        pieces.allowance.charge(length);
        cx.stats.add(Counter::FramesSent, 1);
        self.start_send(cx, Span { length: length as u32, ..span });
        Ok(None)
    }
}

impl LaneIo {
    /// Starts receiving on a new swarm lane, and hands it to the swarm thread.
    pub(super) fn start_piece_lane(&mut self, cx: &mut Context, up: PieceLaneUp) {
        let Some(lane) = self.lanes.get_mut(up.id) else { return };
        up.counters.rtt_min_us.store(lane.socket.start_sampling(&cx.proactor), Relaxed);
        lane.receive_piece_frames(cx);
        cx.swarms.add_lane(up);
    }

    /// Executes a command of the swarm thread. Sending starts in [`Self::send_pieces`], once the rates are set.
    pub(in crate::worker) fn on_piece_command(
        &mut self,
        cx: &mut Context,
        codec: &mut Codec,
        id: LaneId,
        counters: &Arc<PieceLaneCounters>,
        command: PieceCommand,
    ) {
        let Some(lane) = self.lanes.get_open(id) else { return };
        // The lane may have closed, and another may have its ID by now.
        let Some(pieces) = lane.pieces.as_mut().filter(|pieces| Arc::ptr_eq(&pieces.counters, counters))
        else {
            return;
        };
        match command {
            PieceCommand::Frames(frames) => {
                if pieces.writer.push_frames(&frames) > BACKLOG_BYTES_MAX {
                    return self.close(
                        cx,
                        codec,
                        id,
                        CloseReason::new(ErrorCode::Busy, "the peer is not reading"),
                    );
                }
            }
            PieceCommand::Item(item, bytes) => {
                pieces.writer.push_item(item, bytes);
                self.pacer.on_task(lane, cx.now);
            }
            PieceCommand::Abort(item) => {
                pieces.writer.abort(item);
                cx.swarms.wake();
            }
            PieceCommand::Recall => {
                while let Some(item) = pieces.writer.recall_piece() {
                    pieces.events.emit(PieceEvent::Recalled(item));
                }
                cx.swarms.wake();
            }
            PieceCommand::StartFiller => {
                pieces.writer.sends_filler = true;
                self.pacer.on_task(lane, cx.now);
            }
            PieceCommand::StopFiller => pieces.writer.sends_filler = false,
            PieceCommand::Share(share) => {
                pieces.share = Some(share);
                self.pacer.schedule(cx.now);
            }
            PieceCommand::Resume => {
                pieces.is_paused = false;
                lane.receive_piece_frames(cx);
            }
            // Gossip shows a member that is down, but nothing else would show a relay that discards data.
            PieceCommand::TimedOut if lane.relay().is_some() => {
                let reason = CloseReason::new(ErrorCode::Timeout, "the peer does not respond");
                return self.close(cx, codec, id, reason);
            }
            PieceCommand::TimedOut => {}
            PieceCommand::Close => return self.close(cx, codec, id, CloseReason::new(ErrorCode::Ok, "")),
        }
        self.queue_piece_lane(id);
    }

    /// Handles a send that has completed on a swarm lane.
    pub(super) fn on_pieces_sent(&mut self, cx: &Context, id: LaneId) {
        let Some(Lane { lease, pieces: Some(pieces), share_rounds, .. }) = self.lanes.get_open(id) else {
            return;
        };
        let path = lease.path();
        if *share_rounds > 0 && pieces.wait() == LaneWait::Work {
            self.pacer.on_last_task_sent(&self.lanes, path, cx.now);
        }
        self.queue_piece_lane(id);
    }

    /// Lets the swarm lanes send. It stops after compressing a piece or two, so that they are sent before more are
    /// compressed. Returns true if lanes remain.
    pub(in crate::worker) fn send_pieces(&mut self, cx: &mut Context, codec: &mut Codec) -> bool {
        if self.piece_sends.due.take_if(|due| *due <= cx.now).is_some() {
            for lane in self.lanes.open_mut() {
                self.piece_sends.push(lane);
            }
        }
        let compressed_max = cx.stats.value(Counter::CompressBytesIn) + u64::from(CHUNK_BYTES);
        while cx.stats.value(Counter::CompressBytesIn) < compressed_max {
            let Some(id) = self.piece_sends.ready.pop_front() else { return false };
            let Some(lane) = self.lanes.get_open(id) else { continue };
            lane.pieces.iter_mut().for_each(|pieces| pieces.is_queued = false);
            match lane.send_pieces(cx, codec) {
                Ok(retry) => self.piece_sends.due = self.piece_sends.due.into_iter().chain(retry).min(),
                Err(reason) => self.close(cx, codec, id, reason),
            }
        }
        true
    }

    fn queue_piece_lane(&mut self, id: LaneId) {
        if let Some(lane) = self.lanes.get_open(id) {
            self.piece_sends.push(lane);
        }
    }
}

impl SendQueue {
    /// When a lane that waits for its rate may send.
    pub(super) const fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Lets the waiting lanes try again, because their rates may have changed.
    pub(super) fn retry(&mut self, now: Instant) {
        self.due = self.due.map(|_| now);
    }

    fn push(&mut self, lane: &mut Lane) {
        if let Some(pieces) = &mut lane.pieces
            && !std::mem::replace(&mut pieces.is_queued, true)
        {
            self.ready.push_back(lane.info.id);
        }
    }
}

/// The data of one send: four TLS records.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// Holds the announcement of the largest order, which is 18 bytes for every 64 pieces.
const BACKLOG_BYTES_MAX: usize = 6 << 20;
/// At this rate, half of [`UNSENT_BYTES`] last 25 ms, which bridges scheduling delays.
const FAST_BYTES_PER_S: u64 = UNSENT_BYTES as u64 / 2 * 40;
/// The kernel's bursts on a long path are two segments, which take a third of a second at this rate.
const LONG_PATH_PACING_MIN_BYTES_PER_S: u64 = 8 << 10;
const UNREAD_BYTES_MAX: usize = 256 << 10;

const _: () = assert!(sealed_length(BATCH_BYTES_MAX) <= SMALL_BYTES as usize);
