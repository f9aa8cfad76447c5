//! `dwcp releases`, the options of a release, and the ways in which a command stops waiting for an order.
use std::io::{BufRead as _, BufReader, Read as _};
use std::time::Duration;

use dwcp_api::Timestamp;
use serde_json::{Value, json};

use crate::support::{Daemon, Ran, answer, answer_events, assert_golden, event, fixture};

const CREATE: &str = "releases create paris:builds/v42 --to all --into data/live";

fn run(node: &Daemon, line: &str) -> Ran {
    Ran::of(node.command(&line.split(' ').collect::<Vec<_>>()).env("TZ", "UTC"))
}

fn document(name: &str) -> Value {
    serde_json::from_str(&fixture(name)).unwrap()
}

/// Order 17, with the receivers `site0`, `site1` and so on in these states.
fn order(state: &str, receivers: &str) -> Value {
    let mut order = document("fleet.json")["orders"][0].take();
    let part = |(number, state)| {
        let mut part = order["receivers"][0].clone();
        part["name"] = json!(format!("site{number}"));
        part["state"] = json!(state);
        part
    };
    order["receivers"] = receivers.split(' ').enumerate().map(part).collect();
    order["state"] = json!(state);
    order["notice"].take();
    order["release"] = document("releases.json")["destinations"][0]["desired"].take();
    order
}

/// Answers each submission with the order, and reports it with a running time until the command exits.
fn serving(order: Value) -> Daemon {
    Daemon::start(move |request, stream| {
        if request.line.starts_with("POST") {
            return answer(stream, "201 Created", &order.to_string());
        }
        answer_events(stream);
        stream.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        let mut order = order.clone();
        let has_notice = order["notice"].is_string();
        for seconds in 5..300 {
            let reason = json!(format!("no heartbeat for {seconds} s"));
            // Control's notice quotes the error of the receiver for which the order waits.
            let receivers = order["receivers"].as_array_mut().unwrap();
            for absent in receivers.iter_mut().filter(|part| part["state"] == "unreachable") {
                absent["error"] = reason.clone();
            }
            if !has_notice {
                order["notice"] = reason;
            }
            event(stream, "progress", &order.to_string());
            if matches!(stream.read(&mut [0]), Ok(0)) {
                return;
            }
        }
    })
}

#[test]
fn the_list_explains_each_site_that_differs() {
    let node = Daemon::start(|_, stream| answer(stream, "200 OK", &fixture("releases.json")));
    assert_golden("releases.txt", &run(&node, "releases data/live/ --all").stdout);
    let short = run(&node, "releases");
    assert!(
        short.code == 0 && !short.stdout.contains("oslo") && !short.stdout.contains("earlier"),
        "{short:?}"
    );
    let checked = run(&node, "releases --check --json");
    assert_eq!(checked.code, 6);
    assert_eq!(serde_json::from_str::<Value>(&checked.stdout).unwrap(), document("releases.json"));
    assert_eq!(run(&node, "releases data/lvie --check").code, 1);
}

#[test]
fn list_is_a_subcommand_unless_a_destination_has_that_name() {
    let node = Daemon::start(|_, stream| answer(stream, "200 OK", &fixture("releases.json")));
    for (line, bare) in [("list", ""), ("--all list", " --all"), ("list data/live", " data/live")] {
        let ran = run(&node, &format!("releases {line}"));
        assert_eq!((ran.code, ran.stdout), (0, run(&node, &format!("releases{bare}")).stdout), "{line}");
    }
    let mut list = document("releases.json");
    let mut named = list["destinations"][0].clone();
    named["path"] = json!("list");
    list["destinations"].as_array_mut().unwrap().push(named);
    let node = Daemon::start(move |_, stream| answer(stream, "200 OK", &list.to_string()));
    let text = run(&node, "releases list").stdout;
    assert!(text.starts_with("list for tier=edge") && !text.contains("data/live for"), "{text}");
}

