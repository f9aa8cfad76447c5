//! The loss of a cluster's only voter, its return to a snapshot, and cloned members. All sites only dial out.
use std::fs;
use std::path::Path;
use std::process::Command;

use dwcp_testkit::{Fleet, Node};
use rusqlite::{Connection, OpenFlags};
use serde_json::{Value, json};

use super::shops;

#[test]
fn a_new_hub_restores_the_cluster_from_its_sites() {
    let fleet = start(4);
    let [paris, lyon, tokyo, lima] = &fleet[..] else { unreachable!() };
    enrol(paris, lyon);
    enrol(paris, tokyo);
    let used_invitation = enrol(paris, lima);
    release(paris, "v1");
    wait_for_release(tokyo, "v1");
    tokyo.kill();
    paris.ok("cluster remove lima");
    let second = release(paris, "v2");
    wait_for_release(lyon, "v2");
    lyon.until("it stores the end of the first order", || stores_record(lyon, r#""intent":"cancel""#));
    lima.until("it knows of its removal", || (lima.json("cluster list")["let_go"] == true).then_some(()));
    assert_refused(lima, "send dwcp.yaml paris:builds/", "was removed from the cluster");
    lyon.kill();
    keep_only_the_backup(paris);

    // The removed member has signed records that still list it.
    lima.restart();
    assert_refused(paris, "cluster restore --wait 4s", "only 1 of 3 members have answered");
    lyon.restart();
    let restore = paris.json("cluster restore --wait 5s");
    let summary = ["source", "answered", "absent", "standing_orders"].map(|field| restore[field].clone());
    assert_eq!(json!(summary), json!(["lyon", ["lyon"], ["tokyo"], [second]]));
    lima.ok("cluster leave --force");
    assert_refused(lima, &format!("cluster join --token {used_invitation}"), "already used");

    paris.restart();
    tokyo.restart();
    wait_for_release(tokyo, "v2");
    assert!(release(paris, "v3") > 1_000_000);
    [lyon, tokyo].into_iter().for_each(|site| wait_for_release(site, "v3"));
    assert_eq!(roster(paris)["findings"], json!([]));
}

#[test]
fn a_restored_hub_has_its_values_and_the_orders_of_absent_sites() {
    let fleet = shops::start(2);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    shops::assert_code(&shops::release(paris, "v1", ""), 0);
    tokyo.kill();
    let order = paris.json("replicate paris:builds/v1/VERSION --to tokyo --into data/ --detach")["id"].take();
    // No other entry is as large, and the supplement that has it also has the earlier order.
    let value = "x".repeat(8000);
    paris.ok(&format!("cluster set prices {value}"));
    lyon.until("it stores the value", || {
        has_row(lyon, "SELECT 1 FROM supplement WHERE length(value) > 8000", [])
    });
    lyon.kill();
    keep_only_the_backup(paris);
    lyon.restart();
    paris.ok("cluster restore --wait 4s");
    assert_eq!(paris.ok("cluster get prices").trim(), value);
    tokyo.restart();
    paris.until("the order is done", || paris.json(&format!("orders show {order}"))["state"] == "done");
    assert!(tokyo.home.join("data/VERSION").exists());
}

#[test]
fn a_site_that_returns_with_a_lost_release_keeps_it() {
    let fleet = shops::start(2);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    // In the records of lyon, tokyo has yet to get the first release.
    tokyo.kill();
    shops::assert_code(&shops::release(paris, "v1", "--detach"), 0);
    wait_for_release(lyon, "v1");
    lyon.until("it stores the release", || stores_record(lyon, r#""last_order":1"#));
    lyon.kill();
    tokyo.restart();
    wait_for_release(tokyo, "v1");
    shops::assert_code(&shops::release(paris, "v2", "--detach"), 0);
    wait_for_release(tokyo, "v2");
    tokyo.until("it has reported that", || stores_record(tokyo, r#""runs":{"order":2"#));
    tokyo.kill();
    keep_only_the_backup(paris);
    lyon.restart();
    paris.ok("cluster restore --wait 4s");
    tokyo.restart();

    let runs = || fs::read_to_string(tokyo.home.join("data/live/VERSION")).unwrap();
    paris.until("tokyo has decided", || runs() != "v2" || paris.ok("orders show 1").contains("skipped to"));
    assert_eq!(runs(), "v2");
    shops::assert_code(&shops::release(paris, "v3", "--detach"), 0);
    wait_for_release(tokyo, "v3");
}

#[test]
fn a_hub_that_returns_to_a_snapshot_refuses_changes_until_it_is_restored() {
    let fleet = start(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    enrol(paris, lyon);
    let state = paris.home.join("state");
    let snapshot = paris.home.join("snapshot");
    paris.stop().unwrap();
    copy(&state, &snapshot);
    paris.restart();
    let first = release(paris, "v1");
    wait_for_release(lyon, "v1");
    paris.kill();
    fs::remove_dir_all(&state).unwrap();
    copy(&snapshot, &state);
    paris.restart();

    for node in [paris, lyon] {
        wait_for_finding(node, "outdated");
        for command in ["status", "cluster status", "doctor"] {
            let output = node.run(command).output();
            assert!(output.contains("is older than that of"), "{output}");
        }
    }
    assert_refused(paris, "cluster label lyon disk=ssd", "dwcp cluster restore");
    assert_refused(paris, "replicate paris:builds/v1/ --to lyon --into data/other", "dwcp cluster restore");
    assert_eq!(paris.json("cluster restore --wait 5s")["standing_orders"], json!([first]));
    assert!(release(paris, "v2") > 1_000_000);
    wait_for_release(lyon, "v2");
    assert_eq!([&roster(paris)["findings"], &roster(lyon)["findings"]], [&json!([]); 2]);
}

#[test]
fn a_new_hub_mirrors_its_sources_only_after_the_operator_resumes() {
    for mode in ["--watch", "--keep"] {
        let fleet = start(3);
        let [paris, lyon, late] = &fleet[..] else { unreachable!() };
        enrol(paris, lyon);
        let source = paris.home.join("builds/site");
        fs::create_dir(&source).unwrap();
        fs::write(source.join("VERSION"), "v1").unwrap();
        let submit = format!("replicate paris:builds/site/ --to tier=edge --into data/live --delete {mode}");
        paris.until("it knows the site", || paris.run(&submit).code == 0);
        paris.kill();
        fs::remove_file(source.join("VERSION")).unwrap();
        keep_only_the_backup(paris);

        assert_eq!(paris.json("cluster restore")["paused_orders"], json!([1]));
        late.export("data", "--access write --members all");
        late.ok(&format!("cluster join --token {}", paris.ok("cluster token --label tier=edge").trim()));
        paris.until("the late site waits", || paris.json("orders show 1")["state"] == "paused");
        assert!(lyon.home.join("data/live/VERSION").exists());
        fs::write(source.join("VERSION"), "v1").unwrap();
        paris.ok("orders resume 1");
        wait_for_release(late, "v1");
        if mode == "--watch" {
            paris.until("the watch waits", || paris.ok("watches").contains("watches resume 1"));
            fs::write(source.join("VERSION"), "v2").unwrap();
            paris.ok("watches resume 1");
            wait_for_release(lyon, "v2");
        }
    }
}

#[test]
fn a_cloned_site_is_named_until_the_clone_stops() {
    let fleet = start(3);
    let [paris, lyon, clone] = &fleet[..] else { unreachable!() };
    let join = || format!("cluster join --node-id shop --token {}", paris.ok("cluster token").trim());
    lyon.ok(&join());
    assert_refused(clone, &join(), "dwcp cluster remove NAME");
    lyon.until("it shows its member name", || lyon.run("status").stdout.contains(" shop (").then_some(()));
    lyon.stop().unwrap();
    clone.kill();
    fs::remove_dir_all(clone.home.join("state")).unwrap();
    copy(&lyon.home.join("state"), &clone.home.join("state"));
    lyon.restart();
    clone.restart();

    wait_for_finding(paris, "duplicate");
    let report = paris.run("doctor").stdout;
    assert!(report.contains("each order: shop") && report.contains("paris is the only voter"), "{report}");
    clone.kill();
    paris.until("it reaches only the original", || {
        let shop = &roster(paris)["members"][1];
        (shop["duplicate"] == false && shop["reached"] == true).then_some(())
    });

    paris.export("reports", "--access write --members shop");
    fs::write(lyon.export("sales", "--members all").join("today"), "7").unwrap();
    paris.ok("replicate shop:sales/today --to paris --into reports/ --keep --detach");
    let removal = paris.run("cluster remove shop");
    assert!(removal.stderr.contains("standing orders, which have ended: 1."), "{removal:?}");
}

/// Starts the nodes, and creates a cluster on the first.
fn start(count: usize) -> Fleet {
    let fleet = Fleet::start(count, |index| json!({"fleet": {"dial_out": index > 0}}));
    fleet[0].ok("cluster init");
    fleet[0].export("builds", "--members all");
    fleet
}

/// Returns the invitation that the site has used.
fn enrol(hub: &Node, site: &Node) -> String {
    let invitation = hub.ok("cluster token --label tier=edge").trim().to_owned();
    site.ok(&format!("cluster join --token {invitation}"));
    site.export("data", "--access write --members all");
    invitation
}

#[test]
fn a_restored_hub_rolls_back_to_a_release_whose_order_was_archived() {
    let fleet = shops::start(1);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    for name in ["v1", "v2"] {
        shops::assert_code(&shops::release(paris, name, ""), 0);
    }
    let archived =
        paris.until("the first order has ended", || fs::read(paris.home.join("state/orders/1.json")));
    let key = serde_json::from_slice::<Value>(&archived).unwrap()["key"].as_str().unwrap().to_owned();
    lyon.until("it stores the first order's record", || stores_record(lyon, &key));
    // An author keeps the records of 32 ended orders.
    for _ in 0..33 {
        let id = paris.json("copy paris:builds/v1/VERSION lyon:data/ --detach")["id"].take();
        paris.run(&format!("orders cancel {id}"));
    }
    lyon.until("the first order's record is deleted", || !stores_record(lyon, &key));
    keep_only_the_backup(paris);
    paris.ok("cluster restore");
    shops::wait_until_current(paris, &fleet[1..], "v2");
    assert_eq!(paris.request("GET", "/api/v1/dwcp/orders/1", None).unwrap().0, 404);
    paris.ok("releases rollback data/live v1 --detach");
    wait_for_release(lyon, "v1");
    assert_eq!(shops::destination(paris)["stable"]["name"], "v1");
}

/// Whether a site could give this record to a restore. No command shows that, because commands also read the archive.
fn stores_record(site: &Node, key: &str) -> bool {
    has_row(site, "SELECT 1 FROM excerpt WHERE instr(value, ?1)", [key.as_bytes()])
}

fn has_row(site: &Node, sql: &str, values: impl rusqlite::Params) -> bool {
    let file = site.home.join("state/cluster.db");
    let database = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY).unwrap();
    let mut query = database.prepare(sql).unwrap();
    query.exists(values).unwrap()
}

/// Submits a standing order, and returns its ID.
fn release(hub: &Node, version: &str) -> u64 {
    let build = hub.home.join("builds").join(version);
    fs::create_dir(&build).unwrap();
    fs::write(build.join("VERSION"), version).unwrap();
    hub.until("it has heard of every site", || {
        let state = hub.get("/api/v1/dwcp/cluster/state")?;
        let nodes = state["nodes"].as_array()?;
        (nodes.len() > 1 && nodes.iter().all(|node| node["freshness"] != "unheard")).then_some(())
    });
    let flags = "--to tier=edge --into data/live --atomic --keep --detach";
    hub.json(&format!("replicate paris:builds/{version}/ {flags}"))["id"].as_u64().unwrap()
}

fn wait_for_release(site: &Node, version: &str) {
    let file = site.home.join("data/live/VERSION");
    site.until("it has the release", || fs::read_to_string(&file).ok().filter(|found| found == version));
}

/// Restarts the node with only the files that the backup guide lists.
fn keep_only_the_backup(node: &Node) {
    node.kill();
    let state = node.home.join("state");
    let lost = node.home.join("lost");
    fs::rename(&state, &lost).unwrap();
    fs::create_dir(&state).unwrap();
    for name in fs::read_dir(&lost).unwrap().map(|entry| entry.unwrap().file_name()) {
        if name == "identity.pem" || name == "overrides.yaml" || name.to_string_lossy().starts_with("owner-")
        {
            copy(&lost.join(&name), &state);
        }
    }
    node.restart();
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

fn roster(node: &Node) -> Value {
    node.get("/api/v1/dwcp/cluster/roster").unwrap_or_default()
}

fn wait_for_finding(node: &Node, id: &str) {
    node.until("it reports the fault", || (roster(node)["findings"][0]["id"] == id).then_some(()));
}

#[track_caller]
fn assert_refused(node: &Node, command: &str, reason: &str) {
    let refused = node.run(command);
    assert!(refused.code != 0 && refused.stderr.contains(reason), "{refused:?}");
}
