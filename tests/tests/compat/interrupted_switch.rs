//! This build ends a switch that an earlier version has begun, from the site's journal alone.
//!
//! The fixture holds the stopped hub `a`, and the site `b`, which was killed while its hook ran for v2. That release has
//! `--auto-rollback`. The keys were made for this test only.
use std::fs;
use std::path::Path;

use dwcp_testkit::until;
use serde_json::json;

use crate::compat::builds::Build;
use crate::compat::node::{Node, path, write};
use crate::compat::release_state::{enrol, hook_calls, send, wait_for_site, wait_until_current};
use crate::compat::releases::{Release, check_each_image_since};
use crate::compat::{current_binaries, disk};

pub(crate) const FIXTURE: &str = "switch.tar.xz";

const LIVE: &str = "apps/live";
const STABLE: Build = Build { destination: LIVE, version: "v1" };
const NEXT: Build = Build { destination: LIVE, version: "v2" };

#[test]
fn a_site_repeats_the_interrupted_hook_without_its_hub() {
    check_each_image_since("0.6.0", |release| {
        disk::restore(&release.fixture(FIXTURE));
        let b = Node::start('b', &current_binaries());
        until("the hook runs again", || hook_calls(&b, LIVE) == ["order v1", "order v2", "order v2"]);
        let a = Node::start('a', &current_binaries());
        wait_until_current(&a, &[&b], NEXT);
    });
}

#[test]
fn a_site_returns_without_its_hub_if_the_repeated_hook_fails() {
    check_each_image_since("0.6.0", |release| {
        disk::restore(&release.fixture(FIXTURE));
        write("b/rejected", path(&format!("b/{LIVE}")));
        let b = Node::start('b', &current_binaries());
        until("the site has returned", || hook_calls(&b, LIVE).ends_with(&["revert v1".to_owned()]));
        STABLE.assert_at(&b);
        let a = Node::start('a', &current_binaries());
        wait_for_site(&a, LIVE, &json!({"name": "b", "state": "hook_failed", "has": "v1"}));
    });
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    disk::create();
    let [a, b] = ['a', 'b'].map(|name| Node::start(name, binaries));
    Node::form_cluster(&[&a]);
    enrol(&b, &a);
    send(&a, STABLE);
    wait_until_current(&a, &[&b], STABLE);
    write("b/blocked", "");
    a.run(&format!("{} --name v2 --auto-rollback --detach", NEXT.prepare()));
    until("the hook runs", || hook_calls(&b, LIVE) == ["order v1", "order v2"]);
    b.kill();
    drop(a);
    fs::remove_file(path("b/blocked")).unwrap();
    disk::save(&release.fixture(FIXTURE));
}
