//! Work that goes to the lanes of another worker.
use dwcp_abi::wire::{Ack, FrameKind, JobAccept, TreeOptions};
use dwcp_engine::{Engine, Input, JobKey, LaneEnd, LaneId, Output, PackId, PathId, WorkerMessage};

use crate::api::driver::{
    CHUNK, JOB, PEER, SECOND, engine_of, fill_pack, inject, outputs, sent_kinds, task_header, up,
};

#[test]
fn a_home_without_lanes_hands_its_packs_to_workers_that_have_some() {
    let (mut home, mut carrier) = (engine_of(1, 2), engine_of(0, 2));
    let (destination, streams, options) = (&b"there"[..], 1, TreeOptions::NONE);
    home.handle(1, Input::Send { job: JOB, attempt: 1, destination, filters: b"", streams, options });
    home.handle(1, Input::ScannerOpened { job: JOB, result: Ok(()) });
    let end = LaneEnd::Dialled;
    carrier.handle(1, Input::LaneUp { lane: LaneId(0), path: PathId::first(PEER), instance: 7, end });
    let mut sent = exchange(&mut home, &mut carrier);
    sent_kinds(&mut carrier, 0);
    inject(&mut carrier, 0, FrameKind::JobAccept, JOB, 1, &JobAccept { is_query: false })
        .into_iter()
        .for_each(|output| pass(output, 0, &mut home, &mut sent));
    let (pack, entries, bytes, objects, failures) = (PackId(1), 1, 5, Vec::new(), 0);
    home.handle(1, Input::Filled { job: JOB, pack, entries, bytes, objects, failures, end: true });
    sent.extend(exchange(&mut home, &mut carrier));
    sent_kinds(&mut carrier, 0);
    sent.extend(exchange(&mut home, &mut carrier));
    assert!(sent.iter().any(|output| matches!(output, Output::SendPack { pack: PackId(1), .. })), "{sent:?}");
    carrier.handle(1, Input::Sent { lane: LaneId(0), bytes: 100 });
    let mut ack = Ack::new(65);
    assert!(ack.add(0));
    let mut done = Vec::new();
    inject(&mut carrier, 0, FrameKind::Ack, JobKey { id: 0, ..JOB }, 0, &ack)
        .into_iter()
        .for_each(|output| pass(output, 0, &mut home, &mut done));
    done.extend(exchange(&mut home, &mut carrier));
    assert!(done.contains(&Output::DropPack { pack: PackId(1) }), "{done:?}");
    assert!(sent.contains(&Output::FillDirMetadata { job: JOB }), "all is scanned: {sent:?}");
}

#[test]
fn a_home_with_lanes_shares_large_packs_with_idle_workers() {
    for (bytes, is_shared) in [(CHUNK, true), (1000, false)] {
        let mut home = engine_of(1, 3);
        up(&mut home, 0, 7);
        let options = TreeOptions::NONE;
        home.handle(
            1,
            Input::Send { job: JOB, attempt: 1, destination: b"there", filters: b"", streams: 0, options },
        );
        home.handle(1, Input::ScannerOpened { job: JOB, result: Ok(()) });
        inject(&mut home, 0, FrameKind::JobAccept, JOB, 1, &JobAccept { is_query: false });
        for worker in [0, 2] {
            home.handle(
                1,
                Input::FromWorker { worker, message: WorkerMessage::RequestWork { job: JOB, attempt: 1 } },
            );
        }
        for pack in (1..=3).map(PackId) {
            let objects = Vec::new();
            home.handle(
                1,
                Input::Filled { job: JOB, pack, entries: 1, bytes, objects, failures: 0, end: false },
            );
        }
        let is_pack =
            |output: &Output| matches!(output, Output::ToWorker { message: WorkerMessage::Pack { .. }, .. });
        assert_eq!(outputs(&mut home).into_iter().filter(is_pack).count(), if is_shared { 2 } else { 0 });
    }
}

/// This holds however many lanes are already up when this worker learns of them.
#[test]
fn job_requests_its_full_lane_count_if_lanes_are_on_another_worker() {
    for (first, second) in [(0, 2), (0, 5), (1, 5)] {
        let mut home = engine_of(1, 2);
        home.handle(1, Input::Settings { initial_streams: 32, max_streams: 64, timeout: SECOND });
        let (destination, streams, options) = (&b"there"[..], 0, TreeOptions::NONE);
        home.handle(1, Input::Send { job: JOB, attempt: 1, destination, filters: b"", streams, options });
        home.handle(1, Input::ScannerOpened { job: JOB, result: Ok(()) });
        let mut emitted = fill_pack(&mut home, 200, None);
        for lanes in [first, second] {
            let message =
                WorkerMessage::Lanes { peer: PEER, instance: 7, lanes, lost: false, has_left: false };
            home.handle(1, Input::FromWorker { worker: 0, message });
            emitted.extend(outputs(&mut home));
        }
        let wanted = emitted.iter().filter_map(|output| match output {
            Output::WantLanes { lanes, .. } => Some(*lanes),
            _ => None,
        });
        assert_eq!(wanted.max(), Some(32), "{first}, then {second} lanes elsewhere: {emitted:?}");
    }
}

/// Both workers count the same size, so that the driver can bound a peer's queued frames.
#[test]
fn forwarded_frames_are_counted() {
    let mut carrier = engine_of(0, 2);
    up(&mut carrier, 0, 7);
    let accept = JobAccept { is_query: false };
    inject(&mut carrier, 0, FrameKind::JobAccept, JobKey { id: 4, ..JOB }, 1, &accept);
    assert_eq!(carrier.forwarded_bytes(), 0, "its home is here");
    let actions = inject(&mut carrier, 0, FrameKind::JobAccept, JOB, 1, &accept);
    let of = actions.iter().find_map(|output| match output {
        Output::ToWorker { message, .. } => message.frame_of(),
        _ => None,
    });
    assert!(carrier.forwarded_bytes() > 0);
    assert_eq!(of, Some((PEER, carrier.forwarded_bytes())));
}

#[test]
fn worker_applies_backpressure_to_frames() {
    let mut engine = engine_of(0, 2);
    up(&mut engine, 0, 7);
    let header = task_header(FrameKind::JobDone, 1, 0);
    let taken = (0..100_000).take_while(|_| {
        engine.handle(1, Input::Frame { lane: LaneId(0), header, payload: b"" });
        engine.accepts_input()
    });
    assert!((1000..50_000).contains(&taken.count()));
    outputs(&mut engine);
    assert!(engine.accepts_input());
}

/// Exchanges messages between two workers until both are idle, and returns their other outputs.
fn exchange(home: &mut Engine, carrier: &mut Engine) -> Vec<Output> {
    let mut others = Vec::new();
    loop {
        let (of_home, of_carrier) = (outputs(home), outputs(carrier));
        if of_home.is_empty() && of_carrier.is_empty() {
            return others;
        }
        of_home.into_iter().for_each(|output| pass(output, 1, carrier, &mut others));
        of_carrier.into_iter().for_each(|output| pass(output, 0, home, &mut others));
    }
}

fn pass(output: Output, from: u16, to: &mut Engine, others: &mut Vec<Output>) {
    match output {
        Output::ToWorker { message, .. } => to.handle(1, Input::FromWorker { worker: from, message }),
        output => others.push(output),
    }
}
