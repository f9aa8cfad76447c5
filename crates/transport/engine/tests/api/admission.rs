//! Slots for jobs: the reserve for urgent jobs at both ends, and peers that are unreachable.
use dwcp_abi::wire::{FLAG_URGENT, FrameKind, TreeOptions};
use dwcp_engine::{
    Config, Engine, Input, JobKey, LaneEnd, LaneId, Output, Owner, PathId, PeerId, WorkerMessage,
};

use crate::api::driver::{PEER, config, down, frames, outputs, up};

#[derive(Clone, Copy, PartialEq)]
enum Priority {
    Normal,
    High,
}

fn engine() -> Engine {
    Engine::new(Config { jobs_max: 64, ..config(4, 0, 1) })
}

/// Starts a send; the error is the reason for its refusal.
fn send(engine: &mut Engine, peer: PeerId, id: u64, priority: Priority) -> Result<(), String> {
    let (job, options) = (JobKey { peer, owner: Owner::Local, id }, TreeOptions::NONE);
    engine.handle(1, Input::Priority { job, is_urgent: priority == Priority::High });
    engine
        .handle(1, Input::Send { job, attempt: 1, destination: b"there", filters: b"", streams: 1, options });
    outputs(engine).into_iter().try_for_each(|output| match output {
        Output::Ended { causes, .. } => Err(causes[0].to_string()),
        _ => Ok(()),
    })
}

/// How many of 60 sends are admitted.
fn fill(engine: &mut Engine, peer: PeerId, first_id: u64, priority: Priority) -> usize {
    (first_id..first_id + 60).filter(|&id| send(engine, peer, id, priority).is_ok()).count()
}

#[test]
fn urgent_jobs_have_slots_that_others_cannot_take() {
    let mut engine = engine();
    up(&mut engine, 0, 7);
    assert_eq!(fill(&mut engine, PEER, 0, Priority::Normal), 44);
    assert_eq!(fill(&mut engine, PEER, 100, Priority::High), 4);
    let refusal = send(&mut engine, PEER, 200, Priority::High).unwrap_err();
    assert!(refusal.contains("at most 48 transfers with one peer per worker"), "{refusal}");
    engine.handle(1, Input::Cancel { job: JobKey { peer: PEER, owner: Owner::Local, id: 100 } });
    outputs(&mut engine);
    assert!(send(&mut engine, PEER, 100, Priority::Normal).is_err(), "the freed slot stays reserved");
    assert_eq!(send(&mut engine, PEER, 200, Priority::High), Ok(()));
}

#[test]
fn unreachable_peers_take_no_slots_from_others() {
    let mut engine = engine();
    for peer in 100..200 {
        let admitted = fill(&mut engine, PeerId(peer), u64::from(peer) * 100, Priority::High);
        assert!(admitted >= 1, "every peer is dialled");
    }
    assert!(engine.jobs() <= 56 + 100, "{} jobs wait", engine.jobs());
    assert_eq!(send(&mut engine, PEER, 0, Priority::Normal), Ok(()), "before it has a lane");
    up(&mut engine, 0, 7);
    assert_eq!(fill(&mut engine, PEER, 1, Priority::Normal), 43);
}

#[test]
fn peer_outage_frees_slots_and_reconnect_spares_the_reserve() {
    let (mut engine, other) = (engine(), PeerId(9));
    up(&mut engine, 0, 7);
    engine.handle(
        1,
        Input::LaneUp { lane: LaneId(1), path: PathId::first(other), instance: 7, end: LaneEnd::Dialled },
    );
    assert_eq!(fill(&mut engine, PEER, 0, Priority::Normal), 44);
    assert_eq!(fill(&mut engine, other, 100, Priority::Normal), 8);
    down(&mut engine, 0);
    assert_eq!(fill(&mut engine, other, 200, Priority::Normal), 36);
    up(&mut engine, 0, 7);
    assert_eq!(fill(&mut engine, other, 300, Priority::High), 4);
}

/// The sender has two workers' worth of slots, so the receiver's limit is the one that applies.
#[test]
fn the_receiver_reserves_slots_for_urgent_jobs() {
    let (mut sender, mut receiver) = (Engine::new(Config { jobs_max: 128, ..config(4, 0, 1) }), engine());
    up(&mut sender, 0, 7);
    up(&mut receiver, 0, 7);
    assert_eq!(fill(&mut sender, PEER, 0, Priority::Normal), 60);
    send(&mut sender, PEER, 100, Priority::High).unwrap();
    for (header, payload) in frames(&mut sender, 0) {
        let is_flagged = header.kind == FrameKind::JobOpen && header.job == 100;
        assert_eq!(header.flags & FLAG_URGENT != 0, is_flagged, "{header:?}");
        receiver.handle(1, Input::Frame { lane: LaneId(0), header, payload: &payload });
    }
    assert_eq!(receiver.jobs(), 45);
}

#[test]
fn a_home_without_lanes_flags_an_urgent_fetch() {
    let mut workers = [0, 1].map(|worker| Engine::new(config(4, worker, 2)));
    for output in up(&mut workers[0], 0, 7) {
        if let Output::ToWorker { message, .. } = output {
            workers[1].handle(1, Input::FromWorker { worker: 0, message });
        }
    }
    let (job, options) = (JobKey { peer: PEER, owner: Owner::Local, id: 1 }, TreeOptions::NONE);
    workers[1].handle(1, Input::Priority { job, is_urgent: true });
    workers[1].handle(1, Input::Fetch { job, attempt: 1, sources: b"", filters: b"", streams: 1, options });
    let flags = outputs(&mut workers[1]).into_iter().find_map(|output| match output {
        Output::ToWorker { message: WorkerMessage::Send { frame, .. }, .. } => Some(frame[1]),
        _ => None,
    });
    assert_eq!(flags.map(|flags| flags & FLAG_URGENT), Some(FLAG_URGENT));
}
