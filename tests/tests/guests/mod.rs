//! `dwcp vm` with Debian's libvirt and emulated guests, on two hosts in namespaces.
mod aborts;
mod apparmor;
mod campaign;
mod failover;
mod idle;
mod interference;
mod kinds;
mod refresh;
mod refusals;
mod round_trip;
mod traps;

use std::process::Output;

use dwcp_testkit::guests::{Confinement, Consoles, Guest, Hypervisor, NEEDS};
use dwcp_testkit::process::build_directory;
use dwcp_testkit::{Permits, require};
use dwcp_wan::{Emulator, LinkSpec};
use serde_json::Value;
use tempfile::TempDir;

/// The hosts `paris` and `berlin`, and the link between them.
struct Sites {
    /// A host that is switched off is `None`.
    hosts: [Option<Hypervisor>; 2],
    wan: Emulator,
    directory: TempDir,
    _permits: Permits,
}

const LINK: &str = "rate=400mbit,delay=5ms";
const PARIS: usize = 0;
const BERLIN: usize = 1;
const NAMES: [&str; 2] = ["paris", "berlin"];
const LOGINS: [&str; 2] = ["root@paris", "root@berlin"];

impl Sites {
    /// Returns `None` if the test must be skipped.
    fn start() -> Option<Self> {
        Self::start_with(LINK, [Confinement::User; 2])
    }

    fn start_with(link: &str, confinements: [Confinement; 2]) -> Option<Self> {
        if !require(NEEDS) {
            return None;
        }
        let _permits = Permits::take(4);
        let wan = Emulator::start(&LinkSpec::both_ways(link).unwrap()).unwrap();
        let mut sites = Self { hosts: [None, None], wan, directory: tempfile::tempdir().unwrap(), _permits };
        [PARIS, BERLIN].into_iter().for_each(|index| sites.boot(index, confinements[index]));
        Some(sites)
    }

    fn boot(&mut self, index: usize, confinement: Confinement) {
        let names = Vec::from_iter(NAMES.into_iter().zip(self.wan.addresses()));
        let start = || {
            Hypervisor::start(self.directory.path(), NAMES[index], &names, &build_directory(), confinement)
        };
        self.hosts[index] = Some([self.wan.first(), self.wan.second()][index].run(start).unwrap());
    }

    fn host(&self, index: usize) -> &Hypervisor {
        self.hosts[index].as_ref().unwrap()
    }

    /// Defines a guest on `paris`.
    fn define(&self, guest: &Guest) -> Consoles {
        let hosts = [self.host(PARIS), self.host(BERLIN)];
        guest.install_boot_files(&hosts).unwrap();
        guest.create_disks(hosts[PARIS], &[], 1).unwrap();
        guest.define(hosts[PARIS]).unwrap();
        Consoles::follow(&guest.name, &hosts)
    }

    /// Starts a guest on `paris`, and waits until it works.
    fn launch(&self, guest: &Guest) -> Consoles {
        let consoles = self.define(guest);
        self.host(PARIS).run(&["virsh", "start", &guest.name]).unwrap();
        consoles.wait_for_work(PARIS).unwrap();
        consoles
    }

    /// Runs `dwcp vm`, which must succeed, and returns the first guest of its JSON.
    #[track_caller]
    fn vm(&self, index: usize, words: &[&str]) -> Value {
        let text = self.host(index).run(&[&["dwcp", "--json", "vm"], words].concat()).unwrap();
        serde_json::from_str::<Value>(&text).unwrap()["guests"][0].clone()
    }

    /// Runs `dwcp vm`, which must be refused with all these words.
    #[track_caller]
    fn refused(&self, index: usize, words: &[&str], expected: &[&str]) {
        let Output { status, stderr, .. } =
            self.host(index).output(&[&["dwcp", "vm"], words].concat()).unwrap();
        let message = String::from_utf8_lossy(&stderr);
        assert!(
            status.code() == Some(5) && expected.iter().all(|part| message.contains(part)),
            "{words:?}, {expected:?}: {status}: {message}"
        );
    }

    /// Checks that only this host has the guest, in this state, and that neither has an overlay or a stage file.
    #[track_caller]
    fn assert_at_rest(&self, guest: &str, index: usize, state: &str) {
        for other in [PARIS, BERLIN] {
            assert_eq!(
                self.host(other).state(guest).as_deref(),
                (other == index).then_some(state),
                "on {}",
                NAMES[other]
            );
            assert_eq!(self.host(other).leftovers().unwrap(), "", "on {}", NAMES[other]);
        }
    }

    /// Pulls the guest's plug and boots it, so that it reads every record back.
    #[track_caller]
    fn assert_no_write_is_lost(&self, guest: &str, index: usize, consoles: &Consoles) {
        let acknowledged = consoles.records().last().unwrap().number;
        self.host(index).run(&["virsh", "destroy", guest]).unwrap();
        self.host(index).run(&["virsh", "start", guest]).unwrap();
        consoles.wait_for_work(index).unwrap();
        assert!(consoles.boots().last().unwrap() >= &acknowledged);
        consoles.check().unwrap();
    }
}

/// Whether the tests that only `cargo xtask test --all` runs are wanted.
fn runs_long_tests() -> bool {
    let is_wanted = std::env::var_os("DWCP_TEST_GUESTS").is_some();
    if !is_wanted {
        println!("skipped: it moves guests for minutes");
    }
    is_wanted
}
