//! Credit and acknowledgements, lane failures, and peer restarts.
use dwcp_abi::ipc::Outcome;
use dwcp_abi::wire::{
    BaselineRef, ErrorCode, FLAG_OWNER, FrameHeader, FrameKind, PACK_HEAD_BYTES, PackHead, TreeOptions,
};
use dwcp_engine::{Engine, Input, LaneId, Output, PathId};

use crate::api::driver::{
    BUFFERS, CHUNK, JOB, PEER, ack, down, engine_of, engine_with, fill_pack, outputs, reads, receiving,
    send_all, sending, sent_kinds, up,
};

#[test]
fn sender_stops_at_its_credit_and_resumes_with_more() {
    let mut engine = engine_of(0, 1);
    let first = sending(&mut engine, 200);
    let sequences = send_all(&mut engine, first);
    assert_eq!(sequences.last(), Some(&64), "credit for 65 tasks: a pack and 64 chunks");
    assert_eq!(engine.buffers_free().0, BUFFERS, "unacknowledged tasks hold no buffer");
    let more = ack(&mut engine, 0, 67, &[1, 2]);
    assert_eq!(send_all(&mut engine, more), [65, 66]);
}

#[test]
fn a_peer_that_sends_more_than_its_credit_loses_the_lane() {
    // With fewer buffers, the engine would stop reading before the peer could exceed its credit.
    let mut engine = engine_with(100);
    up(&mut engine, 0, 7);
    // Every pack waits to be unpacked, so none is acknowledged and no more credit is granted.
    for sequence in 0..64 {
        let actions = send_pack(&mut engine, sequence);
        // The last packs wait in the engine until storage has finished earlier ones.
        assert!(
            matches!(actions[..], [Output::Unpack { .. }] | []),
            "{sequence} is within the first credit: {actions:?}"
        );
    }
    let refused = send_pack(&mut engine, 64);
    let text = "sent more tasks than its credit";
    assert_eq!(refused, [Output::CloseLane { lane: LaneId(0), code: ErrorCode::Protocol, text }]);
    assert_eq!(engine.buffers_free().1, 100 - 64, "it costs no further memory");
}

#[test]
fn an_acknowledgement_before_sent_keeps_the_buffer_until_sent() {
    let mut engine = engine_of(0, 1);
    let first = reads(&sending(&mut engine, 1));
    engine.handle(1, Input::Read { task: first[0].0, result: Ok([1; 32]) });
    let sent = outputs(&mut engine);
    assert!(sent.iter().any(|output| matches!(output, Output::SendChunk { sequence: 1, .. })), "{sent:?}");
    ack(&mut engine, 0, 66, &[1]);
    assert_eq!(engine.buffers_free().0, BUFFERS - 1, "the kernel may still read the buffer");
    assert_eq!(engine.tasks(), 1);
    engine.handle(1, Input::Sent { lane: LaneId(0), bytes: CHUNK });
    assert_eq!((engine.buffers_free().0, engine.tasks()), (BUFFERS, 0));
}

#[test]
fn unacked_tasks_and_pending_reads_survive_a_lane_failure() {
    let mut engine = engine_of(0, 1);
    let first = reads(&sending(&mut engine, 2));
    assert_eq!(first.iter().map(|read| read.1).collect::<Vec<_>>(), [0, CHUNK]);
    engine.handle(1, Input::Read { task: first[0].0, result: Ok([1; 32]) });
    outputs(&mut engine);
    engine.handle(1, Input::Sent { lane: LaneId(0), bytes: CHUNK });
    down(&mut engine, 0);
    let again = reads(&up(&mut engine, 0, 7));
    assert_eq!(again.iter().map(|read| read.1).collect::<Vec<_>>(), [0], "the sent chunk is read again");
    // The other chunk's read was started for the previous lane with this ID.
    engine.handle(1, Input::Read { task: first[1].0, result: Ok([2; 32]) });
    let late = reads(&outputs(&mut engine));
    assert_eq!(late.iter().map(|read| read.1).collect::<Vec<_>>(), [CHUNK]);
    assert_eq!(engine.tasks(), 2);
}

