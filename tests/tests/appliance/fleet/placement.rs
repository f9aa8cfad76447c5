//! The life of data sets: store, repair, rebalance, evacuate, fetch, remove and rescan.
use std::path::PathBuf;

use dwcp_testkit::{Fleet, Node};
use serde_json::{Value, json};

use super::data::{assert_same, names, write_random, write_tree};

/// The sorted members that have a copy, if all copies are verified and none is missing.
pub(super) fn holders(member: &Node, name: &str) -> Option<Vec<String>> {
    let dataset = member.get(&format!("/api/v1/dwcp/datasets/{name}"))?;
    let verified =
        |copy: &Value| (copy["state"] == "verified").then(|| copy["member"].as_str().unwrap().to_owned());
    let mut holders: Vec<String> =
        dataset["copies"].as_array()?.iter().map(verified).collect::<Option<_>>()?;
    holders.sort();
    (dataset["state"] == "healthy" && dataset["copies_wanted"] == holders.len()).then_some(holders)
}

pub(super) fn wait_for_pools(member: &Node, accepting: usize) {
    member.until("the pools are announced", || {
        let pools = member.get("/api/v1/dwcp/pools")?;
        (pools["pools"].as_array()?.iter().filter(|pool| pool["state"] == "accepting").count() == accepting)
            .then_some(())
    });
}

#[track_caller]
pub(super) fn assert_fails(member: &Node, command: &str, code: i32, text: &str) {
    let finished = member.run(command);
    assert!(
        finished.code == code && finished.stderr.contains(text),
        "{command}: {} {}",
        finished.code,
        finished.stderr
    );
}

/// The directories of a data set's copies in all pools.
pub(super) fn on_disk(pools: &[PathBuf], name: &str) -> Vec<PathBuf> {
    let entries = pools.iter().flat_map(|pool| std::fs::read_dir(pool).unwrap()).map(Result::unwrap);
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(&format!("{name}.")))
        .map(|entry| entry.path())
        .collect()
}

