//! Direct and buffered I/O give the same content, whatever their alignment and order.
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use dwcp_fstree::{Content, Filling, Medium, OpenPartial, Target, Zeros};
use dwcp_sys::buffers::{BufferMemory, Class, Preference};
use dwcp_testkit::data::Random;
use dwcp_testkit::mount::{EXT4_NEEDS, Mount};
use dwcp_testkit::require;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

const SIZE: usize = (16 << 20) + 5000;
const BLOCK: usize = 64 << 10;

fn aligned() -> BufferMemory {
    BufferMemory::allocate(Class { count: 1, bytes: (SIZE + BLOCK) as u32 }, Preference::Never)
        .unwrap()
        .remove(0)
}

fn content() -> BufferMemory {
    let mut content = aligned();
    Random::new(1).fill(&mut content);
    content
}

fn file_on_disk() -> (File, Arc<OwnedFd>) {
    let file = tempfile::tempfile_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    file.set_len(SIZE as u64).unwrap();
    let shared = Arc::new(file.try_clone().unwrap().into());
    (file, shared)
}

fn target(file: Arc<OwnedFd>, filling: Filling) -> Target {
    let partial = OpenPartial {
        file,
        held: Vec::new(),
        partial: None,
        is_persistent: true,
        old_version: None,
        zeros: Zeros::Written,
        is_on_smb: false,
    };
    partial.target(SIZE as u64, filling)
}

/// The reads stand for deltas, and make readahead cache large folios of the ranges that are being written.
#[test]
fn concurrent_direct_and_buffered_writes_all_arrive_while_the_file_is_read() {
    let content = content();
    let blocks: Vec<(u64, &[u8])> = (0..).step_by(BLOCK).zip(content[..SIZE].chunks(BLOCK)).collect();
    for filling in [Filling::Whole, Filling::Partly, Filling::InPlace] {
        let (file, shared) = file_on_disk();
        let writer = target(shared, filling);
        // A container's overlayfs has no bulk writes. CI does not accept this skip.
        if writer.medium() != Medium::Local {
            return println!("skipped: the target directory is not on a local disk");
        }
        let mut found = vec![0; SIZE];
        std::thread::scope(|scope| {
            scope.spawn(|| writer.write_all(&blocks.iter().copied().step_by(2).collect::<Vec<_>>()).unwrap());
            for (offset, bytes) in blocks.iter().skip(1).step_by(2) {
                file.read_exact_at(&mut found[..2 * BLOCK], offset - BLOCK as u64).unwrap();
                writer.write_all(&[(*offset, &bytes[..7]), (offset + 7, &bytes[7..])]).unwrap();
            }
        });
        file.sync_all().unwrap();
        file.read_exact_at(&mut found, 0).unwrap();
        assert!(found == content[..SIZE], "{filling:?}");
        assert_eq!(file.metadata().unwrap().len(), SIZE as u64);
    }
}

#[test]
fn a_file_whose_data_is_journalled_is_not_taken_for_direct() {
    if !require(EXT4_NEEDS) {
        return;
    }
    let space = tempfile::tempdir().unwrap();
    for (mode, is_direct) in [("ordered", true), ("journal", false)] {
        let point = space.path().join(mode);
        let disk = Mount::ext4_with(&point.with_extension("img"), point, &format!("data={mode}"));
        let file = Arc::new(tempfile::tempfile_in(&disk.path).unwrap().into());
        assert_eq!(target(file, Filling::Whole).is_direct(), is_direct);
    }
}

#[test]
fn a_cold_file_is_read_to_its_end_with_any_alignment() {
    let content = content();
    let (file, shared) = file_on_disk();
    file.write_all_at(&content[..SIZE], 0).unwrap();
    file.sync_all().unwrap();
    for step in [BLOCK, BLOCK + 2048, 100_001] {
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
        let reader = Content::of_file(Arc::clone(&shared)).unwrap();
        let mut found = aligned();
        let mut reads: Vec<(u64, &mut [u8])> = (0..).step_by(step).zip(found.chunks_mut(step)).collect();
        assert_eq!(reader.read_bulk(&mut reads), Ok(SIZE));
        assert!(found[..SIZE] == content[..SIZE], "{step}");
    }
}
