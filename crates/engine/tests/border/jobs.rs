//! What becomes of a job: its attempts, words that come late, orders that are refused, outages.
use dwcp_abi::codec::Encoded;
use dwcp_abi::link::Outcome;
use dwcp_abi::wire::{
    ChunkRanges, Code, FetchRequest, FrameKind, Held, JobAbort, JobAccept, JobOpen, ObjectOpened, TreeOptions,
};
use dwcp_engine::{
    Config, Engine, Files, Input, JobKey, LaneEnd, LaneId, Leftovers, Offers, Output, PackId, PeerId,
};

use crate::driver::{
    JOB, PEER, SECOND, THEIR_JOB, ack, config, down, engine_of, frames, heard, outputs, receiving,
    receiving_as, say, sending, sending_as, up,
};

#[test]
fn a_late_word_of_a_former_attempt_is_not_taken_for_this_one() {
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
    let opened = say(&mut engine, 0, (FrameKind::JobOpen, THEIR_JOB, 2), &open);
    assert!(
        opened.contains(&Output::CloseReceiver { job: THEIR_JOB, leftovers: Leftovers::Keep }),
        "{opened:?}"
    );
    let abort = JobAbort { code: Code::Cancelled, text: b"late" };
    say(&mut engine, 0, (FrameKind::JobAbort, THEIR_JOB, 1), &abort);
    assert_eq!(engine.jobs(), 1);
    say(&mut engine, 0, (FrameKind::JobAbort, THEIR_JOB, 2), &abort);
    assert_eq!(engine.jobs(), 0);
}

#[test]
fn a_job_that_nobody_knows_is_answered() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    heard(&mut engine, 0);
    say(&mut engine, 0, (FrameKind::JobAccept, THEIR_JOB, 4), &JobAccept { question: true });
    assert_eq!(heard(&mut engine, 0), [(FrameKind::JobAbort, 4)]);
}

/// An option of a later version, as it is: nothing that was asked for is left out in silence.
#[test]
fn a_job_that_asks_for_something_unknown_is_refused() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    heard(&mut engine, 0);
    for kind in [FrameKind::JobOpen, FrameKind::Fetch] {
        // An attempt, and all options that there may ever be.
        say(&mut engine, 0, (kind, THEIR_JOB, 1), &(u64::MAX << 32 | 1));
        let told = frames(&mut engine, 0);
        let [(_, payload)] = &told[..] else { panic!("{told:?}") };
        let abort = JobAbort::decode(payload).unwrap();
        assert_eq!((abort.code, engine.jobs()), (Code::Protocol, 0));
    }
}

#[test]
fn a_job_that_is_refused_is_over_at_once_and_does_not_begin_after_all() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    heard(&mut engine, 0);
    let (options, destination, filters) = (TreeOptions::NONE, &b"here"[..], &b""[..]);
    for packs in [1, 0] {
        let open = JobOpen { attempt: 1, options, baselines: false, packs, destination, filters };
        let told = say(&mut engine, 0, (FrameKind::JobOpen, THEIR_JOB, 1), &open);
        let closed = Output::CloseReceiver { job: THEIR_JOB, leftovers: Leftovers::Keep };
        assert_eq!(told.contains(&closed), packs > 0, "{told:?}");
        assert_eq!(heard(&mut engine, 0), [(FrameKind::JobAbort, 1)]);
    }
}

#[test]
fn a_fetch_that_its_own_node_has_no_room_for_may_be_tried_again() {
    let (options, sources, filters) = (TreeOptions::NONE, &b"there"[..], &b""[..]);
    for (code, outcome, leftovers) in [
        (Code::Busy, Outcome::Interrupted, Leftovers::Keep),
        (Code::Timeout, Outcome::Interrupted, Leftovers::Keep),
        (Code::Draining, Outcome::Postponed, Leftovers::Keep),
        (Code::NoSpace, Outcome::NoSpace, Leftovers::Keep),
        (Code::Io, Outcome::Failed, Leftovers::Remove),
    ] {
        let mut engine = engine_of(0, 1);
        up(&mut engine, 0, 7);
        engine.handle(1, Input::Fetch { job: JOB, attempt: 1, sources, filters, streams: 1, options });
        let open = JobOpen { attempt: 1, options, baselines: false, packs: 0, destination: b"", filters };
        say(&mut engine, 0, (FrameKind::JobOpen, JOB, 1), &open);
        engine.handle(1, Input::ReceiverOpened { job: JOB, result: Err((code, "why")) });
        let told = outputs(&mut engine);
        assert!(told.contains(&Output::CloseReceiver { job: JOB, leftovers }), "{code:?}: {told:?}");
        let ended = told.iter().find_map(|output| match output {
            Output::Ended { outcome, .. } => Some(*outcome),
            _ => None,
        });
        assert_eq!(ended, Some(outcome), "{code:?}");
    }
}

