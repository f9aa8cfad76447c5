//! Tests of whole orders, with this module in the role of the dataplane: it carries segments and blocks between parts.
mod batches;
mod changes;
mod copies;
mod hostile;
mod manifests;
mod object_stores;
mod pacing;
mod pools;
mod presence;
mod providers;
mod receipts;
mod releases;
mod reports;
mod resuming;
mod reuse;
mod samples;
mod trees;
mod unmounted;
mod versions;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use dwcp_abi::wire::{ErrorCode, TreeOptions};
use dwcp_compression::Choice;
use dwcp_fstree::{Base, ExportDirectory, Root, Source};
use dwcp_sys::identity::Identity;
use dwcp_testkit::data::random_bytes as random;

use crate::{
    Destination, Error, Holder, ManifestId, Origin, OriginSpec, PIECE_BYTES_MAX, Sink, SinkSpec, Summary,
    Tree,
};

/// The piece size of the orders in these tests, except for next versions.
const PIECE: usize = 32 << 10;

/// A source node with the export `source`, and any number of receivers with an export each.
struct World {
    space: tempfile::TempDir,
    identity: Identity,
    order: AtomicU8,
}

impl World {
    fn new() -> Self {
        Self::in_directory(&std::env::temp_dir())
    }

    fn in_directory(parent: &Path) -> Self {
        let space = tempfile::tempdir_in(parent).unwrap();
        Self { space, identity: Identity::generate().unwrap(), order: AtomicU8::new(1) }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.space.path().join(path)
    }

    fn write(&self, path: &str, bytes: &[u8]) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), bytes).unwrap();
    }

    fn read(&self, path: &str) -> Vec<u8> {
        fs::read(self.path(path)).unwrap()
    }

    fn export(&self, name: &str) -> ExportDirectory {
        fs::create_dir_all(self.path(name)).unwrap();
        File::open(self.path(name)).unwrap().into()
    }

    /// Makes later parts belong to a new order.
    fn next_order(&self) {
        self.order.fetch_add(1, Ordering::Relaxed);
    }

    fn key(&self) -> [u8; 16] {
        [self.order.load(Ordering::Relaxed); 16]
    }

    fn tree(&self, path: &str) -> Tree {
        let source = Source { base: Base::Export(Arc::new(self.export("source"))), path: path.into() };
        Tree { source, options: TreeOptions::NONE, filters: Vec::new() }
    }

    fn origin_spec(&self, path: &str) -> OriginSpec {
        OriginSpec {
            order: self.key(),
            identity: self.identity.clone(),
            directory: self.path(&format!("state/source-{}", self.key()[0])),
            tree: self.tree(path),
            deltas: None,
        }
    }

    /// A source that has hashed everything.
    fn origin(&self, path: &str) -> Origin {
        hashed(self.origin_spec(path))
    }

    fn sink_spec(&self, node: &str, destination: &str) -> SinkSpec {
        SinkSpec {
            manifest: ManifestId::Signed { order: self.key(), source: self.identity.fingerprint() },
            directory: self.path(&format!("state/{node}-{}", self.key()[0])),
            destination: Destination::Path(Root::Export {
                directory: self.export(node),
                destination: destination.into(),
            }),
            source_path: None,
            options: TreeOptions::NONE,
            filters: Vec::new(),
            may_read: true,
            privileged: false,
            backup_dir: None,
            base: None,
            receipts: None,
            bytes_max: u64::MAX,
        }
    }

    fn sink(&self, node: &str, destination: &str) -> Sink {
        Sink::open(self.sink_spec(node, destination)).unwrap()
    }

    /// Asserts that two trees have the same names, types, modes, times and content.
    #[track_caller]
    fn assert_same(&self, one: &str, other: &str) {
        let expected = snapshot(&self.path(one));
        assert!(!expected.is_empty());
        assert_eq!(expected, snapshot(&self.path(other)));
    }

    /// The paths below a directory.
    fn names(&self, directory: &str) -> Vec<String> {
        snapshot(&self.path(directory)).into_keys().map(|name| name.display().to_string()).collect()
    }
}

fn hashed(spec: OriginSpec) -> Origin {
    let origin = Origin::open(spec).unwrap();
    while !origin.step().unwrap().is_final {}
    origin
}

