//! Objects: their targets at the receiver, chunks that cannot be decoded, and baselines to store.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    BaselineRef, CHUNK_BYTES, CHUNK_HEAD_BYTES, ChunkHead, ChunkRanges, Codec, ContentId, ErrorCode,
    FrameKind, JobDone, JobEnd, ObjectDone, ObjectEnd, ObjectOpened, ObjectPlain, SLICE_BYTES,
};
use dwcp_engine::{FileId, FinalCheck, Input, LaneId, MissingInput, OpenedObject, Output, TargetState};
use dwcp_outcome::{Cause, CauseKind, Side};

use crate::api::driver::{
    BUFFERS, CHUNK, JOB, PEER, REMOTE_JOB, ack, announce, engine_of, frames, inject, outputs, reads,
    receiving, send_all, sending, sending_to, sent_kinds, task_header,
};

#[test]
fn object_target_can_open_after_its_pack() {
    let mut engine = engine_of(0, 1);
    receiving(&mut engine);
    let (target, size, baseline) = (TargetState::Open(FileId(5)), CHUNK, BaselineRef::NOTHING);
    let announced = OpenedObject { object: 2, target, size, held: Vec::new(), baseline };
    sent_kinds(&mut engine, 0);
    engine.handle(1, Input::TargetOpened { job: REMOTE_JOB, opened: announced });
    outputs(&mut engine);
    let emitted = sent_kinds(&mut engine, 0);
    assert!(emitted.iter().any(|&(kind, _)| kind == FrameKind::ObjectOpened), "{emitted:?}");
    let header = task_header(FrameKind::Chunk, 2, CHUNK_BYTES + 32);
    assert_eq!(engine.target_file(LaneId(0), &header, 2), Some(FileId(5)));
}

#[test]
fn excessive_fragmentation_fails_the_job() {
    let mut engine = engine_of(0, 1);
    let write = receiving(&mut engine);
    engine.handle(1, Input::Written { task: write, result: Ok([1; 32]) });
    let (target, size, baseline) = (TargetState::Open(FileId(5)), 100_000 * CHUNK, BaselineRef::NOTHING);
    let announced = OpenedObject { object: 2, target, size, held: Vec::new(), baseline };
    engine.handle(1, Input::TargetOpened { job: REMOTE_JOB, opened: announced });
    let mut ends_job = |part: u64| {
        engine.outbox(LaneId(0), &mut [0; 4096]);
        engine.handle(1, Input::Sent { lane: LaneId(0), bytes: 1 });
        let header = task_header(FrameKind::Chunk, 2 + part, CHUNK_HEAD_BYTES as u32);
        let buffer = announce(&mut engine, header);
        let (offset, codec) = (2 * part * CHUNK, Codec::Hole);
        let head = ChunkHead { object: 2, offset, length: CHUNK, codec, reserved: [0; 3], attempt: 1 };
        engine.handle(1, Input::Chunk { lane: LaneId(0), header, head, buffer });
        let task = outputs(&mut engine).into_iter().find_map(|output| match output {
            Output::Write { task, .. } => Some(task),
            _ => None,
        });
        let task = task.expect("it is written");
        engine.handle(1, Input::Written { task, result: Ok([1; 32]) });
        outputs(&mut engine).iter().any(|output| matches!(output, Output::CloseReceiver { .. }))
    };
    assert_eq!((0..20_000).find(|&part| ends_job(part)), Some(16_384));
}

