//! This build takes over a release's invitations, and keeps an invited peer within its export.
//!
//! The fixture holds the stopped nodes `a` and `b`. `b` has accepted one invitation of `a`. A second one was revoked, and
//! a third has expired. None is open, because it would expire as the fixture ages. The keys were made for this test only.
use std::fs;
use std::path::Path;

use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::compat::node::{Node, exists, path, read, write};
use crate::compat::releases::{Release, check_each_image_since};
use crate::compat::state::assert_contains;
use crate::compat::{current_binaries, disk};

pub(crate) const FIXTURE: &str = "invitations.tar.xz";

#[test]
fn an_invited_peer_keeps_its_export_and_gains_no_other() {
    check_each_image_since("0.6.0", |release| {
        disk::restore(&release.fixture(FIXTURE));
        let expected: Value = serde_json::from_slice(&read("expected.json")).unwrap();
        let [a, b] = ['a', 'b'].map(|name| Node::start(name, &current_binaries()));
        assert_contains(&a.json("peers invitations"), &expected["listing"], "invitations");

        write("file", "content");
        b.run("send file a:accepted/");
        assert_eq!(read("a/accepted/file"), b"content");
        // The export `data` is open to every peer that lacks `named_only`.
        assert!(!b.output("send file a:data/").status.success() && !exists("a/data/file"));

        let refused = b.output(&format!("peers accept {}", expected["revoked_token"].as_str().unwrap()));
        assert!(String::from_utf8_lossy(&refused.stderr).contains("was revoked"), "{refused:?}");
        a.run(&format!("peers revoke {}", expected["listing"]["invitations"][0]["id"].as_str().unwrap()));
        assert_eq!(states(&a), ["revoked", "revoked", "expired"]);
    });
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    disk::create();
    let [a, b] = ['a', 'b'].map(|name| Node::start(name, binaries));
    let invite = |export: &str, options: &str| {
        let directory = path(&format!("a/{export}"));
        fs::create_dir(&directory).unwrap();
        a.json(&format!("peers invite {directory} --address 127.0.0.1:9000 {options}"))
    };
    let accepted = invite("accepted", "--peer b");
    b.run(&format!("peers accept {}", accepted["token"].as_str().unwrap()));
    let revoked = invite("revoked", "--access read");
    a.run(&format!("peers revoke {}", revoked["id"].as_str().unwrap()));
    invite("expired", "--expires 1s");
    until("the last invitation has expired", || states(&a) == ["accepted", "revoked", "expired"]);
    let expected = json!({"listing": a.json("peers invitations"), "revoked_token": revoked["token"]});
    write("expected.json", expected.to_string());
    drop((b, a));
    disk::save(&release.fixture(FIXTURE));
}

fn states(inviter: &Node) -> Vec<Value> {
    let invitations = inviter.json("peers invitations")["invitations"].take();
    invitations.as_array().unwrap().iter().map(|invitation| invitation["state"].clone()).collect()
}
