//! Jobs from submission to completion, across crashes of either daemon. No accepted job is lost or run twice.
use std::os::unix::net::UnixListener;

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::{Counts, Event, JobProgress, JobState, LaneChange, Outcome};
use dwcp_abi::wire::{JobChanges, TreeOptions};
use dwcp_sys::ipc::{DaemonLink, receive_message};
use dwcp_testkit::until;
use nix::sys::signal::Signal;

use crate::support;
use crate::support::dataplane::{FakeDataplane, Received};
use crate::support::{Site, TRANSFER};

const FIRST: u64 = 0x1111;
const SECOND: u64 = 0x2222;

fn start(job: u64, attempt: u32) -> Received {
    Received::Start { job, attempt, peer: "paris".into() }
}

#[test]
fn job_runs_from_submission_to_completion() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), FIRST, 2);
    let control = site.start();
    dataplane.wait_for_snapshots(2);
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"]);
    let id = control.submit();
    assert_eq!(dataplane.next(), start(id, 1));
    dataplane.progress(id, 1, 40);
    let running = control.wait_for_state(id, "running");
    assert_eq!(running["counts"]["bytes_done"], 40);
    assert_eq!((running["lanes"].as_u64(), running["attempt"].as_u64()), (Some(3), Some(1)));
    dataplane.finish(id, 1, Outcome::Done);
    assert_eq!(dataplane.next(), Received::Forget(id));
    let done = control.transfer(id);
    assert_eq!(done["state"], "done");
    assert_eq!((done["counts"]["bytes_done"].as_u64(), done["ratio"].as_f64()), (Some(100), Some(2.0)));
    let listed = control.get("/api/v1/dwcp/transfers?state=done").json();
    assert_eq!(listed["transfers"][0]["id"].as_u64(), Some(id));
    // Add an unfinished job, which is listed from memory and not only from the store.
    control.submit();
    let with = |peer: &str| {
        let listed = control.get(&format!("/api/v1/dwcp/transfers?peer={peer}")).json();
        listed["transfers"].as_array().unwrap().len()
    };
    assert_eq!((with("paris"), with("rome")), (2, 0));
    assert_eq!(control.request("DELETE", &format!("/api/v1/dwcp/transfers/{id}"), "").status, 409);
}

#[test]
fn transfer_reports_why_the_dataplane_cannot_start() {
    let site = Site::new();
    std::fs::create_dir(site.path("run")).unwrap();
    let listener = UnixListener::bind(site.dataplane_socket()).unwrap();
    let control = site.start();
    let (socket, _) = listener.accept().unwrap();
    assert!(receive_message(&socket, &mut Vec::new()).unwrap().is_some());
    DaemonLink::decline(&socket, "192.0.2.1:7433 is no address of this host").unwrap();
    // The dataplane exits, and nothing listens until its successor starts.
    drop((socket, listener));
    let id = control.submit();
    let waiting = until("the reason", || Some(control.transfer(id)).filter(|it| it["error"].is_string()));
    let error = waiting["error"].as_str().unwrap();
    assert!(error.contains("the dataplane cannot start: 192.0.2.1:7433"), "{error}");
    assert_eq!(waiting["state"], "queued");
}

#[test]
fn transfer_to_a_down_peer_reports_the_last_dial_error() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), FIRST, 1);
    let control = site.start();
    dataplane.wait_for_snapshots(1);
    let text = b"no route to it";
    let down = LaneChange { peer: b"paris", up: false, lanes: 0, encrypted: false, lifetime_ms: 0, text };
    dataplane.emit(0, &Event::Lane(down));
    let id = control.submit();
    assert_eq!(dataplane.next(), start(id, 1));
    let (state, counts) = (JobState::Connecting, Counts::NOTHING);
    let waits = JobProgress { job: id, attempt: 1, state, scanned: false, lanes: 0, counts };
    dataplane.emit(0, &Event::Progress(waits));
    let waiting = until("the reason", || Some(control.transfer(id)).filter(|it| it["error"].is_string()));
    assert_eq!(waiting["error"], "no route to it");
}

