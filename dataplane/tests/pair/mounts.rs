//! Trees and streams through real workers to FUSE mounts with the restrictions and faults of network storage.
use std::fs;
use std::io::Write as _;
use std::path::Path;

use dwcp_abi::ipc::{Outcome, StreamDirection};
use dwcp_abi::wire::{PART_BYTES, TreeOptions};
use dwcp_outcome::Notes;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::fuse::{Mock, Quirks};
use nix::errno::Errno;

use crate::pair::data::{assert_same, files, tree};
use crate::pair::events::End;
use crate::pair::node::{CLEAR, Node, Shape, pair};
use crate::pair::streams::{connect, send_bytes};

fn stream(sender: &mut Node, job: u64, destination: &str, data: &[u8]) -> End {
    sender.tree = TreeOptions::STREAM;
    sender.send(job, &[Path::new("-")], destination);
    let mut program = connect(sender, StreamDirection::In, job);
    send_bytes(&mut program, data);
    program.write_all(&[0; 4]).unwrap();
    sender.end_of(job)
}

#[test]
fn trees_and_streams_arrive_on_an_object_store_with_a_note_about_metadata() {
    let (directory, mut sender, receiver) = pair(Shape { workers: 2, ..CLEAR });
    let mount = receiver.export().join("bucket");
    let quirks =
        Quirks { sequential: true, metadata_error: Some(Errno::EPERM), owner: 1234, ..Quirks::default() };
    let Some(mock) = Mock::mount(&mount, quirks) else { return };
    // A spool directory that exists when a job starts is among the node's own files, but the job must still use it.
    fs::create_dir_all(receiver.root.join("state/spool")).unwrap();
    let source = directory.path().join("tree");
    tree(&source, &[0, 5000, 200_000, 3_000_001]);
    sender.send(1, &[&source], "data/bucket/");
    let data = random_bytes(PART_BYTES as usize + 5, 1);
    for end in [sender.end_of(1), stream(&mut sender, 2, "data/bucket/stream", &data)] {
        end.assert_done();
        assert!(Notes::of_changes(&end.changes).to_string().starts_with("could not set"));
    }
    assert_same(&source, &mount.join("tree"));
    assert!(fs::read(mount.join("stream")).unwrap() == data);
    assert_eq!(files(&receiver.root.join("state/spool")).len(), 0);
    mock.assert_durable();
}

#[test]
fn a_source_on_an_object_store_is_read_in_order() {
    const SIZES: [usize; 3] = [300_000, 3_000_001, 30_000_000];
    let (directory, mut sender, receiver) = pair(Shape { workers: 2, ..CLEAR });
    let mount = directory.path().join("bucket");
    let Some(mock) = Mock::mount(&mount, Quirks { subtype: Some("rclone"), ..Quirks::default() }) else {
        return;
    };
    tree(&mount.join("tree"), &SIZES);
    sender.send(1, &[&mount.join("tree")], "data/");
    sender.end_of(1).assert_done();
    // The mock's ctime keeps changing, so a file may be read a second time. Its prefetch may also overtake its first read.
    let downloaded = mock.take_downloads();
    assert!(downloaded.count <= 4 * SIZES.len(), "{downloaded:?}");
    assert!(downloaded.bytes <= 2 * SIZES.iter().sum::<usize>(), "{downloaded:?}");
    assert_same(&mount.join("tree"), &receiver.export().join("tree"));
}

/// sshfs, for example, reports a failed write to the next `close` only, so no other thread may close the file first.
#[test]
fn an_error_that_only_the_first_close_reports_is_not_lost() {
    let (directory, mut sender, receiver) = pair(Shape { workers: 2, ..CLEAR });
    let mount = receiver.export().join("mount");
    let quirks = Quirks { close_error: Some(Errno::EIO), reports_once: true, ..Quirks::default() };
    let Some(_mock) = Mock::mount(&mount, quirks) else { return };
    let source = directory.path().join("tree");
    fs::create_dir(&source).unwrap();
    for (name, size) in [("a", 5000), ("b", 5000), ("c", 5000), ("large", 2_000_000)] {
        fs::write(source.join(name), vec![b'!'; size]).unwrap();
        fs::write(mount.join(name), "old").unwrap();
    }
    sender.send(1, &[&source.join("")], "data/mount/");
    sender.end_of(1).assert_outcome(Outcome::Partial, &["large", "cannot flush it to disk"]);
    stream(&mut sender, 2, "data/mount/a", &[b'!'; 5000])
        .assert_outcome(Outcome::Failed, &["cannot put it in place"]);
    assert_eq!(files(&mount).len(), 4);
    for name in ["a", "b", "c", "large"] {
        assert!(fs::read(mount.join(name)).unwrap() == b"old", "{name}");
    }
}

/// Packs are acknowledged before their flush, so its failure must still reach the sender.
#[test]
fn a_flush_that_fails_after_its_pack_was_acknowledged_ends_the_attempt() {
    let (directory, mut sender, receiver) = pair(CLEAR);
    let mount = receiver.export().join("mount");
    let quirks = Quirks { fsync_error: Some(Errno::EDQUOT), ..Quirks::default() };
    let Some(_mock) = Mock::mount(&mount, quirks) else { return };
    let source = directory.path().join("tree");
    fs::create_dir(&source).unwrap();
    fs::write(source.join("a"), "!lost").unwrap();
    ["a", "extraneous"].iter().for_each(|name| fs::write(mount.join(name), "old").unwrap());
    sender.tree = TreeOptions::DELETE;
    sender.send(1, &[&source.join("")], "data/mount/");
    sender.end_of(1).assert_outcome(Outcome::NoSpace, &["flush"]);
    assert_eq!((files(&mount).len(), fs::read(mount.join("a")).unwrap()), (2, b"old".to_vec()));
}
