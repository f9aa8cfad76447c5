//! One iteration of a worker's event loop, in the dataplane's order: collect completions, handle messages from other
//! workers, feed the completions to the engine, and turn its outputs into operations.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    CHUNK_HEAD_BYTES, ChunkHead, Codec, ErrorCode, FLAG_OWNER, FRAME_HEADER_BYTES, FrameHeader, FrameKind,
    ObjectEnd, PACK_HEAD_BYTES, PackHead, checksum,
};
use dwcp_engine::{BufferId, Cause, Input, JobKey, JobSummary, LaneId, MissingInput, Output, Owner, PeerId};

use super::{Event, World};
use crate::node::{Encoding, File};
use crate::op::Completion;
use crate::scenario::MS;

/// Probabilities that a chunk with a baseline is sent as a delta, and that the receiver fails to decode a delta.
const DELTA_PER_MILLE: u64 = 700;
const DECODE_FAILURE_PER_MILLE: u64 = 150;
/// Probability that deltas are declared worthwhile when a lane comes up.
const DELTAS_WORTHWHILE_PER_MILLE: u64 = 500;
/// Probability that a path is long, so that chunks are split near the end of a job.
const LONG_PATH_PER_MILLE: u64 = 300;
/// Probability that a worker is told that a path is slow.
const SLOW_PATH_PER_MILLE: u64 = 200;
/// More outputs than this in one iteration indicate an endless loop.
const OUTPUTS_MAX: usize = 20_000;
/// Stands for "no buffer".
pub(super) const NO_BUFFER: BufferId = BufferId(u32::MAX);

impl World {
    pub(super) fn run_once(&mut self, node: usize, worker: usize) {
        let state = &mut self.nodes[node].workers[worker];
        state.wake_time = None;
        let completions = std::mem::take(&mut state.completions);
        let messages = std::mem::take(&mut state.messages);
        for (from, message) in messages {
            state.engine.handle(self.now, Input::FromWorker { worker: from, message });
        }
        for completion in completions {
            self.feed(node, worker, completion);
        }
        let now = self.now;
        let engine = &mut self.nodes[node].workers[worker].engine;
        if engine.poll_timeout().is_some_and(|due| due <= now) {
            engine.handle(now, Input::Tick);
        }
        engine.flush();
        let mut outputs = 0;
        while let Some(output) = self.nodes[node].workers[worker].engine.poll_output() {
            outputs += 1;
            assert!(outputs < OUTPUTS_MAX, "one loop iteration has more than {OUTPUTS_MAX} outputs");
            self.perform(node, worker, output);
        }
        self.trace_value(outputs as u64);
        let state = &mut self.nodes[node].workers[worker];
        for lane in &mut state.lanes {
            lane.take_if(|lane| lane.gone);
        }
        assert!(state.engine.tasks() < super::check::TASKS_MAX, "an engine has too many tasks");
        if let Some(due) = state.engine.poll_timeout() {
            self.wake_at(node, worker, due);
        }
    }

