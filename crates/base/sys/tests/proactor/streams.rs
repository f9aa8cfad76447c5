//! Socket operations deliver the requested bytes in order unless they are cancelled.
use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;

use dwcp_sys::proactor::{Errno, Proactor, SendMode, Span};
use dwcp_testkit::data::Random;
use nix::sys::socket::{setsockopt, sockopt};

use crate::proactor::rig::{CHUNK_BYTES, Rig, assert_next, on_every_backend};

on_every_backend!(
    bulk_both_ways_over_tcp,
    bulk_between_two_proactors,
    operations_of_a_stream_keep_their_order,
    recv_returns_the_available_bytes,
    recv_all_is_short_at_end_of_stream,
    segmented_chunk_needs_no_io_wq_thread,
    send_to_a_closed_peer_fails,
    too_many_operations_are_refused,
    nonblocking_sockets_are_fine,
    discarded_buffers_can_be_refilled_before_the_peer_reads,
    cancel_by_token,
    cancel_of_queued_operation_leaves_the_first,
);

/// Both ends of one connection in one proactor, 512 KiB at a time in both directions at once.
fn bulk_both_ways_over_tcp(rig: &mut Rig) {
    let (left, right) = tcp_pair();
    let (left, right) = (rig.add(left), rig.add(right));
    let mut sent = [Random::new(1), Random::new(2)];
    let mut received = [Random::new(1), Random::new(2)];
    for round in 0..16 {
        let token = round * 4;
        for (side, (from, to)) in [(left, right), (right, left)].into_iter().enumerate() {
            let (source, target) = (rig.large(side), rig.large(2 + side));
            sent[side].fill(rig.proactor.bytes_mut(source));
            rig.proactor.send_all(from, source, token + side as u64);
            rig.proactor.recv_all(to, target, token + 2 + side as u64);
        }
        for side in 0..4 {
            assert_eq!(rig.await_token(token + side), Ok(CHUNK_BYTES));
        }
        for (side, random) in received.iter_mut().enumerate() {
            assert_next(random, rig.proactor.bytes(rig.large(2 + side)));
        }
    }
    assert!(rig.proactor.counters().completions == 64 && rig.proactor.counters().submissions > 0);
}

fn bulk_between_two_proactors(rig: &mut Rig) {
    let (ours, theirs) = tcp_pair();
    let options = rig.options.clone();
    let peer = std::thread::spawn(move || {
        let proactor = Proactor::open(&options).expect("as the first one");
        let mut rig = Rig { proactor, options, early: HashMap::new(), busy: HashMap::new() };
        let handle = rig.add(theirs);
        for round in 0..ROUNDS {
            let span = rig.large(round as usize % 2);
            rig.proactor.recv_all(handle, span, round);
            assert_eq!(rig.await_token(round), Ok(CHUNK_BYTES));
            rig.proactor.send_all(handle, span, ROUNDS + round);
            assert_eq!(rig.await_token(ROUNDS + round), Ok(CHUNK_BYTES));
        }
    });
    let handle = rig.add(ours);
    let (mut sent, mut received) = (Random::new(3), Random::new(3));
    for round in 0..ROUNDS {
        let (source, target) = (rig.large(0), rig.large(1));
        sent.fill(rig.proactor.bytes_mut(source));
        rig.proactor.send_all(handle, source, round);
        rig.proactor.recv_all(handle, target, ROUNDS + round);
        assert_eq!(rig.await_token(round), Ok(CHUNK_BYTES));
        assert_eq!(rig.await_token(ROUNDS + round), Ok(CHUNK_BYTES));
        assert_next(&mut received, rig.proactor.bytes(target));
    }
    peer.join().expect("peer");
}

/// Several concurrent sends and receives carry far more than the socket's buffers hold. Their data must not interleave.
fn operations_of_a_stream_keep_their_order(rig: &mut Rig) {
    let (left, right) = tcp_pair();
    let (left, right) = (rig.add(left), rig.add(right));
    let mut random = Random::new(4);
    for index in 0..3 {
        random.fill(rig.proactor.bytes_mut(rig.large(index)));
    }
    let mut received = Random::new(4);
    for index in 0..3 {
        rig.proactor.send_all(left, rig.large(index), index as u64);
        rig.proactor.recv_all(right, rig.large(3 + index), 3 + index as u64);
    }
    for token in 0..6 {
        assert_eq!(rig.await_token(token), Ok(CHUNK_BYTES));
    }
    for index in 3..6 {
        assert_next(&mut received, rig.proactor.bytes(rig.large(index)));
    }
}

fn recv_returns_the_available_bytes(rig: &mut Rig) {
    let (handle, mut peer) = rig.pair();
    let span = rig.small(0, 100);
    rig.proactor.recv(handle, span, 1);
    rig.settle();
    peer.write_all(b"hello").expect("write");
    assert_eq!(rig.await_token(1), Ok(5));
    assert_eq!(&rig.proactor.bytes(span)[..5], b"hello");
    drop(peer);
    rig.proactor.recv(handle, span, 2);
    assert_eq!(rig.await_token(2), Ok(0));
}

fn recv_all_is_short_at_end_of_stream(rig: &mut Rig) {
    let (handle, mut peer) = rig.pair();
    let span = rig.small(0, 10);
    rig.proactor.recv_all(handle, span, 1);
    rig.settle();
    peer.write_all(b"ab").expect("write");
    rig.settle();
    peer.write_all(b"cd").expect("write");
    rig.settle();
    assert!(rig.early.is_empty(), "it waits for all bytes");
    drop(peer);
    assert_eq!(rig.await_token(1), Ok(4));
    assert_eq!(&rig.proactor.bytes(span)[..4], b"abcd");
}

