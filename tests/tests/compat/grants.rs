//! This build reads the grants that a release has stored in a systemd drop-in, and keeps them when it adds another.
//!
//! The fixture is that drop-in. A mock of `systemctl` stands in for a host on which the units are installed but stopped.
use std::fs;
use std::path::Path;

use dwcp_testkit::mount::Mount;
use serde_json::json;

use crate::compat::current_binaries;
use crate::compat::node::{json_with_mocks, write_mock};
use crate::compat::releases::{Release, check_each_since};

pub(crate) const FIXTURE: &str = "grants.conf";

#[test]
fn grants_survive_an_upgrade_and_the_next_grant() {
    check_each_since("0.6.0", |release| {
        prepare_host();
        fs::create_dir_all(Path::new(DROP_IN).parent().unwrap()).unwrap();
        fs::copy(release.fixture(FIXTURE), DROP_IN).unwrap();
        let listed = json_with_mocks(&current_binaries(), "grant");
        let paths =
            json!([{"path": "/srv/read", "access": "read"}, {"path": "/srv/write", "access": "read-write"}]);
        assert_eq!((&listed["paths"], &listed["owners"]), (&paths, &json!(true)));

        json_with_mocks(&current_binaries(), "grant --write /srv/added");
        let rewritten = fs::read_to_string(DROP_IN).unwrap();
        assert!(rewritten.contains("ReadWritePaths=\"-/srv/added\""), "{rewritten}");
        for setting in release.read(FIXTURE).lines().filter(|line| !line.starts_with('#')) {
            assert!(rewritten.lines().any(|line| line == setting), "{setting} is lost:\n{rewritten}");
        }
    });
}

pub(crate) fn record(release: &Release, binaries: &Path) {
    prepare_host();
    json_with_mocks(binaries, "grant /srv/read");
    json_with_mocks(binaries, "grant --write --owners /srv/write");
    fs::copy(DROP_IN, release.fixture(FIXTURE)).unwrap();
}

fn prepare_host() {
    for directory in ["/etc/systemd", "/srv"] {
        Mount::tmpfs(directory.into(), "mode=755").keep();
    }
    for directory in ["/run/systemd/system", "/srv/read", "/srv/write", "/srv/added"] {
        fs::create_dir_all(directory).unwrap();
    }
    write_mock("systemctl", SYSTEMCTL);
}

const DROP_IN: &str = "/etc/systemd/system/dwcp-dataplane.service.d/grants.conf";
const SYSTEMCTL: &str = r#"#!/bin/sh
case "$*" in
    *LoadState*) echo loaded ;;
    *ActiveState*) echo inactive ;;
    *User*) echo nobody ;;
esac
"#;
