//! Reading a source leaves its cold pages cold, and its hot pages hot.
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use dwcp_abi::wire::TreeOptions;
use dwcp_fstree::DropBehind;
use dwcp_sys::residency::cached_pages;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::support::{Setup, drain, source};

/// The temporary directory may be a tmpfs.
const ON_DISK: &str = env!("CARGO_TARGET_TMPDIR");
const MIB: u64 = 1 << 20;

fn resident_percent(file: &File, range: Range<u64>) -> usize {
    let pages = cached_pages(file, &range).unwrap();
    100 * pages.iter().filter(|is_cached| **is_cached).count() / pages.len()
}

#[test]
fn packed_and_hashed_files_keep_their_residency() {
    let hashing = TreeOptions::CHECKSUM;
    for (size, tree) in
        [(5000, TreeOptions::NONE), (100_000, hashing.with(TreeOptions::DRY_RUN, true)), (5 * MIB, hashing)]
    {
        let space = tempfile::tempdir_in(ON_DISK).unwrap();
        let [cold, hot] = ["cold", "hot"].map(|name| {
            fs::write(space.path().join(name), vec![1; size as usize]).unwrap();
            let file = File::open(space.path().join(name)).unwrap();
            file.sync_all().unwrap();
            file
        });
        posix_fadvise(&cold, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
        drain(Setup::of(tree).scanner(source(space.path())));
        assert!(resident_percent(&cold, 0..size) < 5, "{size}");
        assert!(resident_percent(&hot, 0..size) > 95, "{size}");
    }
}

/// The holes of the file are cached like data.
#[test]
fn a_large_file_is_evicted_behind_its_reader_except_for_its_hot_part() {
    let file = tempfile::tempfile_in(ON_DISK).unwrap();
    let mut chunk = vec![1; 2 * MIB as usize];
    file.set_len(96 * MIB).unwrap();
    file.write_all_at(&chunk, 34 * MIB).unwrap();
    file.sync_all().unwrap();
    let pages = DropBehind::new(&file);
    for offset in (0..96 * MIB).step_by(chunk.len()) {
        // A second reader of the file shares the state of the first.
        DropBehind::new(&file).prepare(offset, chunk.len());
        assert!(pages.is_prepared(offset));
        file.read_exact_at(&mut chunk, offset).unwrap();
    }
    assert!(resident_percent(&file, 0..34 * MIB) < 5);
    drop(pages);
    assert!(resident_percent(&file, 36 * MIB..96 * MIB) < 5);
    assert!(resident_percent(&file, 34 * MIB..36 * MIB) > 95);
}
