//! A rollback works although a shop or the only voter has no free block.
use std::fs::{self, File};
use std::io::Write as _;

use dwcp_testkit::mount::Mount;
use dwcp_testkit::{Need, Node, require};

use super::shops::{self, assert_code, listed, release, replace, version, wait_until_current};

#[test]
fn a_full_shop_returns_to_its_kept_tree() {
    if !require(&[Need::Mounts]) {
        return;
    }
    let fleet = shops::start(1);
    let [hub, shop] = &fleet[..] else { unreachable!() };
    let disk = SmallDisk::take(shop, &["state", "data"]);
    for name in ["v1", "v2"] {
        assert_code(&release(hub, name, ""), 0);
    }
    for (flags, command) in [(None, "rollback"), (Some("--steps 100:1h"), "abort")] {
        if let Some(flags) = flags {
            release(hub, "v3", &format!("{flags} --detach"));
            wait_until_current(hub, &fleet[1..], "v3");
        }
        disk.fill();
        hub.ok(&format!("releases {command} data/live --detach"));
        hub.until("the shop reports its return", || {
            listed(hub, shop).is_some_and(|site| site["has"] == "v1")
        });
        assert_eq!(version(shop), "v1");
        disk.free();
        wait_until_current(hub, &fleet[1..], "v1");
    }
}

#[test]
fn a_full_hub_rolls_its_shops_back_even_after_a_restart() {
    if !require(&[Need::Mounts]) {
        return;
    }
    let fleet = shops::start(1);
    let hub = &fleet[0];
    let disk = SmallDisk::take(hub, &["state"]);
    for name in ["v1", "v2"] {
        assert_code(&release(hub, name, ""), 0);
    }
    disk.fill();
    hub.ok("releases rollback data/live v1");
    wait_until_current(hub, &fleet[1..], "v1");
    hub.restart();
    disk.fill();
    hub.until("it has caught up", || shops::destination(hub)["stable"]["name"] == "v1");
    hub.until("the rollback is accepted", || hub.try_ok("releases rollback data/live v2"));
    wait_until_current(hub, &fleet[1..], "v2");
}

/// One small file system that has some directories of a node.
struct SmallDisk {
    // Declared first, so that they are unmounted first.
    _directories: Vec<Mount>,
    disk: Mount,
}

impl SmallDisk {
    fn take(node: &Node, names: &[&str]) -> Self {
        node.stop().unwrap();
        let disk = Mount::tmpfs(node.home.join("disk"), "size=64M,mode=755");
        let mut directories = Vec::new();
        for name in names {
            replace(&node.home.join(name), &disk.path.join(name));
            directories.push(Mount::bind(&disk.path.join(name), node.home.join(name)));
        }
        node.restart();
        Self { _directories: directories, disk }
    }

    fn fill(&self) {
        let mut log = File::options().create(true).append(true).open(self.disk.path.join("log")).unwrap();
        while log.write_all(&[1; 4096]).is_ok() {}
    }

    fn free(&self) {
        fs::remove_file(self.disk.path.join("log")).unwrap();
    }
}
