//! A transfer leaves a cold source out of the page cache.
use std::fs::{self, File};

use dwcp_sys::residency::cached_pages;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::until;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::pair::node::{CLEAR, Shape, pair};

/// More than two regions.
const SIZE: usize = 17 << 20;

fn resident_percent(file: &File) -> usize {
    let pages = cached_pages(file, &(0..SIZE as u64)).unwrap();
    100 * pages.iter().filter(|is_cached| **is_cached).count() / pages.len()
}

#[test]
fn a_cold_source_stays_cold_with_io_uring_and_epoll() {
    // The temporary directory may be a tmpfs.
    let source = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = source.path().join("cold");
    fs::write(&path, random_bytes(SIZE, 1)).unwrap();
    let cold = File::open(&path).unwrap();
    cold.sync_all().unwrap();
    for shape in [CLEAR, Shape { backend: 2, ..CLEAR }] {
        posix_fadvise(&cold, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
        let (_directory, mut sender, _receiver) = pair(shape);
        sender.send(1, &[&path], "data/");
        sender.end_of(1).assert_done();
        until("the cold source to leave the page cache", || resident_percent(&cold) < 5);
    }
}
