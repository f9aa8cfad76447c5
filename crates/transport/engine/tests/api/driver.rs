//! A test driver that completes operations immediately, and helpers that inject the peer's frames.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    Ack, BaselineRef, CHUNK_BYTES, ChunkHead, ChunkRanges, Codec, FLAG_OWNER, FRAME_HEADER_BYTES,
    FrameHeader, FrameKind, JobAccept, JobOpen, ObjectOpened, PACK_HEAD_BYTES, PackHead, TreeOptions,
    checksum,
};
use dwcp_engine::{
    BufferId, Config, Engine, FileId, FoundObject, Input, JobKey, LaneEnd, LaneId, OpenedObject, Output,
    Owner, PackId, PathId, PeerId, TargetState, TaskId,
};

pub(crate) const PEER: PeerId = PeerId(3);
pub(crate) const JOB: JobKey = JobKey { peer: PEER, owner: Owner::Local, id: 5 };
pub(crate) const REMOTE_JOB: JobKey = JobKey { peer: PEER, owner: Owner::Remote, id: 5 };
pub(crate) const CHUNK: u64 = CHUNK_BYTES as u64;
pub(crate) const BUFFERS: usize = 4;
pub(crate) const SECOND: u64 = 1_000_000_000;

pub(crate) fn engine_of(worker: u16, workers: u16) -> Engine {
    Engine::new(config(BUFFERS as u32, worker, workers))
}

/// A single worker with this many buffers in each direction.
pub(crate) fn engine_with(buffers: u32) -> Engine {
    Engine::new(config(buffers, 0, 1))
}

pub(crate) fn config(buffers: u32, worker: u16, workers: u16) -> Config {
    Config {
        worker,
        workers,
        send_buffers: (0..buffers).map(BufferId).collect(),
        receive_buffers: (buffers..2 * buffers).map(BufferId).collect(),
        initial_streams: 2,
        max_streams: 4,
        packs_max: 4,
        objects_max: 4,
        jobs_max: 8,
        is_temporary: false,
        timeout: 30 * SECOND,
    }
}

pub(crate) fn outputs(engine: &mut Engine) -> Vec<Output> {
    engine.flush();
    std::iter::from_fn(|| engine.poll_output()).collect()
}

pub(crate) fn up(engine: &mut Engine, lane: u32, instance: u64) -> Vec<Output> {
    let (lane, end) = (LaneId(lane), LaneEnd::Dialled);
    engine.handle(1, Input::LaneUp { lane, path: PathId::first(PEER), instance, end });
    outputs(engine)
}

pub(crate) fn down(engine: &mut Engine, lane: u32) -> Vec<Output> {
    engine.handle(1, Input::LaneClosing { lane: LaneId(lane) });
    engine.handle(1, Input::LaneDown { lane: LaneId(lane) });
    outputs(engine)
}

pub(crate) fn inject<'a>(
    engine: &mut Engine,
    lane: u32,
    kind: FrameKind,
    job: JobKey,
    attempt: u64,
    payload: &impl Encoded<'a>,
) -> Vec<Output> {
    let mut bytes = vec![0; 4096];
    let length = payload.encode(&mut bytes).expect("a payload fits");
    let payload = &bytes[..length];
    let flags = if job.owner == Owner::Remote { FLAG_OWNER } else { 0 };
    let payload_crc = checksum(payload);
    let header =
        FrameHeader { kind, flags, length: length as u32, job: job.id, sequence: attempt, payload_crc };
    engine.handle(1, Input::Frame { lane: LaneId(lane), header, payload });
    outputs(engine)
}

/// Completes the send of a lane's small frames, and returns their kinds and sequence numbers.
pub(crate) fn sent_kinds(engine: &mut Engine, lane: u32) -> Vec<(FrameKind, u64)> {
    frames(engine, lane).into_iter().map(|(header, _)| (header.kind, header.sequence)).collect()
}