#[test]
fn a_failed_release_is_listed_and_fails_the_check_only_without_a_stable_one() {
    let node = Daemon::start(|_, stream| answer(stream, "200 OK", &fixture("releases-failed.json")));
    let ran = run(&node, "releases data/live --check");
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_golden("releases-failed.txt", &ran.stdout);
    let mut list = document("releases-failed.json");
    // After the next release, only the history has the cause.
    for (field, code) in [("stable", 6), ("failed", 0)] {
        list["destinations"][0][field].take();
        let body = list.to_string();
        let node = Daemon::start(move |_, stream| answer(stream, "200 OK", &body));
        let ran = run(&node, "releases data/live --check");
        assert!(ran.code == code && ran.stdout.contains("hook: LookupError"), "without {field}: {ran:?}");
    }
}

#[test]
fn a_change_names_the_release_only_if_the_operator_does() {
    let changed = r#"{"schema": "dwcp.release-change/1", "summary": "done"}"#;
    let node = Daemon::start(|_, stream| answer(stream, "200 OK", changed));
    for action in ["promote", "abort", "hold", "unhold"] {
        for (argument, expected) in [("", None), (" v42", Some(&json!("v42")))] {
            assert_eq!(run(&node, &format!("releases {action} data/live{argument}")).code, 0);
            let body: Value = serde_json::from_str(&node.requests.recv().unwrap().body).unwrap();
            assert_eq!(body.get("release"), expected, "{action}");
        }
    }
}

#[test]
fn an_aborted_release_prints_the_output_of_its_hook_once() {
    let mut order = order("cancelled", "failed cancelled");
    order["release"] = document("releases-failed.json")["destinations"][0]["failed"].take();
    let note = format!("hook: {}", order["release"]["failure"]["hook_output"].as_str().unwrap());
    for notes in [json!([]), json!([note])] {
        order["receivers"][0]["notes"] = notes;
        let ran = run(&serving(order.clone()), CREATE);
        assert!(ran.code == 6 && ran.stderr.contains("migrate.py\ndwcp: hook: LookupError"), "{ran:?}");
        assert_eq!(ran.stderr.matches("LookupError").count(), 1, "{ran:?}");
    }
}

#[test]
fn the_notice_of_a_release_is_printed_once_whatever_its_result() {
    for (state, options, code) in [("done", "", 0), ("cancelled", "", 1), ("waiting", " --detach", 0)] {
        let mut order = order(state, state);
        order["notice"] = json!("order 18 has replaced it");
        let ran = run(&serving(order), &format!("{CREATE}{options}"));
        assert!(ran.code == code && ran.stderr.matches("order 18 has replaced it").count() == 1, "{ran:?}");
    }
}

#[test]
fn a_repair_waits_for_the_result_of_the_sites_that_it_has_asked() {
    for (name, code) in [("oslo", 0), ("lyon", 6)] {
        let result = json!({"schema": "dwcp.repair/1", "sites": [{"name": name, "state": "loading", "reachable": true}]});
        let node = Daemon::start(move |request, stream| {
            let body =
                if request.line.starts_with("POST") { result.to_string() } else { fixture("releases.json") };
            answer(stream, "200 OK", &body);
        });
        let ran = run(&node, &format!("releases repair data/live --sites {name}"));
        assert!(ran.code == code && !ran.stdout.contains("loading"), "{ran:?}");
    }
}

#[test]
fn the_options_of_a_release_reach_the_daemon() {
    let node = serving(order("running", "running"));
    let command = "replicate paris:builds/v42/ --to all --into data/live --detach";
    let options = "--name v42 --steps 10:5m,100% --canaries lyon --auto-rollback --auto-repair";
    assert_eq!(run(&node, &format!("{command} {options}")).code, 2);
    assert!(run(&node, &format!("{command} --atomic --steps 10:soon")).stderr.contains("PERCENT:WAIT"));
    assert_eq!(run(&node, &format!("{command} --atomic {options}")).code, 0);
    let body: Value = serde_json::from_str(&node.requests.recv().unwrap().body).unwrap();
    let steps = json!([{"percent": 10, "soak_s": 300}, {"percent": 100, "soak_s": 0}]);
    assert_eq!(
        body["release"],
        json!({"name": "v42", "steps": steps, "canaries": "lyon", "auto_rollback": true, "auto_repair": true})
    );
}

