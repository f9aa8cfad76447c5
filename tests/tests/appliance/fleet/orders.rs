//! Orders between real nodes: submission at a third member, rights, changes, crashes, a lost quorum and forged records.
use std::fs;
use std::path::{Path, PathBuf};

use dwcp_cluster::{Cluster, LocalMember, RecordId, RecordPut, RecordWrite, Timeouts};
use dwcp_testkit::{Fleet, Node};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::data::{assert_same, names, write_random, write_tree};

const ORDERS: &str = "/api/v1/dwcp/orders";
/// At the source's rate limit, this takes longer than any wait of the tests, so an order runs until the limit is lifted.
const SLOW_BYTES: usize = 24 << 20;

#[test]
fn a_third_member_copies_and_replicates_with_its_own_rights() {
    let fleet = Fleet::form(3);
    let [paris, lyon, tokyo] = [&fleet[0], &fleet[1], &fleet[2]];
    let builds = paris.export("builds", "--members lyon");
    let [at_lyon, at_tokyo] = [lyon, tokyo].map(|member| member.export("data", "--access write"));
    write_tree(&builds.join("v1"), 1 << 20, 1);

    let refused = tokyo.run("copy paris:builds/v1/large lyon:data/");
    assert_eq!(refused.code, 7, "{refused:?}");
    for fix in ["builds DIRECTORY --access read --members tokyo` on paris", "--members tokyo` on lyon"] {
        assert!(refused.stderr.contains(fix), "{refused:?}");
    }
    assert!(audit(lyon).contains("refused: lyon:data/"));
    assert_eq!(tokyo.get(ORDERS).unwrap()["orders"], json!([]));

    lyon.export("data", "--access write --members tokyo");
    paris.export("builds", "--members tokyo --within lyon");
    let confined = tokyo.run("replicate paris:builds/v1 --to all --into data/");
    assert!(confined.code == 7 && confined.stderr.contains("excludes tokyo"), "{confined:?}");
    for (words, error) in [
        ("copy paris:builds/missing lyon:data/", "missing"),
        ("copy paris:builds/../state lyon:data/", "`..`"),
        ("copy paris:builds/v1 lion:data/", "did you mean 'lyon'"),
        ("replicate paris:builds/v1 --to tier=edge --into data/", "selects no member"),
    ] {
        let result = tokyo.run(words);
        assert!(result.code == 2 && result.stderr.contains(error), "{words}: {result:?}");
    }

    for _ in 0..2 {
        let copied = tokyo.json("copy paris:builds/v1/large lyon:data/ --idempotency-key nightly");
        assert_eq!((&copied["id"], &copied["state"]), (&json!(1), &json!("done")), "{copied}");
    }
    assert_same(&builds.join("v1/large"), &at_lyon.join("large"));
    assert_eq!(tokyo.run("copy paris:builds/v1/empty lyon:data/ --idempotency-key nightly").code, 5);

    paris.export("builds", "--members tokyo --within=");
    write_random(&at_lyon.join("v1/stale"), 10, 2);
    let output = tokyo.ok("replicate paris:builds/v1 --to all --into data/ --delete");
    assert!(output.starts_with("order 2 done: 1.2 MiB to 2 nodes in "), "{output}");
    for copy in [&at_lyon, &at_tokyo] {
        assert_same(&builds.join("v1"), &copy.join("v1"));
    }
    wait_for_state(lyon, 2, "done");
    let shown = lyon.ok("orders show 2");
    assert!(shown.contains("at tokyo") && shown.contains("tokyo   receiver  done"), "{shown}");
    assert!(audit(lyon).contains("part started: receive paris:builds/v1 into data/, with deletion"));
    assert!(lyon.request("GET", "/metrics", None).unwrap().1.contains("dwcp_orders{state=\"done\"} 2"));
}

#[test]
fn an_order_survives_crashes_of_its_author_and_its_participants() {
    let fleet = Fleet::form_with(4, slow_source);
    let [paris, lyon, tokyo, lima] = [&fleet[0], &fleet[1], &fleet[2], &fleet[3]];
    let (source, copies) = prepare(&fleet);
    assert_eq!(lima.ok("replicate paris:builds/v1 --to lyon,tokyo --into data/ --detach"), "1\n");
    let following = tokyo.spawn("orders follow 1");
    wait_for_data(tokyo, 1, "lyon");
    assert!(lyon.run("transfers").stderr.contains("this node takes part in order 1"));

    lyon.kill();
    wait_for_part(tokyo, 1, "lyon", "unreachable");
    assert!(!copies[0].join("large").exists());
    lyon.restart();
    tokyo.signal("dwcp-control", Signal::SIGKILL);
    tokyo.signal("dwcp-dataplane", Signal::SIGKILL);
    paris.kill();
    lyon.until("it reports the lost source", || {
        let order = order(lyon, 1)?;
        (order["state"] == "waiting" && order["notice"].as_str()?.contains("% of the data")).then_some(())
    });
    paris.restart();
    lima.kill();
    lift_limit(paris);

    let followed = following.wait();
    assert_eq!(followed.code, 0, "{followed:?}");
    copies[..2].iter().for_each(|copy| assert_same(&source, copy));
    lima.restart();
    wait_for_state(lima, 1, "done");
}

