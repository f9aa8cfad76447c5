//! Records the fixtures of a release. Run this as root before any format changes, because the kinds of frames and the
//! flags of `dwcp sync` come from this build:
//!
//! ```sh
//! DWCP_RECORD_WITH=DIR DWCP_RECORD_SOURCE=CHECKOUT DWCP_RECORD_AS=VERSION cargo test -p dwcp-tests compat::record::
//! ```
//! `DIR` holds the release's binaries, and `CHECKOUT` its source. A fixture that exists is never replaced. The
//! records of guests need the packages of `cargo xtask setup --for guests`.
use std::fs;
use std::path::Path;

use crate::compat::node::sandboxed;
use crate::compat::releases::Release;
use crate::compat::{
    api_listing, binaries_in, fleet_state, grants, guest_records, interrupted_switch, invitations,
    peer_addresses, relay_state, release_records, release_state, repository, signalling, ssh_startup, state,
    surface, swarm, transfer, unfinished_jobs,
};

#[test]
fn a_release_is_recorded_on_request() {
    let Some(binaries) = binaries_in("DWCP_RECORD_WITH") else { return };
    let version = std::env::var("DWCP_RECORD_AS").expect("set DWCP_RECORD_AS to the release's version");
    let checkout =
        std::env::var_os("DWCP_RECORD_SOURCE").expect("set DWCP_RECORD_SOURCE to the release's checkout");
    let release = Release { version };
    fs::create_dir_all(release.fixture("")).unwrap();
    let record_once = |fixture: &str, record: fn(&Release, &Path)| {
        if !release.fixture(fixture).exists() {
            sandboxed(|| record(&release, &binaries));
        }
    };
    if !release.fixture(api_listing::FIXTURE).exists() {
        api_listing::record(&release, &repository().join(checkout));
    }
    record_once(surface::FIXTURE, surface::record);
    record_once(transfer::FIXTURE, transfer::record);
    record_once(ssh_startup::FIXTURE, ssh_startup::record);
    record_once(ssh_startup::ATTACHED_FIXTURE, ssh_startup::record_attached);
    record_once(state::FIXTURE, state::record);
    record_once(peer_addresses::FIXTURE, peer_addresses::record);
    record_once(release_state::FIXTURE, release_state::record);
    record_once(release_records::FIXTURE, release_records::record);
    record_once(interrupted_switch::FIXTURE, interrupted_switch::record);
    record_once(unfinished_jobs::FIXTURE, unfinished_jobs::record);
    record_once(invitations::FIXTURE, invitations::record);
    record_once(grants::FIXTURE, grants::record);
    record_once(guest_records::PRIMARY_FIXTURE, guest_records::record);
    record_once(fleet_state::FIXTURE, fleet_state::record);
    record_once(relay_state::FIXTURE, relay_state::record);
    // These recordings start from the previous two.
    record_once(swarm::FIXTURE, swarm::record);
    record_once(signalling::FIXTURE, signalling::record);
}
