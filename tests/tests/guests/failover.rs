//! What the standby's host can do alone, and what the guest's host does when it returns.
use dwcp_testkit::guests::sequence::Actor;
use dwcp_testkit::guests::{Confinement, Guest, Hypervisor};
use dwcp_testkit::until;

use super::idle::Idle;
use super::{BERLIN, PARIS, Sites, runs_long_tests};

#[test]
fn a_failed_command_leaves_nothing_that_acts_later() {
    let Some(sites) = runs_long_tests().then(Sites::start).flatten() else { return };
    let [paris, berlin] = [PARIS, BERLIN].map(|index| sites.host(index));
    let mut guest = Idle::define(&sites, "web");
    let medium = format!("{}/tools.iso", Hypervisor::IMAGES);
    let drive = format!(
        "<disk type='file' device='cdrom'><source file='{medium}'/><target dev='hdc'/></disk></devices>"
    );
    [paris, berlin].iter().for_each(|host| drop(host.run(&["truncate", "-s1M", &medium]).unwrap()));
    guest.edit("</devices>", &drive);
    guest.act(PARIS, Actor::RunBriefly);
    sites.vm(PARIS, &["sync", "web", "root@berlin"]);

    berlin.run(&["rm", &medium]).unwrap();
    assert!(
        berlin.run(&["dwcp", "vm", "start", "web", "--yes"]).unwrap_err().to_string().contains("tools.iso")
    );
    berlin.run(&["truncate", "-s1M", &medium]).unwrap();
    sites.refused(BERLIN, &["sync", "web", "root@paris"], &["only a standby"]);
    assert_eq!(guest.state(BERLIN), None);
    sites.vm(BERLIN, &["list", "--max-age", "1h"]);

    let fill =
        "mount -t tmpfs -o size=4k full /etc/libvirt/qemu; head -c 4096 /dev/zero > /etc/libvirt/qemu/filler";
    berlin.run(&["sh", "-ec", fill]).unwrap();
    for actor in [Actor::Stop, Actor::Start] {
        guest.act(PARIS, actor);
        let state = guest.state(PARIS).unwrap();
        assert!(paris.run(&["dwcp", "vm", "move", "web", "root@berlin"]).is_err());
        sites.assert_at_rest("web", PARIS, &state);
        guest.assert_whole(PARIS);
    }
}

#[test]
fn a_standby_with_a_missing_or_changed_file_fails_the_check_until_its_refresh() {
    let Some(sites) = runs_long_tests().then(Sites::start).flatten() else { return };
    let berlin = sites.host(BERLIN);
    let mut guest = Idle::define(&sites, "web");
    guest.act(PARIS, Actor::Start);
    sites.vm(PARIS, &["sync", "web", "root@berlin"]);
    let path = guest.path("sdb", "qcow2");
    for damage in [&["qemu-io", "-c", "write -z 0 16M", &path][..], &["rm", &path]] {
        berlin.run(damage).unwrap();
        assert_eq!(sites.vm(BERLIN, &[])["damaged_files"], serde_json::json!([path]));
        assert!(berlin.run(&["dwcp", "vm", "list", "--max-age", "1h"]).is_err());
        if damage[0] == "rm" {
            sites.refused(BERLIN, &["start", "web", "--yes"], &["has lost its file", &path]);
        }
        sites.vm(PARIS, &["sync", "web", "root@berlin"]);
        sites.vm(BERLIN, &["list", "--max-age", "1h"]);
        assert!(guest.is_whole(BERLIN, "sdb", &path));
    }

    // A disk that has left the standby can return to its file.
    guest.act(PARIS, Actor::Detach);
    sites.vm(PARIS, &["sync", "web", "root@berlin"]);
    let options = [&path, "sdb", "--subdriver=qcow2", "--targetbus=scsi", "--persistent"];
    guest.virsh(PARIS, "attach-disk", &options).unwrap();
    guest.write();
    sites.vm(PARIS, &["sync", "web", "root@berlin"]);
    assert!(guest.is_whole(BERLIN, "sdb", &path));
}

