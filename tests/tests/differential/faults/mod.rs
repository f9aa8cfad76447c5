//! Crosses trees, destructive options, routes and faults, and checks that `dwcp sync` never loses what rsync keeps.
//! docs/testing.md states the rules and their exceptions.
mod execution;
mod fault;
mod oracle;
mod scenario;
mod trial;

use dwcp_testkit::{Need, require};
use tempfile::TempDir;

use crate::differential::crossing::{Drawn, Report, Worker, run_all};
use crate::differential::{SEEDS, seeds};
use scenario::Scenario;
use trial::Trial;

#[test]
fn no_fault_loses_what_rsync_keeps() {
    if require(&[Need::Mounts, Need::OtherUsers, Need::Program("rsync"), Need::Program("sudo")]) {
        run_all(seeds(SEEDS).map(Scenario::generate));
    }
}

impl Drawn for Scenario {
    const FILTER: &str = "differential::faults::";

    fn seed(&self) -> u64 {
        self.seed
    }

    fn needs_nodes(&self) -> bool {
        self.route.has_peer()
    }

    fn run(&self, worker: Worker<'_>, report: &mut Report) {
        let Worker { programs, space, peers } = worker;
        Trial { scenario: self, programs, space, peers }.run(report);
        if !report.violations.is_empty() && std::env::var_os("DWCP_KEEP").is_some() {
            let kept = TempDir::new().unwrap().keep();
            self.case.write_files(&kept);
            println!("the initial files of seed {} are in {}", self.seed, kept.display());
        }
    }
}
