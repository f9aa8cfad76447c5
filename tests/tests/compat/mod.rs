//! The compatibility promises: the programs and nodes of release 0.6.0 work with this build, and the stored data of every
//! release opens in full.
//!
//! Each directory in `release/` was recorded from that release's binaries, and must not be recorded again to make a
//! test pass. [`record`] adds a release, and [`mixed`] runs a release's binaries together with this build. The tests
//! need private mount and network namespaces, and those of stored state need loop devices.
mod api_listing;
mod api_signatures;
mod builds;
mod client;
mod disk;
mod fleet_state;
mod grants;
mod guest_records;
mod interrupted_switch;
mod invitations;
mod mixed;
mod node;
mod outdated;
mod peer_addresses;
mod record;
mod recording;
mod relay_state;
mod release_records;
mod release_state;
mod releases;
mod signalling;
mod ssh_startup;
mod state;
mod surface;
mod swarm;
mod tls_peer;
mod transfer;
mod unfinished_jobs;

use std::path::PathBuf;

use dwcp_testkit::process::build_directory as current_binaries;

/// The directory of a release's binaries, if the environment variable is set. A relative path starts at the repository.
fn binaries_in(variable: &str) -> Option<PathBuf> {
    let Some(directory) = std::env::var_os(variable) else {
        println!("skipped: it needs the programs of a release; set {variable} to their directory");
        return None;
    };
    let directory = repository().join(directory);
    assert!(directory.join("dwcp").exists(), "{variable}: {} does not contain dwcp", directory.display());
    Some(directory)
}

fn repository() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..")
}