    fn feed(&mut self, node: usize, worker: usize, completion: Completion) {
        let now = self.now;
        let serial_of = self.serial_of(node, &completion);
        let state = &mut self.nodes[node].workers[worker];
        if serial_of == Some(Stale) {
            return self.free_stale(node, completion);
        }
        let error_text = "simulated failure";
        let failure = |code: ErrorCode| Cause::new(code, error_text);
        let input = match &completion {
            Completion::Arrived { lane } => return self.parse(node, worker, *lane),
            &Completion::LaneUp { lane, path, instance, end } => {
                if let Some(lane) = state.lane_mut(lane) {
                    lane.up = true;
                }
                let peer = path.peer;
                let worthwhile = self.rng.chance(DELTAS_WORTHWHILE_PER_MILLE);
                let state = &mut self.nodes[node].workers[worker];
                state.engine.handle(now, Input::Deltas { peer, worthwhile });
                state.completions.push(Completion::Arrived { lane });
                self.wake(node, worker);
                let up = Input::LaneUp { lane, path, instance, end };
                // The dataplane reports a long path after the first handshake.
                let is_long = self.rng.chance(LONG_PATH_PER_MILLE);
                let long = is_long.then(|| (self.rng.between(4, 12) as u16, self.rng.between(0, 8 << 20)));
                let is_slow = self.rng.chance(SLOW_PATH_PER_MILLE);
                // On a short path, a rate this low may make the engine use fewer lanes than there are workers.
                let most = if self.scenario.delay < MS { 4_000_000 } else { 20_000_000 };
                let bytes_per_s = is_slow.then(|| self.rng.between(500_000, most));
                let round_trip = 2 * self.scenario.delay;
                let engine = &mut self.nodes[node].workers[worker].engine;
                engine.handle(now, Input::PathRate { path, bytes_per_s, rtt_ns: round_trip });
                engine.handle(now, up);
                if let Some((lanes, window_bytes)) = long {
                    engine.handle(now, Input::PathLanes { path, lanes, window_bytes });
                } else if lane.0 % 3 == 0
                    && (self.scenario.faults_until > 0 || self.scenario.stall_with_standby.is_some())
                {
                    // A short path moves between one lane and trials of more. Most timed scenarios are left out: each
                    // lane has its own rate here, so the real controller would keep all of them.
                    let lanes = Some(1 + (lane.0 % 4) as u16);
                    engine.handle(now, Input::UnpacedLanes { path, lanes });
                }
                return;
            }
            Completion::LaneDown { lane } => {
                if let Some(lane) = state.lane_mut(*lane) {
                    lane.gone = true;
                }
                Input::LaneDown { lane: *lane }
            }
            Completion::Send { job, attempt, destination, streams, options } => Input::Send {
                job: *job,
                attempt: *attempt,
                destination,
                filters: b"",
                streams: *streams,
                options: *options,
            },
            Completion::Fetch { job, attempt, sources, streams, options } => Input::Fetch {
                job: *job,
                attempt: *attempt,
                sources,
                filters: &[],
                streams: *streams,
                options: *options,
            },
            Completion::Cancel { job } => Input::Cancel { job: *job },
            Completion::Pause { job } => Input::Pause { job: *job },
            Completion::Share { job, share } => Input::Share { job: *job, share: *share },
            Completion::DialFailed { peer } => Input::DialFailed { peer: *peer, text: error_text },
            Completion::LaneClosing { lane } => Input::LaneClosing { lane: *lane },
            Completion::Sent { lane, bytes } => Input::Sent { lane: *lane, bytes: *bytes },
            Completion::Read { task, result, .. } => Input::Read { task: *task, result: *result },
            Completion::Written { task, result, .. } => {
                Input::Written { task: *task, result: result.map_err(failure) }
            }
            Completion::ScannerOpened { job, result, .. } => {
                Input::ScannerOpened { job: *job, result: result.map_err(failure) }
            }
            Completion::Filled { job, pack, entries, bytes, objects, failures, end, .. } => Input::Filled {
                job: *job,
                pack: *pack,
                entries: *entries,
                bytes: *bytes,
                objects: objects.clone(),
                failures: *failures,
                end: *end,
            },
            Completion::DirMetadataFilled { job, pack, entries, end, .. } => {
                Input::DirMetadataFilled { job: *job, pack: *pack, entries: *entries, end: *end }
            }
            Completion::Offers { job, offers, .. } => Input::Offers { job: *job, offers: *offers },
            Completion::OffersChecked { job, offer_id, missing, held, .. } => {
                Input::OffersChecked { job: *job, offer_id: *offer_id, missing: missing.clone(), held: *held }
            }
            Completion::Prepared { job, object, .. } => {
                Input::Prepared { job: *job, object: *object, whole: object.is_multiple_of(2) }
            }
            Completion::BaselineMissing { job, object, .. } => {
                Input::RequestSignature { job: *job, object: *object, seed: 5 }
            }
            Completion::Compare { job, object, baseline, .. } => {
                Input::Compare { job: *job, object: *object, seed: 5, baseline: *baseline }
            }
            Completion::SegmentsHashed { job, range, result, .. } => {
                Input::SegmentsHashed { job: *job, range: *range, result: result.clone() }
            }
            Completion::SegmentsCompared { job, range, result, .. } => {
                let result = result.clone().map_err(failure);
                Input::SegmentsCompared { job: *job, range: *range, result }
            }
            Completion::Signed { job, object, signature, .. } => {
                Input::Signed { job: *job, object: *object, signature: signature.clone() }
            }
            Completion::SourceChecked { job, object, check, .. } => {
                Input::SourceChecked { job: *job, object: *object, check: *check }
            }
            Completion::ReceiverOpened { job, result, .. } => {
                Input::ReceiverOpened { job: *job, result: result.map_err(failure) }
            }
            Completion::Unpacked { task, entries, bytes, opened, failures, fatal, .. } => Input::Unpacked {
                task: *task,
                entries: *entries,
                bytes: *bytes,
                opened: opened.clone(),
                failures: *failures,
                fatal: fatal.map(failure),
            },
            Completion::Unclaimed { task } => Input::Unclaimed { task: *task },
            Completion::TargetOpened { job, opened, .. } => {
                Input::TargetOpened { job: *job, opened: opened.clone() }
            }
            Completion::Committed { job, object, result, .. } => {
                Input::Committed { job: *job, object: *object, result: result.map_err(failure) }
            }
            Completion::Finished { job, failures, text, .. } => {
                let causes = text.lines().map(|line| Cause::new(ErrorCode::Io, line)).collect();
                let summary = JobSummary { failures: *failures, causes, ..JobSummary::default() };
                Input::Finished { job: *job, result: Ok(summary) }
            }
        };
        state.engine.handle(now, input);
    }