#[test]
fn what_has_arrived_stays_where_there_is_no_room_for_the_rest() {
    for is_whole in [true, false] {
        let mut engine = engine_of(0, 1);
        let task = receiving(&mut engine);
        let text = "no room";
        if is_whole {
            let result = Err((Code::NoSpace, text));
            engine.handle(1, Input::Committed { job: THEIR_JOB, object: 1, result });
        } else {
            engine.handle(1, Input::Written { task, result: Err(Code::NoSpace), text });
        }
        let told = outputs(&mut engine);
        let closed = Output::CloseReceiver { job: THEIR_JOB, leftovers: Leftovers::Keep };
        assert!(told.contains(&closed), "{is_whole}: {told:?}");
    }
}

/// Of eight places peers get seven, and one of them six. What they order beyond waits with them.
#[test]
fn peers_leave_this_node_and_each_other_a_place_and_wait_for_theirs() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    heard(&mut engine, 0);
    let (options, destination, filters) = (TreeOptions::NONE, &b"here"[..], &b""[..]);
    let open = JobOpen { attempt: 1, options, baselines: false, packs: 0, destination, filters };
    let fetch = FetchRequest { attempt: 1, options, sources: b"/srv", filters };
    for id in 10..17 {
        say(&mut engine, 0, (FrameKind::JobOpen, JobKey { id, ..THEIR_JOB }, 1), &open);
    }
    say(&mut engine, 0, (FrameKind::Fetch, JobKey { id: 17, ..THEIR_JOB }, 1), &fetch);
    let told = frames(&mut engine, 0);
    let refused: Vec<_> = told
        .iter()
        .filter(|(header, _)| header.kind == FrameKind::JobAbort)
        .map(|(header, payload)| (header.job, JobAbort::decode(payload).unwrap().code))
        .collect();
    assert_eq!(refused, [(16, Code::Draining), (17, Code::Draining)], "a code that lets them wait");
    let (lane, peer, end) = (LaneId(1), PeerId(4), LaneEnd::Dialled);
    engine.handle(1, Input::LaneUp { lane, peer, instance: 7, end });
    for id in 10..12 {
        say(&mut engine, 1, (FrameKind::JobOpen, JobKey { id, ..THEIR_JOB }, 1), &open);
    }
    engine.handle(1, Input::Send { job: JOB, attempt: 1, destination, filters, streams: 1, options });
    assert_eq!((engine.jobs(), engine.jobs_of_peers()), (8, 7));
}

/// Two nodes that order more of each other than both have places for would refuse each other for ever.
#[test]
fn this_node_leaves_its_peers_a_place() {
    let mut engine = engine_of(0, 1);
    let (options, destination, filters) = (TreeOptions::NONE, &b"there"[..], &b""[..]);
    for id in 10..18 {
        let job = JobKey { peer: PeerId(id), id: id.into(), ..JOB };
        let (lane, end) = (LaneId(id.into()), LaneEnd::Dialled);
        engine.handle(1, Input::LaneUp { lane, peer: job.peer, instance: 7, end });
        engine.handle(1, Input::Send { job, attempt: 1, destination, filters, streams: 1, options });
    }
    let told = outputs(&mut engine);
    let ended = told.iter().filter_map(|output| match output {
        Output::Ended { job, outcome, .. } => Some((job.id, *outcome)),
        _ => None,
    });
    assert_eq!(ended.collect::<Vec<_>>(), [(17, Outcome::Interrupted)]);
    up(&mut engine, 0, 7);
    let open = JobOpen { attempt: 1, options, baselines: false, packs: 0, destination, filters };
    say(&mut engine, 0, (FrameKind::JobOpen, THEIR_JOB, 1), &open);
    assert_eq!((engine.jobs(), engine.jobs_of_peers()), (8, 1));
}

