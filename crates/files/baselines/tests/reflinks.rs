//! Copies the unchanged segments of a baseline on XFS, which has reflinks. The test mounts an image, so it needs root.
use std::cell::Cell;
use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use dwcp_abi::wire::SEGMENT_BYTES;
use dwcp_baselines::{FileBaseline, SegmentCopier, SegmentTarget, hash_segments};
use dwcp_engine::{Digest, SegmentRange, SegmentTag};
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::mount::{Mount, create_image};
use dwcp_testkit::{Need, require};
use nix::errno::Errno;

const SEGMENT: usize = SEGMENT_BYTES as usize;
const SEGMENTS: usize = 5;
/// The index of the one segment in which the source differs from the baseline.
const CHANGED: usize = 2;

/// A new file that counts the segments that it gets as bytes.
struct Target {
    file: OwnedFd,
    written: Cell<usize>,
}

impl SegmentTarget for Target {
    fn file(&self) -> &OwnedFd {
        &self.file
    }

    fn write(&self, offset: u64, _: u32, bytes: Option<&[u8]>) -> Result<(), Errno> {
        let Some(bytes) = bytes else { return Ok(()) };
        self.written.set(self.written.get() + 1);
        nix::sys::uio::pwrite(&self.file, bytes, offset as i64).map(drop)
    }
}

#[test]
fn segments_are_shared_only_while_the_baseline_is_unmodified() {
    if !require(&[Need::Xfs]) {
        return;
    }
    let space = tempfile::tempdir().unwrap();
    let image = space.path().join("image");
    create_image(&image, 320 << 20, "mkfs.xfs -m reflink=1");
    let xfs = Mount::image(&image, space.path().join("mount"), "defaults");
    assert_eq!(written_segments(&xfs.path, |_| ()), 0, "an untouched baseline");
    let overwrite = |old: &Path| {
        let file = File::options().write(true).open(old).unwrap();
        file.write_all_at(b"later", (CHANGED * SEGMENT) as u64).unwrap();
        // The kernel's clock may not have advanced since the file was created.
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
    };
    assert_eq!(written_segments(&xfs.path, overwrite), SEGMENTS - 1, "a baseline that was written to");
}

/// Compares a source with its baseline in `directory`, checks the new file, and returns the number of segments that
/// were written instead of shared. `disturb` gets the baseline's path after the copier has opened it.
fn written_segments(directory: &Path, disturb: impl FnOnce(&Path)) -> usize {
    let [old, source, new] = ["old", "source", "new"].map(|name| directory.join(name));
    let mut content = random_bytes(SEGMENTS * SEGMENT, 1);
    fs::write(&old, &content).unwrap();
    content[CHANGED * SEGMENT + 100] ^= 1;
    fs::write(&source, &content).unwrap();
    let (size, seed) = (content.len() as u64, 7);
    let digest = Digest { object_size: size, is_sparse: false };
    let range = SegmentRange { object: 1, start: 0, end: size, seed, digest };
    let hashes = hash_segments(&File::open(source).unwrap().into(), range).unwrap();
    let tags: Vec<_> = hashes.iter().map(|hashes| Some(SegmentTag::new(&hashes.leaf, seed))).collect();

    let baseline = FileBaseline::unhashed(File::open(&old).unwrap().into()).unwrap();
    let mut copier = SegmentCopier::new(Arc::new(baseline));
    disturb(&old);
    let file = File::create(&new).unwrap();
    file.set_len(size).unwrap();
    let target = Target { file: file.into(), written: Cell::new(0) };
    copier.compare(range, &tags, &target).unwrap();
    content[CHANGED * SEGMENT..][..SEGMENT].fill(0);
    assert!(fs::read(new).unwrap() == content, "the new file must have exactly the unchanged segments");
    target.written.get()
}
