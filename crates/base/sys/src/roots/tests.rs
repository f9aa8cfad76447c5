//! A root that was swapped must not pass for the pinned one, and a job must not lose its pins or journals.
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use dwcp_testkit::mount::{Mount, in_private_namespace};
use dwcp_testkit::{Need, require};

use super::{JobFiles, JobRoot, Mismatch, MountTable, Pin, Role, Storing, encode_pins};

fn pin_source(path: &Path) -> Pin {
    let root = JobRoot::local(path.as_os_str().as_bytes(), Role::Source);
    Pin::take(&root, &MountTable::read().unwrap()).unwrap()
}

/// Finds the source by the pin's name, as a watch does.
fn verify(pin: &Pin) -> Result<(), Mismatch> {
    let root = JobRoot::local(pin.name(), Role::Source);
    pin.verify(&root, &MountTable::read()?).map(drop)
}

#[test]
fn stored_pins_are_replaced_unless_the_new_ones_are_damaged() {
    let space = tempfile::tempdir().unwrap();
    let files = JobFiles::of_watched_sources(space.path(), 1);
    for name in ["first", "second"] {
        let pins = [pin_source(&space.path().join(name))];
        let bytes = encode_pins(pins.iter()).unwrap();
        files.replace_encoded(&bytes).unwrap();
        files.replace_encoded(&bytes[..bytes.len() - 1]).unwrap_err();
        let stored = files.load().unwrap().unwrap();
        assert_eq!(stored, pins);
        verify(&stored[0]).unwrap();
    }
}

#[test]
fn a_failure_to_move_pins_is_reported_but_missing_pins_are_no_error() {
    let space = tempfile::tempdir().unwrap();
    let files = JobFiles::local(space.path(), 1);
    let target = JobFiles::local(space.path(), 2);
    files.sync().unwrap();
    files.move_pins(&target).unwrap();

    let pin = pin_source(space.path());
    files.replace_pin(&pin).unwrap();
    let not_a_directory = space.path().join("file");
    fs::write(&not_a_directory, "").unwrap();
    files.move_pins(&JobFiles::local(&not_a_directory, 2)).unwrap_err();
    files.move_pins(&target).unwrap();
    assert_eq!(files.load().unwrap(), None);
    assert_eq!(target.load().unwrap(), Some(vec![pin]));
}

#[test]
fn removing_a_job_leaves_the_journals_of_another() {
    let space = tempfile::tempdir().unwrap();
    let removed = JobFiles::local(space.path(), 1);
    let other = JobFiles::local(space.path(), 2);
    let journals = |files: &JobFiles| [files.journal(), files.rules(), files.moves()];
    fs::create_dir(removed.directory()).unwrap();
    for path in [journals(&removed), journals(&other)].concat() {
        fs::File::create_new(path).unwrap();
    }
    removed.remove().unwrap();
    assert_eq!(journals(&removed).map(|path| path.exists()), [false; 3]);
    assert_eq!(journals(&other).map(|path| path.exists()), [true; 3]);
}

#[test]
fn an_unmount_is_a_mismatch_even_without_proc() {
    if !require(&[Need::Mounts]) {
        return;
    }
    let space = tempfile::tempdir().unwrap();
    // Only one thread enters the new mount namespace, so the other tests still see `/proc`.
    let verdict = in_private_namespace(|| {
        Mount::small("/proc".into()).keep();
        let disk = Mount::small(space.path().to_owned());
        let pin = pin_source(&disk.path);
        verify(&pin).unwrap();
        drop(disk);
        verify(&pin)
    });
    assert!(matches!(verdict, Err(Mismatch::Location)));
}

#[test]
fn a_source_that_was_removed_keeps_its_pin_against_a_new_directory() {
    let space = tempfile::tempdir().unwrap();
    let source = space.path().join("source");
    let roots = [JobRoot::local(source.as_os_str().as_bytes(), Role::Source)];
    let files = JobFiles::local(space.path(), 1);
    let attempt = || files.pin(&roots, &MountTable::read().unwrap(), Storing::Synced).unwrap().pins;
    fs::create_dir(&source).unwrap();
    let first = attempt();
    assert!(first[0].is_some());
    fs::remove_dir(&source).unwrap();
    assert_eq!(attempt(), first);
}

#[test]
fn a_mount_below_the_root_is_missing_if_it_was_replaced_or_moved() {
    if !require(&[Need::Mounts]) {
        return;
    }
    let space = tempfile::tempdir().unwrap();
    let path = |name: &str| space.path().join(name);
    let root = JobRoot::local(path("source").as_os_str().as_bytes(), Role::Source);
    for name in ["source", "full", "empty"] {
        fs::create_dir(path(name)).unwrap();
    }
    let original = Mount::bind(&path("full"), path("source/disk"));
    let pin = pin_source(&path("source"));
    drop(original);
    for (disk, point, missing) in
        [("empty", "source/disk", 1), ("full", "source/other", 1), ("full", "source/disk", 0)]
    {
        let _mount = Mount::bind(&path(disk), path(point));
        assert_eq!(
            pin.verify(&root, &MountTable::read().unwrap()).unwrap().len(),
            missing,
            "{disk} at {point}"
        );
    }
}
