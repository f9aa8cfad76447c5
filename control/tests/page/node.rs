//! The page shows the data of a real control on its loopback listener.
use dwcp_testkit::{Browser, until};
use serde_json::Value;

use super::{assert_no_markup, http_origin};
use crate::support::dataplane::FakeDataplane;
use crate::support::{self, Site, TRANSFER};

#[test]
fn a_node_is_shown_as_text_and_marked_stale_if_control_stops() {
    let site = Site::new();
    site.configure("node: {name: '<b id=x>berlin</b>'}\n");
    let Some(browser) = Browser::start() else { return };
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 2);
    let mut control = site.start();
    until("ready", || control.get("/ready").status == 200);
    let id = control.submit();
    dataplane.next();
    let dry_run = TRANSFER.replace(r#""direction""#, r#""options":{"dry_run":true},"direction""#);
    assert_eq!(control.request("POST", "/api/v1/dwcp/transfers", &dry_run).status, 201);
    dataplane.emit(0, &dwcp_abi::ipc::Event::Incoming(support::incoming::running(1)));
    dataplane.progress(id, 1, 40);

    browser.open(&http_origin(&control));
    browser.wait_for("#attention", "Nothing needs attention");
    browser.wait_for("h1", "<b id=x>berlin</b>");
    browser.wait_for("#transfers", "running");
    browser.wait_for("#transfers", "/srv/a and 1 more → in/x (dry run)");
    browser.wait_for("#incoming", "in/<u id=y>");
    browser.wait_for("#goodput", "failed transfers 0");
    assert_no_markup(&browser);
    assert!(browser.texts("button, #credential").is_empty(), "without HTTPS, the page is read-only");
    browser.screenshots("single");

    browser.press("nav a", "Node");
    browser.wait_for("#peers", "paris");
    assert_eq!(browser.texts("#workers tbody tr").len(), 2);

    control.kill();
    let attention = browser.wait_for(".stale #attention", "The node is not answering");
    assert!(attention.contains(" s old") && !attention.contains("Nothing"), "{attention}");
}

#[test]
fn a_schedule_that_cannot_run_has_a_banner_and_a_row() {
    let site = Site::new();
    site.configure(
        "schedules: [{name: nightly, every: 1s, sources: [/srv], destination: 'nowhere:<b id=x>'}]\n",
    );
    let Some(browser) = Browser::start() else { return };
    let _dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 2);
    let control = site.start();
    until("it is overdue", || control.get("/api/v1/dwcp/schedules/nightly").json()["overdue"] == true);

    browser.open(&http_origin(&control));
    browser.wait_for("#attention", "Overdue: 1 schedule");
    browser.wait_for("#attention", "Failed: 1 schedule");
    browser.wait_for("#schedules", "nowhere:<b id=x>");
    assert_no_markup(&browser);
    browser.screenshots("schedules");
}

#[test]
fn a_killed_member_is_shown_as_unreachable() {
    let mut nodes = support::nodes::cluster(2);
    let other = |node: &support::nodes::Node| {
        let fleet = node.control().get("/api/v1/dwcp/fleet").json();
        fleet["members"].as_array()?.iter().find(|member| member["name"] == "node-2").cloned()
    };
    until("the other member's traffic", || other(&nodes[0]).filter(|member| member["traffic"].is_object()));
    nodes[1].kill();
    let dead = until("its loss", || other(&nodes[0]).filter(|member| member["state"] == "unreachable"));
    assert_eq!(dead["traffic"], Value::Null);
    let Some(browser) = Browser::start() else { return };
    browser.open(&http_origin(nodes[0].control()));
    browser.wait_for("#attention", "No heartbeat node-2");
    browser.wait_for("#uplinks [data-key=node-2]", "unreachable");
}
