//! Work that waits for a peer does not touch another machine that gets the peer's name.
use std::fs;

use dwcp_testkit::Node;

use crate::appliance::pair::Pair;

const CHANGE: &str = "the peer b is now another machine";

#[test]
fn transfers_and_watches_stop_if_their_peer_is_replaced() {
    let pair = Pair::start();
    let new = start_replacement(&pair);
    pair.must("mkdir source fetched; touch source/file fetched/own");
    pair.must("dwcp sync -a --delete --watch --detach source/ b:incoming/stored/");
    let source = format!("{}/source/", pair.space.path().display());
    let foreground = pair.a.spawn(&["sync", "-a", "--delete", "--watch", &source, "b:incoming/foreground/"]);
    let has_file = |name: &str| pair.b.incoming().join(name).join("file").exists();
    pair.a.until("both watches are idle", || {
        foreground.output().contains("watching for changes")
            && has_file("stored")
            && pair.a.json("watches")["watches"][0]["state"] == "watching"
    });
    pair.b.kill();
    let ids = ["send --delete --detach source/ b:incoming/", "fetch --delete --detach b:incoming/ fetched/"]
        .map(|command| pair.must(&format!("dwcp --quiet {command}")).lines().next().unwrap().to_owned());

    pair.a.set_peer(&new, new.listen());
    for id in ids {
        assert_has_failed(&pair.a, &id);
    }
    pair.must("touch source/later");
    let ended = foreground.wait();
    assert!(ended.code != 0 && ended.stderr.contains(CHANGE), "{ended:?}");
    // The stored watch must also remember its peer after a restart.
    for _ in 0..2 {
        pair.a.until("the watch is suspended", || {
            let watch = &pair.a.json("watches")["watches"][0];
            watch["state"] == "suspended" && watch["last_error"].to_string().contains(CHANGE)
        });
        pair.a.kill();
        pair.a.restart();
    }
    pair.fails("dwcp sync -a --delete --watch --detach source/ b:incoming/stored/", "dwcp watches remove 1");
    assert_is_untouched(&new);
    pair.must("test -e fetched/own; dwcp send source/file b:incoming/");
}

#[test]
fn a_transfer_from_a_backup_still_belongs_to_its_peer() {
    let pair = Pair::start();
    let new = start_replacement(&pair);
    pair.b.kill();
    pair.must("mkdir source; touch source/file; dwcp send --delete --detach source/ b:incoming/");
    pair.must("dwcp transfers pause 1; dwcp backup state --output $PWD/backup.db");
    pair.a.kill();
    for suffix in ["", "-wal", "-shm"] {
        dwcp_sys::fs::remove_if_present(&pair.a.home.join(format!("state/control.db{suffix}"))).unwrap();
    }
    pair.a.restart();
    pair.a.set_peer(&new, new.listen());
    pair.must("dwcp shutdown --drain; dwcp restore state --input $PWD/backup.db");
    pair.a.stop().unwrap();
    pair.a.restart();
    assert_has_failed(&pair.a, "1");
    assert_is_untouched(&new);
}

/// Another node called `b`, which has a file of its own.
fn start_replacement(pair: &Pair) -> Node {
    let directory = pair.space.path().join("new");
    fs::create_dir(&directory).unwrap();
    let new = Node::start("b", &directory);
    new.set_peer(&pair.a, "");
    fs::write(new.incoming().join("archive"), "").unwrap();
    new
}

#[track_caller]
fn assert_has_failed(node: &Node, id: &str) {
    let route = format!("/api/v1/dwcp/transfers/{id}");
    let ended =
        node.until("the transfer ends", || node.get(&route).filter(|it| !it["finished_at"].is_null()));
    let error = ended["error"].to_string();
    assert!(
        ended["state"] == "failed" && error.contains(CHANGE) && error.contains("start the transfer again"),
        "{ended}"
    );
}

#[track_caller]
fn assert_is_untouched(node: &Node) {
    let names =
        Vec::from_iter(fs::read_dir(node.incoming()).unwrap().map(|entry| entry.unwrap().file_name()));
    assert_eq!(names, ["archive"]);
}
