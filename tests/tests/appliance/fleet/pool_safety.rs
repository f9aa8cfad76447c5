//! Pools keep the last intact copy: shared directories, damage, and holders that return during a fetch.
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use dwcp_testkit::{Fleet, Node};
use serde_json::{Value, json};

use super::data::{assert_same, write_random};
use super::placement::{assert_fails, holders, on_disk, wait_for_pools};

const POOL: &str = "--pool 100MB --members all";

fn copy_in(pool: &Path, name: &str) -> PathBuf {
    on_disk(&[pool.to_owned()], name).remove(0)
}

/// Changes one byte, so that only a read of that piece can show the damage.
fn flip_byte(path: &Path, offset: u64) {
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[!byte[0]], offset).unwrap();
}

fn is_same(one: &Path, other: &Path) -> bool {
    fs::read(one).ok() == fs::read(other).ok()
}

fn dataset(member: &Node, name: &str) -> Option<Value> {
    member.get(&format!("/api/v1/dwcp/datasets/{name}"))
}

#[test]
fn a_pool_has_one_owner_and_can_be_handed_over() {
    let fleet = Fleet::form(3);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    let shared = paris.home.join("shared");
    let add = format!("exports add pool {} {POOL} --allow-missing", shared.display());
    // The directory does not exist yet, so both nodes accept it, and then compete for it.
    lyon.ok(&add);
    tokyo.ok(&add);
    fs::create_dir(&shared).unwrap();
    let refusing = paris.until("one node refuses the directory", || {
        let pools = paris.get("/api/v1/dwcp/pools")?;
        let is_refused =
            |pool: &&Value| pool["error"].as_str().is_some_and(|error| error.contains("another node"));
        Some(pools["pools"].as_array()?.iter().find(is_refused)?["member"].clone())
    });
    let [owner, other] = if refusing == "tokyo" { [lyon, tokyo] } else { [tokyo, lyon] };
    wait_for_pools(paris, 1);
    assert_fails(paris, &add, 5, "two nodes cannot share a pool");
    write_random(&paris.home.join("file"), 1000, 1);
    assert_fails(paris, "store file --name file --copies 2", 5, "two nodes cannot share a pool");
    paris.ok("store file --name file --copies 1");
    assert_eq!(holders(paris, "file").unwrap(), [owner.name]);

    owner.ok("exports remove pool");
    fs::remove_file(shared.join(".dwcp-owner")).unwrap();
    paris.until("the other node has adopted the copy", || {
        holders(paris, "file").filter(|holders| *holders == [other.name])
    });
    paris.ok("fetch @file back/");
    assert_same(&paris.home.join("file"), &paris.home.join("back/file"));
}

#[test]
fn damage_is_reported_and_repaired_and_a_fetch_names_it() {
    let fleet = Fleet::form(3);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    let pools = [lyon, tokyo].map(|member| member.export("pool", POOL));
    wait_for_pools(paris, 2);
    let tree = paris.home.join("tree");
    fs::create_dir(&tree).unwrap();
    write_random(&tree.join("a"), 1_200_000, 1);
    write_random(&tree.join("b"), 1_200_000, 2);
    paris.ok("store tree --name single --copies 1 --where lyon");
    paris.ok("store tree --name double");

    // The fetch needs some seconds to give up, so the other checks run meanwhile.
    let lost = copy_in(&pools[0], "single").join("data/tree/b");
    fs::remove_file(&lost).unwrap();
    let fetch = paris.spawn("fetch @single out/");

    assert_eq!(paris.ok("datasets verify double"), "double on lyon: intact\ndouble on tokyo: intact\n");
    // No copy is intact, but each has the piece that the other lacks.
    let copies = pools.each_ref().map(|pool| copy_in(pool, "double").join("data/tree"));
    flip_byte(&copies[0].join("a"), 0);
    flip_byte(&copies[1].join("b"), 0);
    let verified = paris.run("datasets verify double");
    assert!(
        verified.code == 6 && verified.stdout.contains("lyon: damaged: tree/a has other content"),
        "{verified:?}"
    );
    paris.until("both copies are repaired", || {
        let is_repaired =
            is_same(&tree.join("a"), &copies[0].join("a")) && is_same(&tree.join("b"), &copies[1].join("b"));
        holders(paris, "double").filter(|_| is_repaired)
    });

    let fetched = fetch.wait();
    assert!(fetched.code == 1 && fetched.stderr.contains("tree/b is missing"), "{fetched:?}");
    assert_eq!(dataset(paris, "single").unwrap()["state"], "unavailable");
    assert!(paris.ok("datasets show single").contains("lyon: tree/b is missing"));
    fs::copy(tree.join("b"), &lost).unwrap();
    paris.ok("datasets verify single");
    paris.until("the restored copy counts again", || holders(paris, "single"));

    tokyo.ok("config set fleet.scrub_interval=1s");
    flip_byte(&copies[1].join("a"), 5);
    paris.until("the scrub has led to a repair", || {
        is_same(&tree.join("a"), &copies[1].join("a")).then_some(())
    });
}

