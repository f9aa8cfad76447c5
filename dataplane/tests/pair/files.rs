//! Sources that change, vanish or cannot be read, and destinations that cannot be written. The job's result lists them,
//! and the rest arrives.
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use dwcp_abi::ipc::Outcome;
use dwcp_abi::wire::TreeOptions;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::mount::Mount;
use dwcp_testkit::{FaultProxy, Need, address, require};
use tempfile::TempDir;

use crate::pair::data::{assert_no_corrupt_file, files, is_temporary, tree};
use crate::pair::node::{CLEAR, Node, pair, pair_over};

const REST: [usize; 3] = [50, 100_000, 700_000];

/// A pair in the middle of sending a tree that contains the 24 MB file `moving`.
struct Moving {
    directory: TempDir,
    sender: Node,
    receiver: Node,
    proxy: FaultProxy,
}

impl Moving {
    fn new() -> Self {
        Self::treated(TreeOptions::NONE)
    }

    fn treated(tree_options: TreeOptions) -> Self {
        let listen = address();
        let proxy = FaultProxy::stalling_after(&listen, 2_000_000);
        let (directory, mut sender, receiver) = pair_over(CLEAR, &listen, &proxy.address);
        // Most of it must be unread when it changes.
        sender.transport.send_buffer_size = 64 * 1024;
        sender.know(&[receiver.named("peer", &proxy.address)]);
        let source = directory.path().join("source");
        tree(&source, &REST);
        fs::write(source.join("moving"), random_bytes(24_000_000, 1)).unwrap();
        sender.tree = tree_options;
        sender.send(1, &[&source], "data/");
        sender.progress_of(1);
        Self { directory, sender, receiver, proxy }
    }

    fn moving(&self) -> PathBuf {
        self.directory.path().join("source/moving")
    }

    #[track_caller]
    fn assert_opened_version(mut self) {
        self.proxy.open();
        self.sender.end_of(1).assert_done();
        assert!(
            fs::read(self.receiver.export().join("source/moving")).unwrap() == random_bytes(24_000_000, 1)
        );
    }

    #[track_caller]
    fn assert_current_version(mut self) {
        self.proxy.open();
        let end = self.sender.end_of(1);
        end.assert_done();
        let source = fs::read(self.moving()).unwrap();
        assert!(fs::read(self.receiver.export().join("source/moving")).unwrap() == source);
        assert_eq!(files(&self.receiver.export().join("source")).len(), REST.len() + 1);
        let bytes = REST.iter().sum::<usize>() + source.len();
        assert_eq!(end.counts.bytes_total, bytes as u64, "the file counts once");
    }

    /// Asserts that everything except `moving` has arrived.
    #[track_caller]
    fn assert_rest(mut self, words: &[&str]) {
        self.proxy.open();
        let end = self.sender.end_of(1);
        end.assert_outcome(Outcome::Partial, words);
        assert_eq!(end.counts.failures, 1);
        let arrived = self.receiver.export().join("source");
        assert_eq!(files(&arrived).len(), REST.len(), "{:?}", files(&arrived));
        assert_no_corrupt_file(&self.directory.path().join("source"), &arrived);
    }
}

/// Otherwise a log that grows continuously would never arrive.
#[test]
fn a_file_that_grows_while_it_is_sent_arrives_as_it_was_and_is_sent_again() {
    let mut moving = Moving::new();
    let (source, arrived) = (moving.moving(), moving.receiver.export().join("source/moving"));
    let before = fs::metadata(&source).unwrap().modified().unwrap();
    File::options().append(true).open(&source).unwrap().write_all(b"more").unwrap();
    moving.proxy.open();
    moving.sender.end_of(1).assert_done();
    assert!(fs::read(&arrived).unwrap() == random_bytes(24_000_000, 1));
    assert_eq!(fs::metadata(&arrived).unwrap().modified().unwrap(), before);
    moving.sender.tree = TreeOptions::SKIP_UNCHANGED;
    moving.sender.send(2, &[&source], "data/source/");
    moving.sender.end_of(2).assert_done();
    assert!(fs::read(&arrived).unwrap() == fs::read(&source).unwrap());
}

/// The file is overwritten as well as extended.
#[test]
fn a_file_that_grows_and_changes_while_it_is_sent_is_read_again() {
    let moving = Moving::new();
    let file = File::options().write(true).open(moving.moving()).unwrap();
    file.write_all_at(&vec![0; 24_000_001], 0).unwrap();
    moving.assert_current_version();
}

#[test]
fn a_file_that_shrinks_while_it_is_sent_is_read_again() {
    let moving = Moving::new();
    File::options().write(true).open(moving.moving()).unwrap().set_len(1000).unwrap();
    moving.assert_current_version();
}