#[test]
fn the_author_and_the_owner_key_change_an_order_and_a_revoked_right_ends_a_part() {
    let fleet = Fleet::form_with(3, slow_source);
    let [paris, lyon, tokyo] = [&fleet[0], &fleet[1], &fleet[2]];
    let (source, copies) = prepare(&fleet);
    let replicate = "replicate paris:builds/v1 --to all --into data/ --detach";
    lyon.ok(replicate);
    wait_for_data(lyon, 1, "tokyo");
    let refused = tokyo.run("orders cancel 1");
    assert!(refused.code == 7 && refused.stderr.contains("run the command on lyon"), "{refused:?}");
    assert_eq!(lyon.json("orders pause 1")["state"], "paused");
    assert_eq!(lyon.json("orders change 1 --priority high")["priority"], "high");
    // The founder stores the owner key.
    assert_ne!(paris.json("orders resume 1")["state"], "paused");
    assert_eq!(paris.json("orders cancel 1")["state"], "cancelled");
    assert_eq!(tokyo.run("orders follow 1").code, 1);
    assert_eq!(lyon.run("orders resume 1").code, 5);
    tokyo.until("the partial files are removed", || (!has_partial_file(&copies[1])).then_some(()));

    lyon.ok(replicate);
    wait_for_data(lyon, 2, "tokyo");
    assert!(has_partial_file(&copies[1]));
    tokyo.export("data", "--members=");
    wait_for_part(lyon, 2, "tokyo", "denied");
    lift_limit(paris);
    let followed = lyon.run("orders follow 2");
    assert!(followed.code == 6 && followed.stderr.contains("lyon may not write"), "{followed:?}");
    assert_same(&source, &copies[0]);
    assert!(!copies[1].join("large").exists());
}

#[test]
fn without_a_quorum_running_orders_finish_and_new_ones_are_refused() {
    let fleet = Fleet::form_voting(4, slow_source);
    let [paris, lyon, tokyo, lima] = [&fleet[0], &fleet[1], &fleet[2], &fleet[3]];
    let (source, copies) = prepare(&fleet);
    for destination in ["data/", "data/second"] {
        paris.ok(&format!("copy paris:builds/v1 lyon:{destination} --detach"));
    }
    wait_for_data(lyon, 2, "lyon");
    tokyo.kill();
    lima.kill();
    paris.until("its listing is stale", || paris.get(ORDERS)?["stale_s"].as_u64());
    assert!(paris.run("orders").stderr.contains("no quorum"));
    let request = json!({"source": "paris", "path": "builds/v1", "to": "lyon", "into": "data/third"});
    let (status, body) = paris.request("POST", ORDERS, Some(&request)).unwrap();
    assert!(status == 503 && body.contains("tokyo"), "{status} {body}");
    assert_eq!(paris.run("orders pause 1").code, 5);

    lyon.ok("orders withdraw 2");
    lyon.restart();
    lift_limit(paris);
    let done = paris.json("orders follow 1");
    assert_eq!(done["receivers"][0]["is_recorded"], false, "{done}");
    assert_same(&source, &copies[0]);
    wait_for_part(paris, 2, "lyon", "withdrawn");

    tokyo.restart();
    for (id, state) in [(1, "done"), (2, "withdrawn")] {
        tokyo.until("the end is recorded", || {
            let part = part(tokyo, id, "lyon")?;
            (part["is_recorded"] == true).then(|| assert_eq!(part["state"], state))
        });
    }
}

/// The test takes the place of a member's control daemon, and writes records that the daemon never would.
#[test]
fn forged_records_move_no_data() {
    let fleet = Fleet::form_with(3, slow_source);
    let [paris, lyon, tokyo] = [&fleet[0], &fleet[1], &fleet[2]];
    let builds = paris.export("builds", "--members lyon");
    write_random(&builds.join("secret"), SLOW_BYTES, 1);
    let data = lyon.export("data", "--access write --members all");
    lyon.ok("copy paris:builds/secret lyon:data/honest --detach");
    tokyo.kill();

    let forged = |from: Value| {
        json!({"purpose": "copy", "sources": ["paris"], "from": from, "receivers": ["lyon"],
            "into": {"export": "data/stolen"}, "delete": false, "bytes": 1, "entries": 1, "coded_thousandths": 1000,
            "created_ms": 1, "terms": {}})
    };
    let cancel = json!({"revision": 9, "terms": {"intent": "cancel"}, "signature": vec![7; 64]});
    let ends = json!({"end": {"outcome": "done", "at_ms": 1}, "expired": {"lyon": 1}});
    let records = [
        ("parts", "1.terms", cancel),
        ("parts", "1", ends),
        ("orders", "no-right", forged(json!({"export": "builds/secret"}))),
        ("orders", "local", forged(json!({"local": builds.join("secret")}))),
        ("orders", "garbage", json!([1, 2, 3])),
    ];
    act_as(tokyo, async |member| {
        let puts = records.map(|(table, key, value)| RecordPut {
            id: RecordId::new(table, member.fingerprint(), key),
            value: value.to_string().into_bytes(),
        });
        member.write_records(RecordWrite { puts: puts.into(), ..RecordWrite::default() }).await.unwrap();
    });

    let error = lyon
        .until("the source denies the order", || Some(part(lyon, 2, "paris")?["error"].as_str()?.to_owned()));
    assert!(error.contains("tokyo may not read the export builds"), "{error}");
    assert_eq!(lyon.run("orders follow 2").code, 7);
    for (id, reason) in [(3, "a local path must be absolute"), (4, "not an order")] {
        let shown = lyon.run(&format!("orders show {id}"));
        assert!(shown.code == 1 && shown.stderr.contains(reason), "{shown:?}");
    }
    lift_limit(paris);
    lyon.ok("orders follow 1");
    assert_eq!(names(&data), [Path::new("honest")]);
}

