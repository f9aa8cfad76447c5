//! An entry whose name is the short name of another entry at the destination. The tests use NTFS through FUSE, which
//! resolves short names as FAT does, but lets the test assign them. All tests need root.
use crate::support::{object, pack};
use crate::sync_support::{MIRROR, QUICK_CHECK, Space, assert_clean, assert_fails};
use dwcp_abi::wire::{SyncFlag, TreeOptions};
use dwcp_testkit::{Need, require};

fn ntfs() -> Option<Space> {
    if !require(&[Need::Fuse, Need::Program("mkntfs"), Need::Program("ntfs-3g"), Need::Program("setfattr")]) {
        return None;
    }
    Space::new().mount("usb", "truncate -s 8M image; mkntfs -FQq image; ntfs-3g image usb")
}

fn assign_short_name(space: &Space, path: &str, short_name: &str) {
    space.run(&format!("setfattr -n system.ntfs_dos_name -v '\"{short_name}\"' '{path}'"));
}

#[test]
fn a_short_name_replaces_nothing_and_no_source_is_removed() {
    let Some(space) = ntfs() else { return };
    for name in ["long name.txt", "Program Files/a"] {
        space.put(&format!("usb/m/{name}"), "one");
    }
    assign_short_name(&space, "usb/m/long name.txt", "LONGNA~1.TXT");
    assign_short_name(&space, "usb/m/Program Files", "PROGRA~1");
    for (number, name) in ["LONGNA~1.TXT", "LONGNA~1.TXT/a", "PROGRA~1", "PROGRA~1/a"].iter().enumerate() {
        let from = format!("from{number}");
        space.put(&format!("{from}/{name}"), "other");
        for (tree, flags) in [(QUICK_CHECK, &[SyncFlag::RemoveSourceFiles][..]), (MIRROR, &[])] {
            assert_fails(space.sync(&from, "usb/m", tree, flags), "short name of another entry");
        }
        assert_eq!(space.read(&format!("{from}/{name}")), "other");
        assert_eq!([space.read("usb/m/long name.txt"), space.read("usb/m/Program Files/a")], ["one"; 2]);
    }
}

#[test]
fn a_short_name_that_is_taken_while_its_file_arrives_replaces_nothing() {
    let Some(space) = ntfs() else { return };
    let mut receiver = space.receiver("usb/", TreeOptions::NONE, &[]);
    receiver.unpack(&pack(&[object(1, b"LONGNA~1.TXT", 0)])).unwrap();
    space.put("usb/long name.txt", "one");
    assign_short_name(&space, "usb/long name.txt", "LONGNA~1.TXT");
    let error = receiver.commit(1).unwrap_err();
    assert!(format!("{error:?}").contains("short name of another entry"), "{error:?}");
    assert_eq!(space.read("usb/long name.txt"), "one");
}

#[test]
fn a_real_name_of_the_short_form_is_created_and_replaced() {
    let Some(space) = ntfs() else { return };
    for content in ["one", "another"] {
        space.put("from/PROGRA~1/LONGNA~1.TXT", content);
        assert_clean(space.sync("from", "usb/m", MIRROR, &[]));
        assert_eq!(space.read("usb/m/PROGRA~1/LONGNA~1.TXT"), content);
    }
}
