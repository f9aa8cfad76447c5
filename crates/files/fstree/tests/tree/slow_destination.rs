//! The receiver on storage with latency: the number of its requests, their overlap, and the errors of background writes.
use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use dwcp_abi::wire::{EntryHeader, EntryKind, ErrorCode, SyncFlag, TreeOptions};
use dwcp_fstree::Root;
use dwcp_testkit::fuse::Mock;

use crate::support::{Setup, header, inline, link, names, object, pack, receiver, receiver_with};
use crate::sync_support::{MIRROR, QUICK_CHECK, Space, spec_with};

const DIRECTORIES: usize = 20;
const FILES: usize = 200;
const ROUND_TRIP: Duration = Duration::from_millis(10);

fn paths() -> Vec<String> {
    (0..FILES).map(|number| format!("{}/{number}", number * DIRECTORIES / FILES)).collect()
}

fn files() -> Vec<u8> {
    pack(&paths().iter().map(|path| inline(path.as_bytes(), path.as_bytes())).collect::<Vec<_>>())
}

fn directories(suffix: &str) -> Vec<u8> {
    let paths: Vec<_> = (0..DIRECTORIES).map(|number| format!("{number}{suffix}")).collect();
    pack(
        &paths
            .iter()
            .map(|path| (header(EntryKind::Directory), path.as_bytes(), &[][..]))
            .collect::<Vec<_>>(),
    )
}

#[test]
fn each_step_of_a_new_tree_has_many_requests_in_flight() {
    let space = Space::new();
    let Some(mock) = Mock::mount_network(&space.path("to")) else { return };
    for number in 0..DIRECTORIES {
        fs::create_dir(space.path(&format!("to/{number}"))).unwrap();
    }
    let mut receiver = receiver(space.path("to"));
    let large: Vec<_> = (0..DIRECTORIES).map(|number| format!("{number}/large")).collect();
    let objects: Vec<_> =
        (1..).zip(&large).map(|(number, path)| object(number, path.as_bytes(), 1)).collect();
    for pack in [directories("/new"), files(), pack(&objects)] {
        mock.set_round_trip(ROUND_TRIP);
        assert_eq!(receiver.unpack(&pack).unwrap().failures, []);
        assert!(mock.concurrent_requests() > 2);
    }
    let numbers = Vec::from_iter(1..=DIRECTORIES as u64);
    receiver.flush_objects(&numbers);
    mock.set_round_trip(ROUND_TRIP);
    receiver.place_objects(&numbers);
    assert!(mock.concurrent_requests() > 1);
    mock.set_round_trip(Duration::ZERO);
    numbers.iter().for_each(|number| receiver.commit(*number).unwrap());
    assert_eq!(receiver.finish().unwrap().failed, 0);
    assert_eq!(names(&space.path("to")).len(), FILES + 3 * DIRECTORIES);
    assert!(paths().iter().all(|path| space.read(&format!("to/{path}")) == *path));
}

#[test]
fn an_unchanged_file_costs_one_stat_and_no_request_of_its_own() {
    let space = Space::new();
    let Some(mock) = Mock::mount_network(&space.path("to")) else { return };
    receiver(space.path("to")).unpack(&files()).unwrap();
    let requests = |round_trip| {
        mock.set_round_trip(round_trip);
        let mut receiver = space.receiver("to", MIRROR, &[SyncFlag::Rsync, SyncFlag::Itemize]);
        let before = mock.requests();
        assert_eq!(receiver.unpack(&files()).unwrap().skipped, FILES as u64);
        mock.requests() - before
    };
    // Without a cache, each stat is a lookup and a getattr.
    let uncached = requests(Duration::ZERO);
    assert!(uncached < 3 * FILES, "{uncached}");
    let cached = requests(Duration::from_micros(100));
    assert!(cached < 7 * DIRECTORIES, "{cached}");
}

#[test]
fn a_full_disk_stops_the_job_and_leaves_only_complete_files() {
    let Some(space) = Space::new().mount("to", "mount -t tmpfs -o size=400k none to") else { return };
    let mut receiver = receiver(space.path("to"));
    assert_eq!(receiver.unpack(&files()).unwrap_err().code(), ErrorCode::NoSpace);
    drop(receiver);
    let stored: Vec<_> = names(&space.path("to")).into_iter().filter(|name| name.contains('/')).collect();
    assert!(!stored.is_empty());
    assert!(stored.iter().all(|path| space.read(&format!("to/{path}")) == *path));
}

