//! Checks what the commands tell a person about transfers and peers.
use std::fs;

use dwcp_testkit::Node;

use crate::appliance::incoming::{document, pair, shell, succeed};

#[test]
fn the_current_file_is_named_in_both_directions_and_status_lists_the_transfer() {
    let (directory, west, east) = pair();
    let fill = "mkdir tree; echo a > tree/a; head -c 20M /dev/urandom > tree/large";
    succeed(&directory, &west, &format!("{fill}; cp -r tree {}/there", east.incoming().display()));
    for (id, command, name) in
        [(1, "send tree east:incoming/", "tree/large"), (2, "fetch east:incoming/there back/", "there/large")]
    {
        succeed(&directory, &west, &format!("$DWCP {command} --detach --bwlimit 1M"));
        let transfer =
            west.until(name, || west.transfer().filter(|transfer| transfer["current_file"] == name));
        assert_eq!(transfer["options"]["bandwidth_limit"], "1M");
        let status = succeed(&directory, &west, "$DWCP status || true");
        assert!(status.contains("\n  east  up ") && status.contains(&format!("\n  {id}  ")), "{status}");
        succeed(&directory, &west, &format!("$DWCP limit {id} 500K; $DWCP transfers cancel {id}"));
    }
}

#[test]
fn resending_unchanged_files_mentions_the_option_that_skips_them() {
    let (directory, west, _east) = pair();
    fs::create_dir(directory.path().join("tree")).unwrap();
    let mentions = |script: &str| {
        let output = shell(&directory, &west, script);
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stderr).contains("--skip-unchanged")
    };
    for command in ["send tree east:incoming/", "fetch east:incoming/tree back/"] {
        // The pause moves the copy's ctime out of the clock tick in which the next transfer starts.
        assert!(!mentions(&format!("echo a >> tree/a; $DWCP {command}; sleep 0.05")), "{command}");
        assert!(mentions(&format!("$DWCP {command}")), "{command}");
        assert!(!mentions(&format!("$DWCP {command} --skip-unchanged")), "{command}");
    }
}

#[test]
fn a_ping_succeeds_as_soon_as_the_peer_is_added_and_the_error_goes_away() {
    let directory = tempfile::TempDir::new().unwrap();
    let [west, east] = ["west", "east"].map(|name| Node::start(name, directory.path()));
    west.set_peer(&east, east.listen());
    let refused = succeed(&directory, &west, "$DWCP ping east -c 3 -i 10ms || true");
    assert!(refused.contains("does not know this node"), "{refused}");
    east.set_peer(&west, "");
    succeed(&directory, &west, "$DWCP ping east -c 1");
    west.until("the error is gone", || {
        let peers = document(&west, "/api/v1/dwcp/peers");
        (peers["peers"][0]["state"] == "up" && peers["peers"][0]["last_error"].is_null()).then_some(())
    });
}
