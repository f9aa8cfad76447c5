//! Sorts the suites into two queues by what they need from the machine. [`super::runner`] runs the queues.
use std::collections::{BTreeSet, VecDeque};

use anyhow::{Result, ensure};

use super::suites::Suite;

/// The suites, in the order in which they start.
#[derive(Debug, Default)]
pub(super) struct Queues {
    /// These suites start processes and spend much of their time waiting, so several run concurrently.
    pub(super) waiting: VecDeque<Suite>,
    /// These suites only compute and have no timeouts, so they can run at idle priority.
    pub(super) simulations: VecDeque<Suite>,
}

impl Queues {
    /// Sorts the suites. A suite that is not listed as a simulation goes into the waiting queue.
    pub(super) fn new(mut suites: Vec<Suite>) -> Self {
        let rank = |suite: &Suite| LONGEST_FIRST.iter().position(|name| *name == suite.name);
        suites.sort_by_cached_key(|suite| (rank(suite).unwrap_or(usize::MAX), suite.name.clone()));
        let mut queues = Self::default();
        for mut suite in suites.into_iter().filter(|suite| suite.name != STORAGE && suite.name != GUESTS) {
            if SIMULATIONS.iter().any(|prefix| suite.name.starts_with(prefix)) {
                queues.simulations.push_back(suite);
                continue;
            }
            if let Some((_, extra_threads)) = MOSTLY_IDLE.iter().find(|(name, _)| *name == suite.name) {
                let cores = std::thread::available_parallelism().map_or(1, usize::from);
                suite.arguments.push(format!("--test-threads={}", cores + extra_threads));
            }
            queues.waiting.push_back(suite);
        }
        queues
    }
}

/// Leaves out the tests that only `--all` runs.
pub(super) fn shortened(mut suites: Vec<Suite>) -> Vec<Suite> {
    for suite in &mut suites {
        for (_, filter) in LONG_TESTS.iter().filter(|(name, _)| *name == suite.name) {
            suite.tests.retain(|test| !test.contains(filter));
        }
    }
    suites
}

/// Keeps the suites that start real daemons.
pub(super) fn end_to_end(mut suites: Vec<Suite>) -> Vec<Suite> {
    suites.retain(|suite| END_TO_END.contains(&suite.name.as_str()));
    suites
}

/// Fails if a listed suite does not exist. Without this check, a renamed suite would silently lose its place.
///
/// # Errors
/// The error names the missing suites.
pub(super) fn check_names(suites: &[Suite]) -> Result<()> {
    let listed = LONGEST_FIRST
        .into_iter()
        .chain(END_TO_END)
        .chain(MOSTLY_IDLE.map(|(name, _)| name))
        .chain(LONG_TESTS.map(|(name, _)| name));
    let missing: Vec<_> = BTreeSet::from_iter(listed)
        .into_iter()
        .filter(|name| !suites.iter().any(|suite| suite.name == *name))
        .collect();
    ensure!(missing.is_empty(), "xtask/src/test/queues.rs lists unknown suites: {}", missing.join(", "));
    Ok(())
}

/// This suite runs in steps of its own, mostly in the virtual machine.
pub(super) const STORAGE: &str = "tests/storage";
/// Its emulated guests keep two cores busy, so this suite has steps of its own too.
pub(super) const GUESTS: &str = "tests/guests";

/// Suites and filters of long tests that check a simulator or a published figure.
const LONG_TESTS: [(&str, &str); 2] = [
    ("crates/fleet/consensus/simulation", "mutants::"),
    ("crates/fleet/consensus/simulation", "performance::"),
];

const END_TO_END: [&str; 8] = [
    "tests/appliance",
    "control/control",
    "dataplane/pair",
    "tests/compat",
    "cli/cli",
    "tests/recipes",
    "tests/acceptance",
    "tests/differential",
];

/// These suites are long and wait for timers most of the time, so they run this many more tests than cores. The
/// permits of `dwcp-testkit` limit their total load.
const MOSTLY_IDLE: [(&str, usize); 4] =
    [("tests/appliance", 5), ("control/control", 2), ("dataplane/pair", 2), ("tests/recipes", 2)];

/// Prefixes of the names of suites that run in virtual time or do not use a clock.
const SIMULATIONS: [&str; 14] = [
    "crates/fleet/orchestration/",
    "sim/fleetsim/",
    "crates/fleet/swarm/",
    "crates/fleet/consensus/",
    "crates/fleet/crdt/",
    "crates/fleet/vm/",
    "crates/transport/engine/",
    "crates/learning/evaluate/",
    "crates/transport/compression/",
    "crates/learning/inference/",
    "crates/base/resilience/",
    "crates/transport/scheduler/",
    "sim/ratesim/",
    "sim/transfersim/",
];

/// The largest suites start first, so that none of them runs alone at the end. The runner prints each suite's duration.
const LONGEST_FIRST: [&str; 12] = [
    "tests/appliance",
    "control/control",
    "dataplane/pair",
    "dataplane/bpf",
    "tests/compat",
    "cli/cli",
    "tests/recipes",
    "tests/acceptance",
    "tests/differential",
    "sim/fleetsim/fleet",
    "crates/fleet/consensus/simulation",
    "sim/transfersim/simulation",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn names(queue: &VecDeque<Suite>) -> Vec<&str> {
        queue.iter().map(|suite| suite.name.as_str()).collect()
    }

    #[test]
    fn every_test_is_in_one_queue_and_long_suites_come_first() {
        let suites = [
            "cli/admin",
            "crates/transport/compression/delta",
            "tests/appliance",
            "tests/wan",
            "dataplane/pair",
        ];
        let queues = Queues::new(suites.map(Suite::named).into());
        assert_eq!(names(&queues.waiting), ["tests/appliance", "dataplane/pair", "cli/admin", "tests/wan"]);
        assert_eq!(names(&queues.simulations), ["crates/transport/compression/delta"]);
    }

    #[test]
    fn a_renamed_suite_is_reported() {
        let mut suites: Vec<_> = LONGEST_FIRST.map(Suite::named).into();
        assert!(check_names(&suites).is_ok());
        suites.retain(|suite| suite.name != "tests/compat");
        assert!(check_names(&suites).unwrap_err().to_string().ends_with("suites: tests/compat"));
    }
}
