//! Refreshes by libvirt's pull-mode backup: what they read, and how they share a guest with other programs.
use dwcp_testkit::guests::Hypervisor;
use dwcp_testkit::guests::sequence::Actor;
use dwcp_testkit::until;

use super::idle::Idle;
use super::traps::Traps;
use super::{BERLIN, PARIS, Sites, runs_long_tests};

const SYNC: [&str; 3] = ["sync", "web", "root@berlin"];

fn write(guest: &Idle<'_>, commands: &[String]) {
    let line = |command| format!("qemu-monitor-command web --hmp 'qemu-io -d scsi0-0-0-1 \"{command}\"'");
    let lines = Vec::from_iter(commands.iter().map(String::as_str).chain(["flush"]).map(line));
    for some in lines.chunks(100) {
        guest.sites.host(PARIS).run(&["virsh", &some.join(" ; ")]).unwrap();
    }
}

#[track_caller]
fn assert_equal(guest: &Idle<'_>, standby: &str) {
    let theirs = guest.sites.host(BERLIN).path(standby).display().to_string();
    guest.sites.host(PARIS).run(&["qemu-img", "compare", "-U", &guest.tops(PARIS)["sdb"], &theirs]).unwrap();
}

#[test]
fn a_refresh_reads_only_the_changes_unless_their_bitmap_is_lost() {
    let Some(sites) = runs_long_tests().then(Sites::start).flatten() else { return };
    let paris = sites.host(PARIS);
    let guest = Idle::define(&sites, "web");
    let path = guest.path("sdb", "qcow2");
    paris.run(&["qemu-img", "resize", &path, "4G"]).unwrap();
    (0..4).for_each(|gib| {
        drop(paris.run(&["qemu-io", "-c", &format!("write -P 1 {gib}G 1G"), &path]).unwrap())
    });
    guest.virsh(PARIS, "start", &[]).unwrap();
    sites.vm(PARIS, &SYNC);
    // Each round changes 1 % of the disk, and returns the share that the guest's QEMU then reads.
    let refresh = |round: u64, before: &dyn Fn()| {
        let change = |block: u64| {
            let content =
                if block.is_multiple_of(8) { "-z -u".to_owned() } else { format!("-P {}", round + 1) };
            format!("write {content} {} 64k", (100 * block + round) << 16)
        };
        write(&guest, &Vec::from_iter((0..655).map(change)));
        before();
        let read = || -> f64 {
            let counts = paris.run(&["sh", "-c", "cat /proc/$(cat /run/libvirt/qemu/web.pid)/io"]).unwrap();
            counts.split_whitespace().nth(1).unwrap().parse().unwrap()
        };
        let earlier = read();
        let report = sites.vm(PARIS, &SYNC);
        let share = (read() - earlier) / (4_u64 << 30) as f64;
        println!("round {round}: read {:.2} % of the disk in {} s", 100.0 * share, report["seconds"]);
        assert_equal(&guest, &path);
        share
    };
    assert!(refresh(1, &|| {}) < 0.05);
    let restart = || drop(paris.run(&["virsh", "destroy web ; start web"]).unwrap());
    assert!(refresh(2, &restart) < 0.05);
    let crash = || {
        paris.run(&["pkill", "-KILL", "-x", "qemu-system-x86"]).unwrap();
        until("libvirt starts the guest again", || guest.virsh(PARIS, "start", &[]).is_ok());
    };
    assert!(refresh(3, &crash) > 0.95);
    assert!(refresh(4, &|| {}) < 0.05);

    write(&guest, &["write -P 9 1G 64k".to_owned()]);
    guest.virsh(PARIS, "destroy", &[]).unwrap();
    assert_eq!(paris.run(&["qemu-img", "info", &path]).unwrap().matches("name: dwcp-").count(), 1);
    sites.vm(PARIS, &SYNC);
    assert_equal(&guest, &path);
    assert!(!paris.run(&["qemu-img", "info", &path]).unwrap().contains("dwcp-"));
}

