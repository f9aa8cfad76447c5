//! Long sequences of faults and commands on a candidate. The fleet simulator runs the same core through them, but only
//! real nodes show that control, the dataplane and the hooks follow it.
use std::fs;

use serde_json::json;

use super::placement::assert_fails;
use super::releases::calls;
use super::shops::{
    self, assert_code, destination, listed, live, release, run_advice, version, wait_for, wait_until_current,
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
