//! This build continues the paused transfers and the paused watch of a release, and honours what the release has stored
//! for them: pins, the destination's first rule files, the journal of a move, and the findings of earlier passes.
//!
//! The fixture holds the stopped peers `a` and `b`. `a` sends each `from/NAME` to `b:data/NAME`. Their keys were made for
//! this test only.
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::disk::PassRecord;
use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::compat::node::{Node, exists, path, random_bytes, read, write};
use crate::compat::releases::{Release, check_each_image_since};
use crate::compat::state::{assert_contains, pick};
use crate::compat::{current_binaries, disk};

pub(crate) const FIXTURE: &str = "jobs.tar.xz";

/// The name and the options of each transfer. All are paused after their small files have arrived.
const TRANSFERS: [(&str, &str); 4] = [
    ("mirror", "--delete -F"),
    ("move", "--remove-source-files --ignore-existing"),
    ("replaced", "--delete"),
    ("unpinned", "--delete"),
];

#[test]
fn paused_transfers_and_watches_continue_with_their_pins_and_journals() {
    check_each_image_since("0.6.0", |release| {
        disk::restore(&release.fixture(FIXTURE));
        let expected: Value = serde_json::from_slice(&read("expected.json")).unwrap();
        let ids = &expected["ids"];
        // A node prunes journals after 30 days, which must not happen as the fixture ages.
        for file in [stored("b/state/jobs", "rules"), stored("b/state/jobs", "moves")].concat() {
            File::open(file).unwrap().set_modified(SystemTime::now()).unwrap();
        }
        // A receiver ignores findings that it cannot decode, so no command would show that.
        for file in stored("b/state/receiving", "passes") {
            PassRecord::decode(&fs::read(file).unwrap()).unwrap();
        }
        fs::remove_file(path(&format!("a/state/jobs/local-{}.pins", ids["unpinned"]))).unwrap();
        for name in ["replaced", "unpinned"] {
            fs::rename(path(&format!("from/{name}")), path(&format!("from/{name}.original"))).unwrap();
            fs::create_dir(path(&format!("from/{name}"))).unwrap();
        }
        write("from/watched/added", "after the upgrade");

        let [a, _b] = ['a', 'b'].map(|name| Node::start(name, &current_binaries()));
        assert_contains(&stored_state(&a), &expected["state"], "a");
        for (name, _) in TRANSFERS {
            a.run(&format!("limit {} off", ids[name]));
            a.run(&format!("transfers resume {}", ids[name]));
        }
        check_mirror(&a, &ids["mirror"]);
        check_move(&a, &ids["move"]);
        check_replaced_source(&a, &ids["replaced"]);
        check_lost_pins(&a, &ids["unpinned"]);
        check_watch(&a, &expected["state"]["watches"][0]["id"]);
    });
}

/// The release has replaced the rule file that protects `precious`, so only the journal still has that rule.
fn check_mirror(a: &Node, id: &Value) {
    a.run(&format!("transfers follow {id}"));
    assert!(read("b/data/mirror/large") == large_file());
    assert!(!exists("b/data/mirror/extraneous"));
    assert_eq!(read("b/data/mirror/precious"), b"precious");
}

/// Without the journal, `--ignore-existing` would decline the file that has arrived, and its source would stay.
fn check_move(a: &Node, id: &Value) {
    a.run(&format!("transfers follow {id}"));
    assert!(read("b/data/move/large") == large_file());
    assert_eq!(read("b/data/move/first"), b"first");
    assert_eq!(fs::read_dir(path("from/move")).unwrap().count(), 0);
}

/// Only the stored pins tell the empty directory from the source.
fn check_replaced_source(a: &Node, id: &Value) {
    wait_for_cause(a, id, "file_system_changed");
    assert_eq!(read("b/data/replaced/first"), b"first");
    fs::remove_dir(path("from/replaced")).unwrap();
    fs::rename(path("from/replaced.original"), path("from/replaced")).unwrap();
    a.run(&format!("transfers follow {id}"));
    assert!(read("b/data/replaced/large") == large_file());
}