#[test]
fn the_checkpoints_and_snapshots_of_other_programs_keep_working() {
    let Some(sites) = runs_long_tests().then(Sites::start).flatten() else { return };
    let mut guest = Idle::define(&sites, "web");
    let refresh = |guest: &mut Idle<'_>| {
        guest.write();
        sites.vm(PARIS, &SYNC);
        for (target, format) in [("sda", "raw"), ("sdb", "qcow2")] {
            assert!(guest.is_whole(BERLIN, target, &guest.path(target, format)), "{target}");
        }
        sites.assert_at_rest("web", PARIS, "running");
    };
    guest.act(PARIS, Actor::Start);
    let checkpoint = |guest: &Idle<'_>, name| {
        guest.virsh(PARIS, "checkpoint-create-as", &[name, "--diskspec", "sdb,checkpoint=bitmap"]).unwrap()
    };
    checkpoint(&guest, "first");
    (0..3).for_each(|_| refresh(&mut guest));
    checkpoint(&guest, "second");
    assert_eq!(guest.virsh(PARIS, "checkpoint-parent", &["second"]).unwrap().trim(), "first");
    let theirs = "<domainbackup><incremental>first</incremental><disks><disk name='sdb' type='file'>\
        <target file='/var/lib/libvirt/images/theirs'/></disk></disks></domainbackup>";
    std::fs::write(sites.host(PARIS).path("/var/lib/home/backup.xml"), theirs).unwrap();
    guest.virsh(PARIS, "backup-begin", &["/var/lib/home/backup.xml"]).unwrap();
    until("their backup has ended", || guest.virsh(PARIS, "backup-dumpxml", &[]).is_err());
    // Their backup has the three marks since their checkpoint.
    let paris = sites.host(PARIS);
    paris.run(&["qemu-img", "rebase", "-u", "-b", "", "/var/lib/libvirt/images/theirs"]).unwrap();
    let map = paris.run(&["qemu-img", "map", "/var/lib/libvirt/images/theirs"]).unwrap();
    assert_eq!(map.matches("theirs").count(), 3, "{map}");
    guest.virsh(PARIS, "checkpoint-delete", &["first", "--children"]).unwrap();

    let output = Traps::install(&sites).run(PARIS, &SYNC, &[("backup-begin", 1)], |_| {
        guest.virsh(PARIS, "blockresize", &["sdb", "32M"]).unwrap();
        write(&guest, &["write -P 7 30M 4k".to_owned()]);
    });
    assert!(output.status.success(), "{output:?}");
    assert_equal(&guest, &guest.path("sdb", "qcow2"));

    for actor in [Actor::Snapshot, Actor::Snapshot, Actor::ShallowCommit, Actor::Commit] {
        let before = guest.tops(PARIS);
        guest.act(PARIS, actor);
        assert_ne!(guest.tops(PARIS), before);
        (0..2).for_each(|_| refresh(&mut guest));
    }
    // QEMU returns to an internal snapshot only without a bitmap, which the next refresh removes.
    guest.act(PARIS, Actor::Stop);
    let path = guest.path("sdb", "qcow2");
    sites.host(PARIS).run(&["qemu-img", "snapshot", "-c", "inner", &path]).unwrap();
    guest.act(PARIS, Actor::Start);
    refresh(&mut guest);
    sites.vm(PARIS, &["move", "web", "root@berlin"]);
    guest.assert_whole(BERLIN);
    guest.virsh(BERLIN, "destroy", &[]).unwrap();
    [PARIS, BERLIN].into_iter().for_each(|host| {
        drop(sites.host(host).run(&["qemu-img", "snapshot", "-a", "inner", &path]).unwrap())
    });
}

#[test]
fn a_backup_ends_before_its_scratch_file_fails_a_write_and_with_its_command() {
    let Some(sites) = runs_long_tests().then(Sites::start).flatten() else { return };
    let paris = sites.host(PARIS);
    paris.run(&["mount", "-t", "tmpfs", "-o", "size=600m", "small", Hypervisor::IMAGES]).unwrap();
    let traps = Traps::install(&sites);
    let mut guest = Idle::define(&sites, "web");
    let path = guest.path("sdb", "qcow2");
    paris.run(&["qemu-img", "resize", &path, "400M"]).unwrap();
    paris.run(&["qemu-io", "-c", "write -P 1 0 400M", &path]).unwrap();
    guest.act(PARIS, Actor::Start);
    let has_backup = |guest: &Idle<'_>| guest.virsh(PARIS, "backup-dumpxml", &[]).is_ok();
    let filler = format!("{}/filler", Hypervisor::IMAGES);
    for (pattern, disturbance) in [(2, "the guest"), (3, "another program"), (4, "a kill")] {
        // The third question about the backup comes when the first disk is opened.
        let output = traps.run(PARIS, &SYNC, &[("backup-dumpxml", 3)], |_| {
            assert!(has_backup(&guest));
            match disturbance {
                "another program" => drop(paris.run(&["sh", "-c", &format!("cat /dev/zero > {filler}")])),
                "a kill" => drop(paris.run(&["pkill", "-KILL", "-x", "dwcp"]).unwrap()),
                _ => {}
            }
            write(&guest, &Vec::from_iter((16..400).map(|mib| format!("write -P {pattern} {mib}M 1M"))));
            assert!(!has_backup(&guest));
        });
        paris.run(&["qemu-io", "-r", "-U", "-c", &format!("read -P {pattern} 16M 384M"), &path]).unwrap();
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(disturbance == "a kill" || message.contains("is running out of space"), "{message}");
        paris.run(&["rm", "-f", &filler]).unwrap();
    }
    sites.vm(PARIS, &SYNC);
    assert_equal(&guest, &path);
    sites.assert_at_rest("web", PARIS, "running");
}
