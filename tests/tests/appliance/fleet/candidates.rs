//! A candidate on real nodes: what halts it, what does not lift a halt, and the commands that end it.
use std::fs;

use dwcp_testkit::Node;
use serde_json::{Value, json};

use super::placement::assert_fails;
use super::releases::calls;
use super::shops::{
    self, assert_code, build, destination, listed, live, release, run_advice, version, wait_until_current,
};

#[test]
fn a_canary_that_dies_in_its_pause_halts_the_release_until_it_answers() {
    let fleet = shops::start(2);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    assert_code(&release(paris, "v1", ""), 0);
    assert_code(&release(paris, "v2", "--canaries lyon --steps 1:1h,100 --detach"), 0);
    let pause = wait_for(paris, "pause_ends_at");
    paris.until("a healthy wave passes the check", || paris.run("releases --check").code == 0);

    lyon.kill();
    let halt = wait_for(paris, "halt");
    assert_eq!([&halt["cause"], &halt["sites"]], [&json!("unreachable"), &json!(["lyon"])]);
    assert_fails(paris, "releases --check", 6, "halted");
    paris.restart();
    assert_eq!(wait_for(paris, "halt"), halt);

    lyon.restart();
    assert_ne!(wait_for(paris, "pause_ends_at"), pause, "the pause starts again");
    assert_eq!(version(tokyo), "v1");
    assert_fails(lyon, "releases promote data/live", 7, "run the command on paris");
    paris.ok("releases promote data/live");
    wait_until_current(paris, &fleet[1..], "v2");
    paris.until("v2 is stable", || destination(paris)["stable"]["name"] == "v2");
    assert_fails(paris, "releases abort data/live", 5, "`dwcp releases rollback data/live` returns to v1");
}

#[test]
fn a_halt_outlasts_its_canary_and_a_new_site_gets_the_stable_release() {
    let fleet = shops::start(2);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    paris.ok("cluster label tokyo tier=new");
    assert_code(&release(paris, "v1", ""), 0);
    fs::remove_dir_all(build(paris, "v1")).unwrap();
    assert_code(&release(paris, "bad", "--steps 1,100"), 6);
    paris.ok("cluster label lyon tier=repair");
    assert_fails(paris, "releases --check", 6, "halted");

    paris.ok("cluster label tokyo tier=edge");
    paris.until("tokyo waits on the stable release", || {
        listed(paris, tokyo).is_some_and(|it| it["state"] == "ready" && it["on_stable"] == true)
    });
    assert_eq!(wait_for(paris, "halt")["sites"], json!(["lyon"]));
    assert_eq!([version(lyon), version(tokyo)], ["bad", "v1"]);

    let aborted = paris.run("releases abort data/live");
    assert!(aborted.code == 0 && aborted.stdout.starts_with("release v1 "), "{aborted:?}");
    paris.ok("cluster label lyon tier=edge");
    wait_until_current(paris, &fleet[1..], "v1");
    assert_eq!(calls(tokyo).len(), 1);
    assert_eq!(destination(paris)["history"][0]["outcome"], "aborted");
}

#[test]
fn the_sites_of_replaced_and_cancelled_candidates_find_the_stable_tree() {
    let fleet = shops::start(2);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    assert_code(&release(paris, "v1", ""), 0);
    for name in ["bad1", "bad2"] {
        assert_code(&release(paris, name, "--canaries lyon"), 6);
    }
    paris.until("lyon keeps the stable tree", || {
        listed(paris, lyon).unwrap()["keeps"] == json!(["bad1", "v1"])
    });
    assert_code(&release(paris, "bad3", "--canaries tokyo"), 6);
    lyon.until("it has left the replaced candidate", || version(lyon) == "v1");

    paris.ok("orders cancel 4");
    paris.until("the canary is listed", || listed(paris, tokyo).unwrap()["has"] == "bad3");
    assert_code(&paris.run("releases --check"), 6);
    run_advice(paris, tokyo);
    wait_until_current(paris, &fleet[1..], "v1");
    paris.ok("releases --check");
}

