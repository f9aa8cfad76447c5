//! Standing orders on real nodes: members that join or return later, and watched sources.
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use dwcp_testkit::{Fleet, Need, Node, require};
use nix::sys::signal::Signal;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::{Value, json};

use super::data::{assert_same, write_tree};
use super::orders::{part, wait_for_part};
use super::placement::assert_fails;
use super::releases::{calls, write_hook};
use crate::appliance::safeguards::Disk;

#[test]
fn a_later_member_gets_the_release_in_force_from_a_neighbour() {
    let fleet = Fleet::start(3, |_| json!({}));
    let [paris, lyon, tokyo] = [&fleet[0], &fleet[1], &fleet[2]];
    paris.ok("cluster init");
    fleet.join(lyon, "--label tier=edge", "");
    fleet.wait_for_members(2);
    let builds = paris.export("builds", "--members all");
    let hook = write_hook(lyon, "");
    let at_lyon = lyon.export("data", &format!("--access write --members paris --hook {}", hook.display()));
    write_tree(&builds.join("one"), 200_000, 1);
    write_tree(&builds.join("two"), 200_000, 2);
    let flags = "--to tier=edge --into data/live --atomic";
    assert_fails(lyon, &format!("replicate paris:builds/one/ {flags} --watch"), 2, "on the source");
    paris.ok(&format!("replicate paris:builds/one/ {flags} --keep"));
    paris.ok(&format!("replicate paris:builds/two/ {flags} --keep"));
    paris.until("the second release is the stable one", || in_force(paris) == [2]);

    // Only lyon still has the release, and must serve it after a restart.
    let expected = paris.home.join("two");
    fs::rename(builds.join("two"), &expected).unwrap();
    wait_for_record(paris, 2, "lyon");
    lyon.restart();
    fleet.join(tokyo, "--label tier=edge", "");
    let refusal =
        || part(paris, 2, "tokyo")?["error"].as_str()?.contains("dwcp exports add data").then_some(());
    paris.until("the order says that tokyo needs an export", refusal);
    let at_tokyo = tokyo.export("data", "--access write --members paris");
    wait_for_part(paris, 2, "tokyo", "done");
    assert_same(&expected, &at_tokyo.join("live"));
    assert_eq!(calls(lyon).len(), 2, "serving a neighbour is not an arrival");

    // A member gets the release again if it returns to the selection, because it may have had another one meanwhile.
    paris.ok("cluster label tokyo tier=canary");
    paris.ok("replicate paris:builds/one/ --to tier=canary --into data/canary --keep");
    wait_for_record(paris, 3, "tokyo");
    fs::remove_dir_all(at_tokyo.join("live")).unwrap();
    paris.ok("cluster label tokyo tier=edge");
    tokyo.until("the release is back", || at_tokyo.join("live").exists().then_some(()));
    wait_for_part(paris, 2, "tokyo", "done");
    assert_same(&expected, &at_tokyo.join("live"));
    paris.ok("orders cancel 3");
    paris.ok("orders pause 2");
    assert!(paris.ok("orders show 2").contains("dwcp orders resume 2"));

    // A revert replaces the order. tokyo has never had the previous release, and gets it now.
    assert_fails(lyon, "orders revert 2", 7, "run the command on paris");
    paris.ok("orders revert 2");
    assert_same(&builds.join("one"), &at_lyon.join("live"));
    assert_same(&builds.join("one"), &at_tokyo.join("live"));
    assert_eq!(in_force(paris), [4]);
}

#[test]
fn a_watched_source_sends_each_change_once() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let source = paris.export("builds", "--members all").join("site");
    let copy = lyon.export("data", "--access write --members all").join("site");
    write_tree(&source, 4 << 20, 1);
    assert_fails(paris, "replicate paris:builds/site/large --to all --into data/ --watch", 2, "a directory");
    paris.ok("replicate paris:builds/site --to all --into data/ --delete --exclude *.tmp --watch");
    wait_for_version(paris, 1);
    assert_fails(paris, "watches remove 1", 2, "dwcp orders cancel 1");

    // One rename is one change, however slow the host is.
    fs::rename(source.join("small"), source.join("renamed")).unwrap();
    wait_for_version(paris, 2);
    assert_same(&source, &copy);
    let received = lyon.get("/api/v1/dwcp/orders/2").unwrap();
    assert_eq!(received["first_version"], 1, "{received}");

    // A restart alone sends nothing, but a write that keeps the size and the mtime is found after one.
    paris.restart();
    wait_for_version(paris, 2);
    paris.kill();
    let large = File::options().write(true).open(source.join("large")).unwrap();
    let modified = large.metadata().unwrap().modified().unwrap();
    large.write_all_at(b"changed", 1 << 20).unwrap();
    large.set_modified(modified).unwrap();
    paris.restart();
    wait_for_version(paris, 3);
    assert_same(&source, &copy);

    // The ID that the command has printed stands for the current version.
    paris.ok("orders cancel 1");
    paris.until("the watch is removed", || watches(paris)?.is_empty().then_some(()));
    assert!(in_force(paris).is_empty());
}

