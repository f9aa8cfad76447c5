//! The page with a prepared fleet. A script in the browser supplies that fleet, and records and refuses all changes.
use dwcp_testkit::Browser;
use serde_json::{Value, json};

use super::{assert_no_markup, create_key, https_origin};
use crate::support::https::secure;
use crate::support::{Control, Site};

#[test]
fn a_halt_comes_first_and_each_site_has_one_state() {
    let Some(page) = Page::open(&halted(), "read") else { return };
    let browser = &page.browser;
    let banner =
        browser.wait_for("main > :first-child > :first-child", "Halted: v42 at data/live for tier=edge");
    for part in
        ["The hook failed at lyon", "2026-11-21 09:57:00 UTC, 3 m 0 s ago", "<b id=x>port 80 is in use"]
    {
        assert!(banner.contains(part), "{banner}");
    }
    browser.wait_for("#attention", "2 sites differ");
    assert!(browser.texts("#attention .good, .order, main button").is_empty());
    assert_eq!(browser.texts("[data-key=lyon] .badge"), ["hook failed"; 2]);
    assert_eq!(browser.texts("[data-key=lima] .badge"), ["absent"; 2]);
    assert_eq!(browser.texts("[data-key=rome] .badge"), ["held"]);
    assert_eq!(browser.texts(".wave span"), ["ended", "halted", "not started"]);
    let versions = ["v42 candidate", "2 sites", "v41 stable", "2 sites", "v40", "1 site"];
    assert_eq!(browser.texts(".version > span"), versions);
    assert_eq!(browser.texts(".history .badge"), ["cancelled", "superseded"]);
    browser.wait_for("#uplinks [data-key=lyon]", "on standby uplink lte");
    browser.wait_for("#uplinks", "tier=<u id=z>");
    browser.screenshots("fixture");

    browser.run(
        "fleet.releases[0].sites[3].state = 'blocked'; fleet.releases[0].history[1].name = 'v'.repeat(64)",
    );
    browser.wait_for("#attention", "Sites that cannot load v42 at data/live for tier=edge bern");

    browser.set_width(Browser::NARROW);
    for (tab, section) in [("Sites", "#pools"), ("Node", "#events"), ("Overview", ".destination")] {
        browser.press("nav a", tab);
        browser.wait_for(section, "");
        assert_no_markup(browser);
        let cut_off = "return [...document.querySelectorAll('#page *')]
            .filter(it => it.getBoundingClientRect().right > innerWidth || it.scrollWidth > it.clientWidth + 1)
            .map(it => it.outerHTML)";
        assert_eq!(browser.run(cut_off), json!([]), "{tab}");
    }
}

#[test]
fn an_action_names_what_the_operator_has_confirmed() {
    let Some(page) = Page::open(&halted(), "operate") else { return };
    let browser = &page.browser;
    let assert_sent = |route: &str, mut body: Value| {
        if route.starts_with("releases/") {
            body["if_effect"] = json!("f00d");
        }
        assert_eq!(browser.run("return changes.splice(0)"), json!([[format!("/api/v1/dwcp/{route}"), body]]));
    };
    let change = |action, order| json!({"path": "data/live", "selector": "tier=edge", "action": action, "order": order});

    // Another release arrives while the dialog is open, and the operator clicks twice.
    browser.press("button", "Promote");
    browser.run("fleet.releases[0].candidate.wave = 1; Object.assign(fleet.releases[0].desired, {order: 18, name: 'v43'})");
    browser.wait_for("#attention", "Halted: v43");
    browser.wait_for("dialog", "Promote v42");
    browser.wait_for("dialog .primary", "Promote");
    assert_eq!(browser.run("return document.activeElement.textContent"), "Close");
    browser.run("for (const _ of [1, 2]) document.querySelector('dialog .primary')?.click()");
    browser.wait_for("dialog .result", "Refused\nrun this at <b id=x>paris");
    assert_no_markup(browser);
    browser.press("dialog button", "Close");
    assert_sent("releases/change", change("promote", 17));

    browser.act(".destination", "Abort");
    assert_sent("releases/change", change("abort", 18));
    assert_eq!(browser.texts(".history button").len(), 1, "a rollback needs a digest");
    browser.act(".history", "Roll back to v40");
    let digest = "fd61a03a".repeat(4);
    assert_sent(
        "releases/rollback",
        json!({"path": "data/live", "selector": "tier=edge", "release": digest}),
    );
    browser.act(".sites", "Rerun hook");
    assert_sent("releases/repair", json!({"path": "data/live", "sites": "lyon", "action": "hook"}));
    browser.act(".order", "Pause");
    assert_sent("orders/17", json!({"action": "pause"}));

    // The row with the focus and the selection moves down, and then up again.
    browser.run(
        "document.querySelector('.sites button').focus();
         getSelection().selectAllChildren(document.querySelector('.sites code'))",
    );
    for first in ["rome", "lyon"] {
        browser.run("fleet.releases[0].sites.reverse()");
        browser.wait_for(".sites tbody tr:first-child", first);
        let in_use = browser.run("return [document.activeElement.textContent, String(getSelection())]");
        assert_eq!(in_use, json!(["Rerun hook", "dwcp releases rerun-hook data/live --sites lyon"]));
    }
}

