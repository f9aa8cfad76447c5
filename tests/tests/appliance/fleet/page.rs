//! An operator handles a halted release on the web page, in Chromium and over HTTPS.
use std::fs;

use dwcp_testkit::{Browser, Fleet, Node, address};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::data::write_random;
use super::shops::{self, assert_code, live, release, version, wait_until_current};

#[test]
fn an_operator_aborts_promotes_repairs_and_rolls_back() {
    let Some(browser) = Browser::start() else { return };
    let Hub { fleet, token, .. } = &Hub::start(&[&browser]);
    let hub = &fleet[0];
    let shops = &fleet[1..];

    halt(fleet, &browser, "v42");
    browser.screenshots("halted");
    browser.press("button", "Abort");
    browser.screenshots("confirmation");
    assert_accepted(&browser.confirm("Abort"));
    wait_until_current(hub, shops, "v41");
    browser.wait_for(".history", "aborted");

    halt(fleet, &browser, "v43");
    assert_accepted(&browser.act(".destination", "Promote"));
    browser.wait_for(".wave.active", "Wave 2");
    assert_accepted(&browser.act(".sites", "Rerun hook"));
    assert_accepted(&browser.act(".destination", "Hold"));
    browser.wait_for("#attention", "Held: v43");
    assert_accepted(&browser.act(".destination", "End hold"));
    browser.wait_for(".wave.active", "pause ends in");
    browser.screenshots("advancing");
    assert_accepted(&browser.act(".destination", "Promote"));
    wait_until_stable(fleet, "v43");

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
    wait_until_stable(fleet, "v40");
    browser.wait_for(".version.good", "v40");
    browser.wait_for(".history", "rolled back");
    browser.screenshots("rolled-back");

    let caller = format!("token ann {}", token["id"].as_str().unwrap());
    assert_audited(
        hub,
        &caller,
        &["abort", "promote", "hook", "hold", "unhold", "promote", "repair", "rollback"],
    );

    roll_back_and_hold_one_site(fleet, &browser);
    pause_and_cancel_an_order(hub, &browser);
    report_a_failed_transfer(fleet, &browser);
}

/// Two operators act at the same time. Each dialog of the first stays open while the second changes its effect.
#[test]
fn each_action_is_refused_once_another_page_has_changed_its_effect() {
    let (Some(ann), Some(bob)) = (Browser::start(), Browser::start()) else { return };
    let Hub { fleet, .. } = &Hub::start(&[&ann, &bob]);
    let hub = &fleet[0];
    let [lyon, tokyo, third] = [1, 2, 3].map(|index| fleet[index].name);
    let wait_for = |expected: [&str; 3]| {
        hub.until("the shops run what the dialog has said", || {
            let is_listed = |(shop, name): (&Node, &str)| {
                version(shop) == name
                    && shops::listed(hub, shop)
                        .is_none_or(|site| site["has"] == name && site["state"] != "loading")
            };
            fleet[1..].iter().zip(expected).all(is_listed)
        });
    };
    let on_site = |browser: &Browser, site: &str, label: &str| {
        browser.run(&format!("location.hash = 'site={site}'"));
        browser.wait_for("h2", &format!("Site {site}"));
        assert_accepted(&browser.act("main", label));
        browser.run("location.hash = ''");
    };
    // Ann's dialog says `before`. After Bob's action it is refused, says `after`, and is confirmed again.
    let race = |label: &str, before: &str, meanwhile: &dyn Fn(), after: &str| {
        ann.press("main button", label);
        ann.wait_for("dialog[open] .facts", before);
        meanwhile();
        ann.press("dialog[open] button", label);
        ann.wait_for("dialog[open] .result", "Refused");
        ann.wait_for("dialog[open] .facts", after);
        ann.press("dialog[open] button", label);
        ann.wait_for("dialog[open] .result", "Accepted");
        ann.press("dialog[open] button", "Close");
    };
    let hold = |site| on_site(&bob, site, "Hold this site");
    let unhold = |site| on_site(&bob, site, "End this site's hold");
    let switch = |sites: &[&str], from: &str, to: &str| {
        let mut sites = sites.to_vec();
        sites.sort_unstable();
        format!("Sites that change\n{}: switch from {from} to {to}", sites.join(", "))
    };

    // The hook's success ends the halt, so the dialog names the shops that follow.
    let fault = fleet[1].home.join("fail");
    fs::write(&fault, "").unwrap();
    assert_code(&release(hub, "v42", "--canaries lyon --steps 1,100:1h"), 6);
    fs::remove_file(fault).unwrap();
    race(
        "Rerun hook",
        "switch from v41 to v42",
        &|| hold(third),
        &format!("\n{tokyo}: switch from v41 to v42"),
    );
    wait_for(["v42", "v42", "v41"]);
    let held = format!("{third} stays held on v41");
    race("Hold", &held, &|| hold(tokyo), &format!("{tokyo} stays held on v42"));
    race("Abort", &switch(&[lyon], "v42", "v41"), &|| unhold(tokyo), &switch(&[lyon, tokyo], "v42", "v41"));
    wait_for(["v41"; 3]);

    // The hold has outlasted the abort, and stops the next release.
    ann.wait_for("#attention", "Held: the next release at data/live");
    assert_code(&hub.run("releases --check"), 6);
    release(hub, "v43", "--canaries lyon --steps 1:1h,100 --detach");
    ann.wait_for("#attention", "Held: v43");
    race("End hold", &held, &|| unhold(third), &switch(&[lyon], "v41", "v43"));
    wait_for(["v43", "v41", "v41"]);
    race("Promote", &switch(&[tokyo, third], "v41", "v43"), &|| hold(third), &switch(&[tokyo], "v41", "v43"));
    wait_for(["v43", "v43", "v41"]);
    hub.until("v43 is stable", || shops::destination(hub)["stable"]["name"] == "v43");

    let edit = |index: usize| fs::write(live(&fleet[index]).join("receipt"), "sale").unwrap();
    edit(1);
    let edit_and_verify = || {
        edit(2);
        assert_code(&hub.run("releases verify data/live"), 6);
    };
    let restore = "restore v43, and save the local edits: 1 added";
    race(
        "Repair all",
        &format!("{lyon}: {restore}"),
        &edit_and_verify,
        &format!("{lyon}, {tokyo}: {restore}"),
    );
    wait_until_current(hub, &fleet[1..3], "v43");
    race(
        "Roll back to v40",
        &switch(&[lyon, tokyo], "v43", "v40"),
        &|| hold(tokyo),
        &switch(&[lyon], "v43", "v40"),
    );
    wait_for(["v40", "v43", "v41"]);

    ann.run(&format!("location.hash = 'site={tokyo}'"));
    let roll_back = || assert_accepted(&bob.act(".history", "Roll back to v41"));
    race(
        "End this site's hold",
        &switch(&[tokyo], "v43", "v40"),
        &roll_back,
        &format!("{tokyo}: switch from v43 to v41"),
    );
    wait_for(["v41"; 3]);
    let roll_forward = || {
        assert_accepted(&bob.act(".history", "Roll back to v43"));
        wait_for(["v43", "v43", "v41"]);
    };
    race(
        "Roll this site back to v40",
        &switch(&[tokyo], "v41", "v40"),
        &roll_forward,
        &switch(&[tokyo], "v43", "v40"),
    );
    wait_for(["v43", "v40", "v41"]);
    race("Hold this site", &held, &|| unhold(third), &format!("Holds and halts\n{tokyo} stays held on v40"));
    wait_for(["v43", "v40", "v43"]);
}