#[test]
fn kill_9_of_control_loses_nothing_at_any_step() {
    let site = Site::new();
    // An accepted job is durable even without a dataplane.
    let mut control = site.start();
    let id = control.submit();
    control.kill();
    drop(control);

    let mut control = site.start();
    assert_eq!(control.transfer(id)["state"], "queued");
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), FIRST, 2);
    assert_eq!(dataplane.next(), start(id, 1));
    control.kill();
    drop(control);

    // The same dataplane still has the job, so it is not resubmitted.
    let mut control = site.start();
    let snapshots = dataplane.snapshots;
    dataplane.wait_for_snapshots(snapshots + 2);
    dataplane.progress(id, 1, 50);
    control.wait_for_state(id, "running");
    control.kill();
    drop(control);

    // The job ends while control is down. The result is repeated until it is stored.
    dataplane.finish(id, 1, Outcome::Done);
    let mut control = site.start();
    assert_eq!(dataplane.next(), Received::Forget(id));
    assert_eq!(control.wait_for_state(id, "done")["attempt"], 1);
    control.kill();
    drop(control);

    let control = site.start();
    assert_eq!(control.transfer(id)["state"], "done");
    assert_eq!(control.submit(), id + 1);
}

/// An attempt after a restart uses the same filters and options.
#[test]
fn filters_and_changes_survive_kill_9_of_control() {
    let filters = r#"[{"include":"keep.o"},{"exclude":{"base64":"Ki7/"}}]"#;
    let submit = TRANSFER.replace(
        r#""direction""#,
        &format!(r#""options":{{"filters":{filters},"delete":true,"dry_run":true}},"direction""#),
    );
    let site = Site::new();
    let mut control = site.start();
    let id = control.request("POST", "/api/v1/dwcp/transfers", &submit).json()["id"].as_u64().unwrap();
    control.kill();
    drop(control);
    let control = site.start();
    assert_eq!(control.transfer(id)["options"]["filters"].to_string(), filters);
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), FIRST, 2);
    assert_eq!(dataplane.next(), start(id, 1));
    assert_eq!(dataplane.filters, b"\x01\x06\0keep.o\x02\x03\0*.\xff");
    // The kill may precede the record that the sources are pinned.
    let requested = dataplane.tree.without(TreeOptions::OWNER_PINNED);
    assert_eq!(requested, TreeOptions::DELETE.with(TreeOptions::DRY_RUN, true));

    // The change report also survives a restart, and malformed entries from a peer are dropped.
    let names = b"\x03\x01\0a\x07";
    let changes = JobChanges {
        created: 1,
        replaced: 0,
        bytes: 9,
        deleted: 2,
        metadata: 0,
        names,
        notes: b"n",
        savings: Default::default(),
    };
    dataplane.changes = vec![0; 64];
    let length = changes.encode(&mut dataplane.changes).unwrap();
    dataplane.changes.truncate(length);
    dataplane.finish(id, 1, Outcome::Done);
    control.wait_for_state(id, "done");
    drop(control);
    let received = site.start().transfer(id)["changes"].to_string();
    let names = r#""names":[{"change":"deleted","path":"a"}]"#;
    assert_eq!(
        received,
        format!(r#"{{"bytes":9,"created":1,"deleted":2,"metadata":0,{names},"replaced":0}}"#)
    );
}

#[test]
fn a_new_dataplane_gets_unfinished_jobs_as_a_new_attempt() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), FIRST, 1);
    let control = site.start();
    let id = control.submit();
    assert_eq!(dataplane.next(), start(id, 1));
    drop(dataplane);
    control.wait_for_state(id, "interrupted");
    until("not ready", || (control.get("/ready").status == 503).then_some(()));

    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), SECOND, 3);
    let received = until("the second attempt", || {
        Some(dataplane.next()).filter(|received| matches!(received, Received::Start { .. }))
    });
    assert_eq!(received, start(id, 2));
    dataplane.finish(id, 2, Outcome::Done);
    assert_eq!(control.wait_for_state(id, "done")["attempt"], 2);
    let status = control.get("/api/v1/dwcp/status").json();
    assert_eq!(
        (status["dataplane"]["restarts"].as_u64(), status["dataplane"]["workers"].as_u64()),
        (Some(1), Some(3))
    );
}

#[test]
fn job_lost_by_the_same_dataplane_is_resubmitted() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), FIRST, 1);
    let mut control = site.start();
    let id = control.submit();
    assert_eq!(dataplane.next(), start(id, 1));
    control.kill();
    drop(control);
    dataplane.known.clear();
    let _control = site.start();
    assert_eq!(dataplane.next(), start(id, 1));
}