/// Only the database says that this transfer has had pins.
fn check_lost_pins(a: &Node, id: &Value) {
    wait_for_cause(a, id, "pins_lost");
    assert_eq!(read("b/data/unpinned/first"), b"first");
}

fn check_watch(a: &Node, id: &Value) {
    assert!(!exists("b/data/watched/added"), "the paused watch has sent a file");
    a.run(&format!("watches resume {id}"));
    until("the watch sends the new file", || exists("b/data/watched/added"));
}

fn wait_for_cause(node: &Node, id: &Value, kind: &str) {
    until(&format!("transfer {id} has the cause {kind}"), || {
        let transfer = node.json(&format!("transfers show {id}"));
        (transfer["cause"]["kind"] == kind).then_some(()).ok_or(transfer)
    });
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    disk::create();
    let [a, b] = Node::pair(binaries);
    // The large files would otherwise arrive at once.
    a.run("config set compression.enabled=false");
    let a = record_paused_watch(a, binaries);
    write("from/mirror/.rsync-filter", "# There are no rules.\n");
    write("b/data/mirror/.rsync-filter", "- precious\n");
    write("b/data/mirror/precious", "precious");
    write("b/data/mirror/extraneous", "");
    let mut ids = json!({});
    for (name, options) in TRANSFERS {
        ids[name] = record_paused_transfer(&a, name, options);
    }
    assert_eq!(read("b/data/mirror/.rsync-filter"), read("from/mirror/.rsync-filter"));
    write("expected.json", json!({"ids": ids, "state": stored_state(&a)}).to_string());
    drop((a, b));
    for extension in ["pins", "rules", "moves"] {
        stored("b/state/jobs", extension);
    }
    stored("b/state/receiving", "passes");
    disk::save(&release.fixture(FIXTURE));
}

/// A restore of the database pauses its watches.
fn record_paused_watch(a: Node, binaries: &Path) -> Node {
    write("from/watched/index", "index");
    a.run("sync -a --delete --watch --detach from/watched/ b:data/watched/");
    until("the watch has sent its directory", || exists("b/data/watched/index"));
    until("the watch is idle", || a.json("watches")["watches"][0]["transfer"].is_null());
    a.run("backup state --output backup");
    a.run("drain");
    a.run("restore state --input backup");
    drop(a);
    let a = Node::start('a', binaries);
    until("the watch is paused", || a.json("watches")["watches"][0]["state"] == "suspended");
    a
}

fn record_paused_transfer(a: &Node, name: &str, options: &str) -> Value {
    write(&format!("from/{name}/first"), "first");
    write(&format!("from/{name}/large"), large_file());
    // At this rate, the large file would take minutes.
    let command = format!("sync -a {options} --bwlimit=64 --detach from/{name}/ b:data/{name}");
    let id = a.json(&command)["id"].take();
    let transfer = || a.json(&format!("transfers show {id}"));
    until("the small file has arrived", || exists(&format!("b/data/{name}/first")));
    // Control records that the receiver has pins only after it has seen progress.
    until("the sender reports progress", || transfer()["counts"]["bytes_done"].as_u64() > Some(0));
    a.run(&format!("transfers pause {id}"));
    until("the transfer is paused", || transfer()["state"] == "paused");
    assert!(!exists(&format!("b/data/{name}/large")));
    id
}

/// The part of the sender's state that a restart must not change.
fn stored_state(a: &Node) -> Value {
    json!({
        "transfers": pick(&a.json("transfers")["transfers"], "id peer sources destination options state"),
        "watches": pick(&a.json("watches")["watches"], "id peer sources destination options state"),
    })
}

/// The files with this extension in a directory. There must be at least one.
fn stored(directory: &str, extension: &str) -> Vec<PathBuf> {
    let mut files = Vec::from_iter(fs::read_dir(path(directory)).unwrap().map(|entry| entry.unwrap().path()));
    files.retain(|file| file.extension().is_some_and(|found| found == extension));
    assert!(!files.is_empty(), "{directory} has no file *.{extension}");
    files
}

/// The fixture contains this file, so it must not change. Its repetitions keep the archive small.
fn large_file() -> Vec<u8> {
    random_bytes("large", 512).repeat(8 << 10)
}
