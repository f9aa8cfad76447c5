//! Changes of a data set's rule, and the removal of its last holder, on real nodes.
use dwcp_testkit::Fleet;

use super::data::{assert_same, write_random};
use super::placement::{assert_fails, holders, on_disk, wait_for_pools};

#[test]
fn a_changed_rule_moves_copies_to_a_later_pool_and_admits_a_reader() {
    let fleet = Fleet::form(3);
    let [paris, lyon, tokyo] = [&fleet[0], &fleet[1], &fleet[2]];
    let first_pool = [paris.export("pool", "--pool 4MB --members all")];
    wait_for_pools(lyon, 1);
    write_random(&lyon.home.join("file"), 50_000, 1);
    lyon.ok("store file --name scan --copies 1 --lifetime 1d");
    tokyo.export("pool", "--pool 4MB --members all");
    wait_for_pools(lyon, 2);
    wait_for_pools(tokyo, 2);
    for member in fleet.iter() {
        member.until("the first copy is verified", || holders(member, "scan"));
    }
    assert_fails(tokyo, "datasets change scan --readers tokyo", 7, "run the command on lyon");
    assert_fails(lyon, "datasets change scan --where tier=none", 5, "0 of the members");

    let changed = lyon.json("datasets change scan --where tokyo --no-lifetime");
    assert!(changed["where"] == "tokyo" && changed["expires_at"].is_null(), "{changed}");
    paris.until("the copy has moved", || holders(paris, "scan").filter(|holders| *holders == ["tokyo"]));
    paris.until("the old copy is deleted", || on_disk(&first_pool, "scan").is_empty().then_some(()));

    // The founder stores the owner key. Its change keeps the fields that it does not name.
    assert_fails(paris, "fetch @scan in/", 7, "may not read");
    assert_eq!(paris.json("datasets change scan --readers paris")["where"], "tokyo");
    tokyo.until("the holder knows the reader", || {
        tokyo.get("/api/v1/dwcp/datasets/scan").filter(|dataset| dataset["readers"] == "paris")
    });
    paris.ok("fetch @scan in/");
    assert_same(&lyon.home.join("file"), &paris.home.join("in/file"));

    // The holder loses the cluster's state. The original rule would make its copy misplaced.
    tokyo.ok("cluster leave --force");
    tokyo.restart();
    tokyo.ok("cluster init");
    wait_for_pools(tokyo, 1);
    tokyo.ok("datasets rescan");
    let listed = tokyo.json("datasets show scan");
    assert!(listed["where"] == "tokyo" && listed["expires_at"].is_null(), "{listed}");
}

#[test]
fn the_last_holder_is_removed_only_by_force_and_a_rescan_does_not_trust_the_first_lifetime() {
    let fleet = Fleet::form(3);
    let [paris, lyon, tokyo] = [&fleet[0], &fleet[1], &fleet[2]];
    tokyo.export("pool", "--pool 4MB --members all");
    wait_for_pools(paris, 1);
    write_random(&paris.home.join("file"), 1000, 1);
    paris.ok("store file --name scan --copies 1 --lifetime 1d");
    for member in fleet.iter() {
        member.until("the copy is verified", || holders(member, "scan"));
    }
    // Only paris has the owner key, so the two requests take different routes.
    for member in [paris, lyon] {
        assert_fails(member, "cluster remove tokyo", 5, "tokyo holds the last usable copy of scan");
    }
    let left = tokyo.run("cluster leave --force");
    assert!(left.code == 0 && left.stderr.contains("no other usable copy of scan"), "{}", left.stderr);
    assert_fails(paris, "cluster remove tokyo", 5, "--force");
    paris.ok("cluster remove tokyo --force");

    // tokyo cannot know whether the lifetime has been extended in the meantime.
    tokyo.ok("cluster init");
    wait_for_pools(tokyo, 1);
    tokyo.ok("datasets rescan");
    assert!(tokyo.json("datasets show scan")["expires_at"].is_null());
    assert!(tokyo.json("datasets change scan --lifetime 2d")["expires_at"].is_string());
}
