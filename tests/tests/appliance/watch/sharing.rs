//! All transfers of a watch use the watch's pins, and the rules with which it started.
use std::os::unix::ffi::OsStrExt as _;

use dwcp_api::SafeguardedRequest;
use dwcp_sys::roots::{JobRoot, MountTable, Pin, Role, encode_pins};
use dwcp_testkit::process;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::appliance::pair::Pair;

/// The test takes the watcher's place, so that the source changes exactly between the check and the transfer.
#[test]
fn a_batch_refuses_a_source_that_has_changed_since_the_watchers_check() {
    let Some(pair) = Pair::start_for_mounts() else { return };
    let mut disk = pair.disk("source/inner");
    pair.must("echo 1 > source/inner/f");
    let source = pair.space.path().join("source");
    let root = JobRoot::local(source.as_os_str().as_bytes(), Role::Source);
    let pins = encode_pins(Pin::take(&root, &MountTable::read().unwrap()).iter()).unwrap();
    let full = (source, json!({}));
    let listed =
        (pair.space.path().join(""), json!({"flags": ["delete_missing"], "paths": [["source/inner/f"]]}));
    let check_batches = |cause: Option<&str>| {
        for (source, sync) in [&full, &listed] {
            let request = json!({"direction": "send", "peer": "b", "sources": [source], "destination": "incoming/",
                "options": {"delete": true}, "sync": sync});
            let request: SafeguardedRequest = serde_json::from_value(request).unwrap();
            let body = json!(request.in_watch(7).with_watch_pins(&pins));
            let (status, text) = pair.a.request("POST", "/api/v1/dwcp/transfers", Some(&body)).unwrap();
            assert_eq!(status, 201, "{text}");
            let ended =
                pair.a.until("it ends", || pair.a.transfer().filter(|it| it["finished_at"].is_string()));
            assert_eq!(ended["cause"]["kind"].as_str(), cause, "{ended}");
            pair.must("test -f b/incoming/source/inner/f");
        }
    };
    check_batches(None);
    disk.detach();
    for change in ["true", "mv source saved", "mkdir source"] {
        pair.must(change);
        check_batches(Some("source_changed"));
    }
    pair.must("rmdir source; mv saved source");
    disk.attach();
    check_batches(None);
}

#[test]
fn a_watch_passes_its_pins_and_its_rules_to_later_transfers() {
    for mode in ["--detach", "--verbose"] {
        let pair = Pair::start();
        pair.must("mkdir source; echo cache > rules");
        let home = pair.space.path().display();
        let _command = pair.a.spawn(&format!(
            "sync -a --watch {mode} --exclude-from={home}/rules {home}/source/ b:incoming/m"
        ));
        pair.mirrors("echo 1 > source/f", "m");
        pair.mirrors("rm rules; echo 2 > source/cache; echo 2 > source/g", "m");
        pair.must("test ! -e b/incoming/m/cache; test -s a/state/jobs/sources-*.pins");
    }
}

#[test]
fn an_edited_rule_file_cancels_the_transfer_that_waits_for_its_peer() {
    for (mode, restarts) in [("--detach", false), ("--detach", true), ("--verbose", false)] {
        let pair = Pair::start();
        pair.must("mkdir source; echo cache > rules");
        let home = pair.space.path().display();
        let _command = pair.a.spawn(&format!(
            "sync -a --watch {mode} --exclude-from={home}/rules {home}/source/ b:incoming/m"
        ));
        pair.mirrors("echo 1 > source/f", "m");
        // A foreground watch would end if its first transfer were cancelled.
        pair.a.until("the transfer is done", || pair.a.transfer().filter(|it| it["state"] == "done"));
        let receiver = pair.b.dataplane();
        process::signal(receiver, Signal::SIGSTOP);
        pair.must("mkdir source/d");
        let is_unfinished = |it: &Value| it["finished_at"].is_null();
        let waiting = pair.a.until("a batch waits", || pair.a.transfer().filter(is_unfinished));
        if restarts {
            process::kill(pair.a.control());
        }
        pair.must("echo secret >> rules; echo key > source/d/secret");
        pair.a.until("the batch is cancelled", || {
            pair.a.transfer().filter(|it| it["id"] == waiting["id"] && it["state"] == "cancelled")
        });
        process::signal(receiver, Signal::SIGCONT);
        pair.mirrors("rm source/d/secret; echo cache > rules", "m");
    }
}

#[test]
fn a_batch_that_must_not_delete_drops_the_options_of_deletions() {
    let pair = Pair::start();
    pair.must("mkdir -p source/big; echo 1 > source/big/f");
    let home = pair.space.path().display();
    let _command =
        pair.a.spawn(&format!("sync -a --watch --delete --ignore-errors {home}/source/ b:incoming/m"));
    pair.mirrors("true", "m");
    pair.mirrors("chmod 600 source/big/f", "m");
    pair.mirrors("truncate -s 11M new; rm -r source/big; mv new source/big", "m");
}
