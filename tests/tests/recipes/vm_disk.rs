//! The standby gets the disk as it was at the snapshot, while QEMU's block layer has the image open and writes to it.
use crate::recipes::container::{Container, has_btrfs};
use crate::recipes::is_installed;
use crate::recipes::page::Recipe;

#[test]
fn the_standby_always_has_one_whole_snapshot() {
    if !has_btrfs() || !is_installed("qemu-nbd") {
        return;
    }
    let Some(hosts) = Container::boot(["paris", "berlin"]) else { return };
    let [paris, berlin] = &hosts;
    let recipe = Recipe::open("vm-disk.md", &hosts);
    paris.mount_btrfs("/srv/vm");
    paris.ok(
        "head -c 8M /dev/urandom > raw; truncate -s 1G raw
              qemu-img convert -f raw -O qcow2 raw /srv/vm/web.qcow2
              systemd-run --service-type=forking qemu-nbd --fork --persistent -k /run/disk /srv/vm/web.qcow2",
    );
    let write =
        |byte: u8| paris.ok(&format!("qemu-io -f raw -c 'write -P {byte} 1M 64k' nbd:unix:/run/disk"));
    let assert_standby_has =
        |byte: u8| berlin.ok(&format!("qemu-io -r -c 'read -P {byte} 1M 64k' /srv/vm/web.qcow2"));

    write(1);
    recipe.ok("Take the snapshot");
    write(2);
    recipe.ok("Send it");
    recipe.ok("Check the copy");
    assert_standby_has(1);

    recipe.ok("Take the snapshot");
    write(3);
    berlin.ok("mount -o remount,size=12M /srv");
    assert_ne!(recipe.run("Send it").code, 0, "two images do not fit");
    assert_eq!(recipe.run("Check the copy").code, 1);
    assert_standby_has(1);

    berlin.ok("mount -o remount,size=1G /srv");
    let stats = recipe.ok("Send it");
    let literal = stats.lines().find_map(|line| line.strip_prefix("Literal data: ")).unwrap();
    let literal_bytes: u64 = literal.trim_end_matches(" bytes").replace(',', "").parse().unwrap();
    assert!(literal_bytes < 1 << 20, "{stats}");
    recipe.ok("Check the copy");
    assert_standby_has(2);
}
