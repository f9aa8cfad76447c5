//! This build reads the records that `dwcp vm sync` of a release has left at a primary and at its standby.
//!
//! The fixtures are those two records. Recording them needs libvirt. The check uses a mock of `virsh` without domains.
use std::fs;
use std::path::Path;

use dwcp_testkit::guests::{Confinement, Guest, Hypervisor};
use dwcp_testkit::mount::Mount;
use dwcp_wan::{Emulator, LinkSpec};
use serde_json::{Value, json};

use crate::compat::current_binaries;
use crate::compat::node::{json_with_mocks, write_mock};
use crate::compat::releases::{Release, check_each_since};
use crate::compat::state::assert_contains;

pub(crate) const PRIMARY_FIXTURE: &str = "guest-primary.json";
const STANDBY_FIXTURE: &str = "guest-standby.json";

#[test]
fn a_primary_and_its_standby_keep_their_roles() {
    check_each_since("0.6.0", |release| {
        Mount::tmpfs("/var/lib".into(), "mode=755").keep();
        fs::create_dir_all(Path::new(RECORD).parent().unwrap()).unwrap();
        write_mock("virsh", "#!/bin/sh\n");
        let listed = |fixture: &str| -> Value {
            fs::copy(release.fixture(fixture), RECORD).unwrap();
            json_with_mocks(&current_binaries(), "vm list web")["guests"][0].take()
        };
        let primary = json!({"role": "primary", "standbys": [{"host": "berlin"}], "has_overlays": false});
        assert_contains(&listed(PRIMARY_FIXTURE), &primary, "the primary");
        // A standby lists its own copy only if that is complete.
        let standby = json!({"role": "standby", "peer": "paris", "standbys": [{"host": null}]});
        assert_contains(&listed(STANDBY_FIXTURE), &standby, "the standby");
    });
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    let wan = Emulator::start(&LinkSpec::both_ways("rate=400mbit,delay=5ms").unwrap()).unwrap();
    let site = tempfile::tempdir().unwrap();
    let names = Vec::from_iter(["paris", "berlin"].into_iter().zip(wan.addresses()));
    let start = |name| Hypervisor::start(site.path(), name, &names, binaries, Confinement::User);
    let paris = wan.first().run(|| start("paris")).unwrap();
    let berlin = wan.second().run(|| start("berlin")).unwrap();
    let guest = Guest::small("web", &["a.raw", "b.qcow2"]);
    guest.create_disks(&paris, &[], 1).unwrap();
    guest.define_without_kernel(&paris).unwrap();
    paris.run(&["dwcp", "vm", "sync", "web", "root@berlin"]).unwrap();
    for (host, fixture) in [(&berlin, STANDBY_FIXTURE), (&paris, PRIMARY_FIXTURE)] {
        fs::write(release.fixture(fixture), fs::read(host.path(RECORD)).unwrap()).unwrap();
    }
}

const RECORD: &str = "/var/lib/dwcp-vm/web.guest/record.json";
