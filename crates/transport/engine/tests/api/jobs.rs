//! The job lifecycle: attempts, late frames, refused requests and outages.
use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::Outcome;
use dwcp_abi::wire::{
    AttachmentKind, AttachmentMessage, AttachmentPart, BaselineRef, ChunkRanges, ErrorCode, FetchRequest,
    FrameKind, JobAbort, JobAccept, JobEnd, JobOpen, ObjectOpened, TreeOptions,
};
use dwcp_engine::{
    Config, Engine, Files, Input, JobKey, LaneEnd, LaneId, Offers, Output, PackId, PartialFilePolicy, PathId,
    PeerId,
};
use dwcp_outcome::Cause;

use crate::api::driver::{
    JOB, PEER, REMOTE_JOB, SECOND, ack, config, down, engine_of, frames, inject, outputs, receiving,
    receiving_as, sending, sending_as, sent_kinds, up,
};

#[test]
fn late_frame_of_a_previous_attempt_is_ignored() {
    let mut engine = engine_of(0, 1);
    receiving(&mut engine);
    let open = JobOpen {
        attempt: 2,
        options: TreeOptions::NONE,
        baselines: false,
        packs: 0,
        destination: b"here",
        filters: b"",
    };
    let opened = inject(&mut engine, 0, FrameKind::JobOpen, REMOTE_JOB, 2, &open);
    assert!(
        opened.contains(&Output::CloseReceiver { job: REMOTE_JOB, partial_files: PartialFilePolicy::Keep }),
        "{opened:?}"
    );
    let abort = JobAbort { code: ErrorCode::Cancelled, text: b"late" };
    inject(&mut engine, 0, FrameKind::JobAbort, REMOTE_JOB, 1, &abort);
    assert_eq!(engine.jobs(), 1);
    inject(&mut engine, 0, FrameKind::JobAbort, REMOTE_JOB, 2, &abort);
    assert_eq!(engine.jobs(), 0);
}

#[test]
fn frame_for_an_unknown_job_gets_an_abort() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    sent_kinds(&mut engine, 0);
    inject(&mut engine, 0, FrameKind::JobAccept, REMOTE_JOB, 4, &JobAccept { is_query: true });
    assert_eq!(sent_kinds(&mut engine, 0), [(FrameKind::JobAbort, 4)]);
}

/// An option from a newer version must never be ignored silently.
#[test]
fn job_with_unknown_options_is_refused() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    sent_kinds(&mut engine, 0);
    for kind in [FrameKind::JobOpen, FrameKind::Fetch] {
        // An attempt number, with every option bit set.
        inject(&mut engine, 0, kind, REMOTE_JOB, 1, &(u64::MAX << 32 | 1));
        let actions = frames(&mut engine, 0);
        let [(_, payload)] = &actions[..] else { panic!("{actions:?}") };
        let abort = JobAbort::decode(payload).unwrap();
        assert_eq!((abort.code, engine.jobs()), (ErrorCode::Protocol, 0));
    }
}

#[test]
fn refused_job_ends_immediately_and_stays_refused() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    sent_kinds(&mut engine, 0);
    let (options, destination, filters) = (TreeOptions::NONE, &b"here"[..], &b""[..]);
    for packs in [1, 0] {
        let open = JobOpen { attempt: 1, options, baselines: false, packs, destination, filters };
        let actions = inject(&mut engine, 0, FrameKind::JobOpen, REMOTE_JOB, 1, &open);
        let closed = Output::CloseReceiver { job: REMOTE_JOB, partial_files: PartialFilePolicy::Keep };
        assert_eq!(actions.contains(&closed), packs > 0, "{actions:?}");
        assert_eq!(sent_kinds(&mut engine, 0), [(FrameKind::JobAbort, 1)]);
    }
}