fn metric(member: &Node, series: &str) -> Option<f64> {
    let page = member.request("GET", "/metrics", None)?.1;
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

#[test]
fn data_sets_survive_a_dead_holder_a_rebalance_and_an_evacuation() {
    let fleet = Fleet::form_with(4, |_| json!({"fleet": {"repair_after": "5s"}}));
    let (paris, others) = (&fleet[0], &fleet[1..]);
    let named = |name: &str| others.iter().find(|member| member.name == name).unwrap();
    write_tree(&paris.home.join("scan"), 300_000, 1);
    assert_fails(paris, "store scan --name scan", 5, "dwcp exports add NAME DIRECTORY --pool SIZE");
    let pools: Vec<PathBuf> =
        others.iter().map(|member| member.export("pool", "--pool 4MB --members paris")).collect();
    pools.iter().for_each(|pool| write_random(&pool.join("unrelated"), 10, 0));
    wait_for_pools(paris, 3);

    // Only admitted members store, and only placement reaches a pool.
    write_random(&others[0].home.join("file"), 1000, 2);
    wait_for_pools(&others[0], 3);
    assert_fails(&others[0], "store file --name other", 5, "admit lyon");
    assert_fails(paris, "store scan --name scan --copies 4", 5, "cannot place 4 copies");
    assert_ne!(paris.run("send scan lyon:pool/").code, 0);
    paris.ok("store scan --name scan --readers lyon");
    assert_fails(paris, "store scan --name scan", 5, "cannot be changed");
    let first = paris.until("two copies are verified", || holders(paris, "scan"));
    assert_fails(&others[1], "fetch @scan in/", 7, "may not read");
    assert_fails(&others[1], "datasets remove scan", 7, "run the command on paris");

    // The third pool replaces a dead holder, and gives the surplus copy up when that holder returns.
    named(&first[0]).kill();
    paris.until("the copy is replaced", || {
        let dataset = paris.get("/api/v1/dwcp/datasets/scan")?;
        (dataset["state"] == "healthy" && dataset["copies"].as_array()?.len() == 3).then_some(())
    });
    assert_eq!(on_disk(&pools, "scan").len(), 3);
    named(&first[0]).restart();
    paris.until("the surplus copy is deleted", || (on_disk(&pools, "scan").len() == 2).then_some(()));
    paris.until("the first holders remain", || holders(paris, "scan").filter(|holders| *holders == first));

    // Draining nodes take no copies, so one pool gets all three data sets.
    let (full, drained) = (&others[0], &others[1..]);
    drained.iter().for_each(|member| drop(member.ok("shutdown --drain")));
    wait_for_pools(paris, 1);
    for name in ["a", "b", "c"] {
        write_random(&paris.home.join(name), 600_000, name.as_bytes()[0].into());
        paris.ok(&format!("store {name} --name {name} --copies 1"));
        assert_eq!(holders(paris, name).unwrap(), [full.name]);
    }
    drained.iter().for_each(|member| drop(member.ok("undrain")));
    wait_for_pools(paris, 3);
    let plan = paris.json("rebalance --strategy=least-loaded --dry-run --json");
    // The number of moves depends on which pools hold `scan`.
    assert_eq!(plan["moves"][0]["from"], full.name, "{plan}");
    assert_eq!(holders(paris, "a").unwrap(), [full.name]);
    paris.ok("rebalance --strategy=least-loaded");
    assert_eq!(paris.json("rebalance --dry-run --json")["moves"], json!([]));

    let leaver = named(&paris.until("a has settled", || holders(paris, "a"))[0]);
    assert_fails(leaver, "cluster leave", 5, "dwcp cluster evacuate");
    assert!(paris.ok(&format!("cluster evacuate {}", leaver.name)).contains("can leave"));
    let emptied = leaver.home.join("pool");
    leaver.until("its pool is empty", || {
        names(&emptied)
            .iter()
            .all(|name| name.ends_with(".dwcp-owner") || name.ends_with("unrelated"))
            .then_some(())
    });
    leaver.ok("cluster leave");
    for name in ["scan", "a", "b", "c"] {
        paris.ok(&format!("fetch @{name} in/"));
        assert_same(&paris.home.join(name), &paris.home.join("in").join(name));
    }
    assert_eq!(metric(paris, "dwcp_itp_placements_total{result=\"placed\"}"), Some(5.0));
    assert_eq!(metric(paris, "dwcp_itp_missing_copies"), Some(0.0));

    paris.ok("datasets remove b");
    paris.ok("store c --name brief --copies 1 --lifetime 10s --detach");
    paris.until("the brief data set has expired", || {
        paris.get("/api/v1/dwcp/datasets/brief").is_none().then_some(())
    });
    paris.until("both are deleted", || {
        (on_disk(&pools, "b").is_empty() && on_disk(&pools, "brief").is_empty()).then_some(())
    });
    assert!(pools.iter().all(|pool| pool.join("unrelated").exists()));

    // A holder that has lost the cluster's state keeps its copies, and lists them in a new cluster.
    let survivor = named(&holders(paris, "scan").unwrap()[0]);
    survivor.ok("cluster leave --force");
    survivor.ok("cluster init");
    assert!(survivor.ok("datasets rescan").starts_with("read 1 pool,"));
    survivor.until("the copy is listed again", || {
        survivor
            .get("/api/v1/dwcp/datasets/scan")
            .filter(|dataset| dataset["copies"][0]["state"] == "verified")
    });
    survivor.until("the missing copy is reported", || {
        survivor.get("/health").filter(|health| health["components"]["itp_placement"]["status"] == "degraded")
    });
}

#[test]
fn a_deadline_skips_a_slow_member_and_a_read_back_finds_a_damaged_copy() {
    let fleet =
        Fleet::form_with(4, |index| json!({"fleet": {"downlink": if index == 1 { "64kbps" } else { "" }}}));
    let [paris, slow, tokyo, lima] = &fleet[..] else { unreachable!() };
    let pools = [(slow, "1GB"), (tokyo, "10MB"), (lima, "10MB")];
    let pools = pools.map(|pool| pool.0.export("pool", &format!("--pool {} --members all", pool.1)));
    wait_for_pools(paris, 3);
    // The emptiest pool would need four minutes.
    write_random(&paris.home.join("file"), 2_000_000, 1);
    paris.ok("store file --name file --by 3m");
    assert_eq!(holders(paris, "file").unwrap(), ["lima", "tokyo"]);
    slow.ok("config set fleet.downlink=off");

    let damaged = on_disk(&pools[1..2], "file")[0].join("data/file");
    write_random(&damaged, 2_000_000, 2);
    // A holder checks the other copies after a restart.
    lima.kill();
    lima.restart();
    // The copy is repaired in place if its holder reports the damage before `lima` has chosen another pool.
    let content = std::fs::read(paris.home.join("file")).unwrap();
    paris.until("two intact copies remain", || {
        let copies = on_disk(&pools, "file");
        let is_intact =
            |copy: &PathBuf| std::fs::read(copy.join("data/file")).is_ok_and(|read| read == content);
        holders(paris, "file").filter(|_| copies.len() == 2 && copies.iter().all(is_intact))
    });
    paris.ok("fetch @file back/");
    assert_same(&paris.home.join("file"), &paris.home.join("back/file"));

    // Without a quorum nothing is removed.
    slow.kill();
    tokyo.kill();
    assert_fails(paris, "datasets remove file", 5, "");
    assert_eq!(on_disk(&pools, "file").len(), 2);
}
