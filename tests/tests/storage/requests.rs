//! Counts the requests that a run without changes sends to the NFS server, and compares them with rsync's.
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use crate::storage::disk::{FileSystem, shell};
use crate::storage::driver::{Driver, Rig, create, succeeded};
use crate::storage::run;

#[test]
fn nfs3_gets_about_as_many_as_from_rsync() {
    run(FileSystem::Nfs3, Driver::Sync, compare_unchanged_runs);
}

#[test]
fn nfs4_gets_about_as_many_as_from_rsync() {
    run(FileSystem::Nfs4, Driver::Sync, compare_unchanged_runs);
}

fn compare_unchanged_runs(rig: &Rig) {
    for number in 0..400 {
        create(&rig.other.join(format!("{}/{}/{number}", number / 80, number / 8)), 10);
    }
    // The listing of this directory takes several requests.
    for number in 0..300 {
        create(&rig.other.join(format!("flat/{number}")), 0);
    }
    shell(&format!("cp -a {} {}", rig.other.display(), rig.stored().display()));
    let tree = rig.disk.mount.join("tree");
    let mut excessive = Vec::new();
    for (role, from, to) in [("source", &tree, &rig.other), ("destination", &rig.other, &tree)] {
        for options in ["-a", "-a --delete"] {
            let theirs =
                count(rig, || shell(&format!("rsync {options} {}/ {}/", from.display(), to.display())));
            let ours = count(rig, || drop(succeeded(&rig.start(options, from, to).wait())));
            let their_total: u64 = theirs.values().sum();
            let our_total: u64 = ours.values().sum();
            println!("NFS as {role}, {options}: DWCP {our_total} {ours:?}, rsync {their_total} {theirs:?}");
            assert!(our_total >= 50, "each directory needs a request, so the cache was not cold");
            if our_total * 10 > their_total * 12 {
                excessive.push((role, options));
            }
        }
    }
    assert!(excessive.is_empty(), "more than 1.2 times rsync's requests: {excessive:?}");
    rig.assert_mirrored();
}

/// The requests of each type that `work` causes on a new mount, whose caches are empty.
fn count(rig: &Rig, work: impl FnOnce()) -> BTreeMap<String, u64> {
    let mount = rig.disk.mount.display();
    shell(&format!(
        "set -- $(findmnt -no OPTIONS,SOURCE {mount}); umount {mount}; mount -t nfs -o $1 $2 {mount}"
    ));
    let before = totals(&rig.disk.mount);
    work();
    let mut requests = totals(&rig.disk.mount);
    requests.retain(|kind, count| {
        *count -= before[kind];
        *count > 0
    });
    requests
}

/// The first column of a mount's "per-op statistics"; see mountstats(8).
fn totals(mount: &Path) -> BTreeMap<String, u64> {
    let all = fs::read_to_string("/proc/self/mountstats").unwrap();
    let (_, own) = all.split_once(&format!(" mounted on {} ", mount.display())).unwrap();
    let (_, table) = own.split_once("per-op statistics\n").unwrap();
    let row = |line: &str| {
        let (kind, columns) = line.trim().split_once(": ")?;
        Some((kind.to_owned(), columns.split(' ').next()?.parse().ok()?))
    };
    table.lines().map_while(row).collect()
}
