//! Speculative sends: data that is sent before the receiver has replied.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    BaselineRef, CHUNK_BYTES, ChunkHead, ChunkRanges, Codec, ContentId, ErrorCode, FLAG_OWNER,
    FLAG_SPECULATIVE, FrameHeader, FrameKind, JobAbort, JobOpen, ObjectOpened, TreeOptions, checksum,
};
use dwcp_engine::{Engine, FileId, Input, LaneId, MissingInput, Output, PathId, WorkerMessage};

use crate::api::driver::{
    CHUNK, JOB, PEER, REMOTE_JOB, ack, announce, down, engine_of, find_object, frames, inject, outputs,
    reads, receiving, send_all, send_chunks, sent_kinds, task_header, up,
};

const OPENED: ObjectOpened =
    ObjectOpened { object: 1, held: false, chunks: ChunkRanges::NONE, baseline: BaselineRef::NOTHING };

#[test]
fn speculative_chunks_are_flagged_and_returned_ones_wait_for_the_target() {
    let mut engine = engine_of(0, 1);
    let first = start_speculation(&mut engine);
    let speculative = send_chunks(&mut engine, first);
    let bytes = |chunks: &[(u64, u8, u64)], flags: u8| {
        assert!(chunks.iter().all(|chunk| chunk.1 == flags), "{chunks:?}");
        chunks.iter().map(|chunk| chunk.2).sum::<u64>()
    };
    assert_eq!(bytes(&speculative, FLAG_OWNER | FLAG_SPECULATIVE), 2 * CHUNK);
    for (sequence, ..) in speculative {
        assert!(reads(&return_chunk(&mut engine, sequence)).is_empty(), "the target is not open yet");
    }
    let rest = inject(&mut engine, 0, FrameKind::ObjectOpened, JOB, 1, &OPENED);
    let sent = send_chunks(&mut engine, rest);
    assert_eq!(bytes(&sent, FLAG_OWNER), 4 * CHUNK);
    let again = return_chunk(&mut engine, sent[0].0);
    let text = "the peer returned a task that was neither speculative nor a delta";
    assert_eq!(again, [Output::CloseLane { lane: LaneId(0), code: ErrorCode::Protocol, text }]);
}

#[test]
fn chunks_for_a_wrong_baseline_wait_until_the_right_one_is_prepared() {
    let mut engine = engine_of(0, 1);
    let held = |byte| BaselineRef { content: ContentId([byte; 16]), length: 5 };
    let first = start_speculation_against(&mut engine, held(4), 4);
    let speculative = send_chunks(&mut engine, first);
    let (job, object, file, baseline) = (JOB, 1, FileId(9), held(5));
    let requested =
        inject(&mut engine, 0, FrameKind::ObjectOpened, JOB, 1, &ObjectOpened { baseline, ..OPENED });
    assert!(requested.contains(&Output::Prepare { job, object, file, baseline }), "{requested:?}");
    for (sequence, ..) in &speculative {
        assert!(
            reads(&return_chunk(&mut engine, *sequence)).is_empty(),
            "the chunk would be sent without a delta"
        );
    }
    engine.handle(1, Input::Prepared { job, object, whole: true });
    let again = outputs(&mut engine);
    let sent = send_chunks(&mut engine, again);
    assert!(sent.iter().all(|chunk| chunk.1 == FLAG_OWNER), "{sent:?}");
    assert_eq!(sent.iter().map(|chunk| chunk.2).sum::<u64>(), 4 * CHUNK);
}

/// Deltas are small and quick to compute, so a large file does not wait for the reply.
#[test]
fn deltas_of_a_large_file_are_sent_speculatively() {
    let mut engine = engine_of(0, 1);
    let previous = BaselineRef { content: ContentId([4; 16]), length: 5 };
    let first = start_speculation_against(&mut engine, previous, 50);
    let speculative = send_chunks(&mut engine, first);
    assert_eq!(speculative.iter().map(|chunk| chunk.2).sum::<u64>(), 50 * CHUNK);
}