/// Data arrives segment by segment, as on a link that is slower than this host.
fn segmented_chunk_needs_no_io_wq_thread(rig: &mut Rig) {
    let (handle, mut peer) = rig.pair();
    let mut bytes = vec![0; CHUNK_BYTES as usize];
    Random::new(5).fill(&mut bytes);
    rig.proactor.recv_all(handle, rig.large(0), 1);
    for segment in bytes.chunks(1448) {
        rig.settle();
        peer.write_all(segment).expect("write");
    }
    assert_eq!(rig.await_token(1), Ok(CHUNK_BYTES));
    assert_next(&mut Random::new(5), rig.proactor.bytes(rig.large(0)));
    // io-wq threads are named after their owning thread and linger for a few seconds.
    let own = std::fs::read_link("/proc/thread-self").expect("a thread");
    let worker = format!("iou-wrk-{}", own.file_name().expect("its number").to_string_lossy());
    let threads = std::fs::read_dir("/proc/self/task").expect("threads").flatten();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
    assert!(names.into_iter().all(|name| name.trim_end() != worker), "{worker} has received");
}

fn send_to_a_closed_peer_fails(rig: &mut Rig) {
    let (handle, peer) = rig.pair();
    drop(peer);
    rig.proactor.send_all(handle, rig.small(0, 10), 1);
    assert_eq!(rig.await_token(1), Err(Errno::EPIPE));
}

fn too_many_operations_are_refused(rig: &mut Rig) {
    let (handle, mut peer) = rig.pair();
    let count = u64::from(rig.options.operation_count_max);
    let span = rig.small(0, 1);
    for token in 0..count + 5 {
        rig.proactor.send_all(handle, span, token);
    }
    for token in 0..count {
        assert_eq!(rig.await_token(token), Ok(1));
    }
    for token in count..count + 5 {
        assert_eq!(rig.await_token(token), Err(Errno::ENOBUFS));
    }
    assert_eq!(rig.proactor.counters().refused, 5);
    peer.read_exact(&mut vec![0; count as usize]).expect("all of them");
}

fn nonblocking_sockets_are_fine(rig: &mut Rig) {
    let (ours, mut theirs) = UnixStream::pair().expect("socketpair");
    ours.set_nonblocking(true).expect("set");
    let handle = rig.add(ours);
    rig.proactor.recv(handle, rig.small(0, 4), 1);
    rig.settle();
    theirs.write_all(b"late").expect("write");
    assert_eq!(rig.await_token(1), Ok(4));
}

fn cancel_by_token(rig: &mut Rig) {
    let (handle, mut peer) = rig.pair();
    let span = rig.small(0, 10);
    rig.proactor.recv_all(handle, span, 7);
    rig.settle();
    peer.write_all(b"part").expect("write");
    rig.settle();
    rig.proactor.cancel(7);
    rig.proactor.cancel(8);
    assert_eq!(rig.await_token(7), Err(Errno::ECANCELED));
    peer.write_all(b"more").expect("write");
    rig.proactor.recv(handle, span, 9);
    let count = rig.await_token(9).expect("the handle lives on");
    assert!(count >= 4);
}

fn cancel_of_queued_operation_leaves_the_first(rig: &mut Rig) {
    let (handle, mut peer) = rig.pair();
    let spans = [rig.small(0, 2), rig.small(1, 2), rig.small(2, 2)];
    for (index, span) in spans.into_iter().enumerate() {
        rig.proactor.recv_all(handle, span, index as u64);
    }
    rig.settle();
    rig.proactor.cancel(1);
    assert_eq!(rig.await_token(1), Err(Errno::ECANCELED));
    peer.write_all(b"aabb").expect("write");
    assert_eq!(rig.await_token(0), Ok(2));
    assert_eq!(rig.await_token(2), Ok(2));
    assert_eq!(rig.proactor.bytes(spans[2]), b"bb");
}

/// The peer's window is closed, so the kernel holds the memory of a zero-copy send as it would on a long path.
fn discarded_buffers_can_be_refilled_before_the_peer_reads(rig: &mut Rig) {
    const LENGTH: u32 = 64 << 10;
    const SENDS: u64 = 4;
    if rig.options.paths.send() == SendMode::ZeroCopy {
        // This mode uses no spares, and waits for the kernel.
        return;
    }
    let (ours, mut theirs) = tcp_pair();
    setsockopt(&ours, sockopt::SndBuf, &(1 << 20)).expect("setsockopt");
    let handle = rig.add(ours);
    let span = Span { length: LENGTH, ..rig.large(0) };
    let spare = rig.large(1).buffer;
    let mut random = Random::new(1);
    for token in 0..SENDS {
        // The first two sends fill the window. The third takes the spare, so the last must be copied.
        if token == 2 {
            rig.proactor.add_spare(spare);
        }
        random.fill(rig.proactor.bytes_mut(span));
        rig.proactor.send_discarding(handle, span, token);
        assert_eq!(rig.await_token(token), Ok(LENGTH));
    }
    rig.proactor.remove(handle);
    rig.settle();
    let mut received = vec![0; SENDS as usize * LENGTH as usize];
    theirs.read_exact(&mut received).expect("read");
    assert_next(&mut Random::new(1), &received);
    dwcp_testkit::until("the kernel has released the spare", || {
        rig.settle();
        rig.proactor.reclaim_spare(0)
    });
}

fn tcp_pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let ours = TcpStream::connect(listener.local_addr().expect("address")).expect("connect");
    let (theirs, _) = listener.accept().expect("accept");
    (ours, theirs)
}

const ROUNDS: u64 = 32;