#[test]
fn a_peer_cannot_order_in_our_name() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    let fetch = FetchRequest { attempt: 1, options: TreeOptions::NONE, sources: b"/etc", filters: b"" };
    let ordered = say(&mut engine, 0, (FrameKind::Fetch, JOB, 1), &fetch);
    assert_eq!((ordered, engine.jobs()), (Vec::new(), 0));
}

#[test]
fn a_stream_outlives_an_outage_that_interrupts_a_file() {
    let opened = ObjectOpened { object: 1, held: false, chunks: ChunkRanges::NONE, baseline: Held::NOTHING };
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
fn a_stream_is_given_up_soon_only_where_the_peer_closed_the_last_lane() {
    use Leftovers::{Keep, Remove};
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
                Output::CloseReceiver { leftovers, .. } => Some((minute, leftovers)),
                _ => None,
            })
        };
        assert_eq!((1..100).find_map(end), Some((minutes, leftovers)), "{left:?}");
    }
}

/// What a program had brought it is gone with the process: nobody can send the rest.
#[test]
fn a_sender_that_was_started_anew_comes_back_for_files_and_not_for_streams() {
    for (options, leftovers) in
        [(TreeOptions::NONE, Leftovers::Keep), (TreeOptions::STREAM, Leftovers::Remove)]
    {
        let mut engine = engine_of(0, 1);
        receiving_as(&mut engine, options);
        let told = up(&mut engine, 1, 8);
        assert!(told.contains(&Output::CloseReceiver { job: THEIR_JOB, leftovers }), "{told:?}");
    }
}

fn is_cancelled(told: &[Output]) -> bool {
    told.iter().any(|output| matches!(output, Output::Ended { outcome: Outcome::Cancelled, .. }))
}

/// It may keep parts of the former attempt, and would not know what to drop.
#[test]
fn a_receiver_hears_of_a_later_attempt_before_it_hears_that_it_is_cancelled() {
    let (options, destination, filters) = (TreeOptions::NONE, &b"there"[..], &b""[..]);
    for is_reached in [true, false] {
        let mut engine = engine_of(0, 1);
        engine.handle(1, Input::Send { job: JOB, attempt: 2, destination, filters, streams: 1, options });
        engine.handle(1, Input::Cancel { job: JOB });
        engine.handle(1, Input::ScannerOpened { job: JOB, result: Err((Code::NotFound, "it is gone")) });
        assert!(!is_cancelled(&outputs(&mut engine)));
        if !is_reached {
            engine.handle(1, Input::DialFailed { peer: PEER, text: "refused" });
            assert!(is_cancelled(&outputs(&mut engine)), "nobody is there to hear it");
            continue;
        }
        up(&mut engine, 0, 7);
        assert!(heard(&mut engine, 0).contains(&(FrameKind::JobOpen, 2)));
        let told = say(&mut engine, 0, (FrameKind::JobAccept, JOB, 2), &JobAccept { question: false });
        assert!(is_cancelled(&told) && !told.contains(&Output::Fill { job: JOB }), "{told:?}");
        assert_eq!(heard(&mut engine, 0), [(FrameKind::JobAbort, 2)]);
    }
}

/// Its receiver may be another process by now, which does not know what the former one has kept.
#[test]
fn a_job_that_is_cancelled_without_a_lane_to_its_receiver_is_only_interrupted() {
    let opened = ObjectOpened { object: 1, held: false, chunks: ChunkRanges::NONE, baseline: Held::NOTHING };
    for is_cut_off in [true, false] {
        let mut engine = engine_of(0, 1);
        sending_as(&mut engine, 2, &opened, TreeOptions::NONE);
        if is_cut_off {
            down(&mut engine, 0);
        }
        engine.handle(1, Input::Cancel { job: JOB });
        let told = outputs(&mut engine);
        let ended = |output: &Output| matches!(output, Output::Ended { outcome: Outcome::Interrupted, .. });
        assert_eq!((told.iter().any(ended), is_cancelled(&told)), (is_cut_off, !is_cut_off), "{told:?}");
    }
}

/// Sends the packs that wait; their sequences.
fn send_packs(engine: &mut Engine) -> Vec<u64> {
    let (mut todo, mut sequences) = (outputs(engine), Vec::new());
    while let Some(output) = todo.pop() {
        match output {
            Output::SendPack { lane, sequence, .. } => {
                sequences.push(sequence);
                engine.handle(1, Input::Sent { lane, bytes: 100 });
            }
            Output::SendOutbox { lane } => drop(heard(engine, lane.0)),
            _ => continue,
        }
        todo.extend(outputs(engine));
    }
    sequences
}

