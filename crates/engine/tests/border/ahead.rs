//! What is sent before the receiver has answered.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    CHUNK_BYTES, ChunkHead, ChunkRanges, Code, Codec, ContentId, FLAG_AHEAD, FLAG_OWNER, FrameHeader,
    FrameKind, Held, JobAbort, JobOpen, ObjectOpened, TreeOptions, checksum,
};
use dwcp_engine::{Engine, FileId, Input, Lack, LaneId, Output, Tell};

use crate::driver::{
    CHUNK, JOB, PEER, THEIR_JOB, ack, announce, down, engine_of, fill_pack, find_object, frames, heard,
    outputs, reads, receiving, say, send_all, send_chunks, task_header, up,
};

const PLACE: ObjectOpened =
    ObjectOpened { object: 1, held: false, chunks: ChunkRanges::NONE, baseline: Held::NOTHING };

#[test]
fn what_goes_ahead_says_so_and_what_comes_back_waits_for_its_place() {
    let mut engine = engine_of(0, 1);
    let first = going_ahead(&mut engine);
    let ahead = send_chunks(&mut engine, first);
    let bytes = |chunks: &[(u64, u8, u64)], flags: u8| {
        assert!(chunks.iter().all(|chunk| chunk.1 == flags), "{chunks:?}");
        chunks.iter().map(|chunk| chunk.2).sum::<u64>()
    };
    assert_eq!(bytes(&ahead, FLAG_OWNER | FLAG_AHEAD), 2 * CHUNK);
    for (sequence, ..) in ahead {
        assert!(reads(&give_back(&mut engine, sequence)).is_empty(), "there is no place yet");
    }
    let rest = say(&mut engine, 0, (FrameKind::ObjectOpened, JOB, 1), &PLACE);
    let sent = send_chunks(&mut engine, rest);
    assert_eq!(bytes(&sent, FLAG_OWNER), 4 * CHUNK);
    let again = give_back(&mut engine, sent[0].0);
    let text = "gave back what did not go ahead";
    assert_eq!(again, [Output::CloseLane { lane: LaneId(0), code: Code::Protocol, text }]);
}

#[test]
fn what_was_made_for_something_else_waits_until_it_is_known_what_is_there() {
    let mut engine = engine_of(0, 1);
    let held = |byte| Held { content: ContentId([byte; 16]), length: 5 };
    let first = going_ahead_to(&mut engine, held(4), 4);
    let ahead = send_chunks(&mut engine, first);
    let (job, object, file, baseline) = (JOB, 1, FileId(9), held(5));
    let asked = say(&mut engine, 0, (FrameKind::ObjectOpened, JOB, 1), &ObjectOpened { baseline, ..PLACE });
    assert!(asked.contains(&Output::Prepare { job, object, file, baseline }), "{asked:?}");
    for (sequence, ..) in &ahead {
        assert!(reads(&give_back(&mut engine, *sequence)).is_empty(), "it would be sent as it is");
    }
    engine.handle(1, Input::Prepared { job, object, whole: true });
    let again = outputs(&mut engine);
    let sent = send_chunks(&mut engine, again);
    assert!(sent.iter().all(|chunk| chunk.1 == FLAG_OWNER), "{sent:?}");
    assert_eq!(sent.iter().map(|chunk| chunk.2).sum::<u64>(), 4 * CHUNK);
}

/// They are short, and soon found: a long file does not stop for the answer.
#[test]
fn differences_of_a_long_file_go_ahead() {
    let mut engine = engine_of(0, 1);
    let former = Held { content: ContentId([4; 16]), length: 5 };
    let first = going_ahead_to(&mut engine, former, 50);
    let ahead = send_chunks(&mut engine, first);
    assert_eq!(ahead.iter().map(|chunk| chunk.2).sum::<u64>(), 50 * CHUNK);
}