#[test]
fn a_late_site_returns_by_itself_and_its_old_failure_halts_nothing() {
    let fleet = shops::start(2);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    assert_code(&release(paris, "v1", ""), 0);
    tokyo.kill();
    fs::write(tokyo.home.join("rejects"), "v2\nv3\n").unwrap();
    assert_code(&release(paris, "v2", "--auto-rollback --succeed-at 50%"), 0);
    paris.until("v2 is stable", || destination(paris)["stable"]["name"] == "v2");
    tokyo.restart();
    paris.until("tokyo has returned", || {
        listed(paris, tokyo).is_some_and(|it| it["state"] == "hook_failed" && it["has"] == "v1")
    });
    assert_eq!([version(lyon), version(tokyo)], ["v2", "v1"]);
    assert!(calls(tokyo).last().unwrap().starts_with("revert 2 "), "{:?}", calls(tokyo));

    assert_code(&release(paris, "v3", "--canaries lyon --auto-rollback"), 6);
    paris.until("v3 is stable", || destination(paris)["stable"]["name"] == "v3");
    assert_eq!([version(lyon), version(tokyo)], ["v3", "v1"]);
    fs::remove_file(tokyo.home.join("rejects")).unwrap();
    run_advice(paris, tokyo);
    wait_until_current(paris, &fleet[1..], "v3");

    fs::write(tokyo.home.join("rejects"), "v4\n").unwrap();
    assert_code(&release(paris, "v4", "--auto-rollback --max-failures 1"), 6);
    paris.until("v4 is stable", || destination(paris)["stable"]["name"] == "v4");
    assert_eq!([version(lyon), version(tokyo)], ["v4", "v3"]);
}

#[test]
fn a_first_release_is_aborted_once_its_canary_has_returned_to_its_own_tree() {
    let fleet = shops::start(2);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    fs::create_dir(live(lyon)).unwrap();
    fs::write(live(lyon).join("VERSION"), "own").unwrap();
    assert_code(&release(paris, "bad", "--canaries lyon --auto-rollback"), 6);
    paris.until("the candidate is gone", || destination(paris)["state"] == "ended");
    assert_eq!(destination(paris)["failed"]["name"], "bad");
    assert_eq!([version(lyon), version(tokyo)], ["own", ""]);

    // Only lyon can undo the next one, and the other site must stay in sight.
    assert_code(&release(paris, "v1", ""), 0);
    assert_code(&paris.run("releases rollback data/live"), 6);
    let check = paris.run("releases --check");
    assert!(check.code == 6 && check.stdout.contains("tokyo"), "{check:?}");
}

#[test]
fn a_held_site_keeps_its_tree_until_the_hold_ends() {
    let fleet = shops::start(2);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    for name in ["v1", "v2"] {
        assert_code(&release(paris, name, ""), 0);
    }
    paris.ok("releases rollback data/live v1 --to tokyo");
    paris.ok("releases hold data/live --sites tokyo");
    assert_code(&release(paris, "v3", ""), 0);
    assert_eq!([version(lyon), version(tokyo)], ["v3", "v1"]);
    let check = paris.run("releases --check");
    assert!(check.code == 6 && check.stdout.contains("1 held"), "{check:?}");
    run_advice(paris, tokyo);
    wait_until_current(paris, &fleet[1..], "v3");

    assert_code(&release(paris, "v4", "--switch-at 1h --switch-until 25h"), 2);
    assert_code(&release(paris, "v4", "--switch-at 1h --switch-until 2h --detach"), 0);
    paris.ok("releases hold data/live");
    assert_eq!(destination(paris)["state"], "held");
    paris.ok("releases unhold data/live");
    paris.until("lyon waits for the window", || listed(paris, lyon).unwrap()["state"] == "ready");
    assert_fails(paris, "releases promote data/live", 5, "none has switched");
}

#[test]
fn a_release_outlasts_its_export_and_refuses_a_nested_one() {
    let fleet = shops::start(1);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    assert_code(&release(paris, "v1", ""), 0);
    paris.ok("exports remove builds");
    fs::remove_dir_all(live(lyon)).unwrap();
    assert_code(&paris.run("releases repair data/live --max-wait 2s"), 10);
    paris.export("builds", "--members all");
    wait_until_current(paris, &fleet[1..], "v1");

    let nested = "releases create paris:builds/v1 --to all --into data/live/plugins";
    assert_fails(paris, nested, 2, "`dwcp releases remove data/live`");
    paris.ok("releases remove data/live");
    assert!(destination(paris).is_null() && version(lyon) == "v1");
    paris.ok(nested);
}

/// Waits until a field of the candidate is set.
fn wait_for(hub: &Node, field: &str) -> Value {
    hub.until(&format!("the candidate has {field}"), || {
        Some(destination(hub)["candidate"][field].take()).filter(|it| !it.is_null())
    })
}