#[test]
fn a_confirmation_shows_the_effect_that_the_node_has_computed() {
    let Some(page) = Page::open(&halted(), "operate") else { return };
    let browser = &page.browser;
    for label in ["Promote", "Hold", "Abort", "Roll back to v40", "Rerun hook", "Repair all"] {
        browser.press(".destination button", label);
        browser.wait_for("dialog[open] .facts", "");
        let expected = [
            "it is done",
            "lyon, <b id=x>oslo: switch",
            "Old releases.",
            "bern: switch later",
            "rome stays held",
        ];
        assert_eq!(browser.texts("dialog[open] dd"), expected, "{label}");
        assert_no_markup(browser);
        browser.press("dialog[open] button", "Close");
    }
}

#[test]
fn a_hold_that_outlasts_its_release_has_a_banner_and_a_button() {
    let mut fleet = halted();
    let destination = &mut fleet["releases"][0];
    for (field, value) in [
        ("candidate", Value::Null),
        ("state", json!("ended")),
        ("sites", json!([])),
        ("next_held_at", json!("2026-11-21T09:57:00Z")),
        ("held_sites", json!(["rome"])),
    ] {
        destination[field] = value;
    }
    let Some(page) = Page::open(&fleet, "operate") else { return };
    let browser = &page.browser;
    browser.wait_for("#attention", "Held: the next release at data/live");
    browser.wait_for("#attention", "Sites that are held at data/live for tier=edge rome");
    assert_eq!(
        browser.texts(".destination > header button, .held button"),
        ["End hold", "End this site's hold"]
    );
}

#[test]
fn the_page_of_a_site_changes_only_that_site() {
    let Some(page) = Page::open(&halted(), "operate") else { return };
    let browser = &page.browser;
    browser.press(".sites a", "lyon");
    browser.wait_for("#member", "0.5.0");
    assert_eq!(browser.texts("main button"), ["Hold this site", "Rerun hook", "Roll this site back to v40"]);
    browser.screenshots("site");
    browser.act(".destination", "Hold this site");
    browser.press("button", "Roll this site back to v40");
    browser.wait_for("dialog", "Sites that change");
    browser.screenshots("site-rollback");
    browser.confirm("Roll this site back to v40");
    let hold = json!({"path": "data/live", "sites": "lyon", "action": "hold", "if_effect": "f00d"});
    let rollback = json!({"path": "data/live", "selector": "lyon", "release": "fd61a03a".repeat(4), "if_effect": "f00d"});
    assert_eq!(browser.run("return changes.map(change => change[1])"), json!([hold, rollback]));

    browser.run("location.hash = 'site=rome'");
    browser.wait_for("h2", "Site rome");
    assert_eq!(browser.texts("main button"), ["End this site's hold"]);
}

