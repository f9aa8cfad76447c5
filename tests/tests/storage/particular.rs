//! Situations that only one kind of storage has.
use std::fs::{self, File};

use crate::storage::disk::{FileSystem, files, shell};
use crate::storage::driver::{Driver, FLEET, WAIT, create};
use crate::storage::run;

#[test]
fn smb_keeps_a_version_of_files_that_another_program_has_open() {
    run(FileSystem::Smb, Driver::Sync, |rig| {
        let sizes = [("small", 100), ("large", 200_000)];
        let old = sizes.map(|(name, _)| create(&rig.stored().join(name), 10));
        let new = sizes.map(|(name, bytes)| create(&rig.other.join(name), bytes));
        let open = sizes.map(|(name, _)| File::open(rig.disk.mount.join("tree").join(name)).unwrap());
        let finished = rig.start_push("--delete --ignore-errors").wait();
        drop(open);
        // The unmount completes the pending removals.
        shell(&format!("umount {}", rig.disk.mount.display()));
        let kept: Vec<_> =
            files(&rig.stored()).iter().map(|name| fs::read(rig.stored().join(name)).unwrap()).collect();
        for (old, new) in old.iter().zip(&new) {
            assert!(kept.contains(new) || kept.contains(old) && finished.code != 0, "{}", finished.output());
        }
    });
}

#[test]
fn smb_takes_a_stream_onto_its_old_version() {
    run(FileSystem::Smb, Driver::Send, |rig| {
        let source = rig.other.join("dump");
        for bytes in [600_000, 600_100] {
            let content = create(&source, bytes);
            shell(&format!(
                "{} send - lyon:{}/dump < {}",
                FLEET[0].command_line(),
                rig.disk.mount.display(),
                source.display()
            ));
            assert!(fs::read(rig.disk.server.join("dump")).unwrap() == content);
        }
    });
}

#[test]
fn smb_follows_a_watch() {
    run(FileSystem::Smb, Driver::Sync, |rig| {
        let _watch = rig.start_push("--watch");
        for bytes in [400_000, 400_100, 400_200] {
            let content = create(&rig.other.join("file"), bytes);
            WAIT.until("the new version arrives", || {
                fs::read(rig.stored().join("file")).is_ok_and(|copy| copy == content)
            });
        }
        assert_eq!(files(&rig.stored()), files(&rig.other));
    });
}

#[test]
fn btrfs_subvolumes_are_deleted_unless_they_are_mounted() {
    run(FileSystem::Btrfs, Driver::Sync, |rig| {
        create(&rig.other.join("file"), 10);
        shell(&format!(
            "cd {}; mkdir -p tree/mounted; btrfs subvolume create tree/stale; btrfs subvolume create kept
             mkdir tree/stale/below; touch tree/stale/below/file kept/file; mount --bind kept tree/mounted",
            rig.disk.mount.display()
        ));
        let finished = rig.start_push("--delete").wait();
        assert!(!rig.stored().join("stale").exists(), "{}", finished.output());
        assert!(rig.stored().join("mounted/file").exists());
    });
}

#[test]
fn nfs_refuses_an_atomic_order_before_it_starts() {
    run(FileSystem::Nfs4, Driver::Order, |rig| {
        create(&rig.other.join("file"), 10);
        for options in ["--atomic --dry-run", "--atomic"] {
            let finished = rig.start_push(options).wait();
            assert!(
                finished.code != 0 && finished.output().contains("without --atomic"),
                "{}",
                finished.output()
            );
            assert!(files(&rig.disk.server).is_empty());
        }
    });
}

#[test]
fn a_device_is_read_past_its_cache() {
    run(FileSystem::Ext4, Driver::Send, |rig| {
        create(&rig.other.join("volume"), 256 << 10);
        let copy = rig.disk.mount.join("copy");
        // The open descriptor keeps the device's cache, and the write to its backing file bypasses that cache.
        shell(&format!(
            "cd {}; device=$(losetup -f --show volume); exec 4< $device; cat $device > /dev/null
             echo changed | dd of=volume conv=notrunc; {dwcp} send $device lyon:{copy}; cmp volume {copy}
             echo again | dd of=volume conv=notrunc; {dwcp} send - lyon:{copy} < $device; cmp volume {copy}",
            rig.other.display(),
            dwcp = FLEET[0].command_line(),
            copy = copy.display()
        ));
    });
}

#[test]
fn network_mounts_take_hard_links_appends_and_writes_in_place() {
    for file_system in [FileSystem::Nfs4, FileSystem::Smb] {
        run(file_system, Driver::Sync, |rig| {
            let source = rig.other.join("log");
            for (bytes, options) in [(200_000, ""), (1_500_000, "--append --delete"), (300_000, "--inplace")]
            {
                create(&source, bytes);
                rig.push(options);
            }
            create(&source, 400_000);
            fs::hard_link(&source, rig.other.join("link")).unwrap();
            rig.push("-H");
        });
    }
}
