//! A candidate on real nodes: what halts it, what does not lift a halt, and the commands that end it.
use std::fs;

use serde_json::json;

use super::placement::assert_fails;
use super::releases::calls;
use super::shops::{
    self, assert_code, build, destination, listed, live, release, run_advice, version, wait_for,
    wait_until_current,
};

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
fn a_hold_covers_every_spelling_of_its_path() {
    let fleet = shops::start(1);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let data = lyon.home.join("data");
    std::os::unix::fs::symlink(".", data.join("link")).unwrap();
    lyon.ok(&format!("exports add alias {} --access write --members paris --hook=", data.display()));
    assert_code(&release(paris, "v1", ""), 0);
    paris.ok("releases hold data/live --sites lyon");
    assert_code(&release(paris, "v2", "--detach"), 0);
    let send = |path: &str| {
        paris.ok(&format!("releases create paris:builds/v2 --to lyon --into {path} --detach"));
    };
    let is_held = |path: &str| {
        let listed = paris.get("/api/v1/dwcp/releases").unwrap();
        let destination = listed["destinations"].as_array().unwrap().iter().find(|it| it["path"] == path);
        destination.is_some_and(|it| it["sites"].to_string().contains("holds it at data/live"))
    };
    let absolute = live(lyon).display().to_string();
    for path in [&absolute, "data/link/live", "alias/live/bin", "alias/live"] {
        send(path);
        paris.until(&format!("the hold covers {path}"), || is_held(path));
        if path != "alias/live" {
            paris.ok(&format!("releases remove {path}"));
        }
    }
    send("alias/beside");
    lyon.until("another directory is not held", || data.join("beside/VERSION").exists());
    assert_eq!((version(lyon).as_str(), calls(lyon).len()), ("v1", 1));

    paris.ok("releases remove data/live");
    lyon.until("the waiting release follows the end of the hold", || version(lyon) == "v2");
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

#[test]
fn a_repeated_command_follows_its_candidate_until_the_source_changes() {
    let fleet = shops::start(2);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    let send = || assert_code(&release(paris, "v2", "--canaries lyon --steps 1:1h,100:1h --detach"), 0);
    assert_code(&release(paris, "v1", ""), 0);
    send();
    wait_for(paris, "pause_ends_at");
    paris.ok("releases promote data/live");
    wait_until_current(paris, &fleet[1..], "v2");
    send();
    let repeated = destination(paris);
    assert!(repeated["desired"]["order"] == 2 && repeated["candidate"]["wave"] == 2, "{repeated}");

    // Only the ctime and the content show this change.
    let file = build(paris, "v2").join("VERSION");
    let modified = fs::metadata(&file).unwrap().modified().unwrap();
    fs::write(&file, "v3").unwrap();
    fs::File::open(&file).unwrap().set_modified(modified).unwrap();
    send();
    lyon.until("it has the changed build", || version(lyon) == "v3");
    tokyo.until("it waits for its wave on the stable release", || version(tokyo) == "v1");
}

#[test]
fn a_dry_run_shows_the_effect_and_its_token_confirms_only_that() {
    let fleet = shops::start(2);
    let hub = &fleet[0];
    assert_code(&release(hub, "v1", ""), 0);
    release(hub, "v2", "--canaries lyon --steps 50:1h,100 --detach");
    wait_for(hub, "pause_ends_at");
    let shown = hub.ok("releases rollback data/live v1 --dry-run");
    assert_eq!(
        shown,
        "after this action, v1 is the stable release, and v2 is aborted\n  lyon: switch from v2 to v1\n"
    );
    let token = || hub.json("releases rollback data/live v1 --dry-run")["token"].as_str().unwrap().to_owned();
    let outdated = token();

    assert!(hub.ok("releases promote data/live").contains("tokyo: switch from v1 to v2"));
    wait_until_current(hub, &fleet[1..], "v2");
    let refused = hub.run(&format!("releases rollback data/live v1 --if-effect {outdated}"));
    assert!(refused.code == 5 && refused.stderr.contains("lyon, tokyo: switch from v2 to v1"), "{refused:?}");
    hub.until("v2 is stable", || destination(hub)["stable"]["name"] == "v2");
    hub.ok(&format!("releases rollback data/live v1 --if-effect {}", token()));
    wait_until_current(hub, &fleet[1..], "v1");
}