/// A chunk is returned if the sender guessed the wrong baseline, or if parts that it references are late. If the
/// baseline has changed, another delta would fail too, so the chunk is requested in full.
#[test]
fn undecodable_chunk_is_returned_or_requested_in_full() {
    for (missing, speculative) in [
        (MissingInput::Baseline, FLAG_SPECULATIVE),
        (MissingInput::Changed, FLAG_SPECULATIVE),
        (MissingInput::Parts, 0),
    ] {
        let changed = missing == MissingInput::Changed;
        let mut engine = engine_of(0, 1);
        receiving(&mut engine);
        sent_kinds(&mut engine, 0);
        let flags = FLAG_OWNER | speculative;
        let header = FrameHeader { flags, ..task_header(FrameKind::Chunk, 2, 100) };
        let buffer = announce(&mut engine, header);
        let (offset, codec) = (CHUNK, Codec::Block);
        let head = ChunkHead { object: 1, offset, length: CHUNK, codec, reserved: [0; 3], attempt: 1 };
        engine.handle(1, Input::DecodeFailed { lane: LaneId(0), header, head, buffer, missing });
        outputs(&mut engine);
        let emitted = sent_kinds(&mut engine, 0);
        let was_sent = |kind| emitted.iter().any(|emitted| emitted.0 == kind);
        let expected = (!changed, changed);
        assert_eq!(
            (was_sent(FrameKind::TaskReturn), was_sent(FrameKind::ObjectPlain)),
            expected,
            "{emitted:?}"
        );
        assert_eq!(engine.take_undecodable_chunks(), u64::from(changed));
    }
}

/// A peer that does not support speculative sends has a window of zero.
#[test]
fn speculation_starts_once_the_window_is_known() {
    for window_bytes in [0, 2 * CHUNK] {
        let mut engine = engine_of(0, 1);
        up(&mut engine, 0, 7);
        sent_kinds(&mut engine, 0);
        begin(&mut engine);
        sent_kinds(&mut engine, 0);
        assert!(reads(&find_object(&mut engine, 4, Some(BaselineRef::NOTHING))).is_empty());
        engine.handle(1, Input::PathLanes { path: PathId::first(PEER), lanes: 1, window_bytes });
        let first = outputs(&mut engine);
        let speculative = send_chunks(&mut engine, first);
        assert!(speculative.iter().all(|chunk| chunk.1 == FLAG_OWNER | FLAG_SPECULATIVE), "{speculative:?}");
        assert_eq!(speculative.iter().map(|chunk| chunk.2).sum::<u64>(), window_bytes);
    }
}

#[test]
fn failed_speculative_read_stops_the_object() {
    let mut engine = engine_of(0, 1);
    let first = reads(&start_speculation(&mut engine));
    engine.handle(1, Input::Read { task: first[0].0, result: Err(ErrorCode::Io) });
    assert!(reads(&outputs(&mut engine)).is_empty());
    let opened = inject(&mut engine, 0, FrameKind::ObjectOpened, JOB, 1, &OPENED);
    assert!(reads(&opened).is_empty(), "{opened:?}");
    let emitted = sent_kinds(&mut engine, 0);
    assert!(emitted.contains(&(FrameKind::ObjectDone, 1)), "{emitted:?}");
}

/// The pack may have arrived too, so a receiver that no longer knows the job must not restart it.
#[test]
fn repeated_job_open_reports_an_acknowledged_chunk() {
    let mut engine = engine_of(0, 1);
    let first = start_speculation(&mut engine);
    let sent = send_all(&mut engine, first);
    ack(&mut engine, 0, 65, &sent);
    down(&mut engine, 0);
    up(&mut engine, 0, 7);
    let frames = frames(&mut engine, 0);
    let opening = frames.iter().find(|(header, _)| header.kind == FrameKind::JobOpen);
    let (_, payload) = opening.expect("JobOpen is retransmitted");
    assert_eq!(JobOpen::decode(payload).expect("JobOpen decodes").packs, 1);
}