#[test]
fn the_end_of_a_window_follows_its_start() {
    let node = serving(order("running", "running"));
    let command = "releases create paris:builds/v42 --to all --into data/live --detach --switch-at 23:00";
    for end in ["01:00", "1am", "2h"] {
        assert_eq!(run(&node, &format!("{command} --switch-until {end}")).code, 0);
        let request = node.requests.recv().unwrap();
        assert_eq!(request.line, "POST /api/v1/dwcp/releases");
        let body: Value = serde_json::from_str(&request.body).unwrap();
        let time = |field: &str| {
            serde_json::from_value::<Timestamp>(body["release"][field].clone()).unwrap().unix_ms()
        };
        assert_eq!(time("switch_until") - time("switch_at"), 7_200_000, "{end}");
        assert_eq!(body["path"], "builds/v42/");
    }
}

#[test]
fn each_reason_to_stop_waiting_has_its_exit_code() {
    for (command, state, receivers, code, text) in [
        ("orders follow 17 --succeed-at 66%", "running", "done done running", 0, "site2 (running)"),
        ("orders follow 17 --succeed-at 67% --max-wait 1s", "running", "done done running", 10, "--max-wait"),
        ("orders follow 17 --succeed-at 50%", "partial", "done failed", 0, "1 of 2"),
        ("orders follow 17 --succeed-at 90%", "waiting", "failed unreachable", 6, "too many"),
        ("releases rollback data/live", "waiting", "done unreachable", 10, "site1 (unreachable)"),
        ("orders revert 16", "waiting", "done unreachable", 10, "site1 (unreachable)"),
        ("orders revert 16 --max-wait 1s", "running", "running unreachable", 10, "--max-wait"),
        ("orders retry 17", "waiting", "done unreachable", 0, "site1 (unreachable)"),
        ("orders retry 17", "waiting", "failed unreachable", 6, "site1 (unreachable)"),
        ("orders retry 16", "waiting", "unreachable", 10, "site0 (unreachable)"),
    ] {
        let ran = run(&serving(order(state, receivers)), command);
        let output = if code == 0 { &ran.stdout } else { &ran.stderr };
        assert!(ran.code == code && output.contains(text), "{command} with {receivers}: {ran:?}");
    }
}

#[test]
fn a_release_that_was_stopped_fails_whatever_share_has_it() {
    for (field, value, text) in [("halted", json!(true), "halted"), ("rolled_back_by", json!(18), "order 18")]
    {
        let mut order = order("waiting", "done failed waiting");
        order["release"][field] = value;
        let ran = run(&serving(order), "orders follow 17 --succeed-at 10%");
        assert!(ran.code == 6 && ran.stderr.contains(&format!("{text}: no heartbeat")), "{ran:?}");
    }
}

#[test]
fn an_absent_receiver_causes_one_line_and_a_hint() {
    let node = serving(order("waiting", "done unreachable"));
    let mut child = node.command(&["orders", "follow", "17"]).spawn().unwrap();
    let lines: Vec<String> =
        BufReader::new(child.stderr.take().unwrap()).lines().take(2).map(Result::unwrap).collect();
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(lines[0].contains("no heartbeat") && lines[1].contains("--max-wait"), "{lines:?}");
}

#[test]
fn a_duration_from_a_wrong_clock_is_not_shown() {
    for (year, end) in [(2020, "site0 in 2.00 s\n"), (2000, "site0\n"), (2200, "site0\n")] {
        let mut order = order("done", "done");
        order["created_at"] = json!("2020-01-01T00:00:00.000Z");
        order["ended_at"] = json!(format!("{year}-01-01T00:00:02.000Z"));
        let ran = run(&serving(order), "orders follow 17");
        assert!(ran.stdout.ends_with(end), "{ran:?}");
    }
}
