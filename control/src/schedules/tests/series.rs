//! A changing source and its real snapshots, which the scanner and the receiver of a transfer make without a network.
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{ListRecord, SnapshotTerms, SyncOptions, TreeOptions};
use dwcp_fstree::snapshots::{Circumstances, IncomingSnapshot, SnapshotName};
use dwcp_fstree::{
    Base, Capabilities, Job, Limits, Plan, Receiver, Request, Resources, Rights, Root, ScanPlan, Scanner,
    Source, SyncSpec, Transfer,
};

pub(super) struct Series {
    directory: tempfile::TempDir,
    edits: u64,
    /// The source as it was when each snapshot was made, oldest first.
    made: Vec<(SnapshotName, Tree)>,
}

/// The mode and the content of each file.
type Tree = BTreeMap<PathBuf, (u32, Vec<u8>)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    None,
    /// The attempt ends after it has stored files.
    DiskFull,
    /// A second source is missing.
    FailedEntry,
}

impl Series {
    pub(super) fn new() -> Self {
        // A year has thousands of flushes.
        let mut series =
            Self { directory: tempfile::tempdir_in("/dev/shm").unwrap(), edits: 0, made: Vec::new() };
        (0..FILES).for_each(|file| series.edit(file, 0));
        series
    }

    /// Writes, removes or changes the mode of one file.
    pub(super) fn edit(&mut self, file: u64, how: u64) {
        self.edits += 1;
        let path = self.directory.path().join(format!("source/{}/{}", file % 3, file % FILES));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        match how % 4 {
            2 if path.exists() => fs::remove_file(&path).unwrap(),
            3 if path.exists() => {
                fs::set_permissions(
                    &path,
                    fs::Permissions::from_mode(path.metadata().unwrap().mode() ^ 0o010),
                )
                .unwrap();
            }
            _ => {
                fs::write(&path, format!("{:08}", self.edits)).unwrap();
                File::open(&path)
                    .unwrap()
                    .set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(self.edits))
                    .unwrap();
            }
        }
    }

    /// Runs one attempt, and returns its snapshot.
    pub(super) fn attempt(&mut self, now_ms: u64, utc_offset_s: i32, fault: Fault) -> Option<SnapshotName> {
        let bytes = |name: &str| self.directory.path().join(name).into_os_string().into_encoded_bytes();
        let mut request = request(utc_offset_s);
        let names = ["source/"].into_iter().chain((fault == Fault::FailedEntry).then_some("missing"));
        let sources = Vec::from_iter(names.map(|name| Source { base: Base::Local, path: bytes(name) }));
        let plan = ScanPlan::resolve(&request, sources.len(), 1).unwrap();
        let mut scanner = Scanner::new(sources, plan, Limits::default());

        let (rights, capabilities) = (Rights::Operator, Capabilities::of_process());
        let now = jiff::Timestamp::from_millisecond(now_ms.cast_signed()).unwrap();
        let here = Circumstances { peer: b"paris", rights, capabilities, hold: None, now };
        let root = Root::Local { destination: bytes("series") };
        let snapshot = IncomingSnapshot::begin(&root, &mut request, here).unwrap().unwrap();
        let plan =
            Plan::resolve(&request, &Job::Transfer(Transfer::default()), rights, capabilities).unwrap();
        let resources = Resources { bases: snapshot.bases().unwrap(), ..Resources::default() };
        let mut receiver = Receiver::open(snapshot.destination().unwrap(), plan, resources).unwrap();

        let mut pack = vec![0; 512 << 10];
        let entries = scanner.fill(&mut pack);
        receiver.unpack(&pack[..entries.length]).unwrap();
        if fault == Fault::DiskFull {
            receiver.stop_for_space();
            return None;
        }
        let directories = scanner.fill_dir_metadata(&mut pack);
        assert!(entries.end && directories.end);
        receiver.unpack(&pack[..directories.length]).unwrap();
        let mut totals = receiver.finish().unwrap();
        snapshot.publish(&mut totals).unwrap();
        let name = SnapshotName::parse(&totals.changes.notes.last().unwrap().path).unwrap();
        assert_eq!(name.is_partial, fault == Fault::FailedEntry);
        self.made.push((name, read_tree(&self.directory.path().join("source"))));
        Some(name)
    }

    /// Asserts that each snapshot equals its source, and that the newest complete one exists. Returns the number of
    /// complete ones.
    pub(super) fn verify(&mut self) -> usize {
        let series = self.directory.path().join("series");
        let newest =
            self.made.iter().rfind(|(name, _)| !name.is_partial).map(|(name, _)| name.to_string().into());
        assert_eq!(fs::read_link(series.join("latest")).ok(), newest);
        assert_eq!(series.join("latest").exists(), newest.is_some());
        self.made.retain(|(name, _)| series.join(name.to_string()).exists());
        for (name, tree) in &self.made {
            assert_eq!(read_tree(&series.join(name.to_string())), *tree, "{name}");
        }
        self.made.iter().filter(|(name, _)| !name.is_partial).count()
    }
}

fn request(utc_offset_s: i32) -> Request {
    let terms =
        SnapshotTerms { rules: b"daily=7,weekly=4,monthly=6", utc_offset_s: utc_offset_s.into(), group: 0 };
    let mut lists = [0; 64];
    let length = ListRecord::Snapshot(terms).encode(&mut lists).unwrap();
    let sync = SyncSpec::parse(&SyncOptions { lists: &lists[..length], ..SyncOptions::NONE }).unwrap();
    Request { tree: TreeOptions::SYNC.with(TreeOptions::SKIP_UNCHANGED, true), sync, ..Request::default() }
}

fn read_tree(root: &Path) -> Tree {
    let files =
        fs::read_dir(root).unwrap().flat_map(|directory| fs::read_dir(directory.unwrap().path()).unwrap());
    let read = |path: PathBuf| {
        (
            path.strip_prefix(root).unwrap().to_owned(),
            (path.metadata().unwrap().mode(), fs::read(&path).unwrap()),
        )
    };
    files.map(|file| read(file.unwrap().path())).collect()
}

const FILES: u64 = 9;
