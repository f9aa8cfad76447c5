//! Tests `send`, `fetch` and `transfers follow` against a daemon that reports, fails and restarts.
use std::io::{BufRead, BufReader};
use std::sync::atomic::{AtomicUsize, Ordering};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::{Daemon, Ran, Request, answer, answer_events, end_events, event, fixture, half_event};

const EVENTS: &str = "GET /api/v1/dwcp/transfers/7/events";
const CREATE: &str = "POST /api/v1/dwcp/transfers";

fn running() -> String {
    fixture("transfer.json").trim().to_owned()
}

fn ended(state: &str) -> String {
    let text = running()
        .replace("\"running\"", &format!("\"{state}\""))
        .replace("\"eta_seconds\":12", "\"eta_seconds\":null");
    text.replace("\"error\":null", "\"error\":\"disk full: free some and run it again\"")
}

/// A daemon that accepts one transfer and reports it as running, then as `state`.
fn taking(state: &'static str) -> Daemon {
    Daemon::start(move |request: &Request, stream| match request.line.as_str() {
        CREATE => answer(stream, "201 Created", &running()),
        EVENTS => {
            answer_events(stream);
            event(stream, "progress", &running());
            event(stream, "later-version", "{}");
            event(stream, "finished", &ended(state));
        }
        other => panic!("unexpected request: {other}"),
    })
}

#[test]
fn the_end_decides_the_exit_code() {
    for (state, code) in [("done", 0), ("partial", 6), ("failed", 1), ("cancelled", 1)] {
        let ran = taking(state).run(&["send", "/srv/a", "berlin:data/in"]);
        assert_eq!(ran.code, code, "{}", ran.stderr);
        if matches!(state, "done" | "partial") {
            assert!(ran.stdout.starts_with("sent to berlin:data/in: 1.2 GiB in 3 entries"), "{}", ran.stdout);
        } else {
            assert_eq!(ran.stdout, "");
            assert!(ran.stderr.contains(&format!("transfer 7 {state}: disk full")), "{}", ran.stderr);
        }
    }
}

#[test]
fn the_request_carries_what_was_asked() {
    let daemon = taking("done");
    let ran = daemon.run(&[
        "fetch",
        "berlin:a:b",
        "berlin:/c",
        "/in",
        "--streams",
        "4",
        "--skip-unchanged",
        "-q",
        "--include",
        "*.rs",
        "--exclude",
        "*",
        "--delete",
        "-ncaHXAx",
    ]);
    assert_eq!((ran.code, ran.stderr.as_str()), (0, ""));
    let request = daemon.requests.try_iter().find(|request| request.line == CREATE).unwrap();
    let body: serde_json::Value = serde_json::from_str(&request.body).unwrap();
    let expected = serde_json::json!({
        "direction": "fetch", "peer": "berlin", "sources": ["a:b", "/c"], "destination": "/in",
        "options": {
            "streams": 4, "skip_unchanged": true, "checksum": true, "delete": true, "dry_run": true,
            "hard_links": true, "xattrs": true, "acls": true, "owner": true, "group": true, "devices": true,
            "specials": true, "one_file_system": true,
            "filters": [{"include": "*.rs"}, {"exclude": "*"}],
        },
    });
    assert_eq!(body, expected);
}