/// Where its sender was wrong about what is here, or parts that it repeats are late. Where that has changed, differences to it would fail again.
#[test]
fn a_chunk_ahead_that_cannot_be_made_goes_back_or_is_to_come_plain() {
    for (lack, ahead) in [(Lack::Baseline, FLAG_AHEAD), (Lack::Changed, FLAG_AHEAD), (Lack::Parts, 0)] {
        let changed = lack == Lack::Changed;
        let mut engine = engine_of(0, 1);
        receiving(&mut engine);
        heard(&mut engine, 0);
        let flags = FLAG_OWNER | ahead;
        let header = FrameHeader { flags, ..task_header(FrameKind::Chunk, 2, 100) };
        let buffer = announce(&mut engine, header);
        let (offset, codec) = (CHUNK, Codec::Block);
        let head = ChunkHead { object: 1, offset, length: CHUNK, codec, reserved: [0; 3], attempt: 1 };
        engine.handle(1, Input::Unmade { lane: LaneId(0), header, head, buffer, lack });
        outputs(&mut engine);
        let said = heard(&mut engine, 0);
        let is_said = |kind| said.iter().any(|said| said.0 == kind);
        let expected = (!changed, changed);
        assert_eq!((is_said(FrameKind::TaskBack), is_said(FrameKind::ObjectPlain)), expected, "{said:?}");
    }
}

/// A peer that takes nothing ahead has no window.
#[test]
fn what_was_found_before_the_peer_was_met_goes_ahead_then() {
    for window_bytes in [0, 2 * CHUNK] {
        let mut engine = engine_of(0, 1);
        up(&mut engine, 0, 7);
        heard(&mut engine, 0);
        begin(&mut engine);
        heard(&mut engine, 0);
        assert!(reads(&find_object(&mut engine, 4, Some(Held::NOTHING))).is_empty());
        engine.handle(1, Input::PathLanes { peer: PEER, lanes: 1, window_bytes });
        let first = outputs(&mut engine);
        let ahead = send_chunks(&mut engine, first);
        assert!(ahead.iter().all(|chunk| chunk.1 == FLAG_OWNER | FLAG_AHEAD), "{ahead:?}");
        assert_eq!(ahead.iter().map(|chunk| chunk.2).sum::<u64>(), window_bytes);
    }
}

/// It may be an older version that was started. Here no lane says so, but another worker has one.
#[test]
fn nothing_goes_ahead_to_a_process_that_follows_another() {
    let mut home = engine_of(1, 2);
    up(&mut home, 0, 7);
    home.handle(1, Input::PathLanes { peer: PEER, lanes: 1, window_bytes: 2 * CHUNK });
    down(&mut home, 0);
    let tell = Tell::Lanes { peer: PEER, instance: 8, lanes: 1, lost: false, has_left: false };
    home.handle(1, Input::Told { worker: 0, tell });
    begin(&mut home);
    fill_pack(&mut home, 4, Some(Held::NOTHING));
    let mut given = || {
        home.handle(1, Input::Told { worker: 0, tell: Tell::Want { job: JOB, attempt: 1 } });
        outputs(&mut home)
    };
    let is_pack = |output: &Output| matches!(output, Output::Tell { tell: Tell::Pack { .. }, .. });
    assert!(given().iter().any(is_pack));
    assert_eq!(given(), [Output::Tell { worker: 0, tell: Tell::NoWork { job: JOB, attempt: 1 } }]);
}

#[test]
fn what_cannot_be_read_ahead_is_not_read_on_when_there_is_a_place() {
    let mut engine = engine_of(0, 1);
    let first = reads(&going_ahead(&mut engine));
    engine.handle(1, Input::Read { task: first[0].0, result: Err(Code::Io) });
    assert!(reads(&outputs(&mut engine)).is_empty());
    let opened = say(&mut engine, 0, (FrameKind::ObjectOpened, JOB, 1), &PLACE);
    assert!(reads(&opened).is_empty(), "{opened:?}");
    let said = heard(&mut engine, 0);
    assert!(said.contains(&(FrameKind::ObjectDone, 1)), "{said:?}");
}

