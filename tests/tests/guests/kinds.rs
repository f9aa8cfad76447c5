//! Guests with other kinds of storage, names and states, and other ways to reach the destination.
use std::fs;
use std::os::unix::fs::MetadataExt as _;

use dwcp_testkit::guests::sequence::Actor;
use dwcp_testkit::guests::{Disk, Guest, Hypervisor};
use dwcp_testkit::{Need, require, until};

use super::idle::Idle;
use super::traps::Traps;
use super::{BERLIN, LOGINS, PARIS, Sites, runs_long_tests};

/// A loop device, which is detached on drop.
struct Volume(String);

impl Volume {
    fn new(host: &Hypervisor, mib: u64) -> Self {
        let file = "/var/lib/home/volume";
        fs::File::create(host.path(file)).unwrap().set_len(mib << 20).unwrap();
        let volume = Self(host.run(&["losetup", "--find", "--show", file]).unwrap().trim().to_owned());
        // libvirt gives the node of a running guest's disk to QEMU's user, and the test ends with a running guest.
        // The host gets its own node, because the machine's node outlives the test, and other tests must open it.
        let cover = r#"cp -a "$0" /run/volume; mount --bind /run/volume "$0""#;
        host.run(&["sh", "-ec", cover, &volume.0]).unwrap();
        volume
    }

    /// The owner of the machine's node, and not of the host's.
    fn owner(&self) -> u32 {
        fs::metadata(&self.0).unwrap().uid()
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // The kernel detaches a busy device when its last user has gone.
        drop(std::process::Command::new("losetup").args(["--detach", &self.0]).status());
    }
}

#[test]
fn devices_variables_an_agent_and_odd_names_move_live_and_shut_off() {
    let Some(sites) = (runs_long_tests() && require(&[Need::LoopDevices])).then(Sites::start).flatten()
    else {
        return;
    };
    let [paris, berlin] = [PARIS, BERLIN].map(|index| sites.host(index));
    let [here, there] = [paris, berlin].map(|host| Volume::new(host, 80));
    let owners = [&here, &there].map(Volume::owner);
    let name = "it's $(a) <b>, 100%";
    let mut guest = Guest {
        has_uefi: true,
        has_agent: true,
        memory_mib: 256,
        ..Guest::small(name, &["it's, a & b.qcow2"])
    };
    guest.disks.push(Disk { path: here.0.clone(), mib: 80 });
    let consoles = sites.launch(&guest);
    paris.run(&["virsh", "autostart", name]).unwrap();
    until("the agent answers", || paris.run(&["virsh", "guestinfo", name, "--hostname"]).is_ok());
    fs::create_dir(berlin.path("/var/lib/other")).unwrap();
    let file = |directory: &str| format!("{directory}/it's, a & b.qcow2");
    let pairs = [(here.0.clone(), there.0.clone()), (file(Hypervisor::IMAGES), file("/var/lib/other"))];
    let forward = pairs.each_ref().map(|(from, to)| format!("--map={from}={to}"));
    let back = pairs.each_ref().map(|(from, to)| format!("--map={to}={from}"));
    sites.refused(PARIS, &["sync", name, "root@berlin", &forward[1]], &["both hosts share"]);

    sites.vm(PARIS, &["sync", name, "root@berlin", &forward[0], &forward[1]]);
    until("the guest has thawed", || {
        consoles.count("AGENT freeze") == 1 && consoles.count("AGENT thaw") >= 1
    });
    sites.vm(BERLIN, &["list", "--max-age", "1h"]);
    berlin
        .run(&["dd", "if=/dev/urandom", &format!("of={}", there.0), "seek=999", "count=1", "conv=fsync"])
        .unwrap();
    assert_eq!(sites.vm(BERLIN, &[])["damaged_files"], serde_json::json!([there.0]));
    sites.refused(PARIS, &["move", name, "root@berlin", &forward[0]], &["its standby has vda", "--map"]);
    sites.vm(PARIS, &["move", name, "root@berlin", &forward[0], &forward[1]]);
    consoles.wait_for_work(BERLIN).unwrap();
    sites.assert_at_rest(name, BERLIN, "running");

    berlin.run(&["virsh", "destroy", name]).unwrap();
    let acknowledged = consoles.records().last().unwrap().number;
    sites.vm(BERLIN, &["sync", name, "root@paris", &back[0], &back[1]]);
    sites.assert_at_rest(name, BERLIN, "shut off");
    sites.vm(BERLIN, &["move", "--all", "root@paris", &back[0], &back[1]]);
    sites.assert_at_rest(name, PARIS, "shut off");
    let variables =
        |host: &Hypervisor| fs::read(host.path("/var/lib/libvirt/qemu/nvram/guest_VARS.fd")).unwrap();
    assert!(
        variables(paris) == variables(berlin)
            && variables(paris) != fs::read("/usr/share/OVMF/OVMF_VARS.fd").unwrap()
    );
    assert!(paris.run(&["virsh", "list", "--all", "--autostart", "--name"]).unwrap().contains(name));
    paris.run(&["virsh", "start", name]).unwrap();
    consoles.wait_for_work(PARIS).unwrap();
    assert!(consoles.boots()[1] >= acknowledged);
    sites.vm(PARIS, &["move", name, "root@berlin", &forward[0], &forward[1]]);
    consoles.wait_for_work(BERLIN).unwrap();
    assert_eq!([&here, &there].map(Volume::owner), owners, "the test has changed the machine's /dev");
}