#[test]
fn fetch_refused_locally_for_lack_of_capacity_is_retryable() {
    let (options, sources, filters) = (TreeOptions::NONE, &b"there"[..], &b""[..]);
    for (code, outcome, leftovers) in [
        (ErrorCode::Busy, Outcome::Interrupted, PartialFilePolicy::Keep),
        (ErrorCode::Timeout, Outcome::Interrupted, PartialFilePolicy::Keep),
        (ErrorCode::Draining, Outcome::Postponed, PartialFilePolicy::Keep),
        (ErrorCode::NoSpace, Outcome::NoSpace, PartialFilePolicy::Keep),
        (ErrorCode::Io, Outcome::Failed, PartialFilePolicy::Remove),
    ] {
        let mut engine = engine_of(0, 1);
        up(&mut engine, 0, 7);
        engine.handle(1, Input::Fetch { job: JOB, attempt: 1, sources, filters, streams: 1, options });
        let open = JobOpen { attempt: 1, options, baselines: false, packs: 0, destination: b"", filters };
        inject(&mut engine, 0, FrameKind::JobOpen, JOB, 1, &open);
        engine.handle(1, Input::ReceiverOpened { job: JOB, result: Err(Cause::new(code, "why")) });
        let actions = outputs(&mut engine);
        assert!(
            actions.contains(&Output::CloseReceiver { job: JOB, partial_files: leftovers }),
            "{code:?}: {actions:?}"
        );
        let ended = actions.iter().find_map(|output| match output {
            Output::Ended { outcome, .. } => Some(*outcome),
            _ => None,
        });
        assert_eq!(ended, Some(outcome), "{code:?}");
    }
}

#[test]
fn partial_files_are_kept_if_the_disk_is_full() {
    for is_whole in [true, false] {
        let mut engine = engine_of(0, 1);
        let task = receiving(&mut engine);
        let cause = Cause::new(ErrorCode::NoSpace, "no room");
        if is_whole {
            let result = Err(cause);
            engine.handle(1, Input::Committed { job: REMOTE_JOB, object: 1, result });
        } else {
            engine.handle(1, Input::Written { task, result: Err(cause) });
        }
        let actions = outputs(&mut engine);
        let closed = Output::CloseReceiver { job: REMOTE_JOB, partial_files: PartialFilePolicy::Keep };
        assert!(actions.contains(&closed), "{is_whole}: {actions:?}");
    }
}

/// Peers get seven of eight slots in total, and one peer gets at most six. Further jobs wait at the peer.
#[test]
fn peers_cannot_take_all_job_slots() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    sent_kinds(&mut engine, 0);
    let (options, destination, filters) = (TreeOptions::NONE, &b"here"[..], &b""[..]);
    let open = JobOpen { attempt: 1, options, baselines: false, packs: 0, destination, filters };
    let fetch = FetchRequest { attempt: 1, options, sources: b"/srv", filters };
    for id in 10..17 {
        inject(&mut engine, 0, FrameKind::JobOpen, JobKey { id, ..REMOTE_JOB }, 1, &open);
    }
    inject(&mut engine, 0, FrameKind::Fetch, JobKey { id: 17, ..REMOTE_JOB }, 1, &fetch);
    let actions = frames(&mut engine, 0);
    let refused: Vec<_> = actions
        .iter()
        .filter(|(header, _)| header.kind == FrameKind::JobAbort)
        .map(|(header, payload)| (header.job, JobAbort::decode(payload).unwrap().code))
        .collect();
    assert_eq!(
        refused,
        [(16, ErrorCode::Draining), (17, ErrorCode::Draining)],
        "the code makes the peer wait and retry"
    );
    let (lane, peer, end) = (LaneId(1), PeerId(4), LaneEnd::Dialled);
    engine.handle(1, Input::LaneUp { lane, path: PathId::first(peer), instance: 7, end });
    for id in 10..12 {
        inject(&mut engine, 1, FrameKind::JobOpen, JobKey { id, ..REMOTE_JOB }, 1, &open);
    }
    engine.handle(1, Input::Send { job: JOB, attempt: 1, destination, filters, streams: 1, options });
    assert_eq!((engine.jobs(), engine.jobs_of_peers()), (8, 7));
}

