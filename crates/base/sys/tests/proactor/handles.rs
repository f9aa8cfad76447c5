//! Removed descriptors are closed, even with operations in flight.
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;

use dwcp_sys::proactor::{BufferId, Errno, Proactor, Span, Wait};

use crate::proactor::rig::{CHUNK_BYTES, Rig, TIMEOUT, on_every_backend};

on_every_backend!(
    remove_cancels_and_closes,
    removed_handle_is_refused_and_slot_is_reused,
    busy_handles_close_too,
    many_handles,
    too_many_handles_are_refused,
    drop_with_operations_in_flight,
    busy_handles_close_with_their_proactor,
);

fn remove_cancels_and_closes(rig: &mut Rig) {
    let (handle, mut peer) = rig.pair();
    let spans = [rig.small(0, 10), rig.small(1, 10), rig.large(0)];
    rig.proactor.recv(handle, spans[0], 1);
    rig.proactor.recv_all(handle, spans[1], 2);
    rig.settle();
    rig.proactor.remove(handle);
    assert!(rig.proactor.fd(handle).is_none());
    assert_eq!(rig.await_token(1), Err(Errno::ECANCELED));
    assert_eq!(rig.await_token(2), Err(Errno::ECANCELED));
    assert_eq!(rig.proactor.in_flight(), 0);
    rig.settle();
    peer.set_read_timeout(Some(TIMEOUT)).expect("time-out");
    assert_eq!(peer.read(&mut [0; 8]).expect("end of stream"), 0, "the descriptor is closed");
    rig.proactor.bytes_mut(spans[0]).fill(1);
}

fn removed_handle_is_refused_and_slot_is_reused(rig: &mut Rig) {
    let mut seen = Vec::new();
    for round in 0..300u64 {
        let (handle, mut peer) = rig.pair();
        assert!(!seen.contains(&handle), "a stale handle came back to life");
        seen.push(handle);
        let span = rig.small(round as usize % 8, 4);
        rig.proactor.recv_all(handle, span, round);
        match round % 3 {
            0 => rig.settle(),
            1 => peer.write_all(b"abcd").expect("write"),
            _ => {}
        }
        rig.proactor.remove(handle);
        rig.proactor.recv(handle, rig.small(9, 4), 1000 + round);
        let result = rig.await_token(round);
        assert!(matches!(result, Ok(4) | Err(Errno::ECANCELED)), "{result:?}");
        assert_eq!(rig.await_token(1000 + round), Err(Errno::EBADF));
    }
}

/// A busy descriptor is registered with the ring, and removing it must still close it.
fn busy_handles_close_too(rig: &mut Rig) {
    for round in 0..5 {
        let (handle, mut peer) = rig.pair();
        let span = rig.small(0, 4);
        for token in 0..50 {
            peer.write_all(b"ping").expect("write");
            rig.proactor.recv_all(handle, span, token);
            assert_eq!(rig.await_token(token), Ok(4));
        }
        if round % 2 == 0 {
            rig.proactor.recv_all(handle, span, 99);
            rig.settle();
        }
        rig.proactor.remove(handle);
        if round % 2 == 0 {
            assert_eq!(rig.await_token(99), Err(Errno::ECANCELED));
        }
        rig.settle();
        peer.set_read_timeout(Some(TIMEOUT)).expect("time-out");
        assert_eq!(peer.read(&mut [0; 8]).expect("end of stream"), 0);
    }
}

fn many_handles(rig: &mut Rig) {
    let mut pairs: Vec<_> = (0..60).map(|_| rig.pair()).collect();
    for (index, (handle, _)) in pairs.iter().enumerate() {
        rig.proactor.recv_all(*handle, rig.small(index, 8), index as u64);
    }
    rig.settle();
    for (index, (_, peer)) in pairs.iter_mut().enumerate().rev() {
        peer.write_all(&(index as u64).to_le_bytes()).expect("write");
    }
    for index in 0..60 {
        assert_eq!(rig.await_token(index), Ok(8));
        assert_eq!(rig.proactor.bytes(rig.small(index as usize, 8)), index.to_le_bytes());
    }
    for (handle, _) in pairs {
        rig.proactor.remove(handle);
    }
}

fn too_many_handles_are_refused(rig: &mut Rig) {
    let mut peers = Vec::new();
    for _ in 0..rig.options.handle_count_max {
        peers.push(rig.pair());
    }
    let (ours, mut theirs) = UnixStream::pair().expect("socketpair");
    assert!(rig.proactor.add(ours.into()).is_err());
    assert_eq!(theirs.read(&mut [0; 1]).expect("closed"), 0);
    rig.proactor.remove(peers[0].0);
    rig.settle();
    rig.pair();
}

fn drop_with_operations_in_flight(rig: &mut Rig) {
    let mut other = Proactor::open(&rig.options).expect("as the first one");
    let (ours, mut theirs) = UnixStream::pair().expect("socketpair");
    let handle = other.add(ours.into()).expect("a slot");
    let span = Span { buffer: BufferId(0), start: 0, length: CHUNK_BYTES };
    // Another test may map the same address after the drop, so a marker identifies this mapping.
    let marker = format!("{:?}", std::thread::current().id()).into_bytes();
    let buffer = other.bytes_mut(span);
    buffer[..marker.len()].copy_from_slice(&marker);
    let address = buffer.as_ptr().addr() as u64;
    let memory = File::open("/proc/self/mem").expect("open");
    let is_mapped = || {
        let mut found = vec![0; marker.len()];
        memory.read_exact_at(&mut found, address).is_ok() && found == marker
    };
    other.recv_all(handle, span, 1);
    other.recv_all(handle, Span { buffer: BufferId(1), ..span }, 2);
    other.send_all(handle, Span { buffer: BufferId(2), ..span }, 3);
    let mut out = Vec::new();
    other.turn(Wait::Now, &mut out).expect("turn");
    assert!(is_mapped());
    drop(other);
    assert!(!is_mapped(), "the buffers were leaked");
    theirs.set_read_timeout(Some(TIMEOUT)).expect("time-out");
    let mut rest = Vec::new();
    theirs.read_to_end(&mut rest).expect("the descriptor is closed");
}

/// The ring holds a reference to a busy descriptor and briefly outlives its proactor.
fn busy_handles_close_with_their_proactor(rig: &mut Rig) {
    let (handle, mut peer) = rig.pair();
    for token in 0..50 {
        peer.write_all(b"ping").expect("write");
        rig.proactor.recv_all(handle, rig.small(0, 4), token);
        assert_eq!(rig.await_token(token), Ok(4));
    }
    let other = Proactor::open(&rig.options).expect("as the first one");
    drop(std::mem::replace(&mut rig.proactor, other));
    peer.set_nonblocking(true).expect("set");
    assert_eq!(peer.read(&mut [0; 8]).expect("it is closed already"), 0);
}
