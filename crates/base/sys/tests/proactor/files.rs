//! Files: reads and writes at offsets.
use std::io::{Read, Seek, SeekFrom, Write};

use dwcp_sys::proactor::{Backend, Errno};
use dwcp_testkit::data::Random;

use crate::proactor::rig::{CHUNK_BYTES, Rig, assert_next, on_every_backend};

on_every_backend!(
    files_are_written_and_read,
    read_is_short_at_end_of_file,
    sync_completes,
    wrong_kind_of_descriptor_fails,
    more_operations_than_entries,
);

fn files_are_written_and_read(rig: &mut Rig) {
    let mut file = tempfile::tempfile().expect("a file");
    let handle = rig.add(file.try_clone().expect("dup"));
    let (source, target) = (rig.large(0), rig.large(1));
    Random::new(6).fill(rig.proactor.bytes_mut(source));
    let offsets = [0, u64::from(CHUNK_BYTES) * 3, 12_345_678];
    for (index, offset) in offsets.into_iter().enumerate() {
        rig.proactor.write_at(handle, offset, source, index as u64);
    }
    for token in 0..3 {
        assert_eq!(rig.await_token(token), Ok(CHUNK_BYTES));
    }
    for offset in offsets {
        rig.proactor.read_at(handle, offset, target, 9);
        assert_eq!(rig.await_token(9), Ok(CHUNK_BYTES));
        assert_next(&mut Random::new(6), rig.proactor.bytes(target));
    }
    let mut bytes = vec![0; CHUNK_BYTES as usize];
    file.seek(SeekFrom::Start(offsets[2])).expect("seek");
    file.read_exact(&mut bytes).expect("read");
    assert_next(&mut Random::new(6), &bytes);
}

fn read_is_short_at_end_of_file(rig: &mut Rig) {
    let mut file = tempfile::tempfile().expect("a file");
    file.write_all(&[7; 1000]).expect("write");
    let handle = rig.add(file);
    rig.proactor.read_at(handle, 900, rig.small(0, 500), 1);
    rig.proactor.read_at(handle, 1000, rig.small(1, 500), 2);
    rig.proactor.read_at(handle, 1 << 40, rig.small(2, 500), 3);
    assert_eq!(rig.await_token(1), Ok(100));
    assert_eq!(rig.await_token(2), Ok(0));
    assert_eq!(rig.await_token(3), Ok(0));
    assert_eq!(rig.proactor.bytes(rig.small(0, 100)), [7; 100]);
}

fn sync_completes(rig: &mut Rig) {
    let handle = rig.add(tempfile::tempfile().expect("a file"));
    rig.proactor.sync(handle, 1);
    assert_eq!(rig.await_token(1), Ok(0));
}

fn wrong_kind_of_descriptor_fails(rig: &mut Rig) {
    let handle = rig.add(tempfile::tempfile().expect("a file"));
    rig.proactor.recv(handle, rig.small(0, 4), 1);
    assert_eq!(rig.await_token(1), Err(Errno::ENOTSOCK));
    let directory = std::fs::File::open("/").expect("a directory");
    let handle = rig.add(directory);
    rig.proactor.read_at(handle, 0, rig.small(0, 4), 2);
    assert_eq!(rig.await_token(2), Err(Errno::EISDIR));
}

fn more_operations_than_entries(rig: &mut Rig) {
    let handle = rig.add(tempfile::tempfile().expect("a file"));
    rig.proactor.bytes_mut(rig.small(0, 64)).fill(1);
    for index in 0..200 {
        rig.proactor.write_at(handle, index * 64, rig.small(0, 64), index);
    }
    for index in 0..200 {
        assert_eq!(rig.await_token(index), Ok(64));
    }
    let full = rig.proactor.counters().queue_full > 0;
    assert_eq!(full, rig.proactor.features().backend() == Backend::IoUring);
}