#[test]
fn an_aborted_release_needs_attention_and_is_not_offered() {
    let mut fleet = halted();
    let list: Value =
        serde_json::from_str(include_str!("../../../cli/tests/fixtures/releases-failed.json")).unwrap();
    fleet["releases"] = list["destinations"].clone();
    let Some(page) = Page::open(&fleet, "operate") else { return };
    let browser = &page.browser;
    let banner = browser.wait_for(".banner:first-child", "Failed: v42 at data/live");
    let row = browser.wait_for(".history tbody tr:first-child", "by key pipeline");
    for part in ["Failed at lyon", "migrate.py\nLookupError: <b id=x>vat_rate", "Ended by automatic rollback"]
    {
        assert!(banner.contains(part) && row.contains(part), "{banner}\n{row}");
    }
    assert_no_markup(browser);
    assert_eq!(browser.texts(".history button"), ["Roll back to v40"]);
    assert_eq!(browser.texts(".unselected a"), ["lima"]);
    browser.wait_for(".account", "key desk");
    browser.screenshots("failed");

    // Version 0.5.0 has recorded an abort as a rollback, which supersedes the stable release.
    browser.run(
        "const [destination] = fleet.releases;
         destination.history.splice(1, 0, {...destination.stable, outcome: 'superseded'});
         destination.desired = Object.assign(destination.stable, {order: 18, restores: 16})",
    );
    browser.wait_for(".destination .facts", "rollback");
    assert_eq!(browser.texts(".history .badge"), ["aborted", "superseded"]);
}

#[test]
fn one_site_among_three_thousand_is_found() {
    let mut fleet = halted();
    fleet["orders"][0]["id"] = json!(20);
    for (pointer, model) in [("/members", 2), ("/orders/0/receivers", 0), ("/releases/0/sites", 3)] {
        let items = fleet.pointer_mut(pointer).unwrap().as_array_mut().unwrap();
        for number in 0..2995 {
            let mut item = items[model].clone();
            item["name"] = json!(format!("shop&{number}"));
            items.push(item);
        }
    }
    let Some(page) = Page::open(&fleet, "operate") else { return };
    let browser = &page.browser;
    browser.wait_for(".versions", "2997 sites");
    browser.wait_for(".sites", "2990 more");
    browser.wait_for(".order", "3 m 5 s (2 m 10 s to 5 m 0 s)");
    browser.wait_for(".order tbody tr:first-child", "no heartbeat for 42 s");
    assert!(browser.texts("tr").len() < 60);
    browser.screenshots("thousand");

    // The site has a row in the destination, in the order and among the uplinks.
    browser.type_into("#filter", "REGION=eu 2777");
    assert_eq!(browser.texts("td a"), ["shop&2777"; 3]);
    browser.press("a", "shop&2777");
    browser.wait_for("h2", "Site shop&2777");
    assert_eq!(browser.texts("td a"), ["shop&2777"; 3]);
    browser.press("a", "Order 20");
    browser.wait_for(".order", "2897 more");
    browser.type_into("#every-row", " ");
    assert_eq!(browser.texts("td a").len(), 2997);
}

fn halted() -> Value {
    let mut fleet: Value =
        serde_json::from_str(include_str!("../../../cli/tests/fixtures/fleet.json")).unwrap();
    let destination: Value = serde_json::from_str(include_str!("halted.json")).unwrap();
    fleet["releases"] = json!([destination]);
    fleet["members"][1]["standby_uplink"] = json!("lte");
    fleet["members"][1]["version"] = json!("0.5.0");
    serde_json::from_value::<dwcp_api::FleetView>(fleet.clone()).expect("the fixture has the API's types");
    fleet
}

struct Page {
    browser: Browser,
    _control: Control,
    _site: Site,
}

impl Page {
    fn open(fleet: &Value, role: &str) -> Option<Self> {
        let site = Site::new();
        secure(&site, "");
        let control = site.start();
        let browser = Browser::start()?;
        browser.open(&https_origin(&control));
        browser.run(&format!("window.fleet = {fleet}; {INTERCEPT}"));
        browser.sign_in(&create_key(&control, role).secret);
        Some(Self { browser, _control: control, _site: site })
    }
}

const INTERCEPT: &str = "
    window.changes = [];
    const original = fetch;
    window.fetch = async (path, request) => {
      if (request.method === 'GET') return path.endsWith('/fleet') ? Response.json(fleet) : original(path, request);
      if (path.endsWith('/preview')) return Response.json({
        summary: 'it is done', deletes: 'Old releases.', notes: ['rome stays held'], token: 'f00d',
        changes: [{sites: ['lyon', '<b id=x>oslo'], when: 'now', text: 'switch'}, {sites: ['bern'], when: 'pause', text: 'switch later'}],
      });
      changes.push([path, JSON.parse(request.body)]);
      return Response.json({detail: 'run this at <b id=x>paris'}, {status: 409});
    };";
