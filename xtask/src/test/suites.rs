//! Builds the workspace's test binaries and sorts them into three queues by what they need from the machine.
//! [`super::runner`] runs the queues.
use std::{
    collections::VecDeque,
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::{build, shell};

/// One run of a test binary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Suite {
    /// The package's directory and the target's name, such as `dataplane/pair`.
    pub(super) name: String,
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<String>,
    /// The package's directory. The suite runs in it, as it does under `cargo test`.
    pub(super) directory: PathBuf,
}

/// The suites, in the order in which they start.
#[derive(Debug, Default)]
pub(super) struct Queues {
    /// These suites measure an emulated link in real time. Only simulations run at the same time.
    pub(super) measuring: VecDeque<Suite>,
    /// These suites start processes and spend much of their time waiting, so several run concurrently.
    pub(super) waiting: VecDeque<Suite>,
    /// These suites only compute and have no timeouts, so they can run at idle priority.
    pub(super) simulations: VecDeque<Suite>,
}

/// Builds all test binaries except the trainer's.
///
/// # Errors
/// The build fails.
pub(super) fn build() -> Result<Vec<Suite>> {
    let mut cargo = build::workspace("test");
    cargo.args(["--no-run", "--message-format=json-render-diagnostics"]);
    let output = cargo.stdin(Stdio::null()).stderr(Stdio::inherit()).output().context("cargo test")?;
    ensure!(output.status.success(), "the tests do not compile");
    let root = shell::root();
    Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(|line| parse(line, &root)).collect())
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
    })
}

impl Queues {
    /// Sorts the suites. Every test is in exactly one queue. A suite that is not listed as measuring or as a simulation
    /// goes into the waiting queue.
    pub(super) fn new(mut suites: Vec<Suite>) -> Self {
        let rank = |suite: &Suite| LONGEST_FIRST.iter().position(|name| *name == suite.name);
        suites.sort_by_cached_key(|suite| (rank(suite).unwrap_or(usize::MAX), suite.name.clone()));
        let mut queues = Self::default();
        for mut suite in suites {
            match MEASURING.iter().find(|measuring| measuring.suite == suite.name) {
                Some(Measuring { modules: [], .. }) => queues.measuring.push_back(suite),
                Some(Measuring { modules, .. }) => {
                    let mut part = suite.clone();
                    part.name = format!("{} {}", suite.name, modules.join(" "));
                    part.arguments.extend(modules.iter().map(|module| (*module).to_owned()));
                    queues.measuring.push_back(part);
                    suite.arguments.extend(modules.iter().map(|module| format!("--skip={module}")));
                    queues.waiting.push_back(suite);
                }
                None if SIMULATIONS.iter().any(|prefix| suite.name.starts_with(prefix)) => {
                    queues.simulations.push_back(suite);
                }
                None => queues.waiting.push_back(suite),
            }
        }
        queues
    }
}

/// Returns the listed measuring suites that do not exist. Without this check, a renamed suite would silently run at the
/// same time as others.
pub(super) fn stale_names(suites: &[Suite]) -> Vec<&'static str> {
    let names = MEASURING.iter().map(|measuring| measuring.suite);
    names.filter(|name| !suites.iter().any(|suite| suite.name == *name)).collect()
}

/// Tests that use the link emulator, which discards a measurement if its thread is scheduled late.
struct Measuring {
    suite: &'static str,
    /// Filters for those tests. Empty means the whole suite.
    modules: &'static [&'static str],
}

const MEASURING: [Measuring; 2] = [
    Measuring { suite: "tests/wan", modules: &[] },
    Measuring { suite: "tests/appliance", modules: &["classes::", "deadlines::", "path::"] },
];

/// Prefixes of the names of suites that run in virtual time or do not use a clock.
const SIMULATIONS: [&str; 14] = [
    "crates/fleet/",
    "crates/fleetsim/",
    "crates/swarm/",
    "crates/consensus/",
    "crates/crdt/",
    "crates/engine/",
    "crates/evaluate/",
    "crates/hde/",
    "crates/learn/",
    "crates/policy/",
    "tests/decoders",
    "tests/engine_input",
    "tests/fuzz_targets",
    "tests/simulator",
];

/// The largest suites start first, so that none of them runs alone at the end. The runner prints each suite's duration.
const LONGEST_FIRST: [&str; 10] = [
    "dataplane/pair",
    "tests/appliance",
    "control/cluster",
    "control/postgres",
    "dataplane/bpf",
    "control/cluster_approval",
    "tests/compat",
    "tests/acceptance",
    "crates/consensus/simulation",
    "tests/simulator",
];

/// Makes libtest print the output of passed tests, in which a test reports that it was skipped.
const SHOW_OUTPUT: &str = "--show-output";

#[cfg(test)]
mod tests {
    use super::*;

    fn suite(name: &str) -> Suite {
        Suite { name: name.into(), program: "test".into(), arguments: Vec::new(), directory: ".".into() }
    }

    fn names(queue: &VecDeque<Suite>) -> Vec<&str> {
        queue.iter().map(|suite| suite.name.as_str()).collect()
    }

    #[test]
    fn only_test_binaries_become_suites() {
        let name = |kind: &str, is_test: bool| {
            let message = serde_json::json!({
                "manifest_path": "/w/crates/sys/Cargo.toml", "target": {"kind": [kind], "name": "ipc"},
                "profile": {"test": is_test}, "executable": "/w/target/debug/deps/ipc-1",
            });
            parse(&message.to_string(), Path::new("/w")).map(|suite| suite.name)
        };
        assert_eq!(name("test", true).unwrap(), "crates/sys/ipc");
        assert_eq!(name("lib", true).unwrap(), "crates/sys/lib");
        assert_eq!(name("bin", false), None);
    }

    #[test]
    fn every_test_is_in_one_queue_and_long_suites_come_first() {
        let suites = ["cli/admin", "crates/hde/delta", "tests/appliance", "tests/wan", "dataplane/pair"];
        let queues = Queues::new(suites.map(suite).into());
        assert_eq!(names(&queues.measuring), ["tests/appliance classes:: deadlines:: path::", "tests/wan"]);
        assert_eq!(names(&queues.waiting), ["dataplane/pair", "tests/appliance", "cli/admin"]);
        assert_eq!(names(&queues.simulations), ["crates/hde/delta"]);
        assert_eq!(queues.measuring[0].arguments, ["classes::", "deadlines::", "path::"]);
        assert_eq!(queues.waiting[1].arguments, ["--skip=classes::", "--skip=deadlines::", "--skip=path::"]);
    }

    #[test]
    fn a_renamed_suite_is_reported() {
        assert_eq!(stale_names(&[suite("tests/wan"), suite("tests/renamed")]), ["tests/appliance"]);
    }
}
