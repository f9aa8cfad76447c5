//! Copies the unchanged segments of a baseline on XFS, which has reflinks. The test mounts an image, so it needs root.
use std::fs::{self, File};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use dwcp_abi::wire::SEGMENT_BYTES;
use dwcp_baselines::{FileBaseline, SegmentCopier, hash_segments};
use dwcp_engine::{Digest, SegmentRange, SegmentTag};
use dwcp_fstree::{Content, Target};
use dwcp_sys::residency::cached_pages;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::mount::{Mount, create_image};
use dwcp_testkit::{Need, require};

const SEGMENT: usize = SEGMENT_BYTES as usize;
const SEGMENTS: usize = 5;
/// The index of the one segment in which the source differs from the baseline.
const CHANGED: usize = 2;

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
    let source = Content::of_file(OwnedFd::from(File::open(source).unwrap())).unwrap();
    let hashes = hash_segments(&source, range).unwrap();
    let tags: Vec<_> = hashes.iter().map(|hashes| Some(SegmentTag::new(&hashes.leaf, seed))).collect();

    let baseline = FileBaseline::unhashed(File::open(&old).unwrap().into()).unwrap();
    let mut copier = SegmentCopier::new(Arc::new(baseline));
    disturb(&old);
    let file = File::create(&new).unwrap();
    file.set_len(size).unwrap();
    let target = Target::new(Arc::new(file.into()));
    copier.compare(range, &tags, &target).unwrap();
    // A write leaves its pages in the page cache, and a reflink does not.
    let pages = cached_pages(File::open(&new).unwrap().as_fd(), &(0..size)).unwrap();
    let written = pages.chunks(pages.len() / SEGMENTS).filter(|segment| !segment.contains(&false)).count();
    content[CHANGED * SEGMENT..][..SEGMENT].fill(0);
    assert!(fs::read(new).unwrap() == content, "the new file must have exactly the unchanged segments");
    written
}