#[test]
fn a_move_needs_no_program_and_no_port_but_ssh() {
    let Some(sites) = runs_long_tests().then(Sites::start).flatten() else { return };
    let consoles = sites.launch(&Guest::small("7", &["a.raw"]));
    sites.host(BERLIN).run(&["umount", "/usr/local/bin"]).unwrap();
    let words = ["env", "DWCP_SYNC_PORTS=none", "dwcp", "vm", "move", "7", "berlin:", "--install-remote"];
    sites.host(PARIS).run(&words).unwrap();
    consoles.wait_for_work(BERLIN).unwrap();
    sites.assert_at_rest("7", BERLIN, "running");
    sites.assert_no_write_is_lost("7", BERLIN, &consoles);
}

#[test]
fn a_guest_with_the_usual_devices_answers_at_its_address_after_a_move() {
    let Some(sites) = runs_long_tests().then(Sites::start).flatten() else { return };
    let [paris, berlin] = [PARIS, BERLIN].map(|index| sites.host(index));
    let bridge = "ip link add br0 type bridge; ip address add 192.0.2.1/24 dev br0; ip link set br0 up";
    for host in [paris, berlin] {
        host.run(&["sh", "-ec", bridge]).unwrap();
    }
    let devices = "<interface type='bridge'><source bridge='br0'/><model type='virtio'/></interface>\
        <disk type='file' device='cdrom'><target dev='hdc' bus='ide'/><readonly/></disk>\
        <graphics type='vnc' passwd='secret'/><video><model type='vga'/></video>\
        <rng model='virtio'><backend model='random'>/dev/urandom</backend></rng><watchdog model='i6300esb'/>";
    let consoles = sites.launch(&Guest { devices: devices.to_owned(), ..Guest::small("web", &["a.qcow2"]) });
    let answers = |host: &Hypervisor| host.run(&["busybox", "ping", "-c1", "-W5", Guest::ADDRESS]).is_ok();
    assert!(answers(paris) && !answers(berlin));

    fs::write(berlin.path("/var/lib/home/meminfo"), "MemAvailable: 102400 kB\n").unwrap();
    berlin.run(&["mount", "--bind", "/var/lib/home/meminfo", "/proc/meminfo"]).unwrap();
    sites.refused(PARIS, &["move", "web", "root@berlin"], &["100 MiB of available memory", "136 MiB"]);
    berlin.run(&["umount", "/proc/meminfo"]).unwrap();

    for (from, to) in [(PARIS, BERLIN), (BERLIN, PARIS)] {
        sites.vm(from, &["move", "web", LOGINS[to]]);
        consoles.wait_for_work(to).unwrap();
        sites.assert_at_rest("web", to, "running");
        assert!(answers(sites.host(to)) && !answers(sites.host(from)));
        for options in [&[][..], &["--inactive"]] {
            let xml =
                sites.host(to).run(&[&["virsh", "dumpxml", "web", "--security-info"], options].concat());
            assert!(xml.unwrap().contains("passwd='secret'"));
        }
    }
    sites.assert_no_write_is_lost("web", PARIS, &consoles);
}