    /// Feeds a lane's complete frames to the engine.
    fn parse(&mut self, node: usize, worker: usize, id: LaneId) {
        loop {
            let Some(lane) = self.nodes[node].workers[worker].lane_mut(id) else { return };
            if !lane.up || lane.closing {
                return;
            }
            let (connection, side, peer) = (lane.connection, lane.side, lane.peer);
            if let Some(header) = lane.task {
                let Some(buffer) = lane.buffer else { return };
                if lane.inbox.len() < header.length as usize {
                    return;
                }
                (lane.task, lane.buffer) = (None, None);
                // `drain` would copy one byte at a time, which takes a fifth of a simulation's time.
                let mut payload = vec![0; header.length as usize];
                std::io::Read::read_exact(&mut lane.inbox, &mut payload).expect("the payload has arrived");
                self.taken(connection, side, u64::from(header.length));
                if !self.feed_task(node, worker, id, buffer, header, payload) {
                    return self.protocol_error(node, worker, id);
                }
                continue;
            }
            if lane.inbox.len() < FRAME_HEADER_BYTES {
                return;
            }
            let mut head = [0; FRAME_HEADER_BYTES];
            head.iter_mut().zip(&lane.inbox).for_each(|(to, from)| *to = *from);
            let Ok(header) = FrameHeader::from_bytes(&head) else {
                return self.protocol_error(node, worker, id);
            };
            let small = if header.kind.is_task() { 0 } else { header.length as usize };
            if lane.inbox.len() < FRAME_HEADER_BYTES + small {
                return;
            }
            lane.inbox.drain(..FRAME_HEADER_BYTES);
            let payload: Vec<u8> = lane.inbox.drain(..small).collect();
            if header.kind.is_task() {
                lane.task = Some(header);
            }
            self.taken(connection, side, (FRAME_HEADER_BYTES + small) as u64);
            let input = if header.kind.is_task() {
                Input::TaskHeader { lane: id, header }
            } else if checksum(&payload) == header.payload_crc {
                Input::Frame { lane: id, header, payload: &payload }
            } else {
                return self.protocol_error(node, worker, id);
            };
            if matches!(header.kind, FrameKind::JobAccept | FrameKind::ObjectOpened | FrameKind::SparseOpened)
            {
                let owner = if header.flags & FLAG_OWNER == 0 { Owner::Local } else { Owner::Remote };
                self.answered.insert((node, JobKey { peer, owner, id: header.job }));
            }
            let now = self.now;
            self.nodes[node].workers[worker].engine.handle(now, input);
        }
    }

