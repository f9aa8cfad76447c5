//! Tests of what a receiver reports: omitted entries, and the deletions of a dry run.
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{Change, JobChanges, changed_names};
use dwcp_outcome::CauseKind;

use super::*;
use crate::{DryRun, dry_run, list};

#[test]
fn omitted_entries_are_counted_and_named_also_after_a_restart() {
    let world = World::new();
    world.write("source/tree/file", b"file");
    for number in 0..12 {
        let path = world.path(&format!("source/tree/pipe{number}"));
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
    }
    let origin = world.origin("tree");
    let (summary, _) = deliver(&origin, &world.sink("a", ""));
    assert_eq!((summary.failed, summary.omitted, summary.causes.len()), (0, 12, 10), "{summary:?}");
    let first = &summary.causes[0];
    assert!(first.kind == CauseKind::SpecialFile && first.path.starts_with(b"tree/pipe"), "{first:?}");
    assert_eq!(first.reason, "not a regular file, directory or symbolic link");
    assert_eq!(deliver(&origin, &world.sink("a", "")).0, summary);
}

#[test]
fn a_dry_run_lists_the_deletions_and_changes_nothing() {
    let world = World::new();
    for path in ["source/tree/kept", "source/tree/new/file", "a/tree/kept", "a/tree/old/file", "a/outside"] {
        world.write(path, path.as_bytes());
    }
    let before = snapshot(&world.path("a"));
    let listing = list(&world.tree("tree"), world.space.path()).unwrap();
    let deleted = |may_read, listing: &[u8]| {
        let root = Root::Export { directory: world.export("a"), destination: Vec::new() };
        let spill = world.space.path();
        let spec = DryRun {
            root,
            options: TreeOptions::DELETE,
            filters: &[],
            may_read,
            privileged: false,
            backup_dir: None,
            spill,
        };
        let changes = dry_run(spec, listing)?.to_bytes();
        let names = changed_names(JobChanges::decode(&changes).unwrap().names).map(Result::unwrap);
        let names = names.filter(|name| name.change == Change::Deleted);
        Ok(names.map(|name| String::from_utf8_lossy(name.name).into_owned()).collect::<Vec<_>>())
    };
    assert_eq!(deleted(true, &listing).unwrap(), ["tree/old/file", "tree/old"]);
    assert!(deleted(false, &listing).unwrap().is_empty(), "a write-only author learns no names");
    assert_fails(deleted(true, &listing[..listing.len() - 1]), ErrorCode::Protocol, "malformed");
    assert_eq!(snapshot(&world.path("a")), before);
}