#[test]
fn acknowledging_unsent_tasks_closes_the_lane() {
    for (start, credit) in [(1, 65), (u64::MAX - 1, u64::MAX)] {
        let mut engine = engine_of(0, 1);
        up(&mut engine, 0, 7);
        let closed = ack(&mut engine, 0, credit, &[start]);
        assert!(
            closed.iter().any(|output| matches!(output, Output::CloseLane { code: ErrorCode::Protocol, .. })),
            "{closed:?}"
        );
    }
}

#[test]
fn a_write_from_a_closed_lane_is_not_acknowledged_on_its_successor() {
    let mut engine = engine_of(0, 1);
    let write = receiving(&mut engine);
    down(&mut engine, 0);
    up(&mut engine, 0, 7);
    sent_kinds(&mut engine, 0);
    engine.handle(1, Input::Written { task: write, result: Ok([1; 32]) });
    outputs(&mut engine);
    let emitted = sent_kinds(&mut engine, 0);
    assert!(emitted.iter().all(|&(kind, _)| kind != FrameKind::Ack), "{emitted:?}");
    assert_eq!(engine.buffers_free().1, BUFFERS);
}

#[test]
fn peer_restart_interrupts_jobs_and_closes_stale_lanes() {
    let mut engine = engine_of(0, 1);
    sending(&mut engine, 2);
    let changed = up(&mut engine, 1, 8);
    let ended = changed.iter().any(|output| {
        matches!(output, Output::Ended { job: JOB, outcome: Outcome::Interrupted, causes, .. } if !causes.is_empty())
    });
    assert!(ended, "{changed:?}");
    let closed =
        |lane| move |output: &Output| matches!(output, Output::CloseLane { lane: of, .. } if *of == lane);
    assert!(changed.iter().any(closed(LaneId(0))), "{changed:?}");
    let late = up(&mut engine, 2, 7);
    assert!(late.iter().any(closed(LaneId(2))), "a stale incarnation is rejected: {late:?}");
}

/// A stream cannot be read again, so it must survive the restart of a peer that received none of it.
#[test]
fn job_survives_a_peer_restart_if_nothing_was_sent() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    engine.handle(1, Input::PathLanes { path: PathId::first(PEER), lanes: 1, window_bytes: 2 * CHUNK });
    down(&mut engine, 0);
    let (destination, filters, options) = (&b"there"[..], &b""[..], TreeOptions::STREAM);
    engine.handle(1, Input::Send { job: JOB, attempt: 1, destination, filters, streams: 1, options });
    engine.handle(1, Input::ScannerOpened { job: JOB, result: Ok(()) });
    fill_pack(&mut engine, 2, Some(BaselineRef::NOTHING));
    let mut actions = up(&mut engine, 0, 8);
    sent_kinds(&mut engine, 0);
    actions.extend(outputs(&mut engine));
    assert!(!actions.iter().any(|output| matches!(output, Output::Ended { .. })), "{actions:?}");
    assert!(actions.iter().any(|output| matches!(output, Output::SendPack { .. })), "{actions:?}");
}

#[test]
fn driver_frames_are_sent_on_their_lane() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    sent_kinds(&mut engine, 0);
    engine.handle(1, Input::SendFrame { lane: LaneId(0), kind: FrameKind::Dictionary, payload: b"bytes" });
    assert!(outputs(&mut engine).contains(&Output::SendOutbox { lane: LaneId(0) }));
    assert_eq!(sent_kinds(&mut engine, 0), [(FrameKind::Dictionary, 0)]);
}

/// Delivers a pack on the first lane, as far as the engine accepts it.
fn send_pack(engine: &mut Engine, sequence: u64) -> Vec<Output> {
    let (lane, length) = (LaneId(0), PACK_HEAD_BYTES as u32 + 8);
    let header =
        FrameHeader { kind: FrameKind::Pack, flags: FLAG_OWNER, length, job: 5, sequence, payload_crc: 0 };
    engine.handle(1, Input::TaskHeader { lane, header });
    let mut actions = outputs(engine);
    let buffer = actions.iter().find_map(|output| match output {
        Output::Receive { buffer, .. } => Some(*buffer),
        _ => None,
    });
    let Some(buffer) = buffer else { return actions };
    actions.retain(|output| !matches!(output, Output::Receive { .. } | Output::SendOutbox { .. }));
    let head = PackHead { number: sequence, attempt: 1, plain_length: 0 };
    engine.handle(1, Input::Pack { lane, header, head, buffer });
    actions.extend(outputs(engine));
    actions
}