    /// Returns false if the payload is not a valid task.
    fn feed_task(
        &mut self,
        node: usize,
        worker: usize,
        lane: LaneId,
        buffer: BufferId,
        header: FrameHeader,
        payload: Vec<u8>,
    ) -> bool {
        let now = self.now;
        self.nodes[node].workers[worker].busy.remove(&buffer);
        if checksum(&payload) != header.payload_crc {
            return false;
        }
        let input = if header.kind == FrameKind::Chunk {
            let Some(bytes) = payload.get(..CHUNK_HEAD_BYTES) else { return false };
            let Ok(head) = ChunkHead::decode(bytes) else { return false };
            self.check_not_held(node, worker, lane, &header, &head);
            if head.codec == Codec::Block && self.rng.chance(DECODE_FAILURE_PER_MILLE) {
                self.undecodable += 1;
                let missing =
                    self.rng.pick(&[MissingInput::Baseline, MissingInput::Changed, MissingInput::Parts]);
                Input::DecodeFailed { lane, header, head, buffer, missing }
            } else {
                Input::Chunk { lane, header, head, buffer }
            }
        } else {
            let Some(bytes) = payload.get(..PACK_HEAD_BYTES) else { return false };
            let Ok(head) = PackHead::decode(bytes) else { return false };
            Input::Pack { lane, header, head, buffer }
        };
        let state = &mut self.nodes[node].workers[worker];
        state.buffers[buffer.0 as usize] = payload;
        state.engine.handle(now, input);
        true
    }

    /// Asserts that the receiver did not already have this chunk when it opened the object.
    fn check_not_held(
        &self,
        node: usize,
        worker: usize,
        lane: LaneId,
        header: &FrameHeader,
        head: &ChunkHead,
    ) {
        let node = &self.nodes[node];
        let Some(Some(lane)) = node.workers[worker].lanes.get(lane.0 as usize) else { return };
        let owner = if header.flags & FLAG_OWNER == 0 { Owner::Local } else { Owner::Remote };
        let key = JobKey { peer: lane.peer, owner, id: header.job };
        let tree = node.trees.get(&key).filter(|tree| tree.attempt == head.attempt);
        let file = tree.and_then(|tree| tree.objects.get(&head.object)?.file);
        if let Some(File::Partial { partial, .. }) = file.and_then(|file| node.files.get(&file))
            && !self.is_hostile(usize::from(lane.peer.0))
        {
            assert!(!partial.has_held(head.offset), "a chunk is sent that the receiver held");
        }
    }

    /// Closes a lane after an invalid frame.
    fn protocol_error(&mut self, node: usize, worker: usize, id: LaneId) {
        let now = self.now;
        let state = &mut self.nodes[node].workers[worker];
        let Some(lane) = state.lane_mut(id) else { return };
        let (connection, side) = (lane.connection, lane.side);
        self.close(connection, side);
        self.nodes[node].workers[worker].engine.handle(now, Input::LaneClosing { lane: id });
    }

