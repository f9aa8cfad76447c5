//! A hub, which is the only voter, and a shop that is switched off for long times. Each is upgraded and rolled back.
use std::path::Path;

use dwcp_testkit::until;

use super::{VARIABLE, roll_back, upgrade};
use crate::compat::builds::Build;
use crate::compat::node::{Node, random_bytes, read, sandboxed, write};
use crate::compat::release_state::{enrol, hook_calls, send, wait_until_current};
use crate::compat::{binaries_in, current_binaries};

const LIVE: &str = "apps/live";

#[test]
fn a_shop_that_returns_after_the_hubs_upgrade_gets_its_release() {
    with_release(|released| {
        let [hub, shop] = start_with_first_build(released);
        drop(shop);
        let hub = upgrade(hub);
        hub.run(&format!("{} --name v2 --detach", build("v2").prepare()));
        let shop = Node::start('b', released);
        wait_until_current(&hub, &[&shop], build("v2"));

        // The upgraded shop must know the tree that the release has kept.
        let shop = upgrade(shop);
        hub.run(&format!("releases rollback {LIVE}"));
        wait_until_current(&hub, &[&shop], build("v1"));
        assert_eq!(hook_calls(&shop, LIVE), ["order v1", "order v2", "revert v1"]);
    });
}

/// This build writes all of the state, and both members are rolled back while the shop loads a release.
#[test]
fn the_release_takes_over_a_hub_and_its_shop_after_a_rollback() {
    with_release(|released| {
        let [hub, shop] = start_with_first_build(&current_binaries());
        hub.run("cluster set colour green");
        // At this rate, the release would take minutes.
        hub.run("config set transport.pacing_rate=64kbps");
        let large = random_bytes("large", 4 << 20);
        write(&format!("a/{}/large", build("v2").source()), &large);
        let id = hub.json(&format!("{} --name v2 --detach", build("v2").prepare()))["id"].take();
        until("a piece has arrived", || {
            hub.json(&format!("orders show {id}"))["bytes_done"].as_u64() > Some(0)
        });

        let shop = roll_back(shop, released);
        let hub = roll_back(hub, released);
        hub.run("config unset transport.pacing_rate");
        wait_until_current(&hub, &[&shop], build("v2"));
        assert!(read(&format!("b/{LIVE}/large")) == large);
        assert_eq!(hub.run("cluster get colour"), "green\n");
        hub.run(&format!("releases rollback {LIVE}"));
        wait_until_current(&hub, &[&shop], build("v1"));
        assert_eq!(hook_calls(&shop, LIVE), ["order v1", "order v2", "revert v1"]);
    });
}

/// The hub computes the effect from what an older shop reports, and that shop follows the hub's precedences.
#[test]
fn an_older_shop_leaves_a_candidate_for_each_rollback_of_its_own() {
    with_release(|released| {
        let [hub, shop] = start_with_first_build(released);
        let hub = upgrade(hub);
        for version in ["v2", "v3"] {
            hub.run(&format!("{} --name {version} --steps 100:1h --detach", build(version).prepare()));
            let rollback = format!("releases rollback {LIVE} v1 --to b");
            until("the hub knows of the switch", || {
                hub.run(&format!("releases {LIVE}")).contains("after a pause")
            });
            let effect = hub.json(&format!("{rollback} --dry-run"));
            assert_eq!(effect["changes"][0]["text"], format!("switch from {version} to v1"));
            hub.run(&format!("{rollback} --if-effect {}", effect["token"].as_str().unwrap()));
        }
        assert_eq!(hook_calls(&shop, LIVE), ["order v1", "order v2", "revert v1", "order v3", "revert v1"]);
    });
}

fn with_release(check: impl FnOnce(&Path) + Send) {
    let Some(released) = binaries_in(VARIABLE) else { return };
    sandboxed(|| check(&released));
}

fn start_with_first_build(binaries: &Path) -> [Node; 2] {
    let [hub, shop] = ['a', 'b'].map(|name| Node::start(name, binaries));
    Node::form_cluster(&[&hub]);
    enrol(&shop, &hub);
    send(&hub, build("v1"));
    wait_until_current(&hub, &[&shop], build("v1"));
    [hub, shop]
}

fn build(version: &'static str) -> Build {
    Build { destination: LIVE, version }
}
