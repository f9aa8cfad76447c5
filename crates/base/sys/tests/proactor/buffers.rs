//! Buffers cannot be accessed while the kernel uses them.
use std::io::Write;

use dwcp_sys::proactor::Span;

use crate::proactor::rig::{LARGE_BYTES, Rig, on_every_backend};

on_every_backend!(
    written_buffer_cannot_be_read,
    read_buffer_cannot_be_written,
    buffer_is_free_after_completion,
    empty_spans_complete,
);

fn written_buffer_cannot_be_read(rig: &mut Rig) {
    let (handle, _peer) = rig.pair();
    let span = rig.small(0, 10);
    let other = rig.small(1, 10);
    rig.proactor.recv(handle, span, 1);
    misuse(rig, |rig| assert!(rig.proactor.bytes(span).is_empty()));
    misuse(rig, |rig| rig.proactor.bytes_mut(span).fill(0));
    misuse(rig, |rig| assert!(rig.proactor.pair(span, other).0.is_empty()));
    misuse(rig, |rig| assert!(rig.proactor.pair(other, span).0.is_empty()));
    misuse(rig, |rig| rig.proactor.send_all(handle, span, 2));
    misuse(rig, |rig| rig.proactor.recv(handle, Span { start: 20, ..span }, 3));
}

fn read_buffer_cannot_be_written(rig: &mut Rig) {
    let (handle, _peer) = rig.pair();
    let (span, other) = (rig.large(0), rig.large(1));
    rig.proactor.send_all(handle, span, 1);
    rig.proactor.send_all(handle, span, 2);
    assert_eq!(rig.proactor.bytes(span)[0], 0, "reading together is fine");
    misuse(rig, |rig| rig.proactor.bytes_mut(span).fill(0));
    misuse(rig, |rig| assert!(rig.proactor.pair(other, span).0.is_empty()));
    misuse(rig, |rig| rig.proactor.recv(handle, span, 3));
    misuse(rig, |rig| rig.proactor.recv(handle, Span { length: LARGE_BYTES + 1, ..other }, 4));
}

fn buffer_is_free_after_completion(rig: &mut Rig) {
    let (handle, mut peer) = rig.pair();
    let span = rig.small(0, 3);
    for round in 0..5 {
        rig.proactor.bytes_mut(span).copy_from_slice(b"abc");
        rig.proactor.send_all(handle, span, round);
        assert_eq!(rig.await_token(round), Ok(3));
        peer.write_all(b"xyz").expect("write");
        rig.proactor.recv_all(handle, span, 100 + round);
        assert_eq!(rig.await_token(100 + round), Ok(3));
        assert_eq!(rig.proactor.bytes(span), b"xyz");
    }
}

fn empty_spans_complete(rig: &mut Rig) {
    let (handle, _peer) = rig.pair();
    let nothing = rig.small(0, 0);
    rig.proactor.recv(handle, nothing, 1);
    rig.proactor.send_all(handle, nothing, 2);
    rig.proactor.write_at(handle, 0, nothing, 3);
    for token in 1..4 {
        assert_eq!(rig.await_token(token), Ok(0));
    }
    assert!(rig.proactor.bytes_mut(nothing).is_empty());
}

/// Asserts that a misuse panics before it can race with the kernel.
fn misuse(rig: &mut Rig, act: impl FnOnce(&mut Rig)) {
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| act(rig)));
    assert!(outcome.is_err(), "the misuse was not noticed");
}