/// Like `sent_kinds`, but returns the full frames.
pub(crate) fn frames(engine: &mut Engine, lane: u32) -> Vec<(FrameHeader, Vec<u8>)> {
    let mut bytes = vec![0; 1 << 20];
    let length = engine.outbox(LaneId(lane), &mut bytes);
    let (mut rest, mut frames) = (&bytes[..length], Vec::new());
    while let Some((head, tail)) = rest.split_first_chunk::<FRAME_HEADER_BYTES>() {
        let header = FrameHeader::from_bytes(head).expect("the engine's frames decode");
        let (payload, next) = tail.split_at(header.length as usize);
        frames.push((header, payload.to_vec()));
        rest = next;
    }
    engine.handle(1, Input::Sent { lane: LaneId(lane), bytes: length as u64 });
    frames
}

pub(crate) fn ack(engine: &mut Engine, lane: u32, credit: u64, sequences: &[u64]) -> Vec<Output> {
    let mut ack = Ack::new(credit);
    assert!(sequences.iter().all(|&sequence| ack.add(sequence)), "few ranges");
    inject(engine, lane, FrameKind::Ack, JobKey { id: 0, ..JOB }, 0, &ack)
}

/// Runs a job with one object of `chunks` chunks until its first reads are requested.
pub(crate) fn sending(engine: &mut Engine, chunks: u64) -> Vec<Output> {
    let (chunks_held, baseline) = (ChunkRanges::NONE, BaselineRef::NOTHING);
    sending_to(engine, chunks, &ObjectOpened { object: 1, held: false, chunks: chunks_held, baseline })
}

pub(crate) fn sending_to(engine: &mut Engine, chunks: u64, opened: &ObjectOpened) -> Vec<Output> {
    sending_as(engine, chunks, opened, TreeOptions::NONE)
}

pub(crate) fn sending_as(
    engine: &mut Engine,
    chunks: u64,
    opened: &ObjectOpened,
    options: TreeOptions,
) -> Vec<Output> {
    up(engine, 0, 7);
    sent_kinds(engine, 0);
    let (destination, streams) = (&b"there"[..], 1);
    engine.handle(1, Input::Send { job: JOB, attempt: 1, destination, filters: b"", streams, options });
    engine.handle(1, Input::ScannerOpened { job: JOB, result: Ok(()) });
    outputs(engine);
    sent_kinds(engine, 0);
    inject(engine, 0, FrameKind::JobAccept, JOB, 1, &JobAccept { is_query: false });
    find_object(engine, chunks, None);
    ack(engine, 0, 65, &[0]);
    inject(engine, 0, FrameKind::ObjectOpened, JOB, 1, opened)
}

/// Reports an object from the scanner, sends its pack, and starts any speculative reads.
pub(crate) fn find_object(
    engine: &mut Engine,
    chunks: u64,
    expected_baseline: Option<BaselineRef>,
) -> Vec<Output> {
    let mut sent = fill_pack(engine, chunks, expected_baseline);
    assert!(sent.iter().any(|output| matches!(output, Output::SendPack { sequence: 0, .. })), "{sent:?}");
    engine.handle(1, Input::Sent { lane: LaneId(0), bytes: 100 });
    sent.extend(outputs(engine));
    sent
}

/// Reports an object from the scanner. No lane is required.
pub(crate) fn fill_pack(
    engine: &mut Engine,
    chunks: u64,
    expected_baseline: Option<BaselineRef>,
) -> Vec<Output> {
    // If the receiver has another version, very little remains to be sent.
    let (size, whole) = (chunks * CHUNK, expected_baseline.is_some_and(|previous| previous.length > 0));
    let extents = vec![(0, size)];
    let objects = vec![FoundObject {
        object: 1,
        file: FileId(9),
        size,
        extents,
        expected_baseline,
        whole,
        may_be_copy: false,
        may_reread: false,
    }];
    let (pack, entries, bytes, failures, end) = (PackId(1), 1, 0, 0, true);
    engine.handle(1, Input::Filled { job: JOB, pack, entries, bytes, objects, failures, end });
    outputs(engine)
}

pub(crate) fn reads(outputs: &[Output]) -> Vec<(TaskId, u64)> {
    let read = |output: &Output| match output {
        Output::Read { task, offset, .. } => Some((*task, *offset)),
        _ => None,
    };
    outputs.iter().filter_map(read).collect()
}

