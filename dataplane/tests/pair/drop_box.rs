//! A drop box: received files are moved away, and the peer may not read them. The next version is still sent as a
//! delta, but only against files that the peer itself sent.
use std::fs::{self, File};
use std::path::PathBuf;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::Access;
use dwcp_abi::wire::{Change, ChangedName, JobChanges, TreeOptions};
use dwcp_testkit::data::random_bytes;
use tempfile::TempDir;

use crate::pair::node::{CLEAR, Node, pair};

const SIZE: usize = 3_000_001;

struct DropBox {
    directory: TempDir,
    sender: Node,
    receiver: Node,
    /// The number of versions sent, one per job.
    versions: u64,
}

impl DropBox {
    fn new(access: Access) -> Self {
        let (directory, mut sender, mut receiver) = pair(CLEAR);
        for node in [&mut sender, &mut receiver] {
            node.enable_deltas();
        }
        receiver.access = access;
        sender.know(&[receiver.named("peer", receiver.address())]);
        receiver.know(&[sender.named("peer", "")]);
        Self { directory, sender, receiver, versions: 0 }
    }

    fn inside(&self, name: &str) -> PathBuf {
        self.receiver.export().join(name)
    }

    /// Sends the next version of a file under this name. Returns whether it went as a delta.
    fn sends_deltas(&mut self, name: &str) -> bool {
        self.versions += 1;
        let (source, mut content) = (self.directory.path().join("file"), random_bytes(SIZE, 1));
        content[SIZE / 2] ^= self.versions as u8;
        fs::write(&source, &content).unwrap();
        self.sender.send(self.versions, &[&source], &format!("data/{name}"));
        let end = self.sender.end_of(self.versions);
        end.assert_done();
        assert!(fs::read(self.inside(name)).unwrap() == content, "{name}");
        let (kept, versions) = (self.sender.root.join("state/baselines"), self.versions as usize);
        self.sender.until("what was sent is kept", |_| {
            let names = fs::read_dir(&kept).unwrap().map(|entry| entry.unwrap().file_name());
            names.filter(|name| name != "copy").count() == versions
        });
        let wire = end.counts.bytes_wire;
        assert!(wire < SIZE as u64 / 20 || wire > SIZE as u64, "{wire}");
        wire < SIZE as u64
    }
}

#[test]
fn write_only_peer_sends_deltas_against_its_own_files() {
    let mut drop_box = DropBox::new(Access::Write);
    assert!(!drop_box.sends_deltas("p"));
    assert!(drop_box.sends_deltas("p"));
    assert!(drop_box.sends_deltas("q"), "the other one is like it");
}

/// The peer must not learn of another user's file, even with the same content, size and mtime.
#[test]
fn write_only_peer_learns_nothing_of_other_files() {
    let mut drop_box = DropBox::new(Access::Write);
    assert!(!drop_box.sends_deltas("p"));
    let (path, copy) = (drop_box.inside("p"), drop_box.inside("copy"));
    fs::copy(&path, &copy).unwrap();
    let modified = fs::metadata(&path).unwrap().modified().unwrap();
    File::options().write(true).open(&copy).unwrap().set_modified(modified).unwrap();
    fs::rename(&copy, &path).unwrap();
    assert!(!drop_box.sends_deltas("p"));
}

#[test]
fn write_only_peer_cannot_guess_content_with_a_dry_run() {
    let mut drop_box = DropBox::new(Access::Write);
    let source = drop_box.directory.path().join("pin");
    for path in [&source, &drop_box.inside("pin")] {
        fs::write(path, "4711").unwrap();
    }
    drop_box.sender.tree = TreeOptions::CHECKSUM.with(TreeOptions::DRY_RUN, true);
    drop_box.sender.send(1, &[&source], "data/");
    let end = drop_box.sender.end_of(1);
    end.assert_done();
    let changes = JobChanges::decode(&end.changes).unwrap();
    // The file is reported as created, as if it did not exist.
    let mut name = [0; 6];
    ChangedName { change: Change::Created, name: b"pin" }.encode(&mut name).unwrap();
    assert_eq!((changes.created, changes.replaced, changes.names), (1, 0, &name[..]));
}

#[test]
fn moved_baseline_is_found() {
    for access in [Access::Write, Access::ReadWrite] {
        let mut drop_box = DropBox::new(access);
        assert!(!drop_box.sends_deltas("in/p"));
        fs::create_dir(drop_box.inside("in/archive")).unwrap();
        for moved in ["in/archive/p.1", "in/p.2"] {
            fs::rename(drop_box.inside("in/p"), drop_box.inside(moved)).unwrap();
            assert!(drop_box.sends_deltas("in/p"), "{access:?}: {moved}");
        }
    }
}

#[test]
fn older_version_is_used_if_the_latest_is_deleted() {
    let mut drop_box = DropBox::new(Access::ReadWrite);
    assert!(!drop_box.sends_deltas("in/p"));
    assert!(drop_box.sends_deltas("in/q"));
    fs::remove_file(drop_box.inside("in/q")).unwrap();
    assert!(drop_box.sends_deltas("in/q"));
    for name in ["in/p", "in/q"] {
        fs::remove_file(drop_box.inside(name)).unwrap();
    }
    assert!(!drop_box.sends_deltas("in/q"), "nothing is left");
}
