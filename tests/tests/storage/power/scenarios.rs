//! The transfers that lose power. Each one takes another path through the receiver.
use std::path::Path;

use super::tree::Tree;

#[derive(Default)]
pub(super) struct Scenario {
    pub(super) old: Tree,
    pub(super) new: Tree,
    pub(super) options: &'static str,
    /// The unflushed data of other programs.
    pub(super) dirty_kib: u64,
    /// A complete run must make these calls at least so often, or it has not taken the intended path.
    pub(super) calls_min: &'static [(&'static str, u64)],
    /// For the same reason, it must send less than this.
    pub(super) wire_bytes_max: Option<u64>,
}

/// Each file gets a temporary name and an `fsync`.
pub(super) fn small_tree() -> Scenario {
    Scenario {
        old: Tree::default()
            .with("small", 2, SMALL, 1)
            .with("large", 1, LARGE, 1)
            .with("deleted", 1, SMALL, 1),
        new: Tree::default().with("small", 4, SMALL, 2).with("large", 2, LARGE, 2),
        options: "--delete --whole-file",
        ..Scenario::default()
    }
}

/// New files are created with `O_TMPFILE`, and share a `syncfs`.
pub(super) fn large_tree() -> Scenario {
    Scenario {
        old: Tree::default().with("updated", 100, SMALL, 1),
        new: Tree::default().with("updated", 100, SMALL, 2).with("added", 500, SMALL, 2),
        options: "--whole-file",
        calls_min: &[("syncfs", 2), ("linkat", 200)],
        ..Scenario::default()
    }
}

/// Rsync mode renames its files in a separate step, after their batch.
pub(super) fn in_order() -> Scenario {
    let tree = large_tree();
    Scenario {
        new: tree.new.with("large", 2, LARGE, 2),
        options: "--whole-file --in-order",
        calls_min: &[("syncfs", 2)],
        ..tree
    }
}

/// The receiver avoids `syncfs`, and flushes many files concurrently.
pub(super) fn busy_host() -> Scenario {
    Scenario {
        old: Tree::default().with("small", 40, SMALL, 1),
        new: Tree::default().with("small", 100, SMALL, 2),
        options: "--whole-file",
        dirty_kib: 1 << 20,
        calls_min: &[("fsync", 100)],
        ..Scenario::default()
    }
}

/// On ext4 and XFS, the file is preallocated and bypasses the page cache, except for its end.
pub(super) fn direct_writes() -> Scenario {
    Scenario {
        old: Tree::default().with("image", 1, LARGE, 1),
        new: Tree::default().with("image", 1, 17_000_000, 2),
        options: "--whole-file",
        ..Scenario::default()
    }
}

pub(super) fn deltas() -> Scenario {
    let old = Tree::default().with("medium", 6, 60_000, 1).with("large", 3, LARGE, 1);
    let mut new = old.clone();
    for version in new.0.values_mut() {
        version.content.insert(version.content.len() / 2, 0);
        version.mtime_s += 1000;
    }
    Scenario {
        old,
        new,
        options: "--no-whole-file --bwlimit=2000",
        wire_bytes_max: Some(LARGE as u64),
        ..Scenario::default()
    }
}

pub(super) fn moves() -> Scenario {
    let old = Tree::default().with("medium", 12, 60_000, 1).with("large", 3, LARGE, 1);
    let new =
        Tree(old.0.iter().map(|(name, version)| (Path::new("moved").join(name), version.clone())).collect());
    Scenario {
        old,
        new,
        options: "--delete --no-whole-file --bwlimit=2000",
        calls_min: &[("linkat", 3)],
        wire_bytes_max: Some(LARGE as u64),
        ..Scenario::default()
    }
}

pub(super) fn removed_sources() -> Scenario {
    Scenario {
        old: Tree::default().with("small", 10, SMALL, 1),
        new: Tree::default().with("small", 100, SMALL, 2).with("large", 2, LARGE, 2),
        options: "--remove-source-files --whole-file",
        calls_min: &[("unlinkat", 102)],
        ..Scenario::default()
    }
}

/// btrfs stores files of up to 2 KiB in its metadata.
pub(super) const SMALL: usize = 5000;
/// A file of three chunks.
pub(super) const LARGE: usize = 1_200_000;