#[test]
fn the_idempotency_key_is_sent() {
    let daemon = taking("done");
    let ran = daemon.run(&["send", "/srv/a", "berlin:data/in", "--idempotency-key", "nightly-7"]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    let request = daemon.requests.try_iter().find(|request| request.line == CREATE).unwrap();
    assert!(request.head.contains("\r\nidempotency-key: nightly-7\r\n"), "{}", request.head);
    // A stream cannot be replayed.
    assert_eq!(daemon.run(&["send", "-", "berlin:x", "--idempotency-key", "nightly-7"]).code, 2);
}

#[test]
fn progress_off_a_terminal_is_lines_on_stderr() {
    let ran = taking("done").run(&["send", "/srv/a", "berlin:data/in"]);
    let expected = "transfer 7 done: 44 %, 1.2 GiB of 2.7 GiB, 3 of 10 entries";
    assert!(ran.stderr.lines().any(|line| line == expected), "{}", ran.stderr);
    let with_bar = taking("done").run(&["send", "/srv/a", "berlin:data/in", "--progress=bar"]);
    assert_eq!(ran.stdout, with_bar.stdout);
}

#[test]
fn json_is_the_final_transfer_alone() {
    let ran = taking("done").run(&["send", "/srv/a", "berlin:data/in", "--json"]);
    let document: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!((&document["state"], ran.stderr.as_str()), (&"done".into(), ""));
}

#[test]
fn with_json_an_unsuccessful_transfer_is_one_error() {
    for (state, code, message) in [
        ("failed", 1, "transfer 7 failed: disk full: free some and run it again"),
        ("partial", 6, "transfer 7 is partial: 0 entries failed"),
    ] {
        let ran = taking(state).run(&["send", "/srv/a", "berlin:data/in", "--json"]);
        assert_eq!(ran.code, code, "{}", ran.stderr);
        let document: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
        assert_eq!(document["state"], state);
        let error: serde_json::Value = serde_json::from_str(&ran.stderr).unwrap();
        assert_eq!((&error["schema"], &error["code"]), (&"dwcp.error/1".into(), &code.into()));
        assert_eq!(error["message"], message);
        assert!(error["hint"].as_str().unwrap().contains("dwcp transfers show 7"), "{error}");
    }
}

#[test]
fn json_progress_is_a_line_for_each_report() {
    let ran = taking("partial").run(&["send", "/srv/a", "berlin:data/in", "--progress=json", "--json"]);
    assert_eq!(ran.code, 6);
    let states: Vec<String> = ran
        .stdout
        .lines()
        .map(|line| {
            serde_json::from_str::<serde_json::Value>(line).unwrap()["state"].as_str().unwrap().to_owned()
        })
        .collect();
    assert_eq!(states, ["running", "partial"]);
}

#[test]
fn detached_prints_the_id_and_leaves() {
    let daemon = taking("done");
    let ran = daemon.run(&["send", "/srv/a", "berlin:data/in", "--detach"]);
    assert_eq!((ran.code, ran.stdout.as_str()), (0, "7\n"));
    assert!(ran.stderr.contains("dwcp transfers follow 7"));
    assert!(daemon.requests.try_iter().all(|request| request.line == CREATE));
}

/// Scripts treat stderr as errors.
#[test]
fn with_json_notes_are_suppressed() {
    let daemon = taking("done");
    let detached = ["send", "/srv/a", "berlin:data/in", "--detach", "--json"];
    let ran = daemon.run(&detached);
    assert!(ran.code == 0 && ran.stdout.contains("\"running\""), "{ran:?}");
    assert_eq!(ran.stderr, "");
    assert!(daemon.run(&[&detached[..], &["-v"]].concat()).stderr.contains("dwcp transfers follow 7"));
}

#[test]
fn a_daemon_that_comes_back_is_found_again() {
    let asked = AtomicUsize::new(0);
    let daemon = Daemon::start(move |_: &Request, stream| match asked.fetch_add(1, Ordering::SeqCst) {
        // The daemon fails in four ways in turn: it dies during a report, hangs up, is still starting, and closes the
        // stream cleanly.
        0 => {
            answer_events(stream);
            event(stream, "progress", &running());
            half_event(stream);
        }
        1 => {}
        2 => answer(stream, "503 Service Unavailable", "{\"status\":503,\"title\":\"starting\"}"),
        3 => {
            answer_events(stream);
            end_events(stream);
        }
        _ => {
            answer_events(stream);
            event(stream, "finished", &ended("done"));
        }
    });
    let ran = daemon.run(&["transfers", "follow", "7", "--timeout", "60s"]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert_eq!(ran.stderr.matches("the connection to the daemon was lost").count(), 1, "{}", ran.stderr);
    assert_eq!(daemon.requests.try_iter().count(), 5);
}

#[test]
fn a_daemon_that_stays_away_is_3_and_the_transfer_goes_on() {
    let asked = AtomicUsize::new(0);
    let daemon = Daemon::start(move |request: &Request, stream| match request.line.as_str() {
        CREATE => answer(stream, "201 Created", &running()),
        _ if asked.fetch_add(1, Ordering::SeqCst) == 0 => {
            answer_events(stream);
            event(stream, "progress", &running());
        }
        _ => {}
    });
    // The first responses must also arrive within this timeout.
    let ran = daemon.run(&["send", "/srv/a", "berlin:data/in", "--timeout", "700ms"]);
    assert_eq!((ran.code, ran.stdout.as_str()), (3, ""), "{}", ran.stderr);
    assert!(ran.stderr.contains("did not come back within 0.7 s"), "{}", ran.stderr);
    assert!(ran.stderr.contains("transfer 7 is stored and resumes"), "{}", ran.stderr);
}

#[test]
fn a_transfer_is_created_once_and_polled_to_its_end_at_a_busy_daemon() {
    let asked = AtomicUsize::new(0);
    let daemon = Daemon::start(move |_: &Request, stream| {
        let mut refuse = |status: u16, kind: &str| {
            let problem = format!(r#"{{"type":"urn:dwcp:problem:{kind}","status":{status}}}"#);
            answer(stream, &format!("{status} No"), &problem);
        };
        match asked.fetch_add(1, Ordering::SeqCst) {
            // The daemon closes the connection, as it does at its limit.
            0 | 4 => {}
            1 | 7 => refuse(429, "rate-limited"),
            2 => refuse(409, "conflict"),
            3 => answer(stream, "201 Created", &running()),
            5 => refuse(503, "refused"),
            6 => answer(stream, "200 OK", &running()),
            _ => answer(stream, "200 OK", &ended("done")),
        }
    });
    let ran = daemon.run(&["send", "/srv/a", "berlin:data/in"]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    let requests = Vec::from_iter(daemon.requests.try_iter());
    let lines = Vec::from_iter(requests.iter().map(|request| request.line.as_str()));
    assert_eq!(lines, [&[CREATE; 4][..], &[EVENTS; 2], &["GET /api/v1/dwcp/transfers/7"; 3]].concat());
    let key = requests[0].head.lines().find(|line| line.starts_with("idempotency-key: ")).unwrap();
    assert!(requests[..4].iter().all(|request| request.head.contains(key)));
}

#[test]
fn a_command_that_cannot_follow_says_that_the_transfer_continues() {
    let daemon = Daemon::start(move |request: &Request, stream| match request.line.as_str() {
        CREATE => answer(stream, "201 Created", &running()),
        _ => answer(stream, "401 Unauthorized", r#"{"status":401,"detail":"the token has expired"}"#),
    });
    let ran = daemon.run(&["send", "/srv/a", "berlin:data/in"]);
    assert!(ran.code == 7 && ran.stderr.contains("transfer 7 continues"), "{ran:?}");
}

#[test]
fn events_are_followed_through_a_daemon_that_comes_back() {
    let asked = AtomicUsize::new(0);
    let daemon = Daemon::start(move |_: &Request, stream| {
        let list = |number: u64| {
            let event = format!(
                r#"{{"number":{number},"timestamp":"2026-01-02T03:04:05.000Z","level":"info","component":"jobs","message":"event {number}","fields":{{}}}}"#
            );
            format!(r#"{{"schema":"dwcp.events/1","events":[{event}]}}"#)
        };
        match asked.fetch_add(1, Ordering::SeqCst) {
            0 => answer(stream, "200 OK", &list(5)),
            2 => answer(stream, "503 Service Unavailable", "{\"status\":503,\"title\":\"starting\"}"),
            3 => answer(stream, "200 OK", &list(900)),
            // The daemon hangs up once while the transfer is followed, and again after the last event.
            _ => {}
        }
    });
    let mut child = daemon.command(&["events", "--follow"]).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let heard: Vec<String> = lines.take(2).collect();
    child.kill().unwrap();
    let ran = Ran::from(child.wait_with_output().unwrap());
    assert!(heard.len() == 2 && heard[1].ends_with("event 900"), "{heard:?} {}", ran.stderr);
    let again = daemon.requests.try_iter().nth(3).unwrap().line;
    assert!(again.contains("after=5&"), "{again}");
}

/// Starts the command, waits for its first report on stdout, interrupts it.
fn interrupted(daemon: &Daemon, arguments: &[&str], signals: &[Signal]) -> Ran {
    let mut child = daemon.command(arguments).spawn().unwrap();
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    stdout.read_line(&mut line).unwrap();
    assert!(line.contains("\"running\""), "{line}");
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap());
    signals.iter().for_each(|&signal| kill(pid, signal).unwrap());
    let mut rest = String::new();
    std::io::Read::read_to_string(&mut stdout, &mut rest).unwrap();
    let mut ran = Ran::from(child.wait_with_output().unwrap());
    ran.stdout = rest;
    ran
}

#[test]
fn ctrl_c_leaves_the_transfer_to_the_daemon() {
    let (release, held) = std::sync::mpsc::channel::<()>();
    let held = std::sync::Mutex::new(held);
    let daemon = Daemon::start(move |request: &Request, stream| {
        assert_eq!(request.line, EVENTS);
        answer_events(stream);
        event(stream, "progress", &running());
        // Holds the stream open until the test is over.
        assert!(held.lock().unwrap().recv().is_err());
    });
    let ran = interrupted(&daemon, &["transfers", "follow", "7", "--progress=json"], &[Signal::SIGINT]);
    assert_eq!(ran.code, 130, "{}", ran.stderr);
    assert!(ran.stderr.contains("transfer 7 continues in the daemon"));
    assert!(ran.stderr.contains("dwcp transfers follow 7"));
    assert!(ran.stderr.contains("dwcp transfers cancel 7"));
    drop(release);
}

/// Service managers and CI send SIGTERM; timeout(1) does so twice, to the command and to its group.
#[test]
fn an_interrupt_cancels_if_requested() {
    let (cancelled, wait_for_cancel) = std::sync::mpsc::channel::<()>();
    let (cancelled, wait_for_cancel) =
        (std::sync::Mutex::new(cancelled), std::sync::Mutex::new(wait_for_cancel));
    let daemon = Daemon::start(move |request: &Request, stream| {
        if request.line == "DELETE /api/v1/dwcp/transfers/7" {
            answer(stream, "202 Accepted", &running());
            cancelled.lock().unwrap().send(()).unwrap();
            return;
        }
        answer_events(stream);
        event(stream, "progress", &running());
        wait_for_cancel.lock().unwrap().recv().unwrap();
        event(stream, "finished", &ended("cancelled"));
    });
    let arguments = ["transfers", "follow", "7", "--progress=json", "--cancel-on-interrupt"];
    for (signals, code) in [(&[Signal::SIGINT][..], 130), (&[Signal::SIGTERM; 2], 143)] {
        let ran = interrupted(&daemon, &arguments, signals);
        assert_eq!(ran.code, code, "{}", ran.stderr);
        assert!(ran.stdout.contains("\"cancelled\""), "{}", ran.stdout);
    }
}

#[test]
fn a_transfer_that_ends_before_it_is_cancelled_has_its_own_end() {
    let (refused, wait_for_cancel) = std::sync::mpsc::channel::<()>();
    let (refused, wait_for_cancel) = (std::sync::Mutex::new(refused), std::sync::Mutex::new(wait_for_cancel));
    let daemon = Daemon::start(move |request: &Request, stream| {
        if request.line == "DELETE /api/v1/dwcp/transfers/7" {
            let problem = r#"{"type":"urn:dwcp:problem:finished","title":"Finished","status":409}"#;
            answer(stream, "409 Conflict", problem);
            refused.lock().unwrap().send(()).unwrap();
            return;
        }
        answer_events(stream);
        event(stream, "progress", &running());
        wait_for_cancel.lock().unwrap().recv().unwrap();
        event(stream, "finished", &ended("done"));
    });
    let arguments = ["transfers", "follow", "7", "--progress=json", "--cancel-on-interrupt"];
    let ran = interrupted(&daemon, &arguments, &[Signal::SIGINT]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert!(ran.stdout.contains("\"done\""), "{}", ran.stdout);
}

#[test]
fn verbose_states_the_unit_of_the_limit() {
    let sent = taking("done").run(&["send", "-v", "--bwlimit=10MiB", "/srv/a", "berlin:data/in"]);
    let directory = tempfile::tempdir().unwrap();
    let mut sync = crate::support::dwcp(&["sync", "-av", "--bwlimit=10M", "missing", "copy"]);
    let synced = Ran::of(sync.current_dir(directory.path()));
    for ran in [sent, synced] {
        assert!(ran.stderr.contains("dwcp: limit: 83.9 Mbit/s (10 MiB/s)\n"), "{ran:?}");
    }
}