/// Otherwise two nodes that each fill their slots with jobs for the other would refuse each other forever.
#[test]
fn local_jobs_leave_a_slot_for_peers() {
    let mut engine = engine_of(0, 1);
    let (options, destination, filters) = (TreeOptions::NONE, &b"there"[..], &b""[..]);
    for id in 10..18 {
        let job = JobKey { peer: PeerId(id), id: id.into(), ..JOB };
        let (lane, end) = (LaneId(id.into()), LaneEnd::Dialled);
        engine.handle(1, Input::LaneUp { lane, path: PathId::first(job.peer), instance: 7, end });
        engine.handle(1, Input::Send { job, attempt: 1, destination, filters, streams: 1, options });
    }
    let actions = outputs(&mut engine);
    let ended = actions.iter().filter_map(|output| match output {
        Output::Ended { job, outcome, .. } => Some((job.id, *outcome)),
        _ => None,
    });
    assert_eq!(ended.collect::<Vec<_>>(), [(17, Outcome::Interrupted)]);
    up(&mut engine, 0, 7);
    let open = JobOpen { attempt: 1, options, baselines: false, packs: 0, destination, filters };
    inject(&mut engine, 0, FrameKind::JobOpen, REMOTE_JOB, 1, &open);
    assert_eq!((engine.jobs(), engine.jobs_of_peers()), (8, 1));
}

#[test]
fn peer_cannot_start_a_locally_owned_job() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    let fetch = FetchRequest { attempt: 1, options: TreeOptions::NONE, sources: b"/etc", filters: b"" };
    let ordered = inject(&mut engine, 0, FrameKind::Fetch, JOB, 1, &fetch);
    assert_eq!((ordered, engine.jobs()), (Vec::new(), 0));
}

#[test]
fn stream_survives_an_outage_that_interrupts_a_file() {
    let opened =
        ObjectOpened { object: 1, held: false, chunks: ChunkRanges::NONE, baseline: BaselineRef::NOTHING };
    for (options, left, minutes) in
        [(TreeOptions::NONE, false, 1), (TreeOptions::STREAM, false, 61), (TreeOptions::STREAM, true, 1)]
    {
        let mut engine = engine_of(0, 1);
        sending_as(&mut engine, 2, &opened, options);
        if left {
            engine.handle(1, Input::PeerLeft { lane: LaneId(0) });
        }
        down(&mut engine, 0);
        let mut has_ended = |minute: u64| {
            engine.handle(1 + minute * 60 * SECOND, Input::Tick);
            outputs(&mut engine).iter().any(|output| matches!(output, Output::Ended { .. }))
        };
        let ended = (1..100).find(|&minute| has_ended(minute));
        assert_eq!(ended, Some(minutes), "{options:?} {left}");
    }
}

#[test]
fn stream_times_out_early_only_if_the_peer_closed_the_last_lane() {
    use PartialFilePolicy::{Keep, Remove};
    for (left, minutes, leftovers) in
        [([true, true], 1, Remove), ([true, false], 61, Keep), ([false, true], 1, Remove)]
    {
        let mut engine = engine_of(0, 1);
        receiving_as(&mut engine, TreeOptions::STREAM);
        up(&mut engine, 1, 7);
        for (lane, has_left) in (0..).zip(left) {
            if has_left {
                engine.handle(1, Input::PeerLeft { lane: LaneId(lane) });
            }
            down(&mut engine, lane);
        }
        let end = |minute: u64| {
            engine.handle(1 + minute * 60 * SECOND, Input::Tick);
            outputs(&mut engine).into_iter().find_map(|output| match output {
                Output::CloseReceiver { partial_files: leftovers, .. } => Some((minute, leftovers)),
                _ => None,
            })
        };
        assert_eq!((1..100).find_map(end), Some((minutes, leftovers)), "{left:?}");
    }
}

