//! An operator handles a halted release on the web page, in Chromium and over HTTPS.
use std::fs;

use dwcp_testkit::{Browser, Fleet, Node, address};
use serde_json::json;

use super::data::write_random;
use super::shops::{self, assert_code, live, release, version, wait_until_current};

#[test]
fn an_operator_aborts_promotes_repairs_and_rolls_back() {
    let certificates = tempfile::tempdir().unwrap();
    let listen = address();
    let files =
        json!({"cert_file": certificates.path().join("crt"), "key_file": certificates.path().join("key")});
    let https = json!({"api": {"tls_listen": listen}, "security": {"tls": files}});
    let fleet = shops::enrol(Fleet::start(4, |index| if index == 0 { https.clone() } else { json!({}) }));
    let Some(browser) = Browser::start() else { return };
    let hub = &fleet[0];
    let shops = &fleet[1..];
    hub.ok("cert renew --name 127.0.0.1");
    for name in ["v40", "v41"] {
        assert_code(&release(hub, name, ""), 0);
        wait_until_stable(&fleet, name);
    }
    let token = hub.json("auth token --name ann --role operate");
    hub.until("it serves HTTPS", || std::net::TcpStream::connect(&listen));
    browser.open(&format!("https://{listen}/"));
    browser.sign_in(token["token"].as_str().unwrap());

    halt(&fleet, &browser, "v42");
    browser.screenshots("halted");
    browser.press("button", "Abort");
    browser.screenshots("confirmation");
    assert_accepted(&browser.confirm("Abort"));
    wait_until_current(hub, shops, "v41");
    browser.wait_for(".history", "aborted");

    halt(&fleet, &browser, "v43");
    assert_accepted(&browser.act(".destination", "Promote"));
    browser.wait_for(".wave.active", "Wave 2");
    assert_accepted(&browser.act(".sites", "Rerun hook"));
    assert_accepted(&browser.act(".destination", "Hold"));
    browser.wait_for("#attention", "Held: v43");
    assert_accepted(&browser.act(".destination", "End hold"));
    browser.wait_for(".wave.active", "pause ends in");
    browser.screenshots("advancing");
    assert_accepted(&browser.act(".destination", "Promote"));
    wait_until_stable(&fleet, "v43");

    // A repair of all sites spares one that is held.
    hub.ok("releases hold data/live --sites lyon");
    for shop in &shops[..2] {
        fs::write(live(shop).join("VERSION"), "edited").unwrap();
    }
    assert_accepted(&browser.act(".destination", "Repair all"));
    wait_until_current(hub, &shops[1..], "v43");
    assert_eq!(version(&shops[0]), "edited");
    hub.ok("releases unhold data/live --sites lyon");

    assert_accepted(&browser.act(".history", "Roll back to v40"));
    wait_until_stable(&fleet, "v40");
    browser.wait_for(".version.good", "v40");
    browser.wait_for(".history", "rolled back");
    browser.screenshots("rolled-back");

    let caller = format!("token ann {}", token["id"].as_str().unwrap());
    assert_audited(
        hub,
        &caller,
        &["abort", "promote", "hook", "hold", "unhold", "promote", "repair", "rollback"],
    );

    roll_back_and_hold_one_site(&fleet, &browser);
    pause_and_cancel_an_order(hub, &browser);
}

fn roll_back_and_hold_one_site(fleet: &Fleet, browser: &Browser) {
    // A confirmation of the whole group becomes outdated while its dialog is open.
    browser.press("button", "Repair all");
    assert_code(&release(&fleet[0], "v44", ""), 0);
    wait_until_stable(fleet, "v44");
    assert!(browser.confirm("Repair all").starts_with("Refused"));

    browser.wait_for(".version.good", "v44");
    browser.press(".sites a", "lyon");
    browser.wait_for("#member", env!("CARGO_PKG_VERSION"));
    assert_accepted(&browser.act(".history", "Roll this site back to v43"));
    browser.wait_for(".destination h2", "for lyon");
    browser.wait_for(".sites .badge", "current");
    assert_eq!(fleet[1..].iter().map(version).collect::<Vec<_>>(), ["v43", "v44", "v44"]);
    assert_accepted(&browser.act(".destination", "Hold this site"));
    browser.wait_for(".sites", "an operator holds it");
    browser.screenshots("held-site");
    assert_accepted(&browser.act(".destination", "End this site's hold"));
}

/// Sends a release whose hook fails once at the canary, and checks what the page shows.
fn halt(fleet: &Fleet, browser: &Browser, name: &str) {
    let fault = fleet[1].home.join("fail");
    fs::write(&fault, "").unwrap();
    assert_code(&release(&fleet[0], name, "--canaries lyon --steps 1:1h,60:1h,100"), 6);
    browser.wait_for(".banner:first-child", &format!("Halted: {name} at data/live"));
    browser.wait_for(".banner:first-child samp", "till is locked");
    browser.wait_for(".destination h3", "1 hook failed, 2 ready");
    assert_eq!(browser.texts("[data-key=lyon] .badge"), ["hook failed"; 2]);
    assert!(browser.texts(".order").is_empty(), "the order of a release is listed");
    assert_eq!(fleet[1..].iter().map(version).collect::<Vec<_>>(), [name, "v41", "v41"]);
    fs::remove_file(fault).unwrap();
}

fn wait_until_stable(fleet: &Fleet, name: &str) {
    let hub = &fleet[0];
    wait_until_current(hub, &fleet[1..], name);
    hub.until("the release is stable", || shops::destination(hub)["stable"]["name"] == name);
}

fn pause_and_cancel_an_order(hub: &Node, browser: &Browser) {
    write_random(&hub.home.join("builds/image"), 16 << 20, 1);
    hub.ok("replicate paris:builds/image --to tier=edge --into data/ --bwlimit 100kbps --detach");
    browser.press("nav a", "Transfers");
    for label in ["Pause", "Resume", "Cancel transfer"] {
        assert_accepted(&browser.act(".order", label));
    }
    browser.wait_for("#ended-orders", "cancelled");
}

#[track_caller]
fn assert_accepted(result: &str) {
    assert!(result.starts_with("Accepted"), "{result}");
}

fn assert_audited(hub: &Node, caller: &str, actions: &[&str]) {
    let entries = hub.until("each action has an audit entry", || {
        let mut entries = hub.get("/api/v1/dwcp/audit?limit=1000")?["entries"].as_array()?.clone();
        entries.retain(|entry| entry["who"] == caller);
        (entries.len() == actions.len()).then_some(entries)
    });
    for (entry, action) in entries.iter().rev().zip(actions) {
        let text = entry.to_string();
        assert!(text.contains(action) && text.contains("data/live"), "{action} is not in {text}");
    }
}
