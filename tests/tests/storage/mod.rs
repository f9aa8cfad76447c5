//! The same scenarios on real file systems and servers, by `dwcp sync`, `dwcp send` and `dwcp replicate`. The tests need
//! the guest of `cargo xtask vm --storage`, and run one at a time. `cargo xtask test --storage` starts them.
//! Only the tests in [`power`] run on the host.
mod disk;
mod driver;
mod faults;
mod particular;
mod power;
mod requests;
mod updates;

use disk::{Disk, FileSystem};
use driver::{Driver, Rig};

/// Runs a scenario on a new file system.
fn run(file_system: FileSystem, driver: Driver, scenario: fn(&Rig)) {
    if std::env::var_os("DWCP_TEST_STORAGE").is_none() {
        println!("skipped: it wants a system of its own; run `cargo xtask test --storage`");
        return;
    }
    scenario(&Rig::new(Disk::new(file_system), driver));
}

macro_rules! scenarios {
    ($file_system:ident, $($name:ident: $driver:ident),*) => {$(
        mod $name {
            use crate::storage::{Driver, FileSystem, faults, run, updates};

            #[test]
            fn updates() {
                run(FileSystem::$file_system, Driver::$driver, updates::copy_and_update);
            }

            #[test]
            fn resume() {
                run(FileSystem::$file_system, Driver::$driver, faults::resume_after_a_kill);
            }

            #[test]
            fn source() {
                run(FileSystem::$file_system, Driver::$driver, faults::changing_source);
            }

            #[test]
            fn full() {
                run(FileSystem::$file_system, Driver::$driver, faults::full_disk);
            }
        }
    )*};
}

macro_rules! file_systems {
    ($($name:ident: $file_system:ident),*) => {$(
        mod $name {
            scenarios!($file_system, sync: Sync, send: Send, order: Order);
        }
    )*};
}

file_systems!(ext4: Ext4, xfs: Xfs, btrfs: Btrfs, vfat: Vfat, nfs3: Nfs3, nfs4: Nfs4, smb: Smb);