#[test]
fn a_host_that_returns_starts_its_guest_only_if_the_standby_has_not_taken_over() {
    let Some(mut sites) = runs_long_tests().then(Sites::start).flatten() else { return };
    Idle::define(&sites, "web").virsh(PARIS, "autostart", &[]).unwrap();
    sites.vm(PARIS, &["sync", "web", "root@berlin"]);
    // libvirt answers only after it has tried to start its guests.
    let reboot = |sites: &mut Sites| {
        sites.hosts[PARIS] = None;
        sites.boot(PARIS, Confinement::User);
        until("libvirt has made its attempt", || {
            sites.host(PARIS).run(&["test", "-e", "/run/libvirt/qemu/autostarted"]).is_ok()
        });
        sites.host(PARIS).state("web").unwrap()
    };
    assert_eq!(reboot(&mut sites), "running");

    sites.hosts[BERLIN] = None;
    // The host has heard from the other since its boot.
    sites.host(PARIS).run(&["virsh", "destroy web ; start web"]).unwrap();
    assert_eq!(reboot(&mut sites), "shut off");
    sites.refused(PARIS, &["start", "web"], &["Only you can know that berlin"]);
    assert_eq!(sites.vm(PARIS, &["start", "web", "--yes"])["outcome"], "started");

    sites.boot(BERLIN, Confinement::User);
    sites.hosts[PARIS] = None;
    sites.vm(BERLIN, &["start", "web", "--yes"]);
    assert_eq!(reboot(&mut sites), "shut off");
    let refusal = sites.host(PARIS).run(&["virsh", "start", "web"]).unwrap_err().to_string();
    assert!(refusal.contains("CONFLICT: the standby of 'web' on berlin"), "{refusal}");
    assert_eq!(sites.vm(PARIS, &[])["conflict"], "berlin");

    // The same holds for the standby that a move leaves behind.
    sites.host(PARIS).run(&["virsh", "undefine", "web"]).unwrap();
    sites.vm(BERLIN, &["move", "web", "root@paris", "--overwrite"]);
    sites.hosts[PARIS] = None;
    sites.vm(BERLIN, &["start", "web", "--yes"]);
    assert_eq!(reboot(&mut sites), "shut off");
    sites.refused(PARIS, &["sync", "web", "root@berlin"], &["CONFLICT"]);
}

#[test]
fn a_drill_boots_the_standby_without_its_network_and_leaves_it_unchanged() {
    let Some(sites) = runs_long_tests().then(Sites::start).flatten() else { return };
    let berlin = sites.host(BERLIN);
    [sites.host(PARIS), berlin]
        .iter()
        .for_each(|host| drop(host.run(&["ip", "link", "add", "br0", "type", "bridge"]).unwrap()));
    let devices =
        "<interface type='bridge'><source bridge='br0'/><model type='virtio'/></interface>".to_owned();
    let small = Guest::small("web", &["a.raw", "b.qcow2"]);
    // The drill drops the options that change the size of the RAM.
    sites.define(&Guest { devices, has_agent: true, memory_mib: 256, ..small });
    sites.refused(BERLIN, &["drill", "web"], &["not a standby"]);
    sites.vm(PARIS, &["sync", "web", "root@berlin"]);
    sites.refused(PARIS, &["drill", "web"], &["not a standby on this host"]);
    // A guest with an interface could not start now.
    berlin.run(&["ip", "link", "delete", "br0"]).unwrap();
    let state = || {
        berlin
            .run(&[
                "sh",
                "-c",
                "cksum /var/lib/libvirt/images/* $(find /var/lib/dwcp-vm -type f); virsh list --all",
            ])
            .unwrap()
    };
    let before = state();
    let report = sites.vm(BERLIN, &["drill", "web", "--duration", "5m"]);
    assert!(report["outcome"] == "booted" && report["has_agent"] == true, "{report}");
    assert_eq!(state(), before);

    for (program, code) in [("qemu-system-x86", Some(1)), ("dwcp", None)] {
        let mut command =
            dwcp_testkit::Process::spawn(&mut berlin.command(&["dwcp", "vm", "drill", "web"])).unwrap();
        until("the copy runs", || berlin.run(&["virsh", "list"]).unwrap().contains("running"));
        berlin.run(&["pkill", "-KILL", "-x", program]).unwrap();
        assert_eq!(command.wait().unwrap().code(), code);
        until("the copy has gone", || state() == before);
    }
    sites.vm(BERLIN, &["list", "--max-age", "1h"]);
}
