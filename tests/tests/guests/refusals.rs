//! The checks, with guests that are only defined.
use std::fs;

use dwcp_testkit::guests::{Guest, Hypervisor};

use super::{BERLIN, PARIS, Sites};

#[test]
fn a_guest_that_cannot_arrive_is_refused_before_anything_changes() {
    let Some(sites) = Sites::start() else { return };
    let [paris, berlin] = [PARIS, BERLIN].map(|index| sites.host(index));
    let guest = Guest::small("web", &["a.raw"]);
    sites.define(&guest);
    let disk = &guest.disks[0].path;
    let refused = |options: &[&str], expected: &[&str]| {
        sites.refused(PARIS, &[&["move", "web", "root@berlin"], options].concat(), expected)
    };
    sites.refused(PARIS, &["move", "other", "root@berlin"], &["no guest named 'other'"]);
    sites.refused(PARIS, &["move", "web", "localhost"], &["is this host"]);
    sites.refused(BERLIN, &["start", "web", "--yes"], &["no standby"]);
    refused(&["--map", &format!("{disk}=/missing/a")], &["no directory /missing"]);
    refused(&["--map", "/srv/typo=/var/lib"], &["/srv/typo", "no disk"]);
    refused(&["--dwcp-path", "dwcp temporary-node --restrict /tmp #"], &["does not serve"]);

    fs::write(berlin.path(disk), "precious").unwrap();
    refused(&[], &["is not a standby", "--overwrite"]);
    Guest::small("other", &["a.raw"]).define(berlin).unwrap();
    refused(&["--overwrite"], &["belongs to its guest 'other'"]);
    // The other guest names the file as a pool's volume, and then only as a backing file.
    berlin.run(&["virsh", "pool-define-as", "default", "dir", "--target", Hypervisor::IMAGES]).unwrap();
    let clone = format!("{}/clone", Hypervisor::IMAGES);
    berlin.run(&["qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", disk, &clone, "1M"]).unwrap();
    let plain = berlin.run(&["virsh", "dumpxml", "other"]).unwrap();
    let as_volume = plain.replace("<disk type='file'", "<disk type='volume'");
    let as_volume = as_volume.replace(&format!("file='{disk}'"), "pool='default' volume='a.raw'");
    for xml in [as_volume, plain.replace(disk, &clone).replace("type='raw'", "type='qcow2'")] {
        fs::write(berlin.path("/var/lib/home/other.xml"), xml).unwrap();
        berlin.run(&["virsh", "define", "/var/lib/home/other.xml"]).unwrap();
        refused(&["--overwrite"], &["belongs to its guest 'other'"]);
    }
    berlin.run(&["virsh", "domrename", "other", "web"]).unwrap();
    refused(&["--overwrite"], &["already has a guest"]);
    berlin.run(&["virsh", "undefine", "web"]).unwrap();
    assert_eq!(fs::read(berlin.path(disk)).unwrap(), b"precious");
    fs::remove_file(berlin.path(disk)).unwrap();

    let shared = paris.path(Hypervisor::IMAGES).display().to_string();
    refused(&["--overwrite", "--map", &format!("{}={shared}", Hypervisor::IMAGES)], &["both hosts share"]);
    berlin.run(&["mount", "-t", "tmpfs", "-o", "size=1m", "small", "/var/lib/home"]).unwrap();
    refused(&["--map", &format!("{disk}=/var/lib/home/a")], &["1 MiB free, and the copy needs"]);
    berlin.run(&["umount", "/var/lib/home"]).unwrap();

    let original = paris.run(&["virsh", "dumpxml", "web"]).unwrap();
    let redefine = |from: &str, to: &str| {
        fs::write(paris.path("/var/lib/home/edited.xml"), original.replacen(from, to, 1)).unwrap();
        paris.run(&["virsh", "define", "/var/lib/home/edited.xml"]).unwrap();
    };
    redefine("</devices>", "<interface type='bridge'><source bridge='br7'/></interface></devices>");
    refused(&[], &["no bridge or interface 'br7'"]);
    redefine(
        "</devices>",
        "<hostdev mode='subsystem' type='pci'><source><address bus='9' slot='9'/></source></hostdev></devices>",
    );
    refused(&[], &["passed-through"]);
    redefine(
        "<cpu mode='custom' match='exact' check='none'>",
        "<cpu check='partial'><feature policy='require' name='avx512f'/>",
    );
    refused(&[], &["its CPU cannot run the guest"]);
    paris.run(&["ln", "-s", "/usr/bin/qemu-system-x86_64", "/var/lib/qemu-system-x86_64"]).unwrap();
    redefine("<emulator>/usr/bin", "<emulator>/var/lib");
    refused(&[], &["emulator or machine type"]);
    redefine("", "");

    let checked = sites.vm(PARIS, &["move", "web", "root@berlin", "--dry-run"]);
    assert!(
        checked["estimate"]["disk_bytes"].as_u64() >= Some(4 << 20)
            && checked["estimate"]["seconds"].as_u64() > Some(0),
        "{checked}"
    );
    sites.assert_at_rest("web", PARIS, "shut off");
    assert!(sites.vm(BERLIN, &[]).is_null() && !berlin.path(disk).exists());
}