#[test]
fn a_file_that_is_removed_while_it_is_sent_arrives() {
    let moving = Moving::new();
    fs::remove_file(moving.moving()).unwrap();
    moving.assert_opened_version();
}

/// The failure does not stop `--delete`, because the source no longer has the file.
#[test]
fn a_file_that_is_overwritten_and_removed_while_it_is_sent_is_left_out() {
    let moving = Moving::treated(TreeOptions::DELETE);
    fs::write(moving.receiver.export().join("source/old"), "old").unwrap();
    File::options().write(true).open(moving.moving()).unwrap().write_all_at(b"other", 0).unwrap();
    fs::remove_file(moving.moving()).unwrap();
    moving.assert_rest(&["moving", "it was removed while it was read"]);
}

#[test]
fn a_file_that_is_linked_and_replaced_while_it_is_sent_arrives_as_it_was_opened() {
    let moving = Moving::new();
    let other = moving.directory.path().join("other");
    fs::hard_link(moving.moving(), moving.directory.path().join("snapshot")).unwrap();
    fs::write(&other, b"new").unwrap();
    fs::rename(&other, moving.moving()).unwrap();
    moving.assert_opened_version();
}

#[test]
fn tree_deleted_in_mid_transfer_leaves_no_wrong_files() {
    let mut moving = Moving::new();
    let (source, kept) = (moving.directory.path().join("source"), moving.directory.path().join("kept"));
    fs::create_dir(&kept).unwrap();
    for name in files(&source) {
        fs::copy(source.join(&name), kept.join(&name)).unwrap();
    }
    fs::remove_dir_all(&source).unwrap();
    moving.proxy.open();
    let end = moving.sender.end_of(1);
    assert!(matches!(end.outcome, Outcome::Done | Outcome::Partial), "{end:?}");
    let arrived = moving.receiver.export().join("source");
    assert_no_corrupt_file(&kept, &arrived);
    assert!(!files(&arrived).iter().any(|name| is_temporary(name)));
}

#[test]
fn sources_that_are_not_there_or_not_readable_are_named_and_the_rest_arrives() {
    let (directory, mut sender, receiver) = pair(CLEAR);
    let source = directory.path().join("source");
    tree(&source, &REST);
    let missing = directory.path().join("missing");
    sender.send(1, &[&source, &missing], "data/");
    let end = sender.end_of(1);
    end.assert_outcome(Outcome::Partial, &["missing"]);
    assert_eq!(files(&receiver.export().join("source")).len(), REST.len());

    let secret = source.join("secret");
    fs::write(&secret, random_bytes(200_000, 1)).unwrap();
    fs::set_permissions(&secret, std::os::unix::fs::PermissionsExt::from_mode(0o000)).unwrap();
    if !require(&[Need::PermissionChecks]) {
        return;
    }
    sender.send(2, &[&source], "data/");
    sender.end_of(2).assert_outcome(Outcome::Partial, &["secret"]);
}

fn send_into(at: &str, options: &str, sizes: &[usize]) -> Option<(crate::pair::events::End, Vec<PathBuf>)> {
    let (directory, mut sender, receiver) = pair(CLEAR);
    let mounted = Mount::tmpfs_or_skip(&receiver.export().join(at), options)?;
    let source = directory.path().join("source");
    tree(&source, sizes);
    sender.send(1, &[&source], &format!("data/{at}/"));
    let end = sender.end_of(1);
    // The receiver has finished too: it serves the next job, and the first leaves no temporary files.
    sender.send(2, &[Path::new("/etc/hostname")], "data/");
    sender.end_of(2).assert_done();
    let mut receiver = receiver;
    let left = mounted.path.clone();
    receiver.until("the leftovers are gone", |_| !files(&left).iter().any(|name| is_temporary(name)));
    assert_no_corrupt_file(&source.join(".."), &left);
    Some((end, files(&left)))
}

#[test]
fn many_small_files_that_fill_the_disk_end_the_attempt() {
    let sizes = [90_000; 60];
    let Some((end, _)) = send_into("full", "size=4m", &sizes) else { return };
    end.assert_outcome(Outcome::NoSpace, &["-90000"]);
}

#[test]
fn a_destination_that_is_read_only_ends_the_job_and_is_named() {
    let Some((end, left)) = send_into("read-only", "size=4m,ro", &[100, 1_000_000]) else { return };
    assert!(matches!(end.outcome, Outcome::Failed | Outcome::Partial), "{end:?}");
    assert!(end.text.contains("ead-only"), "{end:?}");
    assert!(left.is_empty());
}
