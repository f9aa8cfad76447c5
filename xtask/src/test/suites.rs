//! Builds the workspace's test binaries and sorts them into two queues by what they need from the machine.
//! [`super::runner`] runs the queues.
use std::{
    collections::{BTreeSet, VecDeque},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::{
    build::{self, Variant},
    shell,
};

/// One run of a test binary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Suite {
    /// The package's directory and the target's name, such as `dataplane/pair`.
    pub(super) name: String,
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<String>,
    /// The package's directory. The suite runs in it, as it does under `cargo test`.
    pub(super) directory: PathBuf,
    /// Whether the tests are in the package's `tests` directory, and not next to the code.
    pub(super) is_integration: bool,
}

#[cfg(test)]
impl Suite {
    pub(super) fn named(name: &str) -> Self {
        Self {
            name: name.into(),
            program: "test".into(),
            arguments: Vec::new(),
            directory: ".".into(),
            is_integration: true,
        }
    }
}

/// The suites, in the order in which they start.
#[derive(Debug, Default)]
pub(super) struct Queues {
    /// These suites start processes and spend much of their time waiting, so several run concurrently.
    pub(super) waiting: VecDeque<Suite>,
    /// These suites only compute and have no timeouts, so they can run at idle priority.
    pub(super) simulations: VecDeque<Suite>,
}

/// Builds all test binaries, at a low priority because other steps may run meanwhile.
///
/// # Errors
/// The build fails.
pub(super) fn build() -> Result<Vec<Suite>> {
    build_targets(Variant::Complete, &[])
}

/// Builds the named integration tests.
///
/// # Errors
/// The build fails.
pub(super) fn build_only(tests: &[&str]) -> Result<Vec<Suite>> {
    let mut targets = Vec::from_iter(build::NODE_PROGRAMS.iter().flat_map(|program| ["--bin", program]));
    targets.extend(tests.iter().flat_map(|test| ["--test", test]));
    compile(Variant::Complete, "build", &targets)
}

/// Builds one integration test, and returns the command that runs it.
///
/// # Errors
/// The build fails.
pub(super) fn command(test: &str) -> Result<Command> {
    let suite = build_only(&[test])?.pop().with_context(|| format!("the test binary {test} is not built"))?;
    let mut command = shell::command(suite.program);
    command.current_dir(suite.directory).args(suite.arguments);
    Ok(command)
}

/// Builds the test binaries that cargo's options in `targets` select.
///
/// # Errors
/// The build fails.
pub(super) fn build_targets(variant: Variant, targets: &[&str]) -> Result<Vec<Suite>> {
    compile(variant, "test", &[targets, &["--no-run"]].concat())
}

fn compile(variant: Variant, subcommand: &str, options: &[&str]) -> Result<Vec<Suite>> {
    let mut cargo = shell::command("nice");
    cargo.args(["-n", "19", "cargo"]).args(variant.cargo(subcommand).get_args()).args(options);
    cargo.arg("--message-format=json-render-diagnostics");
    // A newcomer waits for this build and should see its progress. In other runs, it would interrupt the output of steps.
    if variant == Variant::Complete {
        cargo.arg("--quiet");
    }
    let output = cargo.stdin(Stdio::null()).stderr(Stdio::inherit()).output().context("cargo test")?;
    ensure!(output.status.success(), "the tests do not compile");
    let root = shell::root();
    Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(|line| parse(line, &root)).collect())
}

/// The path of a suite's binary.
///
/// # Errors
/// No suite has this name.
pub(super) fn program(suites: &[Suite], name: &str) -> Result<String> {
    let suite = suites.iter().find(|suite| suite.name == name);
    Ok(suite.with_context(|| format!("the test binary {name} is not built"))?.program.display().to_string())
}

/// Reads one of cargo's JSON messages, and returns a suite if the message reports a test binary.
fn parse(line: &str, root: &Path) -> Option<Suite> {
    let message: Value = serde_json::from_str(line).ok()?;
    if message["profile"]["test"] != true {
        return None;
    }
    let directory = Path::new(message["manifest_path"].as_str()?).parent()?;
    let package = directory.strip_prefix(root).unwrap_or(directory).display();
    let target = &message["target"];
    let name = if target["kind"][0] == "lib" { "lib" } else { target["name"].as_str()? };
    Some(Suite {
        name: format!("{package}/{name}"),
        program: message["executable"].as_str()?.into(),
        arguments: vec![SHOW_OUTPUT.into()],
        directory: directory.into(),
        is_integration: target["kind"][0] == "test",
    })
}