#[test]
fn cancelling_is_durable_and_reaches_the_dataplane() {
    let site = Site::new();
    let mut control = site.start();
    let waiting = control.submit();
    let path = |id: u64| format!("/api/v1/dwcp/transfers/{id}");
    assert_eq!(control.request("DELETE", &path(waiting), "").status, 202);
    control.wait_for_state(waiting, "cancelled");

    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), FIRST, 1);
    let id = control.submit();
    let received = until("the start", || {
        Some(dataplane.next()).filter(|received| matches!(received, Received::Start { .. }))
    });
    assert_eq!(received, start(id, 1));
    assert_eq!(control.request("DELETE", &path(id), "").status, 202);
    control.kill();
    drop(control);
    let control = site.start();
    assert_eq!(dataplane.next(), Received::Cancel(id));
    dataplane.finish(id, 1, Outcome::Cancelled);
    control.wait_for_state(id, "cancelled");
    assert_eq!(control.request("DELETE", &path(id), "").status, 409);
    assert_eq!(control.request("DELETE", &path(999), "").status, 404);
}

#[test]
fn a_paused_job_stays_paused_through_kill_9_of_control() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), FIRST, 1);
    let mut control = site.start();
    let id = control.submit();
    assert_eq!(dataplane.next(), start(id, 1));
    let submit = |control: &support::Control, what: &str| {
        control.request("POST", &format!("/api/v1/dwcp/transfers/{id}/{what}"), "").status
    };
    // Control is killed before the dataplane has stopped the attempt, so the pause is resent.
    assert_eq!(submit(&control, "pause"), 202);
    control.kill();
    drop(control);
    let mut control = site.start();
    let received =
        until("the pause", || Some(dataplane.next()).filter(|received| *received == Received::Pause(id)));
    assert_eq!(received, Received::Pause(id));
    dataplane.finish(id, 1, Outcome::Interrupted);
    control.wait_for_state(id, "paused");
    control.kill();
    drop(control);

    // Control is killed while the job is paused. Nothing starts until it is resumed.
    let control = site.start();
    let snapshots = dataplane.snapshots;
    dataplane.wait_for_more(snapshots);
    // The previous control's last commands, a pause and a forget, may still be in the ring.
    assert!(dataplane.nothing_starts_within(std::time::Duration::from_millis(1500)));
    // The previous control may have died before it stored the end of the attempt. The new control then queries the
    // dataplane.
    until("the job to stay paused", || {
        dataplane.answer_some();
        (control.transfer(id)["state"] == "paused").then_some(())
    });
    assert_eq!(submit(&control, "pause"), 202);
    assert_eq!(submit(&control, "resume"), 202);
    let received = until("the second attempt", || {
        Some(dataplane.next()).filter(|received| matches!(received, Received::Start { .. }))
    });
    assert_eq!(received, start(id, 2));
    dataplane.finish(id, 2, Outcome::Done);
    control.wait_for_state(id, "done");
    assert_eq!(submit(&control, "pause"), 409);
    assert_eq!(control.request("POST", "/api/v1/dwcp/transfers/999/resume", "").status, 404);
}