/// A stream's buffered data is lost with the process, so the rest can never be sent.
#[test]
fn sender_restart_keeps_partial_files_but_not_streams() {
    for (options, leftovers) in
        [(TreeOptions::NONE, PartialFilePolicy::Keep), (TreeOptions::STREAM, PartialFilePolicy::Remove)]
    {
        let mut engine = engine_of(0, 1);
        receiving_as(&mut engine, options);
        let actions = up(&mut engine, 1, 8);
        assert!(
            actions.contains(&Output::CloseReceiver { job: REMOTE_JOB, partial_files: leftovers }),
            "{actions:?}"
        );
    }
}

fn is_cancelled(actions: &[Output]) -> bool {
    actions.iter().any(|output| matches!(output, Output::Ended { outcome: Outcome::Cancelled, .. }))
}

/// The receiver may hold parts of the previous attempt, and otherwise would not know what to remove.
#[test]
fn later_attempt_is_opened_before_it_is_cancelled() {
    let (options, destination, filters) = (TreeOptions::NONE, &b"there"[..], &b""[..]);
    for is_reached in [true, false] {
        let mut engine = engine_of(0, 1);
        engine.handle(1, Input::Send { job: JOB, attempt: 2, destination, filters, streams: 1, options });
        engine.handle(1, Input::Cancel { job: JOB });
        engine.handle(
            1,
            Input::ScannerOpened { job: JOB, result: Err(Cause::new(ErrorCode::NotFound, "it is gone")) },
        );
        assert!(!is_cancelled(&outputs(&mut engine)));
        if !is_reached {
            engine.handle(1, Input::DialFailed { peer: PEER, text: "refused" });
            assert!(is_cancelled(&outputs(&mut engine)), "the peer is unreachable");
            continue;
        }
        up(&mut engine, 0, 7);
        assert!(sent_kinds(&mut engine, 0).contains(&(FrameKind::JobOpen, 2)));
        let actions = inject(&mut engine, 0, FrameKind::JobAccept, JOB, 2, &JobAccept { is_query: false });
        assert!(is_cancelled(&actions) && !actions.contains(&Output::Fill { job: JOB }), "{actions:?}");
        assert_eq!(sent_kinds(&mut engine, 0), [(FrameKind::JobAbort, 2)]);
    }
}

/// The receiver may have restarted, and then does not know what its previous incarnation stored.
#[test]
fn a_job_that_is_cancelled_without_a_lane_to_its_receiver_is_only_interrupted() {
    let opened =
        ObjectOpened { object: 1, held: false, chunks: ChunkRanges::NONE, baseline: BaselineRef::NOTHING };
    for is_cut_off in [true, false] {
        let mut engine = engine_of(0, 1);
        sending_as(&mut engine, 2, &opened, TreeOptions::NONE);
        if is_cut_off {
            down(&mut engine, 0);
        }
        engine.handle(1, Input::Cancel { job: JOB });
        let actions = outputs(&mut engine);
        let ended = |output: &Output| matches!(output, Output::Ended { outcome: Outcome::Interrupted, .. });
        assert_eq!(
            (actions.iter().any(ended), is_cancelled(&actions)),
            (is_cut_off, !is_cut_off),
            "{actions:?}"
        );
    }
}

/// Sends the queued packs, and returns their sequence numbers.
fn send_packs(engine: &mut Engine) -> Vec<u64> {
    let (mut todo, mut sequences) = (outputs(engine), Vec::new());
    while let Some(output) = todo.pop() {
        match output {
            Output::SendPack { lane, sequence, .. } => {
                sequences.push(sequence);
                engine.handle(1, Input::Sent { lane, bytes: 100 });
            }
            Output::SendOutbox { lane } => drop(sent_kinds(engine, lane.0)),
            _ => continue,
        }
        todo.extend(outputs(engine));
    }
    sequences
}

