//! The parts that the tests in [`super::faults`], [`super::nights`] and [`super::watches`] share. This module runs their seeds on several
//! threads, and reports the results. `DWCP_THREADS` sets the number of concurrent seeds.
pub(crate) mod moment;
pub(crate) mod peers;
pub(crate) mod running;

use std::collections::BTreeMap;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::Output;
use std::sync::Mutex;
use std::{fmt, fs};

use dwcp_testkit::{Node, Permits};
use dwcp_transfersim::Rng;
use tempfile::TempDir;

use crate::differential::THREADS;
use crate::differential::host::{self, Mounts};
use crate::differential::run::{install, install_program, tested_program};
use peers::Peers;

/// The link that starts `dwcp` in rsync mode. It is not in `PATH`, so it does not hide the real rsync.
pub(crate) const RSYNC_MODE: &str = "mode/rsync";

/// Everything that one seed has drawn.
pub(crate) trait Drawn: fmt::Display + Send {
    /// The filter that selects the test.
    const FILTER: &str;

    fn seed(&self) -> u64;

    fn needs_nodes(&self) -> bool;

    fn run(&self, worker: Worker<'_>, report: &mut Report);
}

/// The resources of the thread that runs a seed. The thread has its own mount namespace.
#[derive(Clone, Copy)]
pub(crate) struct Worker<'a> {
    pub(crate) programs: &'a Path,
    /// The thread's directory. It is a tmpfs with the subdirectories `cases` and `tmp`.
    pub(crate) space: &'a Path,
    pub(crate) peers: Option<&'a Peers>,
}

#[derive(Default)]
pub(crate) struct Report {
    pub(crate) violations: Vec<String>,
    /// The route, the injected faults and the results. Their totals show what the seeds have covered.
    pub(crate) events: Vec<String>,
    errors: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Local,
    ShellPush,
    ShellPull,
    PeerPush,
    PeerPull,
}

/// Panics if a seed has a violation.
pub(crate) fn run_all<D: Drawn>(seeds: impl Iterator<Item = D>) {
    let programs = install();
    for daemon in ["dwcp-control", "dwcp-dataplane"] {
        install_program(&tested_program().with_file_name(daemon), &programs.path().join(daemon));
    }
    let link = programs.path().join(RSYNC_MODE);
    fs::create_dir(link.parent().unwrap()).unwrap();
    symlink("../dwcp", link).unwrap();

    let threads = std::env::var("DWCP_THREADS").map_or(THREADS, |count| count.parse().unwrap());
    let (with_nodes, others): (Vec<_>, Vec<_>) = seeds.partition(D::needs_nodes);
    let queues = [with_nodes, others].map(|seeds| Mutex::new(seeds.into_iter()));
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
fn work<D: Drawn>(programs: &Path, next: impl FnMut() -> Option<D>) -> BTreeMap<u64, Report> {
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
    for drawn in std::iter::from_fn(next) {
        let seed = drawn.seed();
        peers = drawn.needs_nodes().then(|| peers.unwrap_or_else(|| Peers::start(programs, space)));
        let worker = Worker { programs, space, peers: peers.as_ref() };
        let mut report = Report::default();
        // A hang is reported with its seed, and must not affect the later seeds through the nodes.
        if catch_unwind(AssertUnwindSafe(|| drawn.run(worker, &mut report))).is_err() {
            report.violations.push("the run has panicked".to_owned());
            peers = None;
        }
        if !report.violations.is_empty() {
            let (end, filter) = (seed + 1, D::FILTER);
            println!("{drawn}\n{report}  replay: DWCP_SEEDS={seed}..{end} cargo test -p dwcp-tests {filter}");
        }
        reports.insert(seed, report);
    }
    reports
}

impl Report {
    pub(crate) fn add_errors(&mut self, step: &str, output: &Output) {
        let errors = String::from_utf8_lossy(&output.stderr);
        self.errors.extend(errors.lines().map(|line| format!("{step}: {line}")));
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  events: {}", self.events.join("; "))?;
        self.violations.iter().try_for_each(|line| writeln!(f, "  {line}"))?;
        self.errors.iter().try_for_each(|line| writeln!(f, "  stderr of the {line}"))
    }
}

impl Route {
    pub(crate) fn generate(rng: &mut Rng) -> Self {
        use Route::{Local, PeerPull, PeerPush, ShellPull, ShellPush};
        rng.pick(&[
            Local, Local, Local, Local, ShellPush, ShellPush, ShellPull, ShellPull, PeerPush, PeerPull,
        ])
    }

    pub(crate) fn has_peer(self) -> bool {
        matches!(self, Self::PeerPush | Self::PeerPull)
    }
}