#[test]
fn priority_and_limit_changes_reach_every_attempt() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), FIRST, 1);
    let control = site.start();
    let id = control.submit();
    assert_eq!(dataplane.next(), start(id, 1));
    let path = |id: u64| format!("/api/v1/dwcp/transfers/{id}");
    let change = |body: &str| control.request("PATCH", &path(id), body);
    assert_eq!(change(r#"{"priority":"low"}"#).status, 202);
    assert_eq!(dataplane.next(), Received::Share(id, 1, 0));
    let response = change(r#"{"bandwidth_limit":"8Mbps"}"#);
    assert_eq!((response.status, &response.json()["options"]["priority"]), (202, &"low".into()));
    assert_eq!(dataplane.next(), Received::Share(id, 1, 1_000_000));

    // Invalid requests change nothing.
    for body in [r#"{"bandwidth_limit":"fast"}"#, r#"{"priority":"highest"}"#, r#"{"weight":4}"#] {
        let response = change(body);
        assert!([400, 422].contains(&response.status), "{body}: {}", response.status);
    }
    assert_eq!(control.request("PATCH", &path(999), "{}").status, 404);
    assert_eq!(control.transfer(id)["options"]["bandwidth_limit"], "8Mbps");

    dataplane.finish(id, 1, Outcome::Interrupted);
    let received = until("the second attempt", || {
        Some(dataplane.next()).filter(|received| matches!(received, Received::Start { .. }))
    });
    assert_eq!(received, start(id, 2));
    assert_eq!(dataplane.next(), Received::Share(id, 1, 1_000_000));
    dataplane.finish(id, 2, Outcome::Done);
    control.wait_for_state(id, "done");
    assert_eq!(change(r#"{"priority":"high"}"#).status, 409);
}

#[test]
fn interrupted_job_is_retried() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), FIRST, 2);
    let control = site.start();
    let id = control.submit();
    assert_eq!(dataplane.next(), start(id, 1));
    // A draining node starts nothing, which holds the job between attempts while the test inspects it.
    assert_eq!(control.request("POST", "/api/v1/dwcp/drain", "").status, 202);
    dataplane.finish(id, 1, Outcome::Interrupted);
    assert_eq!(dataplane.next(), Received::Forget(id));
    assert_eq!(control.transfer(id)["state"], "interrupted");
    assert_eq!(control.request("DELETE", "/api/v1/dwcp/drain", "").status, 200);
    let received = until("the second attempt", || {
        Some(dataplane.next()).filter(|received| matches!(received, Received::Start { .. }))
    });
    assert_eq!(received, start(id, 2));
    dataplane.finish(id, 2, Outcome::Failed);
    let failed = control.wait_for_state(id, "failed");
    assert_eq!(failed["error"], "simulated failure");
}

#[test]
fn garbage_in_the_event_ring_is_counted_and_survived() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), FIRST, 2);
    let control = site.start();
    let id = control.submit();
    assert_eq!(dataplane.next(), start(id, 1));
    let snapshots = dataplane.snapshots;
    for length in 0..64 {
        let bytes: Vec<u8> = (0..length).map(|at| (at * 37 + length * 11) as u8).collect();
        dataplane.emit_bytes(0, &bytes);
        dataplane.emit_bytes(1, &bytes);
    }
    // Events for an unknown job, the wrong worker and an attempt that never existed.
    dataplane.progress(id + 2, 1, 5);
    dataplane.progress(id, 9, 77);
    dataplane.wait_for_more(snapshots);
    dataplane.progress(id, 1, 60);
    let running =
        until("progress", || Some(control.transfer(id)).filter(|job| job["counts"]["bytes_done"] == 60));
    assert_eq!(running["state"], "running");
    let metrics = control.get("/metrics").text();
    let counted =
        metrics.lines().find(|line| line.starts_with("dwcp_dataplane_events_garbage_total ")).unwrap();
    assert!(counted.rsplit(' ').next().unwrap().parse::<u64>().unwrap() > 50, "{counted}");
}

#[test]
fn reload_sends_a_runtime_config_only_if_it_is_valid() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), FIRST, 1);
    let control = site.start();
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["paris"]);
    let id = control.submit();
    assert_eq!(dataplane.next(), start(id, 1));
    std::fs::write(site.path("dwcp.yaml"), "peers: [\n").unwrap();
    control.signal(Signal::SIGHUP);
    until("the failed reload", || {
        control.get("/metrics").text().contains("\ndwcp_config_loaded 0\n").then_some(())
    });
    let digits = "ab".repeat(32);
    let peers = format!("peers: [{{name: berlin, identity: 'sha256:{digits}'}}]\napi: {{listen: ':1'}}\n");
    std::fs::write(site.path("dwcp.yaml"), peers).unwrap();
    control.signal(Signal::SIGHUP);
    assert_eq!(dataplane.runtime_configs.recv().unwrap(), ["berlin"]);
    // The running job's peer was removed, so the job waits for it.
    assert_eq!(dataplane.next(), Received::Pause(id));
    dataplane.finish(id, 1, Outcome::Interrupted);
    until("the job to report what it waits for", || {
        let error = control.transfer(id)["error"].as_str().unwrap_or_default().to_owned();
        error.contains("paris is not in the configuration").then_some(())
    });
    let config = control.get("/api/v1/dwcp/config").json();
    assert!(config["restart_required"].as_array().unwrap().iter().any(|key| key == "api.listen"), "{config}");
    let submit = control.request("POST", "/api/v1/dwcp/transfers", support::TRANSFER);
    assert_eq!(
        (submit.status, submit.json()["type"].as_str().unwrap().to_owned()),
        (422, "urn:dwcp:problem:unknown-peer".into())
    );
}

#[test]
fn ipc_version_mismatch_is_reported() {
    let site = Site::new();
    let _dataplane = FakeDataplane::start_with_version(site.dataplane_socket(), FIRST, 1, 99);
    let control = site.start();
    until("unhealthy, and why", || {
        let health = control.get("/health");
        let error = health.json()["error"].as_str().unwrap_or_default().to_owned();
        (health.status == 503 && error.contains("99") && error.contains("version")).then_some(())
    });
}