/// The report of the damage may still be on its way to the holder's task when the verification starts.
#[test]
fn damage_that_was_repaired_before_a_verification_does_not_fail_it() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let pool = lyon.export("pool", POOL);
    wait_for_pools(paris, 1);
    write_random(&paris.home.join("file"), 1000, 1);
    paris.ok("store file --name single --copies 1 --where lyon");
    let stored = copy_in(&pool, "single").join("data/file");
    let aside = stored.with_extension("aside");
    fs::rename(&stored, &aside).unwrap();
    assert_fails(paris, "fetch @single out/", 1, "file is missing");
    fs::rename(&aside, &stored).unwrap();
    assert_eq!(lyon.ok("datasets verify single"), "single on lyon: intact\n");
}

#[test]
fn a_copy_is_given_up_only_after_a_witness_has_verified_all_of_its_own() {
    let fleet = Fleet::form(4);
    let [paris, lyon, tokyo, lima] = &fleet[..] else { unreachable!() };
    let pools = [lyon, tokyo, lima].map(|member| member.export("pool", POOL));
    wait_for_pools(paris, 3);
    let source = paris.home.join("file");
    write_random(&source, 1000, 1);
    paris.ok("store file --name left --where lyon,tokyo");
    flip_byte(&copy_in(&pools[0], "left").join("data/file"), 0);
    assert_fails(tokyo, "cluster leave", 5, "last usable copy of left");

    // A read-back covers only pieces, so it can never show that an empty file is missing.
    let tree = paris.home.join("tree");
    fs::create_dir(&tree).unwrap();
    write_random(&tree.join("file"), 1000, 2);
    fs::write(tree.join("empty"), "").unwrap();
    lima.ok("shutdown --drain");
    wait_for_pools(paris, 2);
    paris.ok("store tree --name moved --where all");
    lima.ok("undrain");
    wait_for_pools(paris, 3);
    paris.ok("datasets verify moved");
    let lost = copy_in(&pools[0], "moved").join("data/tree/empty");
    fs::remove_file(&lost).unwrap();
    paris.ok("datasets remove left");
    paris.ok("cluster evacuate tokyo");
    assert!(lost.exists(), "a copy was deleted although its witness was damaged");
}

#[test]
fn a_fetch_uses_a_holder_that_was_down_at_its_submission() {
    let fleet = Fleet::form_with(4, |index| {
        // The first holder is too slow to deliver the data set within the test's time limit.
        if index == 1 { json!({"transport": {"pacing_rate": "64kbps"}}) } else { json!({}) }
    });
    let [paris, slow, tokyo, _] = &fleet[..] else { unreachable!() };
    for member in [slow, tokyo] {
        member.export("pool", POOL);
    }
    wait_for_pools(paris, 2);
    write_random(&paris.home.join("file"), 2_000_000, 1);
    slow.ok("config set fleet.forward=false");
    paris.ok("store file --name file");
    tokyo.kill();
    paris
        .until("the holder is unreachable", || dataset(paris, "file").filter(|it| it["state"] == "degraded"));
    let order = paris.ok("fetch @file back/ --detach");
    tokyo.restart();
    slow.kill();
    paris.ok(&format!("orders follow {order}"));
    assert_same(&paris.home.join("file"), &paris.home.join("back/file"));
}