#[test]
fn chunk_is_resent_in_full_if_its_delta_fails() {
    let mut engine = engine_of(0, 1);
    engine.handle(1, Input::Deltas { peer: PEER, worthwhile: true });
    let (chunks, baseline) = (ChunkRanges::NONE, BaselineRef { content: ContentId([4; 16]), length: 5 });
    let opened = ObjectOpened { object: 1, held: false, chunks, baseline };
    let requested = sending_to(&mut engine, 2, &opened);
    let prepare = Output::Prepare { job: JOB, object: 1, file: FileId(9), baseline };
    assert!(requested.contains(&prepare) && reads(&requested).is_empty(), "{requested:?}");
    engine.handle(1, Input::Prepared { job: JOB, object: 1, whole: true });
    let first = outputs(&mut engine);
    let sent = send_all(&mut engine, first);
    ack(&mut engine, 0, 65, &sent);
    let plain = ObjectPlain { object: 1, chunks: ChunkRanges::of_bytes([(CHUNK, 2 * CHUNK)], 2 * CHUNK) };
    let again = inject(&mut engine, 0, FrameKind::ObjectPlain, JOB, 1, &plain);
    assert!(again.contains(&Output::SendPlain { file: FileId(9) }), "{again:?}");
    assert_eq!(reads(&again).iter().map(|read| read.1).collect::<Vec<_>>(), [CHUNK]);
    // The receiver repeats its request until the chunk arrives.
    let more = inject(&mut engine, 0, FrameKind::ObjectPlain, JOB, 1, &plain);
    assert!(reads(&more).is_empty(), "it is being read: {more:?}");
    assert_eq!(send_all(&mut engine, again).len(), 1);
    let plain = ObjectPlain { object: 1, chunks: ChunkRanges::of_bytes([(0, 2 * CHUNK)], 2 * CHUNK) };
    let rest = inject(&mut engine, 0, FrameKind::ObjectPlain, JOB, 1, &plain);
    assert_eq!(
        reads(&rest).iter().map(|read| read.1).collect::<Vec<_>>(),
        [0],
        "the other chunk is in flight"
    );
}

#[test]
fn undecodable_chunk_is_requested_until_it_arrives() {
    let mut engine = engine_of(0, 1);
    let write = receiving(&mut engine);
    engine.handle(1, Input::Written { task: write, result: Ok([1; 32]) });
    let header = task_header(FrameKind::Chunk, 2, 100);
    let buffer = announce(&mut engine, header);
    let (offset, codec) = (CHUNK, Codec::Block);
    let head = ChunkHead { object: 1, offset, length: CHUNK, codec, reserved: [0; 3], attempt: 1 };
    assert_eq!(engine.target_file(LaneId(0), &header, 1), Some(FileId(4)));
    engine.handle(
        1,
        Input::DecodeFailed { lane: LaneId(0), header, head, buffer, missing: MissingInput::Changed },
    );
    outputs(&mut engine);
    let emitted = sent_kinds(&mut engine, 0);
    assert!(emitted.iter().any(|&(kind, _)| kind == FrameKind::ObjectPlain), "{emitted:?}");
    assert_eq!(engine.buffers_free().1, BUFFERS);
    let end = ObjectEnd { object: 1, size: 2 * CHUNK, digest: [1; 32] };
    inject(&mut engine, 0, FrameKind::ObjectEnd, REMOTE_JOB, 1, &end);
    let emitted = sent_kinds(&mut engine, 0);
    assert!(
        emitted.iter().any(|&(kind, _)| kind == FrameKind::ObjectPlain),
        "the first request may have been lost: {emitted:?}"
    );
    // The request is rounded up to a whole chunk, because later requests cannot be smaller.
    let header = task_header(FrameKind::Chunk, 3, 100);
    let buffer = announce(&mut engine, header);
    let head = ChunkHead { length: u64::from(SLICE_BYTES), ..head };
    engine.handle(
        1,
        Input::DecodeFailed { lane: LaneId(0), header, head, buffer, missing: MissingInput::Changed },
    );
    outputs(&mut engine);
    let emitted = frames(&mut engine, 0);
    let requested = emitted
        .iter()
        .find(|(header, _)| header.kind == FrameKind::ObjectPlain)
        .expect("the chunk is requested");
    let requested = ObjectPlain::decode(&requested.1).expect("the engine's frames decode");
    assert_eq!(requested.chunks.bytes(2 * CHUNK).collect::<Vec<_>>(), [(CHUNK, 2 * CHUNK)]);
}

#[test]
fn baseline_is_stored_if_job_done_overtakes_object_done() {
    let mut engine = engine_of(0, 1);
    engine.handle(1, Input::Deltas { peer: PEER, worthwhile: true });
    let first = sending(&mut engine, 1);
    let sent = send_all(&mut engine, first);
    ack(&mut engine, 0, 65, &sent);
    engine.handle(1, Input::SourceChecked { job: JOB, object: 1, check: FinalCheck::Unchanged });
    outputs(&mut engine);
    let done = inject(&mut engine, 0, FrameKind::JobDone, JOB, 1, &JobDone::default());
    let kept = done.iter().find_map(|output| match output {
        Output::CloseFile { object: 1, keep, .. } => *keep,
        _ => None,
    });
    assert!(kept.is_some(), "{done:?}");
}