impl Queues {
    /// Sorts the suites. A suite that is not listed as a simulation goes into the waiting queue.
    pub(super) fn new(mut suites: Vec<Suite>) -> Self {
        let rank = |suite: &Suite| LONGEST_FIRST.iter().position(|name| *name == suite.name);
        suites.sort_by_cached_key(|suite| (rank(suite).unwrap_or(usize::MAX), suite.name.clone()));
        let mut queues = Self::default();
        for mut suite in suites.into_iter().filter(|suite| suite.name != STORAGE) {
            if SIMULATIONS.iter().any(|prefix| suite.name.starts_with(prefix)) {
                queues.simulations.push_back(suite);
                continue;
            }
            if MOSTLY_IDLE.contains(&suite.name.as_str()) {
                let cores = std::thread::available_parallelism().map_or(1, usize::from);
                suite.arguments.push(format!("--test-threads={}", cores + EXTRA_THREADS));
            }
            queues.waiting.push_back(suite);
        }
        queues
    }
}

/// Leaves out the tests that only `--all` runs.
pub(super) fn shortened(mut suites: Vec<Suite>) -> Vec<Suite> {
    for suite in &mut suites {
        let skipped = LONG_TESTS.iter().filter(|(name, _)| *name == suite.name);
        suite.arguments.extend(skipped.map(|(_, filter)| format!("--skip={filter}")));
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
        .chain(MOSTLY_IDLE)
        .chain(LONG_TESTS.map(|(name, _)| name));
    let missing: Vec<_> = BTreeSet::from_iter(listed)
        .into_iter()
        .filter(|name| !suites.iter().any(|suite| suite.name == *name))
        .collect();
    ensure!(missing.is_empty(), "xtask/src/test/suites.rs lists unknown suites: {}", missing.join(", "));
    Ok(())
}

/// This suite runs in steps of its own, mostly in the virtual machine.
pub(super) const STORAGE: &str = "tests/storage";

/// Suites and filters of tests that take a minute of CPU time, and check the simulator or a published figure.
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

/// These suites are long and wait for timers most of the time, so they run more than one test per core. The
/// permits of `dwcp-testkit` limit their total load.
const MOSTLY_IDLE: [&str; 4] = ["tests/appliance", "control/control", "dataplane/pair", "tests/recipes"];
const EXTRA_THREADS: usize = 2;

/// Prefixes of the names of suites that run in virtual time or do not use a clock.
const SIMULATIONS: [&str; 13] = [
    "crates/fleet/orchestration/",
    "sim/fleetsim/",
    "crates/fleet/swarm/",
    "crates/fleet/consensus/",
    "crates/fleet/crdt/",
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
const LONGEST_FIRST: [&str; 11] = [
    "tests/appliance",
    "control/control",
    "dataplane/pair",
    "dataplane/bpf",
    "tests/compat",
    "cli/cli",
    "tests/recipes",
    "tests/acceptance",
    "tests/differential",
    "crates/fleet/consensus/simulation",
    "sim/transfersim/simulation",
];

/// Makes libtest print the output of passed tests, in which a test reports that it was skipped.
const SHOW_OUTPUT: &str = "--show-output";

#[cfg(test)]
mod tests {
    use super::*;

    fn names(queue: &VecDeque<Suite>) -> Vec<&str> {
        queue.iter().map(|suite| suite.name.as_str()).collect()
    }

    #[test]
    fn only_test_binaries_become_suites() {
        let name = |kind: &str, is_test: bool| {
            let message = serde_json::json!({
                "manifest_path": "/w/crates/base/sys/Cargo.toml", "target": {"kind": [kind], "name": "ipc"},
                "profile": {"test": is_test}, "executable": "/w/target/debug/deps/ipc-1",
            });
            parse(&message.to_string(), Path::new("/w")).map(|suite| suite.name)
        };
        assert_eq!(name("test", true).unwrap(), "crates/base/sys/ipc");
        assert_eq!(name("lib", true).unwrap(), "crates/base/sys/lib");
        assert_eq!(name("bin", false), None);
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
