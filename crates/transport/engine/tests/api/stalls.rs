//! Storage that stops answering: the stalled job leaves buffers and lanes to the others, and resumes afterwards.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{Ack, CHUNK_BYTES, ChunkHead, Codec, FrameHeader, FrameKind, PACK_HEAD_BYTES, PackHead};
use dwcp_engine::{Engine, Input, LaneId, Output, TaskId};

use crate::api::driver::{
    BUFFERS, CHUNK, JOB, REMOTE_JOB, SECOND, ack, announce, engine_of, engine_with, frames, outputs, reads,
    receiving, send_all, sending, sent_kinds, task_header,
};

const LANE: LaneId = LaneId(0);

#[test]
fn waiting_and_later_tasks_of_a_stalled_job_are_deferred_and_other_jobs_proceed() {
    let (mut engine, started) = with_all_buffers_taken();
    assert!(tick(&mut engine, 2 * SECOND).is_empty() && deferred(&mut engine).is_empty());
    tick(&mut engine, 4 * SECOND);
    assert_eq!(deferred(&mut engine), [3]);
    assert!(pack(&mut engine, REMOTE_JOB.id, 4).is_none());
    assert_eq!(deferred(&mut engine), [4]);
    let other = pack(&mut engine, REMOTE_JOB.id + 1, 5).expect("another job's pack is unpacked");
    unpacked(&mut engine, other);
    unpacked(&mut engine, started[0]);
    assert!(pack(&mut engine, REMOTE_JOB.id, 6).is_some(), "the stall is over");
}

/// The sender will not retransmit a chunk whose duplicate was acknowledged.
#[test]
fn a_waiting_chunk_is_kept_once_its_duplicate_is_acknowledged() {
    let mut engine = engine_with(8);
    let first = receiving(&mut engine);
    assert!((2..7).all(|sequence| pack(&mut engine, REMOTE_JOB.id, sequence).is_some()));
    for sequence in [7, 8] {
        let buffer = announce(&mut engine, chunk_header(sequence));
        second_chunk(&mut engine, sequence, buffer);
    }
    tick(&mut engine, 4 * SECOND);
    assert_eq!(engine.stalled_jobs().collect::<Vec<_>>(), [REMOTE_JOB]);
    assert!(deferred(&mut engine).is_empty());
    engine.handle(1, Input::Written { task: first, result: Ok([1; 32]) });
    assert!(outputs(&mut engine).iter().any(|output| matches!(output, Output::Write { offset: CHUNK, .. })));
    assert_eq!(engine.stalled_jobs().count(), 0);
}

#[test]
fn a_deferred_job_sends_single_probes_until_one_is_acknowledged() {
    let mut engine = engine_of(0, 1);
    let first = sending(&mut engine, 3);
    assert_eq!(send_all(&mut engine, first), [1, 2, 3]);
    for sequence in 1..=3_u64 {
        let payload = [&sequence.to_le_bytes()[..], &[1]].concat();
        let header = FrameHeader { flags: 0, job: 0, ..task_header(FrameKind::TaskReturn, 0, 9) };
        engine.handle(1, Input::Frame { lane: LANE, header, payload: &payload });
    }
    let actions = outputs(&mut engine);
    assert!(send_all(&mut engine, actions).is_empty());
    engine.handle(2 * SECOND, Input::Tick);
    let actions = outputs(&mut engine);
    assert_eq!(send_all(&mut engine, actions), [4]);
    let actions = ack(&mut engine, 0, 70, &[4]);
    assert_eq!(send_all(&mut engine, actions), [5, 6]);
}

#[test]
fn chunks_are_not_hedged_on_the_lane_that_has_sent_them() {
    let mut engine = engine_of(0, 1);
    let first = sending(&mut engine, 12);
    let sent = send_all(&mut engine, first);
    assert_eq!(sent.len(), 12);
    ack(&mut engine, 0, 80, &sent[..8]);
    let mut actions = tick(&mut engine, SECOND);
    sent_kinds(&mut engine, 0);
    actions.extend(ack(&mut engine, 0, 80, &sent[8..9]));
    assert_eq!(reads(&actions), []);
}

#[test]
fn stalled_reads_free_their_lane_and_are_sent_when_storage_answers() {
    let mut engine = engine_of(0, 1);
    let stuck = sending(&mut engine, 3);
    assert_eq!(reads(&stuck).len(), 2);
    assert!(reads(&tick(&mut engine, 4 * SECOND)).is_empty());
    assert_eq!(engine.stalled_jobs().collect::<Vec<_>>(), [JOB]);
    // Only a lane that has no task assigned can finish its retirement.
    engine.handle(1, Input::RetireLane { lane: LANE });
    outputs(&mut engine);
    assert!(engine.is_retired(LANE));
    engine.handle(1, Input::LaneDown { lane: LANE });
    let mut actions = crate::api::driver::up(&mut engine, 0, 7);
    actions.extend(stuck);
    assert_eq!(send_all(&mut engine, actions), [0, 1, 2]);
    assert_eq!(engine.stalled_jobs().count(), 0);
}