    /// Sends the queued control frames, a chunk or a pack.
    pub(super) fn send(&mut self, node: usize, worker: usize, lane: LaneId, output: &Output) {
        let state = &mut self.nodes[node].workers[worker];
        let Some(open) = state.lane_mut(lane) else { panic!("an output names a lane that is gone") };
        let (connection, side, peer) = (open.connection, open.side, open.peer);
        if open.closing {
            return;
        }
        assert!(open.sending.is_none(), "a send starts while another is in flight on its lane");
        let mut used = None;
        // A simulated delta carries all of its uncompressed bytes, but is reported as smaller.
        let mut saved = 0;
        let bytes = match output {
            Output::SendChunk { job, flags, sequence, buffer, file, head, .. } => {
                let mut head = *head;
                let owner = if flags & FLAG_OWNER == 0 { Owner::Remote } else { Owner::Local };
                self.speculative +=
                    u64::from(!self.answered.contains(&(node, JobKey { peer, owner, id: *job })));
                let encoding = self.nodes[node].files.get(file);
                let differs = matches!(encoding, Some(File::Source { encoding: Encoding::Baseline, .. }));
                if differs && head.codec == Codec::Raw && self.rng.chance(DELTA_PER_MILLE) {
                    (head.codec, saved) = (
                        Codec::Block,
                        head.length.div_ceil(2) + (FRAME_HEADER_BYTES + CHUNK_HEAD_BYTES) as u64,
                    );
                }
                let state = &mut self.nodes[node].workers[worker];
                let data = match head.codec {
                    Codec::Hole => &[],
                    Codec::Raw | Codec::Block => {
                        used = Some(*buffer);
                        assert!(state.busy.insert(*buffer), "a chunk is sent out of a buffer in use");
                        &state.buffers[buffer.0 as usize][..head.length as usize]
                    }
                };
                let mut bytes = [0; CHUNK_HEAD_BYTES];
                head.encode(&mut bytes).expect("a chunk's head has a fixed size");
                task_frame(
                    FrameKind::Chunk,
                    FrameMeta { job: *job, flags: *flags, sequence: *sequence },
                    &bytes,
                    data,
                )
            }
            Output::SendPack { job, flags, sequence, pack, head, .. } => {
                let mut bytes = [0; PACK_HEAD_BYTES];
                head.encode(&mut bytes).expect("a pack's head has a fixed size");
                let pack = self.nodes[node].packs.get(pack).expect("a pack is sent after it was dropped");
                task_frame(
                    FrameKind::Pack,
                    FrameMeta { job: *job, flags: *flags, sequence: *sequence },
                    &bytes,
                    pack,
                )
            }
            _ => {
                let mut bytes = vec![0; 64 << 10];
                let length = state.engine.outbox(lane, &mut bytes);
                bytes.truncate(length);
                bytes
            }
        };
        let Some(open) = self.nodes[node].workers[worker].lane_mut(lane) else { return };
        if matches!(output, Output::SendOutbox { .. }) {
            let mut frames = std::mem::take(&mut open.begun);
            frames.extend(&bytes);
            let begun = self.record_digests(node, peer, &frames).to_vec();
            let Some(open) = self.nodes[node].workers[worker].lane_mut(lane) else { return };
            open.begun = begun;
        }
        let Some(open) = self.nodes[node].workers[worker].lane_mut(lane) else { return };
        open.sending = Some((bytes.len() as u64 - saved, used));
        self.transmit(connection, side, bytes);
    }