#[test]
fn the_last_entry_of_a_name_wins_on_tmpfs() {
    let Some(space) = Space::new().mount("to", "mount -t tmpfs none to") else { return };
    let paths = paths();
    let twice =
        paths.iter().flat_map(|path| [inline(path.as_bytes(), &[0; 1500]), inline(path.as_bytes(), b"last")]);
    receiver(space.path("to")).unpack(&pack(&twice.collect::<Vec<_>>())).unwrap();
    let contents: HashSet<_> = paths.iter().map(|path| space.read(&format!("to/{path}"))).collect();
    assert_eq!(contents, HashSet::from(["last".to_owned()]));
}

#[test]
fn an_equal_symlink_stays_if_the_job_compares() {
    let space = Space::new();
    let send = |target| {
        let mut receiver = receiver_with(space.path(""), Setup::of(QUICK_CHECK)).unwrap();
        receiver.unpack(&pack(&[link(b"same", b"1"), link(b"other", target)])).unwrap();
        fs::symlink_metadata(space.path("same")).unwrap().ino()
    };
    assert_eq!(send(b"2"), send(b"3"));
    assert_eq!(fs::read_link(space.path("other")).unwrap().as_os_str(), "3");
}

#[test]
fn a_basis_that_cannot_be_linked_in_the_background_is_copied() {
    // A bind mount has the same device number, but links cannot cross it.
    let Some(space) = Space::new().mount("old/7", "mount --bind old/7 old/7; mkdir to") else { return };
    receiver(space.path("old")).unpack(&files()).unwrap();
    let basis = Root::Local { destination: space.path("old").into_os_string().into_encoded_bytes() };
    let setup =
        Setup::of(QUICK_CHECK).sync(&spec_with(&[], &[])).with(|resources| resources.bases = vec![basis]);
    let mut receiver = receiver_with(space.path("to"), setup).unwrap();
    assert_eq!(receiver.unpack(&files()).unwrap().failures, []);
    for path in paths() {
        assert_eq!(space.read(&format!("to/{path}")), path);
        let links = fs::metadata(space.path("to").join(&path)).unwrap().nlink();
        assert_eq!(links, if path.starts_with("7/") { 1 } else { 2 }, "{path}");
    }
}

#[test]
fn comparing_content_keeps_the_access_time() {
    let Some(space) = Space::new().mount("to", "mount -t tmpfs -o strictatime none to") else { return };
    receiver(space.path("to")).unpack(&files()).unwrap();
    let file = fs::File::open(space.path("to/0/0")).unwrap();
    file.set_times(fs::FileTimes::new().set_accessed(std::time::UNIX_EPOCH)).unwrap();
    let mut receiver = receiver_with(space.path("to"), Setup::of(TreeOptions::CHECKSUM)).unwrap();
    assert_eq!(receiver.unpack(&files()).unwrap().skipped, FILES as u64);
    assert_eq!(file.metadata().unwrap().atime(), 0);
}

#[test]
fn a_new_run_removes_the_small_temporary_files_of_a_killed_one() {
    let space = Space::new();
    let Some(_mock) = Mock::mount_network(&space.path("to")) else { return };
    fs::create_dir(space.path("to/0")).unwrap();
    let left = [".dwcp.0101010101010101.999.part", ".dwcp.0202020202020202.999.part", "unrelated"]
        .map(|name| space.path("to/0").join(name));
    for path in &left {
        fs::write(path, "").unwrap();
    }
    let root = Root::Local { destination: space.path("to").into_os_string().into_encoded_bytes() };
    let mut receiver = Setup::of(QUICK_CHECK).with(|resources| resources.tag = [1; 8]).open(root).unwrap();
    receiver.unpack(&files()).unwrap();
    let closing = EntryHeader { mode: 0o755, ..header(EntryKind::DirectoryFinal) };
    receiver.unpack(&pack(&[(closing, &b"0"[..], &[][..])])).unwrap();
    assert_eq!(receiver.finish().unwrap().failed, 0);
    assert_eq!(left.map(|path| path.exists()), [false, true, true]);
}