#[test]
fn the_watch_of_an_accepted_order_survives_an_immediate_crash() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let source = paris.export("builds", "--members all").join("site");
    let copy = lyon.export("data", "--access write --members all").join("site");
    write_tree(&source, 200_000, 1);

    // A request leaves less time before the crash than the command's exit would.
    let order = json!({"source": "paris", "path": "builds/site", "to": "all", "into": "data/", "delete": true, "watch": true});
    let (status, body) = paris.request("POST", "/api/v1/dwcp/orders", Some(&order)).unwrap();
    paris.kill();
    assert_eq!(status, 201, "{body}");
    let store = rusqlite::Connection::open(paris.home.join("state/control.db")).unwrap();
    let pins: Vec<u8> = store.query_row("SELECT pins FROM watches", [], |row| row.get(0)).unwrap();
    assert!(!pins.is_empty());
    drop(store);

    paris.restart();
    wait_for_version(paris, 1);
    fs::rename(source.join("small"), source.join("renamed")).unwrap();
    wait_for_version(paris, 2);
    assert_same(&source, &copy);
}

#[test]
fn a_next_version_waits_if_its_source_is_replaced_after_the_watchers_check() {
    if !require(&[Need::DirectoryIdentity]) {
        return;
    }
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let source = paris.export("builds", "--members all").join("site");
    let copy = lyon.export("data", "--access write --members all").join("site");
    write_tree(&source, 200_000, 1);
    paris.ok("replicate paris:builds/site --to all --into data/ --delete --watch");
    wait_for_version(paris, 1);

    // The watch stores its pins after the check, and cannot record the version until the other voter answers.
    let pins = paris.home.join("state/jobs/sources-0000000000000001.pins");
    fs::remove_file(&pins).unwrap();
    lyon.signal("dwcp-control", Signal::SIGSTOP);
    fs::rename(source.join("small"), source.join("renamed")).unwrap();
    paris.until("the watcher has checked the source", || pins.exists().then_some(()));
    let saved = source.with_file_name("saved");
    fs::create_dir(&saved).unwrap();
    let exchange = || renameat_with(CWD, &source, CWD, &saved, RenameFlags::EXCHANGE).unwrap();
    exchange();
    lyon.signal("dwcp-control", Signal::SIGCONT);

    paris.until("the replacement is reported", || {
        assert!(copy.join("large").exists(), "the empty replacement is mirrored");
        // If the proposal has timed out, the watcher itself finds the replacement.
        let reports = json!([paris.get("/api/v1/dwcp/orders/2"), watches(paris)]);
        reports.to_string().contains("replaced by another directory").then_some(())
    });
    exchange();
    paris.until("the change has arrived", || (!copy.join("small").exists()).then_some(()));
    assert_same(&source, &copy);
}

#[test]
fn an_order_and_its_watch_wait_for_a_disk_that_is_unmounted_during_the_first_delivery() {
    if !require(&[Need::Mounts]) {
        return;
    }
    let fleet = Fleet::form(2);
    let [paris, lyon] = [&fleet[0], &fleet[1]];
    let source = paris.export("builds", "--members all").join("site");
    let copy = lyon.export("data", "--access write --members all").join("site");
    let mut disk = Disk::new(paris.home.join("disk"), source.join("volume"));
    // The large file exceeds the source's cache, so the disk's files are read only after it has been sent.
    write_tree(&source, 80 << 20, 1);
    write_tree(&source.join("volume"), 200_000, 2);
    write_tree(&copy.join("volume"), 200_000, 3);
    paris.ok("config set transport.pacing_rate=1Mbps");
    paris.ok("replicate paris:builds/site --to all --into data/ --delete --watch --detach");
    paris.until("the watch has pinned the source", || {
        watches(paris)?.pop().filter(|it| it["state"] == "sending")
    });
    paris.until("a piece has arrived", || {
        part(paris, 1, "lyon").filter(|it| it["bytes_done"].as_u64() > Some(0))
    });
    disk.detach();
    // The cache keeps a piece for 3 s, and could otherwise serve the files of the disk.
    std::thread::sleep(std::time::Duration::from_secs(4));
    paris.ok("config unset transport.pacing_rate");

    paris.until("the order names the mount", || {
        paris
            .get("/api/v1/dwcp/orders/1")
            .filter(|order| order["sources"].to_string().contains("mounted at volume"))
    });
    paris.until("the watch is suspended", || watches(paris)?.pop().filter(|it| it["state"] == "suspended"));
    assert!(copy.join("volume/large").exists());
    disk.attach();
    wait_for_version(paris, 1);
    assert_same(&source, &copy);
}

