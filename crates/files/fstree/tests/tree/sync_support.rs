//! Helpers for tests of rsync's options, and for real FUSE file systems.
use crate::support::{Setup, deliver_with_replies, receiver_with, source};
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{ListRecord, SyncFlag, SyncOptions, TreeOptions};
use dwcp_fstree::{Receiver, SyncSpec};
use dwcp_testkit::mount::{EXFAT_NEEDS, Mount};
use dwcp_testkit::{Need, require};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, SystemTime};
use tempfile::TempDir;

pub(crate) const QUICK_CHECK: TreeOptions = TreeOptions::SKIP_UNCHANGED;
pub(crate) const MIRROR: TreeOptions = QUICK_CHECK.with(TreeOptions::DELETE, true);

/// A temporary directory and the file systems that are mounted in it. Paths are relative to it.
pub(crate) struct Space {
    /// The newest mount comes first, so that it is unmounted first. The directory is removed after all of them.
    mounts: Vec<Mount>,
    directory: TempDir,
}

impl Space {
    pub(crate) fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap(), mounts: Vec::new() }
    }

    /// A space with an exFAT disk at `usb`, which is mounted through FUSE.
    pub(crate) fn with_exfat() -> Option<Self> {
        if !require(EXFAT_NEEDS) {
            return None;
        }
        let mut space = Self::new();
        space.mounts.push(Mount::exfat(&space.path("image"), 32 << 20, space.path("usb")));
        Some(space)
    }

    /// Runs a script that mounts a file system at `point`. Returns `None` if the test must be skipped.
    pub(crate) fn mount(mut self, point: &str, script: &str) -> Option<Self> {
        if !require(&[Need::Mounts]) {
            return None;
        }
        fs::create_dir_all(self.path(point)).unwrap();
        self.run(script);
        self.mounts.insert(0, Mount::adopt(self.path(point)));
        Some(self)
    }

    #[track_caller]
    pub(crate) fn run(&self, script: &str) {
        let output = Command::new("sh").args(["-ec", script]).current_dir(&self.directory).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.directory.path().join(path)
    }

    /// Writes a file. All such files have the same mtime.
    pub(crate) fn put(&self, path: &str, content: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(MTIME_S as u64);
        File::open(&path)
            .unwrap()
            .set_times(fs::FileTimes::new().set_accessed(time).set_modified(time))
            .unwrap();
    }

    #[track_caller]
    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap()
    }

    /// The paths below a directory, separated by spaces.
    pub(crate) fn list(&self, directory: &str) -> String {
        crate::support::names(&self.path(directory)).join(" ")
    }

    /// The receiver of a new job.
    pub(crate) fn receiver(&self, to: &str, tree: TreeOptions, flags: &[SyncFlag]) -> Receiver {
        receiver_with(self.path(to), self.setup(tree, flags)).unwrap()
    }

    /// A new job with a report.
    pub(crate) fn setup(&self, tree: TreeOptions, flags: &[SyncFlag]) -> Setup {
        Setup::of(tree).sync(&spec(flags)).with(|resources| {
            if flags.contains(&SyncFlag::Backup) {
                resources.backup_journal = self.path("journal");
                File::create(&resources.backup_journal).unwrap();
            }
            resources.attempt = 1;
            resources.report = Some(File::create(self.path("report")).unwrap());
        })
    }

    /// Runs a job on the contents of `from`, and returns the messages of its failures.
    pub(crate) fn sync(&self, from: &str, to: &str, tree: TreeOptions, flags: &[SyncFlag]) -> Vec<String> {
        let scanner =
            Setup::of(tree).sync(&spec(flags)).scanner(source(self.path(from).join(""))).for_transfer();
        let sent = scanner.sent_files();
        let report = deliver_with_replies(scanner, self.receiver(to, tree, flags));
        let failures =
            report.failures.into_iter().chain(report.totals.failures).map(|failure| failure.text());
        let removal =
            sent.and_then(|sent| sent.remove(&fs::read(self.path("report")).unwrap(), || Ok(())).err());
        failures.chain(removal).collect()
    }
}

/// The options of a job with these flags and lists.
pub(crate) fn spec_with(flags: &[SyncFlag], records: &[ListRecord<'_>]) -> SyncSpec {
    let mut spec = spec(flags);
    for record in records {
        let mut bytes = [0; 200];
        let length = record.encode(&mut bytes).unwrap();
        spec.lists.extend(&bytes[..length]);
    }
    spec
}

pub(crate) fn spec(flags: &[SyncFlag]) -> SyncSpec {
    let flags = flags.iter().copied().collect();
    SyncSpec::parse(&SyncOptions { flags, suffix: b"~", ..SyncOptions::NONE }).unwrap()
}

#[track_caller]
pub(crate) fn assert_clean(failures: Vec<String>) {
    assert!(failures.is_empty(), "{failures:?}");
}

#[track_caller]
pub(crate) fn assert_fails(failures: Vec<String>, words: &str) {
    assert!(failures.iter().any(|failure| failure.contains(words)), "{failures:?}");
}

pub(crate) const MTIME_S: i64 = 1_580_644_800;
