//! Transfers that peers start: the API, the audit log and the metrics, across a crash of control.
use dwcp_abi::ipc::{Event, Outcome};
use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::support::dataplane::{FakeDataplane, Received};
use crate::support::incoming::{ended, running};
use crate::support::{Control, Site};

fn page(control: &Control, query: &str) -> (Vec<String>, Value) {
    let list = control.get(&format!("/api/v1/dwcp/incoming{query}")).json();
    let row = |row: &Value| format!("{} {}", row["id"].as_str().unwrap(), row["state"].as_str().unwrap());
    (list["transfers"].as_array().unwrap().iter().map(row).collect(), list["next_cursor"].clone())
}

#[test]
fn running_attempts_are_listed_first_and_ended_ones_are_paged() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let control = site.start();
    dataplane.wait_for_snapshots(1);
    dataplane.emit(0, &Event::Incoming(running(10)));
    for (serial, outcome) in [(11, Outcome::Done), (12, Outcome::NoSpace), (13, Outcome::Done)] {
        dataplane.emit(0, &Event::IncomingEnded(ended(serial, outcome)));
        assert_eq!(dataplane.next(), Received::ForgetIncoming(serial));
    }
    let (first, cursor) = page(&control, "?limit=2");
    assert_eq!(first, ["in-1 running", "in-4 done", "in-3 interrupted"]);
    assert_eq!(cursor, "in-3");
    assert_eq!(page(&control, "?limit=2&cursor=in-3"), (vec!["in-2 done".to_owned()], Value::Null));
    assert_eq!(page(&control, "?state=done&peer=paris").0, ["in-4 done", "in-2 done"]);
    assert!(page(&control, "?peer=rome").0.is_empty());
    assert_eq!(control.get("/api/v1/dwcp/incoming?cursor=3").status, 400);
    assert_eq!(control.get("/api/v1/dwcp/incoming/in-9").status, 404);

    let status = control.get("/api/v1/dwcp/status").json();
    assert_eq!((&status["incoming_active"], &status["transfers_active"]), (&json!(1), &json!(0)));
    assert_eq!(control.get("/api/v1/dwcp/transfers").json()["transfers"], json!([]));
    let metrics = control.get("/metrics").text();
    for line in [
        r#"dwcp_incoming_transfers_active{peer="paris",direction="receive"} 1"#,
        r#"dwcp_incoming_transfers_total{peer="paris",direction="receive",outcome="done"} 2"#,
        r#"dwcp_incoming_transfers_total{peer="paris",direction="serve",outcome="done"} 0"#,
        r#"dwcp_incoming_bytes_total{peer="paris",direction="receive"} 400"#,
        r#"dwcp_incoming_deleted_entries_total{peer="paris"} 3"#,
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line}");
    }
}

#[test]
fn result_repeated_after_a_crash_is_recorded_once() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    for _ in 0..2 {
        let snapshots = dataplane.snapshots;
        let mut control = site.start();
        dataplane.wait_for_snapshots(snapshots + 1);
        dataplane.emit(0, &Event::IncomingEnded(ended(5, Outcome::Done)));
        assert_eq!(dataplane.next(), Received::ForgetIncoming(5));
        assert_eq!(page(&control, "").0, ["in-1 done"]);
        let audit = until("the audit log", || {
            control.get("/api/v1/dwcp/audit").json()["entries"].as_array().cloned()
        });
        assert_eq!((audit.len(), &audit[0]["who"]), (1, &json!("peer paris")));
        control.kill();
    }
}