/// The command reads the report as soon as it learns that the job has ended.
#[test]
fn a_report_in_job_done_is_stored_before_the_job_ends() {
    let mut engine = engine_of(0, 1);
    sending(&mut engine, 1);
    let done = JobDone { report: b"records", ..JobDone::default() };
    let outputs = inject(&mut engine, 0, FrameKind::JobDone, JOB, 1, &done);
    let stored = Output::OnReport { job: JOB, report: b"records".to_vec() };
    let stored_at = outputs.iter().position(|output| *output == stored).unwrap();
    let ended_at = outputs.iter().position(|output| matches!(output, Output::Ended { .. })).unwrap();
    assert!(stored_at < ended_at, "{outputs:?}");
}

/// If it were a failure, one vanished file would prevent the receiver from deleting anything.
#[test]
fn vanished_source_file_is_not_a_failure() {
    for (code, kind) in [(ErrorCode::NotFound, CauseKind::Vanished), (ErrorCode::Changed, CauseKind::Changed)]
    {
        let mut engine = engine_of(0, 1);
        receiving(&mut engine);
        let done = ObjectDone { object: 1, code, text: b"why" };
        let actions = inject(&mut engine, 0, FrameKind::ObjectDone, REMOTE_JOB, 1, &done);
        let cause = Cause::new(kind, "why").at(Side::Sender);
        let discarded = Output::Discard { job: REMOTE_JOB, object: 1, cause };
        assert!(actions.contains(&discarded), "{actions:?}");
    }
}

/// The successor overwrites the same file, so a late write would corrupt it.
#[test]
fn superseded_object_is_drained_and_its_job_waits_for_the_successor() {
    let mut engine = engine_of(0, 1);
    let write = receiving(&mut engine);
    inject(&mut engine, 0, FrameKind::JobEnd, REMOTE_JOB, 1, &JobEnd { packs: 1, entries: 1, objects: 1 });
    let superseded = Output::Supersede { job: REMOTE_JOB, object: 1 };
    let done = ObjectDone { object: 1, code: ObjectDone::REREAD, text: b"" };
    assert!(!inject(&mut engine, 0, FrameKind::ObjectDone, REMOTE_JOB, 1, &done).contains(&superseded));
    engine.handle(1, Input::Written { task: write, result: Ok([1; 32]) });
    let drained = outputs(&mut engine);
    let finish = Output::Finish { job: REMOTE_JOB };
    assert!(drained.contains(&superseded) && !drained.contains(&finish), "{drained:?}");
    let (target, baseline) = (TargetState::Held, BaselineRef::NOTHING);
    let opened = OpenedObject { object: 2, target, size: 1, held: Vec::new(), baseline };
    engine.handle(1, Input::TargetOpened { job: REMOTE_JOB, opened });
    let end = JobEnd { packs: 1, entries: 1, objects: 1 };
    assert!(inject(&mut engine, 0, FrameKind::JobEnd, REMOTE_JOB, 1, &end).contains(&finish));
}

/// Parts that the receiver already has are read only for the digest, and may amount to gigabytes.
#[test]
fn hash_only_reads_leave_buffers_for_sending() {
    let mut engine = engine_of(0, 1);
    let chunks = ChunkRanges::of_bytes([(0, 6 * CHUNK)], 9 * CHUNK);
    let opened = ObjectOpened { object: 1, held: false, chunks, baseline: BaselineRef::NOTHING };
    let mut started = reads(&sending_to(&mut engine, 9, &opened));
    assert_eq!(engine.buffers_free().0, 0);
    // The fourth read waits in the engine until one of the others is done.
    engine.handle(1, Input::Read { task: started[2].0, result: Ok([1; 32]) });
    started.extend(reads(&outputs(&mut engine)));
    let mut read: Vec<u64> = started.into_iter().map(|read| read.1 / CHUNK).collect();
    read.sort_unstable();
    assert_eq!(read, [0, 1, 6, 7]);
}
