//! Tests that the proactor behaves the same in every setup: io_uring with and without registrations, io_uring with
//! zero-copy sends and low-water receives, and epoll.
mod buffers;
mod files;
mod handles;
mod random_ops;
mod rig;
mod streams;
mod wakers;

use dwcp_sys::proactor::{BackendChoice, OpenError, Options, Proactor};

#[test]
fn features_are_reported() {
    for backend in [BackendChoice::Auto, BackendChoice::Epoll] {
        let proactor = Proactor::open(&Options { backend, ..Options::default() }).expect("open");
        println!("{}", proactor.features());
        assert!(proactor.features().iter().count() > 2);
        let refusals = proactor.features().iter().filter_map(|feature| feature.refusal.as_ref());
        assert!(refusals.into_iter().all(|reason| !reason.is_empty() && !reason.contains('\n')));
    }
}

#[test]
fn oversized_options_are_refused() {
    let options = Options { large_count: 4096, large_bytes: 1 << 20, ..Options::default() };
    let error = Proactor::open(&options).expect_err("4 GiB");
    assert!(matches!(error, OpenError::TooLarge { name: "buffer bytes", .. }), "{error}");
}
