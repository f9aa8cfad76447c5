//! Sharing of send and receive buffers with peers that hog them, by announcing data and not sending it, or by not
//! reading.
use std::collections::BTreeSet;
use std::ops::Range;

use dwcp_abi::wire::{ErrorCode, FrameKind, JobAccept, PACK_HEAD_BYTES, TreeOptions};
use dwcp_engine::{
    BufferId, Engine, Input, JobKey, LaneEnd, LaneId, LaneWait, Output, PackId, PathId, PeerId,
};

use crate::api::driver::{
    JOB, SECOND, down, engine_with, inject, outputs, reads, sending, sent_kinds, task_header,
};

const SLOW: PeerId = PeerId(1);
const OTHER: PeerId = PeerId(2);
const BUFFERS: u32 = 8;

#[test]
fn a_lane_reports_its_wait_and_an_exchanged_buffer_is_reused() {
    let (mut engine, lane, staging) = (engine_with(1), LaneId(0), BufferId(77));
    let task = reads(&sending(&mut engine, 2))[0].0;
    assert_eq!((engine.lane_wait(lane), engine.exchange_buffer(lane, staging)), (LaneWait::Storage, None));
    engine.handle(1, Input::Read { task, result: Ok([1; 32]) });
    outputs(&mut engine);
    assert_eq!(engine.lane_wait(lane), LaneWait::Driver);
    assert_eq!(engine.exchange_buffer(lane, staging), Some(BufferId(0)));
    engine.handle(1, Input::Sent { lane, bytes: 1 });
    let next = outputs(&mut engine);
    assert!(
        next.iter().any(|output| matches!(output, Output::Read { buffer, .. } if *buffer == staging)),
        "{next:?}"
    );
    join(&mut engine, 1, crate::api::driver::PEER);
    assert_eq!(engine.lane_wait(LaneId(1)), LaneWait::Nothing, "the job asked for one lane");
}

#[test]
fn a_peer_that_sends_nothing_leaves_a_quarter_of_the_buffers_to_others() {
    let mut engine = engine_with(BUFFERS);
    join(&mut engine, BUFFERS, OTHER);
    let first: Vec<LaneId> =
        (0..BUFFERS).flat_map(|lane| join_and_announce(&mut engine, lane, SLOW)).collect();
    assert_eq!(first, [0, 1, 2, 3, 4, 5].map(LaneId));
    assert_eq!(announce(&mut engine, BUFFERS), [LaneId(BUFFERS)]);
    let last = granted(&down(&mut engine, BUFFERS));
    assert_eq!(last, [6, 7].map(LaneId), "a sole peer may use all buffers");
}

#[test]
fn peer_holding_all_buffers_loses_a_lane_if_another_starves() {
    let mut engine = engine_with(BUFFERS);
    let first: Vec<LaneId> =
        (0..BUFFERS).flat_map(|lane| join_and_announce(&mut engine, lane, SLOW)).collect();
    assert_eq!(first.len(), BUFFERS as usize);
    assert!(join_and_announce(&mut engine, BUFFERS, OTHER).is_empty());
    assert!(closed(&mut engine, 2 * SECOND).is_empty(), "the peer gets a grace period");
    assert_eq!(closed(&mut engine, 4 * SECOND), [(LaneId(0), ErrorCode::Timeout)]);
    assert_eq!(granted(&down(&mut engine, 0)), [LaneId(BUFFERS)]);
    assert!(closed(&mut engine, 8 * SECOND).is_empty(), "no lane is waiting");
}

/// This holds however many lanes each peer has, even if none of them sends anything.
#[test]
fn as_many_peers_as_there_are_buffers_have_one_each() {
    let mut engine = engine_with(BUFFERS);
    let lanes = 0..BUFFERS * BUFFERS;
    lanes.clone().for_each(|lane| join(&mut engine, lane, PeerId((lane / BUFFERS) as u16)));
    let mut kept: BTreeSet<LaneId> = lanes.flat_map(|lane| announce(&mut engine, lane)).collect();
    for second in 1..60 {
        for (lane, _) in closed(&mut engine, second * SECOND) {
            kept.remove(&lane);
            kept.extend(granted(&down(&mut engine, lane.0)));
        }
    }
    let peers: BTreeSet<u32> = kept.iter().map(|lane| lane.0 / BUFFERS).collect();
    assert_eq!((peers.len(), kept.len()), (BUFFERS as usize, BUFFERS as usize), "{kept:?}");
}