#[test]
fn files_that_the_receiver_has_count_as_there_already() {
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

/// Files of 20 MiB are in each pack, or their differences.
#[test]
fn a_pack_costs_a_slow_path_what_it_weighs() {
    for (pack_bytes, expected) in [(0, 1), (1000, 2)] {
        let mut engine = engine_of(0, 1);
        for lane in [0, 1] {
            up(&mut engine, lane, 7);
            heard(&mut engine, lane);
        }
        engine.handle(1, Input::PathRate { peer: PEER, bytes_per_s: Some(1_000_000), round_trip: 0 });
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

/// Packs that lanes begin to send. Small frames go through at once.
fn begin_packs(engine: &mut Engine) -> usize {
    let (mut todo, mut packs) = (outputs(engine), 0);
    while let Some(output) = todo.pop() {
        match output {
            Output::SendPack { .. } => packs += 1,
            Output::SendOutbox { lane } => {
                heard(engine, lane.0);
                todo.extend(outputs(engine));
            }
            _ => {}
        }
    }
    packs
}

#[test]
fn a_directory_is_one_entry_though_it_is_closed_by_another() {
    let mut engine = engine_of(0, 1);
    up(&mut engine, 0, 7);
    heard(&mut engine, 0);
    let (options, destination, filters) = (TreeOptions::NONE, &b"there"[..], &b""[..]);
    engine.handle(1, Input::Send { job: JOB, attempt: 1, destination, filters, streams: 1, options });
    engine.handle(1, Input::ScannerOpened { job: JOB, result: Ok(()) });
    outputs(&mut engine);
    heard(&mut engine, 0);
    say(&mut engine, 0, (FrameKind::JobAccept, JOB, 1), &JobAccept { question: false });
    let (pack, entries, bytes, failures, end) = (PackId(1), 3, 0, 0, true);
    let objects = Vec::new();
    engine.handle(1, Input::Filled { job: JOB, pack, entries, bytes, objects, failures, end });
    let mut sequences = send_packs(&mut engine);
    engine.handle(1, Input::FinalsFilled { job: JOB, pack: PackId(2), entries: 2, end: true });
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
fn a_fetch_that_is_cancelled_drops_what_it_has_left_without_its_peer() {
    let mut engine = engine_of(0, 1);
    let (options, sources, filters) = (TreeOptions::NONE, &b"there"[..], &b""[..]);
    engine.handle(1, Input::Fetch { job: JOB, attempt: 2, sources, filters, streams: 1, options });
    engine.handle(1, Input::Cancel { job: JOB });
    let told = outputs(&mut engine);
    let opened = told.iter().position(|output| matches!(output, Output::OpenReceiver { .. }));
    let closed = Output::CloseReceiver { job: JOB, leftovers: Leftovers::Remove };
    let closed = told.iter().position(|output| *output == closed);
    assert!(opened.is_some() && opened < closed && is_cancelled(&told), "{told:?}");
}

/// One tree has enough of them for a long path, and many trees do not take as much memory each.
#[test]
fn jobs_share_the_packs_of_a_worker_and_each_has_a_few() {
    let mut engine = Engine::new(Config { packs_max: 10, ..config(4, (0, 1)) });
    up(&mut engine, 0, 7);
    let mut fill_all = |id: u64| {
        let (job, destination, options) = (JobKey { id, ..JOB }, &b"there"[..], TreeOptions::NONE);
        engine.handle(1, Input::Send { job, attempt: 1, destination, filters: b"", streams: 1, options });
        engine.handle(1, Input::ScannerOpened { job, result: Ok(()) });
        let mut asked = say(&mut engine, 0, (FrameKind::JobAccept, job, 1), &JobAccept { question: false });
        let mut filled = 0;
        while asked.contains(&Output::Fill { job }) {
            let (pack, objects) = (PackId(100 * id + filled), Vec::new());
            engine.handle(
                1,
                Input::Filled { job, pack, entries: 1, bytes: 1, objects, failures: 0, end: false },
            );
            (asked, filled) = (outputs(&mut engine), filled + 1);
        }
        filled
    };
    assert_eq!([1, 2, 3].map(&mut fill_all), [10, 4, 4]);
}