/// The test takes the place of the receiver, which then neither gossips nor records its end.
#[test]
fn the_author_accepts_a_completion_only_with_the_receivers_signature() {
    let fleet = Fleet::form_with(3, slow_source);
    let [paris, tokyo] = [&fleet[0], &fleet[2]];
    prepare(&fleet);
    paris.ok("copy paris:builds/v1 tokyo:data/ --detach");
    tokyo.kill();
    act_as(tokyo, async |member| {
        let author = member.roster().by_name("paris").unwrap().replica;
        let end = json!({"outcome": "done", "at_ms": 1});
        // The first signature is valid only for another order.
        for signed_id in [2, 1] {
            let signature = member.sign("order end", json!([signed_id, end]).to_string().as_bytes());
            let request = json!([1, {"e": end, "g": signature.to_vec()}]).to_string().into_bytes();
            let timeout = std::time::Duration::from_secs(60);
            member.call_idempotent(author, "order completion", request, timeout).await.unwrap();
            assert_eq!(part(paris, 1, "tokyo").unwrap()["state"] == "done", signed_id == 1);
        }
    });
}

/// Runs the cluster member of a stopped node in this process.
fn act_as(node: &Node, action: impl AsyncFnOnce(&LocalMember)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let configuration: Value =
        serde_json::from_slice(&fs::read(node.home.join("dwcp.yaml")).unwrap()).unwrap();
    let cluster = Cluster::new(&node.home.join("state"), Timeouts::of(&dwcp_config::Config::default()));
    runtime.block_on(async {
        cluster
            .resume(configuration["consensus"]["listen"].as_str().unwrap().parse().unwrap())
            .await
            .unwrap();
        let member = cluster.member().unwrap();
        let mut watched = member.watch_records();
        let caught_up = async { watched.wait_for(|records| records.is_caught_up()).await.is_ok() };
        assert!(tokio::time::timeout(std::time::Duration::from_secs(120), caught_up).await.unwrap());
        action(&member).await;
    });
    cluster.stop();
}

pub(super) fn slow_source(index: usize) -> Value {
    if index == 0 { json!({"transport": {"pacing_rate": "1Mbps"}}) } else { json!({}) }
}

pub(super) fn lift_limit(source: &Node) {
    source.ok("config set transport.pacing_rate=0");
}

/// Exports a tree at the first member and `data` at the others, to all members. Returns the tree and the paths of its
/// copies.
fn prepare(fleet: &Fleet) -> (PathBuf, Vec<PathBuf>) {
    let source = fleet[0].export("builds", "--members all").join("v1");
    write_tree(&source, SLOW_BYTES, 1);
    (
        source,
        fleet[1..]
            .iter()
            .map(|member| member.export("data", "--access write --members all").join("v1"))
            .collect(),
    )
}

fn order(member: &Node, id: u64) -> Option<Value> {
    member.get(&format!("{ORDERS}/{id}"))
}

pub(super) fn part(member: &Node, id: u64, name: &str) -> Option<Value> {
    let order = order(member, id)?;
    let mut parts = order["sources"].as_array()?.iter().chain(order["receivers"].as_array()?);
    parts.find(|part| part["name"] == name).cloned()
}

fn wait_for_state(member: &Node, id: u64, state: &str) {
    member.until(&format!("order {id} is {state}"), || (order(member, id)?["state"] == state).then_some(()));
}

pub(super) fn wait_for_part(member: &Node, id: u64, name: &str, state: &str) {
    member.until(&format!("{name} is {state}"), || (part(member, id, name)?["state"] == state).then_some(()));
}

/// Waits until a receiver has more than the small files of the tree.
pub(super) fn wait_for_data(member: &Node, id: u64, name: &str) {
    let has_data = || (part(member, id, name)?["bytes_done"].as_u64()? > 200_000).then_some(());
    member.until(&format!("{name} has some data"), has_data);
}

fn has_partial_file(directory: &Path) -> bool {
    directory.exists() && names(directory).iter().any(|name| name.to_string_lossy().starts_with(".dwcp."))
}

fn audit(member: &Node) -> String {
    member.get("/api/v1/dwcp/audit").unwrap().to_string()
}