#[test]
fn files_that_the_receiver_has_count_as_resumed() {
    let mut engine = engine_of(0, 1);
    sending(&mut engine, 1);
    let held = Files { files: 2, bytes: 10 };
    let offers = Offers { offered: held, held, ..Offers::default() };
    engine.handle(1, Input::Offers { job: JOB, offers });
    engine.handle(SECOND, Input::Tick);
    let counts = outputs(&mut engine).into_iter().find_map(|output| match output {
        Output::Progress { counts, .. } => Some((counts.bytes_done, counts.bytes_resumed)),
        _ => None,
    });
    assert_eq!(counts, Some((10, 10)));
}

/// Each pack covers 20 MiB of files, either in full or as deltas.
#[test]
fn pack_counts_against_a_slow_path_by_its_wire_size() {
    for (pack_bytes, expected) in [(0, 1), (1000, 2)] {
        let mut engine = engine_of(0, 1);
        for lane in [0, 1] {
            up(&mut engine, lane, 7);
            sent_kinds(&mut engine, lane);
        }
        engine.handle(
            1,
            Input::PathRate { path: PathId::first(PEER), bytes_per_s: Some(1_000_000), rtt_ns: 0 },
        );
        let (options, destination, filters) = (TreeOptions::NONE, &b"there"[..], &b""[..]);
        engine.handle(1, Input::Send { job: JOB, attempt: 1, destination, filters, streams: 2, options });
        engine.handle(1, Input::ScannerOpened { job: JOB, result: Ok(()) });
        assert_eq!(begin_packs(&mut engine), 0);
        let (entries, bytes, failures) = (1, 20 << 20, 0);
        for (pack, end) in [(PackId(1), false), (PackId(2), true)] {
            let offers = Offers { pack_bytes, ..Offers::default() };
            engine.handle(1, Input::Offers { job: JOB, offers });
            let objects = Vec::new();
            engine.handle(1, Input::Filled { job: JOB, pack, entries, bytes, objects, failures, end });
        }
        assert_eq!(begin_packs(&mut engine), expected);
    }
}

/// Counts the packs that lanes start to send. Small frames complete immediately.
fn begin_packs(engine: &mut Engine) -> usize {
    let (mut todo, mut packs) = (outputs(engine), 0);
    while let Some(output) = todo.pop() {
        match output {
            Output::SendPack { .. } => packs += 1,
            Output::SendOutbox { lane } => {
                sent_kinds(engine, lane.0);
                todo.extend(outputs(engine));
            }
            _ => {}
        }
    }
    packs
}

#[test]
fn final_directory_metadata_does_not_count_as_an_entry() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    sent_kinds(&mut engine, 0);
    let (options, destination, filters) = (TreeOptions::NONE, &b"there"[..], &b""[..]);
    engine.handle(1, Input::Send { job: JOB, attempt: 1, destination, filters, streams: 1, options });
    engine.handle(1, Input::ScannerOpened { job: JOB, result: Ok(()) });
    outputs(&mut engine);
    sent_kinds(&mut engine, 0);
    inject(&mut engine, 0, FrameKind::JobAccept, JOB, 1, &JobAccept { is_query: false });
    let (pack, entries, bytes, failures, end) = (PackId(1), 3, 0, 0, true);
    let objects = Vec::new();
    engine.handle(1, Input::Filled { job: JOB, pack, entries, bytes, objects, failures, end });
    let mut sequences = send_packs(&mut engine);
    engine.handle(1, Input::DirMetadataFilled { job: JOB, pack: PackId(2), entries: 2, end: true });
    sequences.extend(send_packs(&mut engine));
    assert_eq!(sequences.len(), 2);
    ack(&mut engine, 0, 65, &sequences);
    engine.handle(SECOND, Input::Tick);
    let counts = outputs(&mut engine).into_iter().find_map(|output| match output {
        Output::Progress { counts, .. } => Some((counts.entries_done, counts.entries_total)),
        _ => None,
    });
    assert_eq!(counts, Some((3, 3)));
}

