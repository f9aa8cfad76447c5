//! Sites get to the desired release after absences, rollbacks, edits and failed hooks.
use std::fs;
use std::time::Instant;

use dwcp_testkit::{Fleet, Node, Setup, address};
use serde_json::json;

use super::data::assert_same;
use super::placement::assert_fails;
use super::releases::calls;
use super::shops::{
    self, assert_code, build, destination, listed, live, release, replace, version, wait_until_current,
};

#[test]
fn a_rollback_stays_in_force_for_a_site_that_never_had_its_release() {
    let fleet = shops::start(2);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    assert_code(&release(paris, "v1", ""), 0);
    tokyo.kill();
    paris.restart();
    for version in ["v2", "v3", "v3"] {
        assert_code(&release(paris, version, "--succeed-at 50%"), 0);
    }
    assert_eq!(calls(lyon).len(), 3, "a repeated release runs no hook");
    assert_fails(paris, "releases rollback data/live v9", 2, "no site has had");
    assert_fails(lyon, "releases rollback data/live", 7, "run the command on paris");
    assert_eq!(destination(paris)["desired"]["order"], 3, "a refused command changes nothing");

    // Only lyon has v2 now, on a new disk.
    let expected = paris.home.join("v2");
    fs::rename(build(paris, "v2"), &expected).unwrap();
    lyon.kill();
    replace(&lyon.home.join("data"), &lyon.home.join("copy"));
    replace(&lyon.home.join("copy"), &lyon.home.join("data"));
    lyon.restart();
    assert_code(&paris.run("releases rollback data/live/"), 10);
    assert_fails(paris, "releases rollback data/live", 5, "back already");
    assert_eq!(listed(paris, tokyo).unwrap()["state"], "absent");
    tokyo.restart();
    wait_until_current(paris, &fleet[1..], "v2");
    assert_same(&expected, &live(tokyo));
    assert!(
        calls(tokyo).iter().all(|call| call.starts_with("order 1 ") || call.starts_with("revert 4 ")),
        "{:?}",
        calls(tokyo)
    );

    // No site keeps v1 after another release, so the source must serve it.
    assert_code(&release(paris, "v4", ""), 0);
    paris.ok("releases rollback data/live v1");
    assert_same(&build(paris, "v1"), &live(lyon));
}

#[test]
fn edits_are_reported_and_repaired_and_a_restored_site_catches_up() {
    let fleet = shops::start(1);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    assert_code(&release(paris, "v1", ""), 0);
    fs::create_dir(build(paris, "empty")).unwrap();
    assert_code(&release(paris, "empty", ""), 2);
    assert_fails(paris, "releases rollback data/live", 1, "no previous release");
    assert_eq!(destination(paris)["desired"]["order"], 1);
    replace(&lyon.home.join("data"), &lyon.home.join("snapshot"));
    fs::write(lyon.home.join("fail"), "").unwrap();
    assert_code(&release(paris, "v2", "--exclude /cache"), 1);
    assert_eq!(listed(paris, lyon).unwrap()["hook_output"], "till is locked");
    fs::remove_file(lyon.home.join("fail")).unwrap();
    paris.ok("orders retry 3");

    for name in ["VERSION", "cache", "secret"] {
        fs::write(live(lyon).join(name), "v9").unwrap();
    }
    assert_code(&paris.run("releases verify data/live"), 6);
    assert_eq!(listed(paris, lyon).unwrap()["reason"], "local edits: 1 changed, 1 added");
    assert_eq!(version(lyon), "v9");
    paris.ok("releases repair data/live");
    fs::remove_file(live(lyon).join("cache")).expect("an excluded entry stays");
    assert_same(&build(paris, "v2"), &live(lyon));

    lyon.kill();
    replace(&lyon.home.join("snapshot"), &lyon.home.join("data"));
    lyon.restart();
    wait_until_current(paris, &fleet[1..], "v2");
}

#[test]
fn a_failed_canary_keeps_a_release_from_the_other_sites() {
    let fleet = shops::start(2);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    assert_code(&release(paris, "v1", "--steps 50,100"), 0);
    assert_code(&release(paris, "v2", "--steps 50,20"), 2);
    assert_code(&release(paris, "bad1", "--canaries lyon"), 6);
    assert_eq!([version(lyon), version(tokyo)], ["bad1", "v1"]);
    // The halted release is not the one to return to.
    assert_code(&release(paris, "bad2", "--canaries lyon --auto-rollback"), 6);
    wait_until_current(paris, &fleet[1..], "v1");
    assert_eq!(calls(tokyo).len(), 1);

    fs::write(lyon.home.join("fail"), "").unwrap();
    assert_code(&release(paris, "v2", "--canaries lyon"), 6);
    paris.ok(&format!("orders resume {}", destination(paris)["desired"]["order"]));
    wait_until_current(paris, &fleet[2..], "v2");

    // A site without its export holds up no wave.
    lyon.ok("exports remove data");
    assert_code(&release(paris, "v3", "--steps 1,100 --succeed-at 50%"), 0);
    assert_eq!(version(tokyo), "v3");
}

#[test]
fn thirty_two_sites_converge_after_eight_missed_three_releases_and_a_rollback() {
    if std::env::var_os("DWCP_CAMPAIGN_ROUNDS").is_none() {
        return println!("skipped: it runs 33 nodes; run `cargo xtask test --campaigns`");
    }
    let directory = tempfile::tempdir().unwrap();
    let names = ["paris"].into_iter().chain((1..=32).map(|number| &*format!("shop{number}").leak()));
    let fleet = shops::enrol(
        Fleet::launch(names.map(|name| {
            Setup::new(name, &directory.path().join(name)).listening_at(&address()).with(&json!({
                "consensus": {"listen": address()},
                "api": {"listen": "127.0.0.1:0"},
                "monitoring": {"metrics_port": 0},
                "dataplane": {"workers": 1},
                "ebpf": {"enabled": false},
            }))
        }))
        .unwrap(),
    );
    let (paris, all) = fleet.split_first().unwrap();
    assert_code(&release(paris, "v1", "--detach"), 0);
    wait_until_current(paris, all, "v1");
    let (absent, present) = all.split_at(8);
    absent.iter().for_each(Node::kill);
    for version in ["v2", "v3", "v4"] {
        assert_code(&release(paris, version, "--detach"), 0);
        wait_until_current(paris, present, version);
    }
    fs::remove_dir_all(build(paris, "v3")).unwrap();
    assert_code(&paris.run("releases rollback data/live"), 10);
    let returned_at = Instant::now();
    absent.iter().for_each(Node::restart);
    wait_until_current(paris, all, "v3");
    println!("converged {:.1?} after the first restart", returned_at.elapsed());
    all.iter().for_each(|shop| assert_same(&live(&present[0]), &live(shop)));
    assert!(absent.iter().all(|shop| calls(shop).len() == 2), "each goes straight to the desired release");
}
