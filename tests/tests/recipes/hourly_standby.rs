//! The timer refreshes the standby of a guest that is shut off, and the check fails if that is missing or old.
use crate::recipes::container::Container;
use crate::recipes::page::Recipe;
use crate::recipes::{assert_contains, is_installed};

const LIBVIRT: &str = r#"
id libvirt-qemu || useradd --system --user-group libvirt-qemu
mkdir -p /var/log/libvirt /srv/vm
printf 'security_driver = "none"\nstdio_handler = "file"\nnamespaces = []\ncgroup_controllers = []\n' > /etc/libvirt/qemu.conf
systemd-run libvirtd
"#;
const GUEST: &str = r#"
echo first > /srv/vm/web.raw
truncate -s 1M /srv/vm/web.raw
echo "<domain type='qemu'><name>web</name><memory unit='MiB'>32</memory><os><type>hvm</type></os><devices>
    <disk type='file'><source file='/srv/vm/web.raw'/><target dev='vda'/></disk></devices></domain>" > web.xml
virsh define web.xml
"#;

#[test]
fn the_timer_refreshes_the_standby_and_the_check_notices_a_missing_one() {
    if !is_installed("libvirtd") {
        return;
    }
    let Some(hosts) = Container::boot(["paris", "berlin"]) else { return };
    let [paris, berlin] = &hosts;
    let recipe = Recipe::open("hourly-standby.md", &hosts);
    hosts.iter().for_each(|host| drop(host.ok(LIBVIRT)));
    hosts.iter().for_each(|host| host.wait_for("virsh list"));
    paris.ok(GUEST);
    assert_ne!(recipe.run("Check the age").code, 0, "there is no standby yet");

    recipe.ok("Refresh the standby");
    assert_contains(&recipe.ok("Check the age"), "from paris");
    assert_eq!(berlin.ok("head -c 5 /srv/vm/web.raw"), "first");
    berlin.wait_for("dwcp vm list web --max-age 1s 2>&1 | grep 'no usable standby'");

    // With an old stamp, the timer has missed an hour and elapses immediately.
    paris.ok("systemctl stop standby@web.timer standby@web
              printf later | dd conv=notrunc of=/srv/vm/web.raw
              touch -d '2 hours ago' /var/lib/systemd/timers/stamp-standby@web.timer
              systemctl start standby@web.timer");
    berlin.wait_for("head -c 5 /srv/vm/web.raw | grep later");
}
