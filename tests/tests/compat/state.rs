//! The data that each release stored opens in full: state store, backups, identity, overrides, cluster records,
//! baselines, dictionaries and a partial file.
//!
//! The fixture holds the directories of two stopped nodes. Their keys were made for this test only.
use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::compat::node::{Node, path, random_bytes, read, write};
use crate::compat::releases::{Release, check_each_image_since};
use crate::compat::{current_binaries, disk};

pub(crate) const FIXTURE: &str = "state.tar.xz";

#[test]
fn this_build_takes_over_the_state_of_each_release() {
    check_each_image_since("0.1.0", |release| check(release, &current_binaries()));
}

/// A cluster that 0.1.0 created gets data addresses and an owner key.
fn adopt_owner_key(a: &Node, b: &Node) {
    until("both members have published their data addresses", || {
        let status = a.json("cluster status");
        status["members"].as_array().unwrap().iter().all(|member| member["data_address"].is_string())
    });
    assert!(a.run("cluster token").starts_with("dwcp1-"));
    let key = a.run("cluster owner-key create");
    assert!(a.run("cluster token").starts_with("dwcp2-"));
    until("the other member knows the key", || b.output("cluster owner-key show").stdout == key.as_bytes());
    assert_eq!(b.json("cluster status")["members"][0]["region"], "north");
}