#[test]
fn a_retiring_lane_sends_close_after_its_last_acknowledgement() {
    let mut engine = engine_of(0, 1);
    let first = sending(&mut engine, 8);
    engine.handle(1, Input::RetireLane { lane: LANE });
    assert_eq!(send_all(&mut engine, first), [1, 2], "it takes no further task");
    ack(&mut engine, 0, 66, &[1]);
    assert!(!engine.is_retired(LANE));
    ack(&mut engine, 0, 67, &[2]);
    assert_eq!(sent_kinds(&mut engine, 0), [(FrameKind::Close, 0)]);
    engine.handle(1, Input::LaneDown { lane: LANE });
    assert_eq!(engine.error_counters().tasks_resent, 0);
}

#[test]
fn a_retiring_lane_acknowledges_what_it_stored_and_stores_nothing_else() {
    let mut engine = engine_of(0, 1);
    let write = receiving(&mut engine);
    sent_kinds(&mut engine, 0);
    engine.handle(1, Input::RetireLane { lane: LANE });
    outputs(&mut engine);
    assert!(pack(&mut engine, REMOTE_JOB.id, 2).is_none() && !engine.is_retired(LANE));
    engine.handle(1, Input::Written { task: write, result: Ok([1; 32]) });
    outputs(&mut engine);
    let emitted = frames(&mut engine, 0);
    let [.., (_, ack), (close, _)] = &emitted[..] else { panic!("{emitted:?}") };
    let ranges: Vec<_> =
        Ack::decode(ack).unwrap().ranges().iter().map(|run| (run.start, run.count)).collect();
    assert_eq!((close.kind, ranges), (FrameKind::Close, vec![(1, 1)]));
    assert_eq!(engine.buffers_free().1, BUFFERS);
}

/// Four packs of one job hold the four buffers; returns the three that were started.
fn with_all_buffers_taken() -> (Engine, Vec<TaskId>) {
    let mut engine = engine_of(0, 1);
    crate::api::driver::up(&mut engine, 0, 7);
    let started: Vec<TaskId> =
        (0..4).filter_map(|sequence| pack(&mut engine, REMOTE_JOB.id, sequence)).collect();
    assert_eq!((started.len(), engine.buffers_free().1), (3, 0));
    (engine, started)
}

/// A pack arrives; returns its task if the driver is to unpack it.
fn pack(engine: &mut Engine, job: u64, sequence: u64) -> Option<TaskId> {
    let header = FrameHeader { job, ..task_header(FrameKind::Pack, sequence, PACK_HEAD_BYTES as u32) };
    let buffer = announce(engine, header);
    let head = PackHead { number: sequence, attempt: 1, plain_length: 0 };
    engine.handle(1, Input::Pack { lane: LANE, header, head, buffer });
    outputs(engine).into_iter().find_map(|output| match output {
        Output::Unpack { task, .. } => Some(task),
        _ => None,
    })
}

fn unpacked(engine: &mut Engine, task: TaskId) {
    let (entries, bytes, opened, failures, fatal) = (0, 0, Vec::new(), 0, None);
    engine.handle(1, Input::Unpacked { task, entries, bytes, opened, failures, fatal });
}

fn chunk_header(sequence: u64) -> FrameHeader {
    task_header(FrameKind::Chunk, sequence, CHUNK_BYTES + 32)
}

fn second_chunk(engine: &mut Engine, sequence: u64, buffer: dwcp_engine::BufferId) {
    let (offset, codec) = (CHUNK, Codec::Raw);
    let head = ChunkHead { object: 1, offset, length: CHUNK, codec, reserved: [0; 3], attempt: 1 };
    engine.handle(1, Input::Chunk { lane: LANE, header: chunk_header(sequence), head, buffer });
}

/// The outputs of a tick, without those that only report or send small frames.
fn tick(engine: &mut Engine, now: u64) -> Vec<Output> {
    engine.handle(now, Input::Tick);
    let mut actions = outputs(engine);
    actions.retain(|output| !matches!(output, Output::SendOutbox { .. } | Output::Progress { .. }));
    actions
}

/// Sequence numbers of the tasks that were deferred since the last call.
fn deferred(engine: &mut Engine) -> Vec<u8> {
    let emitted = frames(engine, 0).into_iter().filter(|(header, _)| header.kind == FrameKind::TaskReturn);
    emitted.filter(|(_, payload)| payload.get(8) == Some(&1)).map(|(_, payload)| payload[0]).collect()
}
