//! The compatibility promises of release 0.1.0 (commit 3f9bbb1): programs keep working, its nodes interoperate with this
//! build, and its stored data opens whole.
//!
//! The files in `release/` were recorded from that release's binaries and must not be recorded again to make a test pass.
//! To record a later release, point `DWCP_RECORD_WITH` at the directory of its binaries and run these tests: each one
//! then records its fixture before it checks it. The tests need root, for private mount and network namespaces.
mod api_signatures;
mod client;
mod handshake;
mod node;
mod state;
mod surface;
mod tls_peer;

use std::path::{Path, PathBuf};

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/release").join(name)
}

/// The binaries to record fixtures with, if recording was asked for.
fn release_binaries() -> Option<PathBuf> {
    std::env::var_os("DWCP_RECORD_WITH").map(PathBuf::from)
}

/// The binaries of this build; `cargo build` puts them next to the `deps` directory of the tests.
fn current_binaries() -> PathBuf {
    std::env::current_exe().unwrap().ancestors().nth(2).unwrap().to_owned()
}