fn check(release: &Release, binaries: &Path) {
    let is_first_release = release.version == "0.1.0";
    disk::restore(&release.fixture(if is_first_release { "state.tar.gz" } else { FIXTURE }));
    write_large_source();
    // Only the releases up to 0.6.0 have saved dictionaries.
    let has_dictionary = Path::new(&path("a/state/dictionaries")).exists();
    let expected: Value = serde_json::from_slice(&read("expected.json")).unwrap();
    let [a, b] = ['a', 'b'].map(|name| Node::start(name, binaries));
    assert_contains(&stored_state(&a), &expected["a"], "a");
    assert_contains(&stored_state(&b), &expected["b"], "b");

    until("both members read the stored value", || {
        [&a, &b].iter().all(|node| node.output("cluster get colour").stdout == b"green\n")
    });
    b.run("cluster set colour blue");
    assert_eq!(a.run("cluster get colour"), "blue\n");
    // Later releases create the key with the cluster.
    if is_first_release {
        adopt_owner_key(&a, &b);
    }
    until("the dictionary is loaded", || {
        !has_dictionary || a.json("stats compression")["dictionary_size_bytes"].as_u64() > Some(0)
    });
    assert_eq!(a.json("send --idempotency-key first tree b:data/")["id"], 1);

    let paused = &expected["paused"];
    a.run(&format!("limit {paused} off"));
    a.run(&format!("resume {paused}"));
    let resumed = a.json(&format!("transfers follow {paused}"));
    assert!(resumed["counts"]["bytes_resumed"].as_u64() >= Some(CHUNK_BYTES), "{resumed}");
    assert!(read("b/data/large") == read("large"));

    // Random bytes are this cheap only as a delta.
    write("image", [read("image"), b"appended".to_vec()].concat());
    let next = a.json("send image b:data/");
    assert!(next["counts"]["bytes_wire"].as_u64() < Some(IMAGE_BYTES as u64 / 4), "{next}");
    assert!(next["id"].as_u64() > paused.as_u64() && read("b/data/image") == read("image"));

    let mut a = a;
    for backup in ["plain.backup", "encrypted.backup --passphrase-file passphrase"] {
        a.run(&format!("backup verify {backup}"));
        a.run("drain");
        a.run(&format!("restore state --input {backup}"));
        drop(a);
        a = Node::start('a', binaries);
        let transfers = a.json("transfers --limit 500")["transfers"].clone();
        assert_eq!(transfers[0]["id"], expected["last_in_backup"], "{backup}");
        assert_contains(&stored_state(&a)["keys"], &expected["a"]["keys"], backup);
        if let Some(recorded) = expected.get("causes_in_backup") {
            assert_contains(&json!(causes(&a)), recorded, backup);
        }
    }
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    disk::create();
    let [a, b] = Node::pair(binaries);
    // Baselines are only kept for slow paths.
    a.run("config set transport.pacing_rate=40Mbps");
    b.run("config set tunnels.allow=a:127.0.0.1:7007");
    a.run("tunnel add 127.0.0.1:17007 b:127.0.0.1:7007");
    a.run("auth key create --name nightly --role operate");
    a.run("cluster init --address 127.0.0.1:6000 --region north");
    let token = a.run("cluster token");
    b.run(&format!("cluster join --peer 127.0.0.1:6000 --address 127.0.0.2:6000 --token {}", token.trim()));
    a.run("cluster set colour green");

    write("tree/directory/file", "content");
    a.run("send --idempotency-key first tree b:data/");
    a.run("fetch -a --exclude *.tmp b:data/tree a/data/");
    assert!(!a.output("send tree b:not-exported/").status.success());
    write("obstructed/directory", "a file cannot replace a directory");
    write("obstructed/other", "content");
    assert!(!a.output("send obstructed/ b:data/tree/").status.success());
    // The export is not privileged, so this transfer ends with a note about the owner.
    std::os::unix::fs::chown(path("obstructed/other"), Some(1), Some(1)).unwrap();
    a.run("send -a obstructed/other b:data/");
    write("image", random_bytes("image", IMAGE_BYTES));
    a.run("send image b:data/");
    let last_in_backup = a.json("transfers")["transfers"][0]["id"].clone();
    let causes_in_backup = causes(&a);
    for field in ["cause", "failure_causes", "note_causes"] {
        assert!(causes_in_backup.iter().any(|entry| !entry[field].is_null()), "no transfer has {field}");
    }
    write("passphrase", "only for this test\n");
    fs::set_permissions(path("passphrase"), std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    a.run("backup state --output plain.backup");
    a.run("backup state --output encrypted.backup --passphrase-file passphrase");

    write_large_source();
    let paused = a.json("send large b:data/ --bwlimit 256kbps --priority low --detach")["id"].clone();
    let done = || a.json(&format!("transfers show {paused}"))["counts"]["bytes_done"].as_u64();
    until("a chunk has arrived", || done() >= Some(CHUNK_BYTES));
    // The receiver marks chunks as flushed about once a second.
    std::thread::sleep(Duration::from_secs(3));
    a.run(&format!("pause {paused}"));
    let expected = json!({"a": stored_state(&a), "b": stored_state(&b), "paused": paused, "last_in_backup": last_in_backup, "causes_in_backup": causes_in_backup});
    write("expected.json", expected.to_string());
    drop((a, b));
    fs::remove_file(path("large")).unwrap();
    disk::save(&release.fixture(FIXTURE));
}

/// The part of a node's state that a restart must not change.
fn stored_state(node: &Node) -> Value {
    let config = node.json("config show")["config"].clone();
    json!({
        "identity": node.identity(),
        "overrides": [config["transport.pacing_rate"], config["tunnels.allow"]],
        "peers": pick(&node.json("peers")["peers"], "name address fingerprint"),
        "tunnels": pick(&node.json("tunnel list")["tunnels"], "listen peer target"),
        "keys": node.json("auth key list")["keys"],
        "audit": node.json("audit --lines 500")["entries"],
        "members": pick(&node.json("cluster list")["members"], "name address region identity"),
        "baselines": pick(&node.json("baseline list")["objects"], "path versions bytes"),
        "causes": causes(node),
        "transfers": pick(
            &node.json("transfers --limit 500")["transfers"],
            "id direction peer sources destination options state created_at finished_at"
        ),
    })
}

/// The causes of failures and notes, which the database stores since schema 21.
fn causes(node: &Node) -> Vec<Value> {
    let mut causes =
        pick(&node.json("transfers --limit 500")["transfers"], "id cause failure_causes note_causes");
    causes.retain(|entry| !entry["cause"].is_null() || !entry["note_causes"].is_null());
    causes
}

/// The entries of `list`, each with only the space-separated `fields`.
pub(crate) fn pick(list: &Value, fields: &str) -> Vec<Value> {
    let entries = list.as_array().unwrap_or_else(|| panic!("no list with {fields}")).iter();
    entries.map(|entry| fields.split(' ').map(|field| (field, entry[field].clone())).collect()).collect()
}

/// Asserts that `actual` has everything in `expected`. Objects may have gained fields, and lists entries.
#[track_caller]
pub(crate) fn assert_contains(actual: &Value, expected: &Value, what: &str) {
    fn contains(actual: &Value, expected: &Value) -> bool {
        match (actual, expected) {
            (Value::Object(_), Value::Object(old)) => {
                old.iter().all(|(key, old)| contains(&actual[key], old))
            }
            (Value::Array(new), Value::Array(old)) => {
                old.iter().all(|old| new.iter().any(|new| contains(new, old)))
            }
            _ => actual == expected,
        }
    }
    assert!(!expected.is_null(), "{what} was not recorded");
    // Comparing the parts one by one gives a shorter message.
    for (key, old) in expected.as_object().into_iter().flatten() {
        assert!(contains(&actual[key], old), "{what}.{key}:\nfound    {}\nexpected {old}", actual[key]);
    }
    assert!(contains(actual, expected), "{what}:\nfound    {actual}\nexpected {expected}");
}

/// Written again for each run to keep the archive small. Each chunk is a tenth random, so the partial file is small, too.
fn write_large_source() {
    let chunk = |number| {
        let mut bytes = random_bytes(&format!("chunk {number}"), CHUNK_BYTES as usize / 10);
        bytes.resize(CHUNK_BYTES as usize, b'.');
        bytes
    };
    write("large", (0..16).flat_map(chunk).collect::<Vec<u8>>());
    let file = File::options().write(true).open(path("large")).unwrap();
    file.set_modified(UNIX_EPOCH + Duration::new(1_750_000_000, 250)).unwrap();
}

const CHUNK_BYTES: u64 = 512 << 10;
const IMAGE_BYTES: usize = 300_000;