#[test]
fn cancelled_fetch_removes_partial_files_without_its_peer() {
    let mut engine = engine_of(0, 1);
    let (options, sources, filters) = (TreeOptions::NONE, &b"there"[..], &b""[..]);
    engine.handle(1, Input::Fetch { job: JOB, attempt: 2, sources, filters, streams: 1, options });
    engine.handle(1, Input::Cancel { job: JOB });
    let actions = outputs(&mut engine);
    let opened = actions.iter().position(|output| matches!(output, Output::OpenReceiver { .. }));
    let closed = Output::CloseReceiver { job: JOB, partial_files: PartialFilePolicy::Remove };
    let closed = actions.iter().position(|output| *output == closed);
    assert!(opened.is_some() && opened < closed && is_cancelled(&actions), "{actions:?}");
}

/// A move needs its sender until that has answered the report.
#[test]
fn finishing_fetch_ends_with_its_sender_only_if_it_has_sent_a_report() {
    for sends_report in [false, true] {
        let mut engine = engine_of(0, 1);
        up(&mut engine, 0, 7);
        let (options, sources, filters) = (TreeOptions::NONE, &b"there"[..], &b""[..]);
        engine.handle(1, Input::Fetch { job: JOB, attempt: 1, sources, filters, streams: 1, options });
        let open = JobOpen { attempt: 1, options, baselines: false, packs: 0, destination: b"", filters };
        inject(&mut engine, 0, FrameKind::JobOpen, JOB, 1, &open);
        engine.handle(1, Input::ReceiverOpened { job: JOB, result: Ok(()) });
        let end = JobEnd { packs: 0, entries: 0, objects: 0 };
        assert!(
            inject(&mut engine, 0, FrameKind::JobEnd, JOB, 1, &end).contains(&Output::Finish { job: JOB })
        );
        if sends_report {
            let part = AttachmentPart { kind: AttachmentKind::Report, total: 0, offset: 0, bytes: b"" };
            let mut payload = [0; 64];
            let length = AttachmentMessage::Part(part).encode(&mut payload).unwrap();
            engine.handle(1, Input::SendAttachment { job: JOB, payload: &payload[..length] });
        }
        let unknown = JobAbort { code: ErrorCode::Timeout, text: b"" };
        let actions = inject(&mut engine, 0, FrameKind::JobAbort, JOB, 1, &unknown);
        let is_ended = actions.iter().any(|output| matches!(output, Output::Ended { .. }));
        assert_eq!(is_ended, sends_report, "{actions:?}");
    }
}

/// A single tree gets enough packs for a long path, but many trees do not each use that much memory.
#[test]
fn jobs_share_the_pack_limit_and_each_has_a_reserve() {
    let mut engine = Engine::new(Config { packs_max: 10, ..config(4, 0, 1) });
    up(&mut engine, 0, 7);
    let mut fill_all = |id: u64| {
        let (job, destination, options) = (JobKey { id, ..JOB }, &b"there"[..], TreeOptions::NONE);
        engine.handle(1, Input::Send { job, attempt: 1, destination, filters: b"", streams: 1, options });
        engine.handle(1, Input::ScannerOpened { job, result: Ok(()) });
        let mut requested =
            inject(&mut engine, 0, FrameKind::JobAccept, job, 1, &JobAccept { is_query: false });
        let mut filled = 0;
        while requested.contains(&Output::Fill { job }) {
            let (pack, objects) = (PackId(100 * id + filled), Vec::new());
            engine.handle(
                1,
                Input::Filled { job, pack, entries: 1, bytes: 1, objects, failures: 0, end: false },
            );
            (requested, filled) = (outputs(&mut engine), filled + 1);
        }
        filled
    };
    assert_eq!([1, 2, 3].map(&mut fill_all), [10, 4, 4]);
}
