//! Joining with invitations and the owner key, and the changes that the owner key signs.
use std::fs;

use dwcp_testkit::{Fleet, Node, address};
use serde_json::{Value, json};

const ROSTER: &str = "/api/v1/dwcp/cluster/roster";

/// Waits until `observer` lists the member `name` with these values.
fn wait_for_entry(observer: &Node, name: &str, wanted: &Value) {
    observer.until(&format!("it lists {name} with {wanted}"), || {
        let roster = observer.get(ROSTER)?;
        let entry = roster["members"].as_array()?.iter().find(|member| member["name"] == name)?;
        wanted.as_object()?.iter().all(|(key, value)| entry[key] == *value).then_some(())
    });
}

#[track_caller]
fn assert_fails(member: &Node, words: &str, reason: &str) {
    let finished = member.run(words);
    assert!(finished.code != 0 && finished.stderr.contains(reason), "{words}: {finished:?}");
}

/// The fifth member is the first whose admission needs more than one approval.
#[test]
fn invitations_admit_nodes_once_and_the_owner_key_manages_them() {
    let fleet = Fleet::start(5, |_| json!({}));
    let [paris, lyon, tokyo, oslo] = [0, 1, 2, 4].map(|index| &fleet[index]);
    let created = paris.run("cluster init --region eu --label tier=core");
    assert!(created.code == 0 && created.stderr.contains("take over the cluster"), "{created:?}");
    let expiring = paris.ok("cluster token --expires 1s");
    let expired_at = std::time::Instant::now() + std::time::Duration::from_secs(2);
    let invitations = paris.ok("cluster token --count 4 --voter --label tier=edge --site rack");
    let invitations: Vec<&str> = invitations.lines().collect();
    let joins = [1, 2, 3]
        .map(|at| fleet[at].spawn(&format!("cluster join --token {} --region asia", invitations[at])));
    for join in joins {
        let finished = join.wait();
        assert_eq!(finished.code, 0, "{finished:?}");
    }
    std::thread::sleep(expired_at.saturating_duration_since(std::time::Instant::now()));
    assert_fails(oslo, &format!("cluster join --token {expiring}"), "has expired");
    assert_fails(oslo, &format!("cluster join --token {}", invitations[1]), "already used");
    assert_fails(oslo, &format!("cluster join --token {}", &invitations[0][..200]), "incomplete");
    oslo.ok(&format!("cluster join --token {}", invitations[0]));
    wait_for_entry(oslo, "paris", &json!({"site": "paris", "region": "eu", "labels": {"tier": "core"}}));
    wait_for_entry(oslo, "lyon", &json!({"site": "rack", "region": "asia", "labels": {"tier": "edge"}}));
    assert!(oslo.ok("cluster status").contains("asia (unconfirmed)"));

    // The key is taken offline.
    let (stored, offline) =
        (paris.get(ROSTER).unwrap()["owner_key_file"].clone(), lyon.home.join("offline.key"));
    fs::rename(stored.as_str().unwrap(), offline).unwrap();
    assert_fails(paris, "cluster label lima tier=core", "--owner-key");
    fs::write(lyon.home.join("other.key"), [0xff; 32]).unwrap();
    assert_fails(lyon, "cluster label lima tier=core --owner-key other.key", "the cluster's owner key is");
    lyon.ok("cluster label lima disk=ssd --remove tier --region us --owner-key offline.key");
    wait_for_entry(tokyo, "lima", &json!({"site": "rack", "region": "us", "labels": {"disk": "ssd"}}));
    assert!(tokyo.ok("cluster status").contains("disk=ssd"));
    lyon.ok("cluster remove oslo --owner-key offline.key");
    fleet.wait_for_members(4);
    tokyo.until("it has audited the changes", || {
        let audit = tokyo.get("/api/v1/dwcp/audit")?.to_string();
        (audit.contains("member changed: lima") && audit.contains("member removed: oslo")).then_some(())
    });
    assert!(!lyon.get("/api/v1/dwcp/audit").unwrap().to_string().contains("secret"));
}

#[test]
fn member_brings_in_a_node_that_expects_its_owner_key() {
    let http = [address(), address(), address()];
    let fleet = Fleet::start(3, |index| json!({"api": {"listen": http[index]}}));
    let [paris, lyon, tokyo] = [0, 1, 2].map(|index| &fleet[index]);
    // A node is ready on its unix socket even while its TCP port is busy.
    for (node, http) in fleet.iter().zip(&http) {
        node.until("it listens on TCP", || std::net::TcpStream::connect(http).ok());
    }
    paris.ok("cluster init");
    lyon.ok(&format!("config set fleet.expect={}", paris.ok("cluster owner-key show")));
    tokyo.ok(&format!("config set fleet.expect=ed25519:{}", "ab".repeat(32)));
    let identity =
        |node: &Node| node.get("/api/v1/dwcp/status").unwrap()["fingerprint"].as_str().unwrap().to_owned();
    let join = format!("cluster join --node-id=node-5 --address={} --region=us-west-2", http[1]);
    assert_fails(paris, &join, &format!("has the fingerprint {}\n", identity(lyon)));
    assert_fails(paris, &format!("{join} --fingerprint {}", identity(tokyo)), ", not sha256:");
    assert_eq!(lyon.get(ROSTER), None);
    paris.ok(&format!("{join} --fingerprint {}", identity(lyon)));
    wait_for_entry(lyon, "node-5", &json!({"region": "us-west-2", "region_unconfirmed": false}));

    let manual = paris.run(&format!("cluster join --address {} --label tier=edge --yes", http[2]));
    assert!(manual.code == 5 && manual.stderr.contains("names another owner key"), "{manual:?}");
    assert_eq!(tokyo.get(ROSTER), None);
    tokyo.ok(manual.stdout.strip_prefix("dwcp ").unwrap());
    wait_for_entry(paris, "tokyo", &json!({"labels": {"tier": "edge"}}));
    tokyo.ok("config set fleet.data_address=127.0.0.1:1");
    wait_for_entry(paris, "tokyo", &json!({"data_address": "127.0.0.1:1"}));
}

#[test]
fn shared_secret_forms_a_cluster_without_invitations() {
    let fleet = Fleet::start(3, |_| json!({}));
    for member in fleet.iter() {
        fs::write(member.home.join("secret"), (0..=255).collect::<Vec<u8>>()).unwrap();
        fs::write(member.home.join("other"), [b'x'; 32]).unwrap();
    }
    let peer = |members: &Value, at: usize| members["members"][at]["address"].as_str().unwrap().to_owned();
    let first = peer(&fleet[0].json("cluster init --owner-key secret"), 0);
    assert_fails(&fleet[1], &format!("cluster join --owner-key other --peer {first}"), "with this owner key");
    let second = peer(&fleet[1].json(&format!("cluster join --owner-key secret --peer {first}")), 1);
    fleet[2].ok(&format!("cluster join --owner-key secret --peer {second} --label tier=edge"));
    wait_for_entry(&fleet[0], "tokyo", &json!({"labels": {"tier": "edge"}}));
    assert_eq!(fleet[0].get(ROSTER).unwrap()["owner_key_file"], Value::Null);

    // The secret is lost, so two of the three members replace it.
    assert_fails(&fleet[2], "cluster owner-key create", "--replace");
    let created = fleet[2].run("cluster owner-key create --replace");
    assert!(created.code == 5 && created.stderr.contains("on 1 more member, run"), "{created:?}");
    fleet[0].ok(&format!("cluster owner-key approve {}", created.stdout));
    assert_fails(&fleet[0], "cluster token --owner-key secret", created.stdout.trim());
}
