//! Crosses trees, destructive options, routes and faults, and checks that `dwcp sync` never loses what rsync keeps.
//! docs/testing.md states the rules and their exceptions. `DWCP_THREADS` sets the number of concurrent seeds.
mod execution;
mod fault;
mod moment;
mod oracle;
mod peers;
mod scenario;
mod trial;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Mutex;

use dwcp_testkit::{Need, Node, Permits, require};
use tempfile::TempDir;

use crate::differential::host::{self, Mounts};
use crate::differential::run::{install, install_program, tested_program};
use crate::differential::{THREADS, seeds};
use peers::Peers;
use scenario::Scenario;
use trial::{Report, Trial};

/// The link that starts `dwcp` in rsync mode. It is not in `PATH`, so it does not hide the oracle.
const RSYNC_MODE: &str = "mode/rsync";

#[test]
fn no_fault_loses_what_rsync_keeps() {
    if !require(&[Need::Mounts, Need::OtherUsers, Need::Program("rsync"), Need::Program("sudo")]) {
        return;
    }
    let programs = install();
    for daemon in ["dwcp-control", "dwcp-dataplane"] {
        install_program(&tested_program().with_file_name(daemon), &programs.path().join(daemon));
    }
    let link = programs.path().join(RSYNC_MODE);
    fs::create_dir(link.parent().unwrap()).unwrap();
    symlink("../dwcp", link).unwrap();

    let threads = std::env::var("DWCP_THREADS").map_or(THREADS, |count| count.parse().unwrap());
    let scenarios = seeds().map(Scenario::generate);
    let (with_peer, others): (Vec<_>, Vec<_>) = scenarios.partition(|scenario| scenario.route.has_peer());
    let queues = [with_peer, others].map(|scenarios| Mutex::new(scenarios.into_iter()));
    let reports: BTreeMap<u64, Report> = std::thread::scope(|scope| {
        let start = |index: usize| {
            // Starting a node costs as much as several seeds, so only every second thread has nodes.
            let queues = &queues[index % 2..];
            scope.spawn(|| {
                work(programs.path(), || queues.iter().find_map(|queue| queue.lock().unwrap().next()))
            })
        };
        let workers: Vec<_> = (0..threads).map(start).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    let mut counts = BTreeMap::<&str, u64>::new();
    for event in reports.values().flat_map(|report| &report.events) {
        *counts.entry(event).or_default() += 1;
    }
    println!("{} seeds: {counts:#?}", reports.len());
    let failed: Vec<_> = reports.keys().filter(|seed| !reports[seed].violations.is_empty()).collect();
    assert!(failed.is_empty(), "{} seeds break the rules: {failed:?}", failed.len());
}

/// Runs seeds in turn, in one mount namespace and with one pair of nodes.
fn work(programs: &Path, next: impl FnMut() -> Option<Scenario>) -> BTreeMap<u64, Report> {
    let _permits = Permits::reserve(2 * Node::DAEMONS);
    let scratch = TempDir::new().unwrap();
    let space = scratch.path();
    host::isolate(space);
    let _memory = Mounts::new([space.to_owned()].into_iter());
    for name in ["cases", "tmp"] {
        fs::create_dir(space.join(name)).unwrap();
    }
    fs::set_permissions(space.join("tmp"), fs::Permissions::from_mode(0o1777)).unwrap();
    let mut peers: Option<Peers> = None;
    let mut reports = BTreeMap::new();
    for scenario in std::iter::from_fn(next) {
        let seed = scenario.seed;
        peers = scenario.route.has_peer().then(|| peers.unwrap_or_else(|| Peers::start(programs, space)));
        let trial = Trial { scenario: &scenario, programs, space, peers: peers.as_ref() };
        let mut report = Report::default();
        // A hang is reported with its seed, and must not affect the later seeds through the nodes.
        if catch_unwind(AssertUnwindSafe(|| trial.run(&mut report))).is_err() {
            report.violations.push("the run has panicked".to_owned());
            peers = None;
        }
        if !report.violations.is_empty() {
            let end = seed + 1;
            println!(
                "{scenario}\n{report}  replay: DWCP_SEEDS={seed}..{end} cargo test -p dwcp-tests differential::faults::"
            );
            if std::env::var_os("DWCP_KEEP").is_some() {
                let kept = TempDir::new().unwrap().keep();
                scenario.case.write_files(&kept);
                println!("  the initial files of seed {seed} are in {}", kept.display());
            }
        }
        reports.insert(seed, report);
    }
    reports
}