#[test]
fn in_flight_chunks_of_a_cancelled_job_do_not_block_the_lane() {
    let mut engine = engine_of(0, 1);
    receiving(&mut engine);
    let abort = JobAbort { code: ErrorCode::Cancelled, text: b"not any more" };
    inject(&mut engine, 0, FrameKind::JobAbort, REMOTE_JOB, 1, &abort);
    assert_eq!(replies_to_chunk(&mut engine, 2, FLAG_OWNER), [FrameKind::Ack]);
    let actions = replies_to_chunk(&mut engine, 3, FLAG_OWNER | FLAG_SPECULATIVE);
    assert_eq!(actions, [FrameKind::TaskReturn, FrameKind::Ack]);
}

/// The home worker may have restarted the job, and only it knows which chunks are unneeded.
#[test]
fn only_the_home_worker_drops_speculative_chunks() {
    let mut engine = engine_of(0, 2);
    up(&mut engine, 0, 7);
    engine.handle(1, Input::FromWorker { worker: 1, message: WorkerMessage::JobEnded { job: REMOTE_JOB } });
    outputs(&mut engine);
    let actions = replies_to_chunk(&mut engine, 0, FLAG_OWNER | FLAG_SPECULATIVE);
    assert_eq!(actions, [FrameKind::TaskReturn, FrameKind::Ack]);
}

/// Starts an unanswered job on a long path. Two of its object's four chunks may be sent speculatively.
fn start_speculation(engine: &mut Engine) -> Vec<Output> {
    start_speculation_against(engine, BaselineRef::NOTHING, 4)
}

/// Like `start_speculation`, with a guessed baseline. With a non-empty one, all chunks may be sent.
fn start_speculation_against(engine: &mut Engine, previous: BaselineRef, chunks: u64) -> Vec<Output> {
    up(engine, 0, 7);
    sent_kinds(engine, 0);
    engine.handle(1, Input::PathLanes { path: PathId::first(PEER), lanes: 1, window_bytes: 2 * CHUNK });
    begin(engine);
    sent_kinds(engine, 0);
    find_object(engine, chunks, Some(previous))
}

/// The peer returns a chunk that it could not use.
fn return_chunk(engine: &mut Engine, sequence: u64) -> Vec<Output> {
    let payload = &sequence.to_le_bytes()[..];
    let (kind, payload_crc) = (FrameKind::TaskReturn, checksum(payload));
    let header = FrameHeader { kind, flags: 0, length: 8, job: 0, sequence: 0, payload_crc };
    engine.handle(1, Input::Frame { lane: LaneId(0), header, payload });
    outputs(engine)
}

/// Starts a job and opens its scanner.
fn begin(engine: &mut Engine) {
    let (destination, streams, options) = (&b"there"[..], 1, TreeOptions::NONE);
    engine.handle(1, Input::Send { job: JOB, attempt: 1, destination, filters: b"", streams, options });
    engine.handle(1, Input::ScannerOpened { job: JOB, result: Ok(()) });
    outputs(engine);
}

/// Delivers a chunk without an open target on the first lane, and returns the kinds of the reply frames.
fn replies_to_chunk(engine: &mut Engine, sequence: u64, flags: u8) -> Vec<FrameKind> {
    sent_kinds(engine, 0);
    let header = FrameHeader { flags, ..task_header(FrameKind::Chunk, sequence, CHUNK_BYTES + 32) };
    let buffer = announce(engine, header);
    let (offset, codec) = (0, Codec::Raw);
    let head = ChunkHead { object: 1, offset, length: CHUNK, codec, reserved: [0; 3], attempt: 1 };
    engine.handle(1, Input::Chunk { lane: LaneId(0), header, head, buffer });
    outputs(engine);
    sent_kinds(engine, 0).into_iter().map(|(kind, _)| kind).collect()
}
