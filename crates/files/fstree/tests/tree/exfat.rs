//! A destination on exFAT through FUSE. Its type does not reveal that it ignores case, has no holes, and sets the mtime
//! only together with the atime. All tests need root.
use crate::support::{handle, inline, names, object, pack, send_with};
use crate::sync_support::{MIRROR, MTIME_S, QUICK_CHECK, Space, assert_clean, assert_fails};
use dwcp_abi::wire::{CHUNK_BYTES, SyncFlag, TreeOptions};
use dwcp_fstree::{OpenPartial, Opening, Receiver, Zeros};
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::{SystemTime, UNIX_EPOCH};

#[test]
fn the_second_of_two_equal_names_fails_and_its_source_stays_in_every_run() {
    let Some(space) = Space::with_exfat() else { return };
    let twins = [("IMG.JPG", "img.jpg"), ("\u{c4}", "\u{e4}"), ("Dir/a", "dir/a"), ("NAME", "name/a")];
    for (number, (one, other)) in twins.into_iter().enumerate() {
        let (from, to) = (format!("from{number}"), format!("usb/{number}"));
        space.put(&format!("{from}/{one}"), "one");
        space.put(&format!("{from}/{other}"), "two");
        assert_fails(
            space.sync(&from, &to, QUICK_CHECK, &[SyncFlag::RemoveSourceFiles]),
            "is the same name as",
        );
        // The first name may have left the source by now.
        assert!(!space.sync(&from, &to, QUICK_CHECK, &[SyncFlag::RemoveSourceFiles]).is_empty());
        let holds = |directory: &str, content| {
            let files = names(&space.path(directory)).into_iter();
            files
                .filter_map(|name| std::fs::read_to_string(space.path(directory).join(name)).ok())
                .any(|found| found == content)
        };
        for content in ["one", "two"] {
            assert!(holds(&from, content) != holds(&to, content), "{one} and {other}: {content}");
        }
    }
}

#[test]
fn similar_names_that_the_file_system_tells_apart_all_arrive() {
    let Some(space) = Space::with_exfat() else { return };
    let similar = ["\u{fc}", "u\u{308}", "\u{df}", "ss"];
    similar.iter().for_each(|name| space.put(&format!("from/{name}"), name));
    assert_clean(space.sync("from", "usb/m", MIRROR, &[]));
    assert_eq!(names(&space.path("usb/m")), names(&space.path("from")));
    fs::remove_file(space.path("from/ss")).unwrap();
    assert_clean(space.sync("from", "usb/m", MIRROR, &[]));
    assert_eq!(names(&space.path("usb/m")), names(&space.path("from")));
}

#[test]
fn a_mirror_keeps_recased_names_and_deletes_removed_ones() {
    let Some(space) = Space::with_exfat() else { return };
    for name in ["photos/1.jpg", "photos/Gone", "\u{e4}rger", "\u{f6}l"] {
        space.put(&format!("from/{name}"), "content");
    }
    assert_clean(space.sync("from", "usb/m", MIRROR, &[]));
    space.run("cd from; mv photos Photos; mv \u{e4}rger \u{c4}rger; rm Photos/Gone \u{f6}l");
    // This job has none of rsync's options.
    let report = send_with(MIRROR, b"", space.path("from/"), space.path("usb/m"));
    assert_eq!((report.failures, report.totals.failures), (vec![], vec![]));
    assert_eq!(names(&space.path("usb/m")), ["photos", "photos/1.jpg", "\u{e4}rger"]);
    space.run("cd from; rm \u{c4}rger; mkdir \u{c4}RGER");
    assert_clean(space.sync("from", "usb/m", MIRROR, &[]));
    assert!(names(&space.path("usb/m")).contains(&"\u{c4}RGER".to_owned()), "a directory replaces a file");
}

