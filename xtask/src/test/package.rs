//! Packages the test binaries, and runs `tests/tests/booted` on a system that systemd has booted.
use std::path::Path;

use anyhow::Result;

use super::{
    suites::{self, Suite},
    tally::Tally,
    vm,
};
use crate::{dist, shell, vm::namespaces};

/// Where systemd runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum System {
    /// In namespaces on the host's kernel, which needs root.
    Namespaces,
    /// In the virtual machine. It has every cgroup controller, but its emulated CPU is many times slower.
    Machine,
}

impl System {
    pub(super) fn fastest() -> Self {
        if shell::is_root() { Self::Namespaces } else { Self::Machine }
    }
}

/// Installs, validates, upgrades, rolls back, grants and purges.
pub(super) fn test(suites: &[Suite], system: System) -> Result<Tally> {
    if shell::find("dpkg-deb").is_none() || !Path::new("/lib/systemd/systemd").exists() {
        return Ok(Tally::skipped("this system has no dpkg-deb or no systemd"));
    }
    // The package is not compressed, because that would only cost time.
    let package = dist::package(&shell::target().join("debug"), &shell::target().join("vm/dist"), "none")?;
    let package = format!("DWCP_TEST_PACKAGE={}", package.display());
    let suite = suites::find(suites, "tests/booted")?;
    let program = suite.program.to_string_lossy();
    let mut command =
        Vec::from(["env", &package, "RUST_BACKTRACE=0", &program, "--nocapture"].map(String::from));
    command.extend(suite.words());
    match system {
        System::Namespaces => namespaces::run(&command).map(|()| Tally::passed()),
        System::Machine => {
            // The test takes up to half an hour on a 2 GHz host.
            let options = ["--systemd", "--timeout", "3000", "--"].map(String::from);
            vm::in_machine(&[options.as_slice(), &command].concat())
        }
    }
}