#[test]
fn non_reading_peer_loses_a_lane_if_another_lacks_send_buffers() {
    let mut engine = with_non_reading_peer(2);
    assert_eq!(closed(&mut engine, 4 * SECOND), [(LaneId(0), ErrorCode::Timeout)]);
    let actions = down(&mut engine, 0);
    assert!(other_is_sent_a_pack(&mut engine, actions));
}

/// The peer may be honest and merely have a bad link.
#[test]
fn peer_keeps_its_only_lane_but_releases_unstarted_tasks() {
    let mut engine = with_non_reading_peer(1);
    engine.handle(4 * SECOND, Input::Tick);
    let actions = outputs(&mut engine);
    assert!(!actions.iter().any(|output| matches!(output, Output::CloseLane { .. })), "{actions:?}");
    assert!(other_is_sent_a_pack(&mut engine, actions));
}

/// Both send buffers are held by a peer with `lanes` lanes, while another peer waits for a pack on lane 2.
fn with_non_reading_peer(lanes: u32) -> Engine {
    let mut engine = engine_with(2);
    for lane in 0..lanes {
        join(&mut engine, lane, SLOW);
        sent_kinds(&mut engine, lane);
    }
    send_packs(&mut engine, SLOW, 0, 0..2);
    assert_eq!(engine.buffers_free().0, 0, "a sole peer may use all buffers");
    join(&mut engine, 2, OTHER);
    sent_kinds(&mut engine, 2);
    send_packs(&mut engine, OTHER, 2, 2..3);
    assert!(closed(&mut engine, 2 * SECOND).is_empty(), "the peer gets a grace period");
    engine
}

/// Starts a job for a peer whose first lane is `lane`, and fills its packs.
fn send_packs(engine: &mut Engine, peer: PeerId, lane: u32, packs: Range<u64>) {
    let job = JobKey { peer, ..JOB };
    let (destination, options) = (&b"there"[..], TreeOptions::NONE);
    engine.handle(1, Input::Send { job, attempt: 1, destination, filters: b"", streams: 2, options });
    engine.handle(1, Input::ScannerOpened { job, result: Ok(()) });
    outputs(engine);
    sent_kinds(engine, lane);
    inject(engine, lane, FrameKind::JobAccept, job, 1, &JobAccept { is_query: false });
    for pack in packs.clone() {
        let (pack, end) = (PackId(pack), pack + 1 == packs.end);
        let (entries, bytes, objects, failures) = (1, 5, Vec::new(), 0);
        engine.handle(1, Input::Filled { job, pack, entries, bytes, objects, failures, end });
    }
    outputs(engine);
}

/// Whether the other peer is sent a pack, at the latest after its lane's small frames.
fn other_is_sent_a_pack(engine: &mut Engine, mut actions: Vec<Output>) -> bool {
    sent_kinds(engine, 2);
    actions.extend(outputs(engine));
    actions.iter().any(|output| matches!(output, Output::SendPack { lane: LaneId(2), .. }))
}

/// The lanes that the engine closes on a tick at `now`.
fn closed(engine: &mut Engine, now: u64) -> Vec<(LaneId, ErrorCode)> {
    engine.handle(now, Input::Tick);
    let closed = outputs(engine).into_iter().filter_map(|output| match output {
        Output::CloseLane { lane, code, .. } => Some((lane, code)),
        _ => None,
    });
    closed.collect()
}

/// Adds a lane that announces a task, and returns the lanes that get a buffer.
fn join_and_announce(engine: &mut Engine, lane: u32, peer: PeerId) -> Vec<LaneId> {
    join(engine, lane, peer);
    announce(engine, lane)
}

fn join(engine: &mut Engine, lane: u32, peer: PeerId) {
    let (lane, end) = (LaneId(lane), LaneEnd::Dialled);
    engine.handle(1, Input::LaneUp { lane, path: PathId::first(peer), instance: 7, end });
    outputs(engine);
}

fn announce(engine: &mut Engine, lane: u32) -> Vec<LaneId> {
    let header = task_header(FrameKind::Pack, 0, PACK_HEAD_BYTES as u32 + 8);
    engine.handle(1, Input::TaskHeader { lane: LaneId(lane), header });
    granted(&outputs(engine))
}

fn granted(outputs: &[Output]) -> Vec<LaneId> {
    let granted = |output: &Output| match output {
        Output::Receive { lane, .. } => Some(*lane),
        _ => None,
    };
    outputs.iter().filter_map(granted).collect()
}
