//! Runs one job night after night while its files, disks and route change, and checks each run against a model.
//! docs/testing.md states the rules.
//!
//! A new kind of job goes into [`job`], a new event into [`history`] and [`schedule`], and a new rule into [`oracle`].
mod caches;
mod disk;
mod history;
mod job;
mod launch;
mod machine;
mod model;
mod obstacle;
mod oracle;
mod schedule;

use dwcp_testkit::{Need, require};

use crate::differential::crossing::{Drawn, Report, Worker, run_all};
use crate::differential::seeds;
use history::{Event, History};
use schedule::Schedule;

/// The default number of seeds.
const HISTORIES: u64 = 40;

#[test]
fn no_history_loses_a_last_version() {
    let programs = ["mkfs.ext4", "sudo", machine::FSTAB].map(Need::Program);
    if require(&[Need::LoopDevices, Need::OtherUsers]) && require(&programs) {
        run_all(seeds(HISTORIES).map(History::generate));
    }
}

impl Drawn for History {
    const FILTER: &str = "differential::nights::";

    fn seed(&self) -> u64 {
        self.seed
    }

    fn needs_nodes(&self) -> bool {
        self.job.route.has_peer() || self.nights.iter().any(|night| night.events.contains(&Event::Pairing))
    }

    fn run(&self, worker: Worker<'_>, report: &mut Report) {
        Schedule::new(self, worker, report).run();
    }
}