/// What one receiver took from its partner.
#[derive(Debug, Default)]
struct Traffic {
    manifest_bytes: usize,
    block_bytes: usize,
    blocks: usize,
    unusable_deltas: usize,
}

/// Carries the segments that `from` has, and returns the pieces that `sink` must request in a scattered order.
fn missing(from: &dyn Holder, sink: &Sink, traffic: &mut Traffic) -> Vec<u32> {
    for number in sink.status().segments..from.status().segments {
        let segment = from.segment(number).unwrap();
        traffic.manifest_bytes += segment.len();
        sink.add_segment(&segment).unwrap();
    }
    let mut is_held = vec![false; from.status().pieces as usize];
    while sink.has_work() {
        sink.step().unwrap().into_iter().for_each(|piece| is_held[piece as usize] = true);
    }
    let mut pieces: Vec<u32> = (0..sink.status().pieces).filter(|piece| !is_held[*piece as usize]).collect();
    pieces.sort_by_key(|piece| piece.wrapping_mul(2_654_435_761));
    pieces
}

/// A block as a worker sends it on a slow path.
fn compressed(block: Vec<u8>) -> Vec<u8> {
    crate::uncompressed_content(&block)
        .map(|content| crate::block::plain(content, Choice::ZSTD_3))
        .unwrap_or(block)
}

fn carry(from: &dyn Holder, sink: &Sink, pieces: &[u32], traffic: &mut Traffic) {
    for &piece in pieces {
        loop {
            let block = compressed(from.block(piece, sink.encoding(piece)).unwrap());
            assert!(block.len() <= PIECE_BYTES_MAX as usize);
            (traffic.block_bytes, traffic.blocks) = (traffic.block_bytes + block.len(), traffic.blocks + 1);
            match sink.accept(piece, &block) {
                Err(Error::NeedsPlain) => traffic.unusable_deltas += 1,
                other => break drop(other.unwrap()),
            }
            assert_eq!(sink.encoding(piece), crate::Encoding::Plain);
        }
    }
}

/// Carries everything that a new `sink` lacks, and finishes it.
fn deliver(from: &dyn Holder, sink: &Sink) -> (Summary, Traffic) {
    let mut traffic = Traffic::default();
    let pieces = missing(from, sink, &mut traffic);
    carry(from, sink, &pieces, &mut traffic);
    let status = sink.status();
    assert!(sink.is_complete() && status.bytes_held == status.bytes_total, "{status:?}");
    (sink.finish().unwrap(), traffic)
}

/// As [`deliver`], and asserts that no entry fails.
#[track_caller]
fn deliver_all(from: &dyn Holder, sink: &Sink) -> Traffic {
    let (summary, traffic) = deliver(from, sink);
    assert_eq!(summary.failed, 0, "{:?}", summary.causes);
    traffic
}

#[track_caller]
fn assert_fails<T>(result: Result<T, Error>, code: ErrorCode, phrase: &str) {
    let error = result.err().expect("the call fails");
    assert!(error.is_fatal() && error.code() == code && error.to_string().contains(phrase), "{error:?}");
}

fn snapshot(root: &Path) -> BTreeMap<PathBuf, (u32, i64, i64, blake3::Hash)> {
    let (mut found, mut directories) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let (path, metadata) = (entry.path(), entry.metadata().unwrap());
            let content = match fs::read_link(&path) {
                Ok(target) => target.as_os_str().as_bytes().to_vec(),
                Err(_) if metadata.is_file() => fs::read(&path).unwrap(),
                Err(_) => Vec::new(),
            };
            let state = (metadata.mode(), metadata.mtime(), metadata.mtime_nsec(), blake3::hash(&content));
            found.insert(path.strip_prefix(root).unwrap().to_owned(), state);
            directories.extend(metadata.is_dir().then_some(path));
        }
    }
    found
}

/// Bytes that compress to about half.
fn text(length: usize, seed: u64) -> Vec<u8> {
    random(length, seed).into_iter().map(|byte| b'a' + byte % 16).collect()
}

/// Writes a tree with directories, small files and large files.
fn write_tree(world: &World, top: &str) {
    for number in 0..60 {
        world.write(&format!("{top}/d{}/small{number}", number % 4), &text(100 + number * 97, number as u64));
    }
    world.write(&format!("{top}/large"), &random(40 * PIECE + 5, 100));
    world.write(&format!("{top}/d0/medium"), &text(3 * PIECE, 101));
}