/// Waits until the only watch is idle, and the order `id` is the version in force and has arrived.
fn wait_for_version(source: &Node, id: u64) {
    source.until(&format!("the watch has sent order {id}"), || {
        watches(source)?.pop().filter(|watch| watch["state"] == "watching" && watch["order"] == id)
    });
    wait_for_part(source, id, "lyon", "done");
}

fn wait_for_record(member: &Node, id: u64, name: &str) {
    member.until(&format!("{name}'s end is recorded"), || {
        part(member, id, name).filter(|part| part["is_recorded"] == true)
    });
}

fn watches(member: &Node) -> Option<Vec<Value>> {
    member.get("/api/v1/dwcp/watches")?["watches"].as_array().cloned()
}

fn in_force(member: &Node) -> Vec<u64> {
    let list = member.get("/api/v1/dwcp/orders").unwrap();
    let standing =
        list["orders"].as_array().unwrap().iter().filter(|order| order["in_force_for"].is_string());
    standing.map(|order| order["id"].as_u64().unwrap()).collect()
}

#[test]
fn a_receiver_whose_data_is_gone_is_reported_and_a_retry_fills_it() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let builds = paris.export("builds", "--members all");
    let data = lyon.export("data", "--access write --members paris");
    write_tree(&builds.join("v1/below"), 200_000, 1);
    // Other data in the destination must not hide the loss.
    fs::write(data.join("other"), "other").unwrap();
    paris.ok(&format!("replicate paris:{}/v1 --to lyon --into data/ --delete --keep", builds.display()));
    wait_for_record(paris, 1, "lyon");
    let lose = || {
        lyon.stop().unwrap();
        fs::rename(data.join("v1"), lyon.home.join("unmounted")).unwrap();
        lyon.restart();
        wait_for_part(paris, 1, "lyon", "failed");
        assert!(paris.ok("orders show 1").contains("dwcp orders retry 1"));
        assert!(!data.join("v1").exists(), "the disk may only be unmounted");
    };
    // A disk that returns needs no command.
    lose();
    fs::rename(lyon.home.join("unmounted"), data.join("v1")).unwrap();
    lyon.restart();
    wait_for_part(paris, 1, "lyon", "done");
    // The first retry must not count as newer data after the second loss.
    for _ in 0..2 {
        lose();
        fs::remove_dir_all(lyon.home.join("unmounted")).unwrap();
        paris.until("the retry is accepted", || paris.try_ok("orders retry 1"));
        assert_same(&builds.join("v1"), &data.join("v1"));
        wait_for_part(paris, 1, "lyon", "done");
    }
}

/// A receiver does not know under which name an absolute path of another node arrives, so only the manifest can tell.
#[test]
fn a_single_lost_file_is_reported_and_a_retry_restores_it() {
    let fleet = Fleet::form(2);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let tree = paris.export("builds", "--members all").join("v1");
    let data = lyon.export("data", "--access write --members all");
    write_tree(&tree, 200_000, 1);
    fs::write(data.join("other"), "other").unwrap();
    lyon.ok(&format!("replicate paris:{} --to lyon --into data/ --keep", tree.display()));
    wait_for_record(lyon, 1, "lyon");
    let lose = |path: &str| {
        lyon.stop().unwrap();
        fs::rename(data.join(path), data.join("moved")).unwrap();
        lyon.restart();
        wait_for_part(lyon, 1, "lyon", "failed");
        lyon.ok("orders show 1")
    };
    let retry = || {
        lyon.until("the retry is accepted", || lyon.try_ok("orders retry 1"));
        assert_same(&tree, &data.join("v1"));
        wait_for_part(lyon, 1, "lyon", "done");
    };
    // The retry sends the present files of the source, and the order then expects only those.
    fs::remove_file(tree.join("small/1/1")).unwrap();
    assert!(lose("v1/small/1/1").contains("it has lost files; run `dwcp orders retry 1`"));
    retry();
    assert!(lose("v1/link").contains("it has lost files"));
    retry();
    fs::remove_file(data.join("moved")).unwrap();
    assert!(lose("v1").contains("its data is gone"));
    retry();
}
