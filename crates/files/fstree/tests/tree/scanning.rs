//! The scanner on trees that are partly or entirely unreadable.
mod page_cache;
mod read_ahead;

use crate::filtering::list;
use crate::support::{Setup, drain, entries, scan, source};
use dwcp_abi::wire::{EntryKind, ErrorCode, FLAG_MOUNTED, FLAG_OMITTED, TreeOptions};
use dwcp_fstree::Limits;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};

#[test]
fn special_files_are_reported_and_not_opened() {
    let space = tempfile::tempdir().unwrap();
    let fifo = space.path().join("fifo");
    nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(space.path().join("socket")).unwrap();
    fs::write(space.path().join(".dwcp.0000000000000001.3.part"), "incomplete").unwrap();
    let contents = space.path().join("");
    let (packs, _) = scan(source(contents), Limits::default());
    let failed: Vec<_> = entries(&packs[0].0)
        .into_iter()
        .filter(|entry| entry.header.kind != EntryKind::Directory)
        .map(|entry| (entry.header.kind, entry.name.to_vec()))
        .collect();
    assert_eq!(failed.len(), 2);
    assert!(failed.iter().all(|(kind, _)| *kind == EntryKind::Failed));
    for failure in &packs[0].1.failures {
        assert!(
            failure.text().contains("not a regular file, directory or symbolic link"),
            "{}",
            failure.text()
        );
    }
    let (packs, _) = scan(source(fifo), Limits::default());
    assert_eq!(packs[0].1.failures.len(), 1);
    let (packs, _) = scan(source("/dev/null"), Limits::default());
    assert_eq!(packs[0].1.failures.len(), 1);
}

#[test]
fn missing_source_is_named_in_the_error() {
    for (path, prefix) in [
        ("/no/such/place", "/no/such/place: cannot open it to read: "),
        ("/proc/place", "/proc/place: cannot read it: "),
    ] {
        let (packs, _) = scan(source(path), Limits::default());
        let failure = &packs[0].1.failures[0];
        assert_eq!((failure.path.as_slice(), failure.code), (&b"place"[..], ErrorCode::NotFound));
        assert!(failure.text().starts_with(prefix), "{}", failure.text());
        assert!(!failure.text().contains("wildcards"), "{}", failure.text());
    }
}

#[test]
fn wildcard_source_gets_a_hint_about_filters() {
    for path in ["/no/such/*", "/proc/*.tar", "/proc/[a-z]?"] {
        let (packs, _) = scan(source(path), Limits::default());
        let failure = &packs[0].1.failures[0];
        assert!(failure.text().contains("--include '*.tar' --exclude '*'"), "{}", failure.text());
    }
}

#[test]
fn proc_file_gets_a_hint_to_send_it_as_a_stream() {
    let (packs, _) = scan(source("/proc/version"), Limits::default());
    let failure = &packs[0].1.failures[0];
    assert_eq!((failure.path.as_slice(), failure.code), (&b"version"[..], ErrorCode::Io));
    assert!(failure.text().contains("`dwcp send - PEER:PATH < FILE`"), "{}", failure.text());
}

#[test]
fn files_that_vanish_during_the_walk_are_reported() {
    let space = tempfile::tempdir().unwrap();
    for number in 0..2000 {
        fs::write(space.path().join(format!("{number}")), vec![1; 2 << 10]).unwrap();
    }
    let mut scanner = Setup::default().scanner(source(space.path()));
    let mut bytes = vec![0; 96 << 10];
    let first = scanner.fill(&mut bytes);
    assert!(first.failures.is_empty() && !first.end);
    let sent = first.entries - 1;
    for entry in fs::read_dir(space.path()).unwrap() {
        fs::remove_file(entry.unwrap().path()).unwrap();
    }
    bytes.resize(8 << 20, 0);
    let rest = scanner.fill(&mut bytes);
    assert!(rest.end);
    // The files that were read ahead are still sent.
    assert_eq!(rest.entries, 2000 - sent);
    assert!(rest.failures.len() > 1000);
    assert!(rest.failures.iter().all(|failure| failure.cause.kind == dwcp_outcome::CauseKind::Vanished));
    // Vanished files do not prevent deletion at the receiver.
    let packed = entries(&bytes[..rest.length]);
    assert_eq!(
        packed.iter().filter(|entry| entry.header.flags & FLAG_OMITTED != 0).count(),
        rest.failures.len()
    );
}

