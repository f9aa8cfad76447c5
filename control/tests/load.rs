//! Control at its limits: many followers, and large requests.
use std::time::Duration;

use dwcp_abi::ipc::Outcome;
use dwcp_api::client::{Client, Endpoint, TransferEvent};
use dwcp_api::{TransferId, TransferState};

use crate::support::dataplane::{FakeDataplane, Received};
use crate::support::{Control, Site, TRANSFER};

#[tokio::test]
async fn a_transfer_is_followed_to_its_end_when_all_streams_are_taken() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let control = site.start();
    let id = TransferId(control.submit());
    assert!(matches!(dataplane.next(), Received::Start { .. }));
    let client = Client::new(Endpoint::Unix(site.path("run/control.sock")), Duration::from_secs(60));
    let mut streams = Vec::new();
    while let Ok(stream) = client.follow_transfer(id).await {
        streams.push(stream);
    }
    assert_eq!(streams.len(), 256);
    let mut reports = client.reports(id, Client::RETURN_TIMEOUT);
    assert!(matches!(reports.next().await, Ok(Some(TransferEvent::Progress(_)))));
    dataplane.finish(id.0, 1, Outcome::Done);
    loop {
        if let TransferEvent::Finished(transfer) = reports.next().await.unwrap().unwrap() {
            break assert_eq!(transfer.state, TransferState::Done);
        }
    }
}

fn peak_bytes(control: &Control) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", control.child.id())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<usize>().unwrap() << 10
}

#[test]
fn a_request_past_a_limit_takes_little_memory() {
    let site = Site::new();
    let control = site.start();
    control.submit();
    let before = peak_bytes(&control);
    let names = r#""a","#.repeat(1_100_000);
    let with = |member: String| TRANSFER.replace(r#""direction""#, &format!(r#"{member},"direction""#));
    for (route, body, status) in [
        ("transfers", TRANSFER.replace(r#""/srv/a","#, &names), 422),
        ("transfers/quote", with(format!(r#""sync":{{"paths":[[{names}"a"]]}}"#)), 422),
        ("watches", with(format!(r#""sync":{{"link_dest":[{names}"a"]}}"#)), 422),
        ("transfers", with(format!(r#""sync":{{"rule_texts":[[{}"a"]]}}"#, &names[..3_900_000])), 400),
        ("orders", format!(r#"{{"sync":{{"paths":[[{}"a"]]}}}}"#, &names[..1_000_000]), 422),
    ] {
        let response = control.request("POST", &format!("/api/v1/dwcp/{route}"), &body);
        assert_eq!(response.status, status, "{route}: {}", response.text());
        let grown = peak_bytes(&control) - before;
        assert!(grown <= 3 * names.len(), "{route}: {grown} bytes");
    }
}
