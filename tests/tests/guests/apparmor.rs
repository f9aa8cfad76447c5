//! libvirt's AppArmor profile denies the sockets that it does not know, and the merge of an overlay with which the guest
//! has started. The test loads profiles, so `cargo xtask test --all` runs it in a virtual machine.
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use dwcp_testkit::Process;
use dwcp_testkit::guests::{Confinement, Guest};
use dwcp_wan::BlackHole;

use super::{BERLIN, PARIS, Sites};

#[test]
fn a_confined_guest_with_two_disks_is_merged_and_moved() {
    if std::env::var_os("DWCP_TEST_APPARMOR").is_none() {
        return println!("skipped: it wants a system of its own");
    }
    // Both hosts share a kernel, in which a guest can have only one profile.
    let Some(sites) = Sites::start_with(super::LINK, [Confinement::AppArmor, Confinement::User]) else {
        return;
    };
    let paris = sites.host(PARIS);
    let guest = Guest::small("web", &["a.raw", "b.qcow2"]);
    guest.create_disks(paris, &[], 1).unwrap();
    // An emulator inside an emulator would take too long to boot Linux, so the firmware idles and QEMU itself writes.
    guest.define_without_kernel(paris).unwrap();
    paris.run(&["virsh", "start", "web"]).unwrap();
    assert!(paris.run(&["virsh", "dominfo", "web"]).unwrap().contains("(enforcing)"));
    restart_on_overlays(&sites);
    let mut expected = Vec::new();
    for (from, command, login, to) in [
        (PARIS, "sync", "root@berlin", PARIS),
        (PARIS, "move", "root@berlin", BERLIN),
        (BERLIN, "move", "root@paris", PARIS),
    ] {
        let (pattern, offset) = (expected.len() + 1, (10 + expected.len()) << 20);
        for disk in ["virtio-disk0", "virtio-disk1"] {
            let write = format!(
                "qemu-io -d /machine/peripheral/{disk}/virtio-backend \"write -P {pattern} {offset} 4k\""
            );
            sites.host(from).run(&["virsh", "qemu-monitor-command", "web", "--hmp", &write]).unwrap();
        }
        expected.push(format!("read -P {pattern} {offset} 4k"));
        sites.vm(from, &[command, "web", login]);
        sites.assert_at_rest("web", to, "running");
    }
    assert!(paris.run(&["virsh", "dominfo", "web"]).unwrap().contains("(enforcing)"));
    let log = paris.run(&["cat", "/var/log/libvirt/libvirtd.log"]).unwrap();
    assert!(
        log.lines().any(|line| line.contains("block-commit") && line.contains("Permission denied")),
        "no merge was denied: {log}"
    );
    paris.run(&["virsh", "destroy", "web"]).unwrap();
    for (disk, format) in guest.disks.iter().zip(["raw", "qcow2"]) {
        expected
            .iter()
            .for_each(|read| drop(paris.run(&["qemu-io", "-f", format, "-c", read, &disk.path]).unwrap()));
    }
}

/// Kills a `dwcp vm move` while it sends, and restarts the guest, so that libvirt writes a new profile.
fn restart_on_overlays(sites: &Sites) {
    let paris = sites.host(PARIS);
    let words = ["dwcp", "vm", "move", "web", "root@berlin", "--progress=json"];
    let mut command = Process::spawn(paris.command(&words).stdout(Stdio::piped())).unwrap();
    let mut lines = BufReader::new(command.stdout.take().unwrap()).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("\"phase\":\"send\"")));
    sites.wan.set_black_hole(BlackHole::All);
    paris.run(&["pkill", "-KILL", "-x", "dwcp"]).unwrap();
    sites.wan.set_black_hole(BlackHole::Off);
    paris.run(&["virsh", "destroy", "web"]).unwrap();
    paris.run(&["virsh", "start", "web"]).unwrap();
    assert_eq!(paris.run(&["virsh", "domblklist", "web"]).unwrap().matches("dwcp-overlay").count(), 2);
}