/// Completes reads and sends until the engine requests no more, and returns the sequence numbers used.
pub(crate) fn send_all(engine: &mut Engine, first: Vec<Output>) -> Vec<u64> {
    let mut sequences: Vec<u64> = send_chunks(engine, first).iter().map(|chunk| chunk.0).collect();
    sequences.sort_unstable();
    sequences
}

/// Like `send_all`, but returns the sequence number, flags and length of each chunk.
pub(crate) fn send_chunks(engine: &mut Engine, first: Vec<Output>) -> Vec<(u64, u8, u64)> {
    let (mut todo, mut chunks) = (first, Vec::new());
    while let Some(output) = todo.pop() {
        match output {
            Output::Read { task, .. } => engine.handle(1, Input::Read { task, result: Ok([1; 32]) }),
            Output::SendChunk { lane, sequence, flags, head, .. } => {
                chunks.push((sequence, flags, head.length));
                engine.handle(1, Input::Sent { lane, bytes: CHUNK });
            }
            Output::SendOutbox { lane } => drop(sent_kinds(engine, lane.0)),
            _ => continue,
        }
        todo.extend(outputs(engine));
    }
    chunks
}

/// Sets up a peer's job with an open object of two chunks, one of which is being written.
pub(crate) fn receiving(engine: &mut Engine) -> TaskId {
    receiving_as(engine, TreeOptions::NONE)
}

pub(crate) fn receiving_as(engine: &mut Engine, options: TreeOptions) -> TaskId {
    up(engine, 0, 7);
    sent_kinds(engine, 0);
    let open =
        JobOpen { attempt: 1, options, baselines: false, packs: 0, destination: b"here", filters: b"" };
    inject(engine, 0, FrameKind::JobOpen, REMOTE_JOB, 1, &open);
    engine.handle(1, Input::ReceiverOpened { job: REMOTE_JOB, result: Ok(()) });
    let header = task_header(FrameKind::Pack, 0, PACK_HEAD_BYTES as u32);
    let buffer = announce(engine, header);
    let head = PackHead { number: 0, attempt: 1, plain_length: 0 };
    engine.handle(1, Input::Pack { lane: LaneId(0), header, head, buffer });
    let task = outputs(engine).into_iter().find_map(|output| match output {
        Output::Unpack { task, .. } => Some(task),
        _ => None,
    });
    let (target, size, baseline) = (TargetState::Open(FileId(4)), 2 * CHUNK, BaselineRef::NOTHING);
    let opened = vec![OpenedObject { object: 1, target, size, held: Vec::new(), baseline }];
    let (task, entries, bytes, failures, fatal) = (task.expect("it is unpacked"), 1, 0, 0, None);
    engine.handle(1, Input::Unpacked { task, entries, bytes, opened, failures, fatal });
    chunk(engine, 1)
}

pub(crate) fn task_header(kind: FrameKind, sequence: u64, length: u32) -> FrameHeader {
    FrameHeader { kind, flags: FLAG_OWNER, length, job: REMOTE_JOB.id, sequence, payload_crc: 0 }
}

pub(crate) fn announce(engine: &mut Engine, header: FrameHeader) -> BufferId {
    engine.handle(1, Input::TaskHeader { lane: LaneId(0), header });
    let buffer = outputs(engine).into_iter().find_map(|output| match output {
        Output::Receive { buffer, .. } => Some(buffer),
        _ => None,
    });
    buffer.expect("there are buffers")
}

fn chunk(engine: &mut Engine, sequence: u64) -> TaskId {
    let header = task_header(FrameKind::Chunk, sequence, CHUNK_BYTES + 32);
    let buffer = announce(engine, header);
    let (offset, codec) = (0, Codec::Raw);
    let head = ChunkHead { object: 1, offset, length: CHUNK, codec, reserved: [0; 3], attempt: 1 };
    engine.handle(1, Input::Chunk { lane: LaneId(0), header, head, buffer });
    let task = outputs(engine).into_iter().find_map(|output| match output {
        Output::Write { task, .. } => Some(task),
        _ => None,
    });
    task.expect("it is written")
}