/// As in rsync, a mount point is sent as an empty directory unless it is also a source.
#[test]
fn one_file_system_skips_the_contents_of_mounts() {
    let device = |path: &str| fs::metadata(path).map(|found| found.dev()).ok();
    let Ok(mounted) = tempfile::tempdir_in("/dev/shm") else { return println!("skipped: no /dev/shm") };
    if device("/dev") == device("/dev/shm") {
        return println!("skipped: nothing is mounted in /dev");
    }
    fs::write(mounted.path().join("file"), "x").unwrap();
    let name = mounted.path().file_name().unwrap().to_str().unwrap();
    let rules = list(&["+ /shm", &format!("+ /shm/{name}"), "- /shm/*", "- /*"]);
    for (sources, inside) in [(&["/dev/"][..], false), (&["/dev/", "/dev/shm"][..], true)] {
        let sources = sources.iter().flat_map(source).collect();
        let scanner = Setup::of(TreeOptions::ONE_FILE_SYSTEM).rules(&rules).scanner(sources);
        let (packs, dir_metadata_list) = drain(scanner);
        let packed: Vec<_> = packs.iter().flat_map(|(pack, _)| entries(pack)).collect();
        let has = |name: &str| packed.iter().any(|entry| entry.name == name.as_bytes());
        assert_eq!((has("shm"), has(&format!("shm/{name}/file"))), (true, inside));
        let closing = entries(&dir_metadata_list[0]).into_iter().find(|entry| entry.name == b"shm").unwrap();
        assert_eq!(closing.header.flags & FLAG_MOUNTED, FLAG_MOUNTED);
    }
}

#[test]
fn packs_end_at_their_bounds() {
    let space = tempfile::tempdir().unwrap();
    for number in 0..50 {
        fs::write(space.path().join(format!("{number}")), vec![1; 2000]).unwrap();
    }
    let limits = Limits { inline_bytes_max: 1999, objects_per_pack_max: 8, ..Limits::default() };
    let (packs, _) = scan(source(space.path()), limits);
    let objects: Vec<_> = packs.iter().map(|(_, filled)| filled.objects.len()).collect();
    assert_eq!(objects, [8, 8, 8, 8, 8, 8, 2]);
    let numbers: Vec<_> =
        packs.iter().flat_map(|(_, filled)| filled.objects.iter().map(|found| found.object)).collect();
    assert_eq!(numbers, (1..=50).collect::<Vec<_>>());

    let limits = Limits { depth_max: 3, ..Limits::default() };
    fs::create_dir_all(space.path().join("a/b/c/d")).unwrap();
    let (packs, _) = scan(source(space.path()), limits);
    let failures: Vec<_> = packs.iter().flat_map(|(_, filled)| &filled.failures).collect();
    assert_eq!(failures.len(), 1);
    assert!(failures[0].path.ends_with(b"/a/b/c"));
}

#[test]
fn a_file_that_does_not_fit_a_small_pack_becomes_an_object() {
    let space = tempfile::tempdir().unwrap();
    fs::write(space.path().join("file"), vec![1; 120 << 10]).unwrap();
    let mut scanner = Setup::default().scanner(source(space.path().join("file")));
    let filled = scanner.fill(&mut vec![0; 96 << 10]);
    assert_eq!((filled.objects.len(), filled.objects[0].size), (1, 120 << 10));
}

#[test]
fn changes_of_an_object_are_noticed() {
    let space = tempfile::tempdir().unwrap();
    let path = space.path().join("large");
    fs::write(&path, vec![1; 300 << 10]).unwrap();
    let (packs, _) = scan(source(&path), Limits::default());
    let found = &packs[0].1.objects[0];
    assert!(found.content.has_same_stamp());
    let writer = File::options().write(true).open(&path).unwrap();
    writer.set_len(5).unwrap();
    writer.write_all_at(&vec![2; 300 << 10], 0).unwrap();
    assert!(!found.content.has_same_stamp());
}

#[test]
fn directories_beyond_the_bound_are_reported() {
    let space = tempfile::tempdir().unwrap();
    for number in 0..10 {
        fs::create_dir(space.path().join(format!("{number}"))).unwrap();
    }
    let limits = Limits { dir_metadata_memory_max: 200, ..Limits::default() };
    let mut scanner = Setup::default().limited_scanner(source(space.path()), limits);
    let mut bytes = vec![0; 96 << 10];
    assert!(scanner.fill(&mut bytes).end);
    let dir_metadata_list = scanner.fill_dir_metadata(&mut bytes);
    assert_eq!(dir_metadata_list.failures.len(), 1);
    assert!(
        dir_metadata_list.failures[0].text().contains("are not kept"),
        "{}",
        dir_metadata_list.failures[0].text()
    );
}

#[test]
fn links_are_sent_as_they_are() {
    let space = tempfile::tempdir().unwrap();
    symlink("../../x", space.path().join("link")).unwrap();
    let (packs, _) = scan(source(space.path().join("link")), Limits::default());
    let entry = entries(&packs[0].0)[0];
    assert_eq!(
        (entry.header.kind, entry.name, entry.content),
        (EntryKind::Symlink, &b"link"[..], &b"../../x"[..])
    );
}

#[test]
fn unreadable_files_are_reported_and_the_rest_is_sent() {
    if crate::as_nobody::ran_as_nobody("scanning::unreadable_files_are_reported_and_the_rest_is_sent") {
        return;
    }
    let space = tempfile::tempdir().unwrap();
    fs::write(space.path().join("secret"), "x").unwrap();
    fs::write(space.path().join("open"), "x").unwrap();
    fs::set_permissions(space.path().join("secret"), Permissions::from_mode(0o000)).unwrap();
    let (packs, _) = scan(source(space.path()), Limits::default());
    assert_eq!(packs[0].1.failures.len(), 1);
    assert_eq!(packs[0].1.failures[0].code, ErrorCode::Forbidden);
    assert_eq!(packs[0].1.entries, 3);
}