    /// Records the object digests that a node sends, for comparison with the committed files. Returns the trailing
    /// bytes that are not a complete frame yet.
    fn record_digests<'a>(&mut self, node: usize, peer: PeerId, mut bytes: &'a [u8]) -> &'a [u8] {
        while let Some((head, tail)) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>() {
            let header = FrameHeader::from_bytes(head).expect("an engine emits valid frames");
            let Some((payload, tail)) = tail.split_at_checked(header.length as usize) else { break };
            bytes = tail;
            let owner = if header.flags & FLAG_OWNER == 0 { Owner::Remote } else { Owner::Local };
            let key = JobKey { peer, owner, id: header.job };
            let job = self.job_of_key(node, key);
            self.returned += u64::from(header.kind == FrameKind::TaskReturn);
            if let (FrameKind::ObjectEnd, Some(job)) = (header.kind, job)
                && let Ok(end) = ObjectEnd::decode(payload)
            {
                let scanner = self.nodes[node].scanners.get(&key);
                let changed = scanner.is_some_and(|scanner| scanner.changed.contains(&end.object));
                assert!(!changed, "an object is sent whose source has changed");
                let previous = self.digests.insert((job, header.sequence as u32, end.object), end.digest);
                assert!(previous.is_none_or(|previous| previous == end.digest), "an object has two digests");
            }
        }
        bytes
    }

    /// Makes a worker parse a lane again, for bytes that arrived before it had a buffer for them.
    pub(super) fn parse_again(&mut self, node: usize, worker: usize, lane: LaneId) {
        let epoch = self.nodes[node].epoch;
        let completion = Completion::Arrived { lane };
        self.after(0, Event::Complete { node, epoch, worker, completion });
    }

    /// Detects a completion of a closed scanner or tree, which must not reach the engine.
    fn serial_of(&self, node: usize, completion: &Completion) -> Option<Stale> {
        let node = &self.nodes[node];
        let (now, then) = match completion {
            Completion::ScannerOpened { job, serial, .. }
            | Completion::Filled { job, serial, .. }
            | Completion::DirMetadataFilled { job, serial, .. }
            | Completion::Offers { job, serial, .. }
            | Completion::Prepared { job, serial, .. }
            | Completion::BaselineMissing { job, serial, .. }
            | Completion::Compare { job, serial, .. }
            | Completion::SegmentsHashed { job, serial, .. }
            | Completion::SourceChecked { job, serial, .. } => {
                (node.scanners.get(job).map(|scanner| scanner.serial), serial)
            }
            Completion::ReceiverOpened { job, serial, .. }
            | Completion::Signed { job, serial, .. }
            | Completion::SegmentsCompared { job, serial, .. }
            | Completion::TargetOpened { job, serial, .. }
            | Completion::OffersChecked { job, serial, .. }
            | Completion::Committed { job, serial, .. } => {
                (node.trees.get(job).map(|tree| tree.serial), serial)
            }
            // Finishing has already closed the tree, so only a newer tree makes this completion stale.
            Completion::Finished { job, serial, .. } => {
                (Some(node.trees.get(job).map_or(*serial, |tree| tree.serial)), serial)
            }
            _ => return None,
        };
        (now != Some(*then)).then_some(Stale)
    }

    fn free_stale(&mut self, node: usize, completion: Completion) {
        match completion {
            Completion::Filled { pack, objects, .. } => {
                self.nodes[node].packs.remove(&pack);
                for object in objects {
                    self.nodes[node].files.remove(&object.file);
                }
            }
            Completion::DirMetadataFilled { pack, .. } => {
                self.nodes[node].packs.remove(&pack);
            }
            _ => {}
        }
    }
}

/// Marks a completion whose scanner or tree is closed.
#[derive(PartialEq, Eq)]
struct Stale;

/// The fields of a task's frame header that do not depend on its payload.
#[derive(Debug, Clone, Copy)]
pub(super) struct FrameMeta {
    pub(super) job: u64,
    pub(super) flags: u8,
    pub(super) sequence: u64,
}

pub(super) fn task_frame(kind: FrameKind, meta: FrameMeta, head: &[u8], data: &[u8]) -> Vec<u8> {
    let FrameMeta { job, flags, sequence } = meta;
    let payload = [head, data].concat();
    let (length, payload_crc) = (payload.len() as u32, checksum(&payload));
    let header = FrameHeader { kind, flags, length, job, sequence, payload_crc };
    [&header.to_bytes()[..], &payload].concat()
}