#[test]
fn a_comparison_ignores_the_cached_pages_of_another_spelling() {
    let Some(space) = Space::with_exfat() else { return };
    for (name, repeats) in [("small", 1), ("large", 300_000)] {
        let [wanted, other] = ["wanted", "other!"].map(|word| word.repeat(repeats));
        let mirrored = format!("usb/m/{name}");
        space.put(&format!("from/{name}"), &wanted);
        assert_clean(space.sync("from", "usb/m", QUICK_CHECK, &[]));
        assert!(space.read(&mirrored) == wanted);
        space.put("usb/next", &other);
        space.run(&format!("mv usb/next usb/m/{}", name.to_uppercase()));

        assert_clean(space.sync("from", "usb/m", TreeOptions::CHECKSUM, &[]));
        space.run(&format!("dd if={mirrored} iflag=nocache count=0 status=none"));
        assert!(space.read(&mirrored) == wanted, "{name} has kept the other content");
    }
}

#[test]
fn files_get_their_times_and_are_not_sent_again() {
    let Some(space) = Space::with_exfat() else { return };
    space.put("from/large", &"large".repeat(300_000));
    space.put("from/small", "small");
    assert_clean(space.sync("from", "usb/m", QUICK_CHECK, &[]));
    assert_eq!(names(&space.path("usb/m")), ["large", "small"]);
    for name in ["usb/m/large", "usb/m/small"] {
        assert_eq!(fs::metadata(space.path(name)).unwrap().mtime(), MTIME_S, "{name}");
    }
    // The time has a fraction that exFAT cannot store.
    let entries = pack(&[inline(b"fraction", b"content")]);
    let skipped = || space.receiver("usb/m/", QUICK_CHECK, &[]).unpack(&entries).unwrap().skipped;
    assert_eq!([skipped(), skipped()], [0, 1]);
}

#[test]
fn a_file_that_is_rewritten_within_the_tick_of_its_copy_is_sent_again() {
    let Some(space) = Space::with_exfat() else { return };
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let sync = |word: &str, mtime: &str| {
        space.put("from/large", &word.repeat(400_000));
        space.run(&format!("touch -d @{mtime} from/large"));
        assert_clean(space.sync("from", "usb/m", QUICK_CHECK, &[]));
    };
    sync("one", &format!("{now_s}.123456"));
    // The first copy may have been slow, so this sets the time that shows its age.
    space.run(&format!("touch -d @{now_s} usb/m/large"));
    sync("two", &format!("{now_s}.124567"));
    assert!(space.read("usb/m/large").starts_with("two"));

    // A copy that was made long after its tick is trusted.
    sync("old", &format!("{MTIME_S}.123456"));
    sync("new", &format!("{MTIME_S}.124567"));
    assert!(space.read("usb/m/large").starts_with("old"));
}

#[test]
fn a_large_file_grows_with_its_data_and_is_resumed() {
    let Some(space) = Space::with_exfat() else { return };
    let chunk = u64::from(CHUNK_BYTES);
    let open = || -> (Receiver, OpenPartial) {
        let mut receiver = space.receiver("usb/", TreeOptions::NONE, &[]);
        let mut unpacked = receiver.unpack(&pack(&[object(1, b"large", 3 * chunk)])).unwrap();
        let Opening::Write(partly) = unpacked.opened.remove(0).opening else { panic!("it is not opened") };
        (receiver, partly)
    };
    let write = |partly: &OpenPartial, number: u32| {
        let map = partly.partial.as_ref().unwrap();
        assert!(map.begin());
        handle(partly).write_all_at(&vec![b'x'; chunk as usize], u64::from(number) * chunk).unwrap();
        map.mark(number, 1);
        map.flush();
    };
    let (receiver, partly) = open();
    write(&partly, 0);
    assert_eq!((handle(&partly).metadata().unwrap().len(), partly.zeros), (chunk, Zeros::Overwritten));
    drop((receiver, partly));
    let (mut receiver, partly) = open();
    assert_eq!(partly.held, [(0, chunk)]);
    [1, 2].into_iter().for_each(|number| write(&partly, number));
    receiver.commit(1).unwrap();
    assert_eq!(names(&space.path("usb")), ["large"]);
    assert!(space.read("usb/large") == "x".repeat(3 * chunk as usize));
}
