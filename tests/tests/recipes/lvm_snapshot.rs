//! Each run mounts a snapshot where the sandboxed service sees it, and can unmount it afterwards. Many kernels of test machines
//! lack the device mapper, so the volumes are ext4 images, and two scripts stand in for LVM's commands.
use dwcp_testkit::mount::EXT4_NEEDS;

use crate::recipes::container::Container;
use crate::recipes::page::Recipe;

const CREATE_VOLUME: &str = r#"
mknod /dev/loop-control c 10 237; for number in {0..255}; do mknod /dev/loop$number b 7 $number; done
mkdir /dev/vg0; truncate -s 64M /dev/vg0/data; mkfs.ext4 -q /dev/vg0/data; mount --mkdir /dev/vg0/data /srv/data
cat > /usr/local/bin/lvcreate <<'END'
#!/bin/sh -e
test ! -e /dev/vg0/full
fsfreeze --freeze /srv/data; cp /dev/vg0/data /dev/vg0/backup; fsfreeze --unfreeze /srv/data
END
cat > /usr/local/bin/lvremove <<'END'
#!/bin/sh -e
test -z "$(losetup --associated /dev/vg0/backup)"; rm /dev/vg0/backup
END
chmod +x /usr/local/bin/lv*
cd /srv/data; head -c 8M /dev/urandom > large; echo first > private; chown 1234 private; chmod 600 private"#;

#[test]
fn each_run_sends_a_new_snapshot_and_removes_it() {
    if !dwcp_testkit::require(EXT4_NEEDS) {
        return;
    }
    let Some(hosts) = Container::boot(["paris", "berlin"]) else { return };
    let [paris, berlin] = &hosts;
    let recipe = Recipe::open("lvm-snapshot.md", &hosts);
    paris.add_peer(berlin);
    paris.ok(CREATE_VOLUME);
    recipe.ok("Create the services");
    recipe.ok("Add the schedule");
    paris.ok("echo second > /srv/data/private; echo more >> /srv/data/large; dwcp schedules run data
              test ! -e /dev/vg0/backup");

    assert_ne!(paris.run("touch /dev/vg0/full; dwcp schedules run data").code, 0);
    assert_eq!(berlin.ok("cat /srv/backups/data/2*/private"), "first\nsecond");
}