fn report_a_failed_transfer(fleet: &Fleet, browser: &Browser) {
    let hub = &fleet[0];
    let obstacle = fleet[2].home.join("data/nightly");
    fs::write(&obstacle, "a file").unwrap();
    let send = format!("send {}/ {}:data/nightly/today/", shops::build(hub, "v40").display(), fleet[2].name);
    assert_ne!(hub.run(&send).code, 0);
    browser.wait_for("#attention", "Failed: 1 transfer");

    // The banner outlasts a restart, and ends when the same transfer succeeds.
    hub.restart();
    browser.run("location.reload()");
    browser.wait_for("#attention", "Transfer 1 (");
    fs::remove_file(obstacle).unwrap();
    hub.ok(&send);
    browser.run("location.reload()");
    hub.until("the banner is gone", || {
        browser.texts("#attention").first().is_some_and(|text| !text.contains("Failed: 1 transfer"))
    });
}

/// A hub with three shops that run v41, after v40.
struct Hub {
    fleet: Fleet,
    token: Value,
    _certificates: TempDir,
}

impl Hub {
    /// Signs an operator in to the hub's page in each browser.
    fn start(browsers: &[&Browser]) -> Self {
        let certificates = tempfile::tempdir().unwrap();
        let listen = address();
        let files = json!({"cert_file": certificates.path().join("crt"), "key_file": certificates.path().join("key")});
        let https = json!({"api": {"tls_listen": listen}, "security": {"tls": files}});
        let fleet = shops::enrol(Fleet::start(4, |index| if index == 0 { https.clone() } else { json!({}) }));
        let hub = &fleet[0];
        hub.ok("cert renew --name 127.0.0.1");
        for name in ["v40", "v41"] {
            assert_code(&release(hub, name, ""), 0);
            wait_until_stable(&fleet, name);
        }
        hub.until("it serves HTTPS", || std::net::TcpStream::connect(&listen));
        let mut token = Value::Null;
        for browser in browsers {
            token = hub.json("auth token --name ann --role operate");
            browser.open(&format!("https://{listen}/"));
            browser.sign_in(token["token"].as_str().unwrap());
        }
        Self { fleet, token, _certificates: certificates }
    }
}

fn roll_back_and_hold_one_site(fleet: &Fleet, browser: &Browser) {
    // A confirmation of the whole group becomes outdated while its dialog is open.
    browser.press("button", "Repair all");
    browser.wait_for("dialog[open] .facts", "None.");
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
        entries.retain(|entry| entry["who"] == caller && !entry.to_string().contains("preview"));
        (entries.len() == actions.len()).then_some(entries)
    });
    for (entry, action) in entries.iter().rev().zip(actions) {
        let text = entry.to_string();
        assert!(text.contains(action) && text.contains("data/live"), "{action} is not in {text}");
    }
}