#[test]
fn a_clone_in_a_pool_with_chosen_firmware_and_a_tpm_keeps_everything() {
    let is_possible = runs_long_tests() && require(&[Need::Program("swtpm_setup")]);
    let Some(sites) = is_possible.then(Sites::start).flatten() else { return };
    let [paris, berlin] = [PARIS, BERLIN].map(|index| sites.host(index));
    let mut guest = Idle::define(&sites, "web");
    let base = guest.add_base();
    let checksum =
        |host: &Hypervisor, path: &str| host.run(&["sh", "-c", &format!("cat {path} | cksum")]).unwrap();
    let base_before = checksum(paris, &base);
    paris.run(&["install", "-d", "-o", "tss", "/var/lib/swtpm-localca"]).unwrap();
    paris.run(&["virsh", "pool-create-as", "default", "dir", "--target", Hypervisor::IMAGES]).unwrap();
    let qcow2 = "device='disk'>\n      <driver name='qemu' type='qcow2'/>\n      <source";
    let volume = format!("type='volume' {qcow2} pool='default' volume='web-sdb.qcow2'");
    guest.edit(&format!("type='file' {qcow2} file='{}'", guest.path("sdb", "qcow2")), &volume);
    guest.edit("</devices>", "<tpm model='tpm-tis'><backend type='emulator' version='2.0'/></tpm></devices>");
    guest.edit("<os>", "<os firmware='efi'>");
    guest.virsh(PARIS, "autostart", &[]).unwrap();
    guest.virsh(PARIS, "start", &["--paused"]).unwrap();
    guest.virsh(PARIS, "destroy", &[]).unwrap();
    let side_files =
        ["/var/lib/libvirt/qemu/nvram/web_VARS.fd", "/var/lib/libvirt/swtpm/*/tpm2/tpm2-00.permall"];
    // The certificate of the endorsement key is made once, so it identifies a TPM.
    let identity = |host: &Hypervisor| {
        host.run(&["sh", "-c", &format!("grep -ao 'web:[0-9a-f-]*' {} | sort -u", side_files[1])]).unwrap()
    };
    let tpm = identity(paris);
    assert!(!tpm.is_empty());

    sites.vm(PARIS, &["sync", "web", "root@berlin"]);
    assert_eq!(side_files.map(|path| checksum(berlin, path)), side_files.map(|path| checksum(paris, path)));
    assert_eq!(sites.vm(BERLIN, &["drill", "web", "--duration", "1s"])["outcome"], "booted");
    sites.vm(BERLIN, &["list", "--max-age", "1h"]);

    // The volume returns to its own file and definition after a move that fails.
    guest.act(PARIS, Actor::Start);
    sites.vm(PARIS, &["sync", "web", "root@berlin"]);
    let traps = Traps::install(&sites);
    let output = traps
        .run(PARIS, &["move", "web", "root@berlin"], &[(" migrate ", 1)], |_| guest.act(PARIS, Actor::Stop));
    assert!(
        !output.status.success()
            && guest.virsh(PARIS, "dumpxml", &[]).unwrap().contains("volume='web-sdb.qcow2'")
    );
    guest.assert_whole(PARIS);

    for (from, actor, state) in [(PARIS, Actor::Start, "running"), (BERLIN, Actor::Stop, "shut off")] {
        guest.act(from, actor);
        sites.vm(from, &["move", "web", LOGINS[1 - from]]);
        sites.assert_at_rest("web", 1 - from, state);
        sites.vm(from, &["list", "--max-age", "1h"]);
        guest.assert_whole(1 - from);
        assert!(guest.virsh(1 - from, "dominfo", &[]).unwrap().contains("enable"));
        assert_eq!([paris, berlin].map(identity), [tpm.clone(), tpm.clone()]);
    }
    assert_eq!(side_files.map(|path| checksum(berlin, path)), side_files.map(|path| checksum(paris, path)));
    assert_eq!(checksum(paris, &base), base_before);
    guest.virsh(PARIS, "start", &[]).unwrap();
}
