//! A site returns to a kept tree while an application fills the disk that holds both the trees and the records.
use std::io::Write as _;
use std::sync::mpsc::{TryRecvError, channel};

use dwcp_testkit::mount::{EXT4_NEEDS, Mount, create_image};
use dwcp_testkit::{Need, require};

use super::*;

#[test]
fn a_site_returns_on_a_full_tmpfs() {
    let space = tempfile::tempdir().unwrap();
    let Some(disk) = Mount::tmpfs_or_skip(space.path(), "size=16M") else { return };
    assert_returns(&disk);
}

#[test]
fn a_site_returns_on_an_ext4_without_blocks_or_inodes() {
    if require(EXT4_NEEDS) {
        assert_returns_in_image(32 << 20, "mkfs.ext4 -b 4096 -N 256");
    }
}

#[test]
fn a_site_returns_on_a_full_xfs() {
    if require(&[Need::Xfs]) {
        assert_returns_in_image(300 << 20, "mkfs.xfs");
    }
}

fn assert_returns_in_image(bytes: u64, mkfs: &str) {
    let space = tempfile::tempdir().unwrap();
    let image = space.path().join("image");
    create_image(&image, bytes, mkfs);
    assert_returns(&Mount::image(&image, space.path().join("disk"), "defaults"));
}

fn assert_returns(disk: &Mount) {
    for source in SOURCES {
        let world = World::in_directory(&disk.path);
        let good = Order::deliver(&world, source, "good").switch(&[]).digest;
        let failed = Order::deliver(&world, source, "bad");
        failed.switch(&[good]);
        world.write("a/live/till.log", b"sales");
        kept::shell(&world, "ln -s nowhere link");
        let exchange_with_link = || {
            let here = nix::fcntl::AT_FDCWD;
            let flags = nix::fcntl::RenameFlags::RENAME_EXCHANGE;
            nix::fcntl::renameat2(here, &world.path("link"), here, &world.path("a/live"), flags).unwrap();
        };
        while_full(&world, || {
            // Control repeats the switch if it has restarted during the hook.
            failed.switch(&[good]);
            // A symbolic link stops the return after it has taken over the tree, as a crash could.
            exchange_with_link();
            assert_fails(failed.return_to(good), ErrorCode::Changed, "symbolic link");
            exchange_with_link();
            for _ in 0..8 {
                assert_eq!(failed.return_to(good).unwrap().digest, good);
                assert_live(&world, "good");
            }
        });
        assert_eq!(world.read("a/live/till.log"), b"sales");
        // The records are complete, so later releases remove both trees and save nothing.
        for content in ["fixed", "next"] {
            assert_eq!(Order::deliver(&world, source, content).switch(&[]).warning, None);
        }
        assert_eq!(hidden(&world).len(), 2);
    }
}

/// Fills the disk, and takes every block that becomes free while `body` runs.
fn while_full(world: &World, body: impl FnOnce()) {
    world.write("flood/log", b"");
    let mut log = File::options().append(true).open(world.path("flood/log")).unwrap();
    for bytes in [1 << 20, 4096] {
        while nix::fcntl::posix_fallocate(&log, log.metadata().unwrap().len().cast_signed(), bytes).is_ok() {}
    }
    while log.write_all(&[1; 4096]).is_ok() {}
    // A tmpfs has more inodes than this.
    let _exhausted = (0..256).try_for_each(|number| fs::write(world.path(&format!("flood/{number}")), b""));
    let (running, stopped) = channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while stopped.try_recv() == Err(TryRecvError::Empty) {
                let _written = log.write_all(&[1; 4096]);
            }
        });
        body();
        drop(running);
    });
    fs::remove_dir_all(world.path("flood")).unwrap();
}
