//! Power failures on ext4, XFS and btrfs. A *cut* kills the programs, discards whatever the file system has not written,
//! and mounts it again. Each file must then be old or new, and new if the command had succeeded.
//!
//! These tests run on the host's kernel. `cargo xtask test --power` starts the long run.
//!
//! | Variable | Meaning | Default |
//! |---|---|---|
//! | `DWCP_TEST_POWER` | 1 if no other tests run on the machine. Otherwise these tests are skipped. | None |
//! | `DWCP_CUTS` | The number of cuts for each scenario and file system | 2 |
//! | `DWCP_CAMPAIGN_SEED` | The seed of the points | 1 |
//! | `DWCP_CUTS_SKIP` | System calls that succeed without effect, such as `fsync,fdatasync,syncfs` | None |
mod machine;
mod plan;
mod releases;
mod scenarios;
mod tracer;
mod transfers;
mod tree;

use machine::Machine;
use plan::{Plan, Report};
use scenarios::Scenario;

use crate::storage::disk::FileSystem;

fn check(file_system: FileSystem, run: impl FnOnce(&Machine, Plan) -> Report + Send) {
    let Some(report) = Machine::run(file_system, |machine| run(machine, Plan::from_environment())) else {
        return;
    };
    println!("{report}");
    assert!(report.violations.is_empty());
}

/// Shows that the cuts detect a missing flush, both after success and during the run.
fn check_control(file_system: FileSystem, scenario: &Scenario, skipped_calls: &str) {
    let run = |machine: &Machine| transfers::run(machine, scenario, Plan::without(skipped_calls));
    let Some(report) = Machine::run(file_system, run) else { return };
    assert_eq!(report.violations.len(), report.cuts, "{report}");
}

macro_rules! transfer_tests {
    ($file_system:ident, $($scenario:ident),*) => {$(
        #[test]
        fn $scenario() {
            check(FileSystem::$file_system, |machine, plan| transfers::run(machine, &scenarios::$scenario(), plan));
        }
    )*};
}

macro_rules! file_systems {
    ($($name:ident: $file_system:ident),*) => {$(
        mod $name {
            use super::*;

            transfer_tests!($file_system, small_tree, large_tree, in_order, busy_host, direct_writes, deltas, moves, removed_sources);

            #[test]
            fn releases() {
                check(FileSystem::$file_system, releases::run);
            }

            #[test]
            fn control_without_fsync() {
                check_control(FileSystem::$file_system, &scenarios::small_tree(), tracer::FLUSHES);
            }

            #[test]
            fn control_without_syncfs() {
                check_control(FileSystem::$file_system, &scenarios::large_tree(), "syncfs");
            }
        }
    )*};
}

file_systems!(ext4: Ext4, xfs: Xfs, btrfs: Btrfs);