/// Its pack may have arrived as well: a receiver that does not know the job any more must not begin it anew.
#[test]
fn a_chunk_that_arrived_is_told_with_the_next_opening() {
    let mut engine = engine_of(0, 1);
    let first = going_ahead(&mut engine);
    let sent = send_all(&mut engine, first);
    ack(&mut engine, 0, 65, &sent);
    down(&mut engine, 0);
    up(&mut engine, 0, 7);
    let frames = frames(&mut engine, 0);
    let opening = frames.iter().find(|(header, _)| header.kind == FrameKind::JobOpen);
    let (_, payload) = opening.expect("it is said again");
    assert_eq!(JobOpen::decode(payload).expect("it can be read").packs, 1);
}

#[test]
fn what_is_under_way_of_a_cancelled_job_holds_up_no_lane() {
    let mut engine = engine_of(0, 1);
    receiving(&mut engine);
    let abort = JobAbort { code: Code::Cancelled, text: b"not any more" };
    say(&mut engine, 0, (FrameKind::JobAbort, THEIR_JOB, 1), &abort);
    assert_eq!(told_of_chunk(&mut engine, 2, FLAG_OWNER), [FrameKind::Ack]);
    let told = told_of_chunk(&mut engine, 3, FLAG_OWNER | FLAG_AHEAD);
    assert_eq!(told, [FrameKind::TaskBack, FrameKind::Ack]);
}

/// Its home may have begun it again: only there is known what of it is not needed.
#[test]
fn a_chunk_ahead_is_never_dropped_where_its_job_has_another_home() {
    let mut engine = engine_of(0, 2);
    up(&mut engine, 0, 7);
    engine.handle(1, Input::Told { worker: 1, tell: Tell::JobGone { job: THEIR_JOB } });
    outputs(&mut engine);
    let told = told_of_chunk(&mut engine, 0, FLAG_OWNER | FLAG_AHEAD);
    assert_eq!(told, [FrameKind::TaskBack, FrameKind::Ack]);
}

/// A job on a long path that nobody has answered: two of its object's four chunks may go ahead.
fn going_ahead(engine: &mut Engine) -> Vec<Output> {
    going_ahead_to(engine, Held::NOTHING, 4)
}

/// The same where the receiver most likely has this; then all of so many may.
fn going_ahead_to(engine: &mut Engine, former: Held, chunks: u64) -> Vec<Output> {
    up(engine, 0, 7);
    heard(engine, 0);
    engine.handle(1, Input::PathLanes { peer: PEER, lanes: 1, window_bytes: 2 * CHUNK });
    begin(engine);
    heard(engine, 0);
    find_object(engine, chunks, Some(former))
}

/// The peer had no use for a chunk.
fn give_back(engine: &mut Engine, sequence: u64) -> Vec<Output> {
    let payload = &sequence.to_le_bytes()[..];
    let (kind, payload_crc) = (FrameKind::TaskBack, checksum(payload));
    let header = FrameHeader { kind, flags: 0, length: 8, job: 0, sequence: 0, payload_crc };
    engine.handle(1, Input::Frame { lane: LaneId(0), header, payload });
    outputs(engine)
}

/// A job is ordered, and its scanner is ready.
fn begin(engine: &mut Engine) {
    let (destination, streams, options) = (&b"there"[..], 1, TreeOptions::NONE);
    engine.handle(1, Input::Send { job: JOB, attempt: 1, destination, filters: b"", streams, options });
    engine.handle(1, Input::ScannerOpened { job: JOB, result: Ok(()) });
    outputs(engine);
}

/// The peer sends a chunk for which there is no place, on the first lane; what it hears.
fn told_of_chunk(engine: &mut Engine, sequence: u64, flags: u8) -> Vec<FrameKind> {
    heard(engine, 0);
    let header = FrameHeader { flags, ..task_header(FrameKind::Chunk, sequence, CHUNK_BYTES + 32) };
    let buffer = announce(engine, header);
    let (offset, codec) = (0, Codec::Raw);
    let head = ChunkHead { object: 1, offset, length: CHUNK, codec, reserved: [0; 3], attempt: 1 };
    engine.handle(1, Input::Chunk { lane: LaneId(0), header, head, buffer });
    outputs(engine);
    heard(engine, 0).into_iter().map(|(kind, _)| kind).collect()
}
