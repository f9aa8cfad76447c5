//! Builds the workspace's test binaries, and lists their tests as suites.
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::priority;
use crate::{
    build::{self, Variant},
    shell,
};

/// One run of a test binary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Suite {
    /// The package's directory, and the name of the target or of a [divided](DIVIDED) target's module, such as
    /// `dataplane/pair`.
    pub(super) name: String,
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<String>,
    /// The full names of the tests to run. libtest would run all tests if this were empty.
    pub(super) tests: Vec<String>,
    /// The package's directory. The suite runs in it, as it does under `cargo test`.
    pub(super) directory: PathBuf,
    /// Whether the tests are in the package's `tests` directory, and not next to the code.
    pub(super) is_integration: bool,
}

impl Suite {
    /// Keeps the tests whose names contain one of the filters.
    ///
    /// # Errors
    /// A filter matches nothing. A renamed test would otherwise silently stop running.
    pub(super) fn select(&self, filters: &[&str]) -> Result<Self> {
        for filter in filters {
            let matches = self.tests.iter().any(|test| test.contains(filter));
            ensure!(matches, "the filter '{filter}' matches no test of {}", self.name);
        }
        let mut selected = self.clone();
        selected.tests.retain(|test| filters.iter().any(|filter| test.contains(filter)));
        Ok(selected)
    }

    /// All arguments of the program.
    pub(super) fn words(&self) -> Vec<String> {
        [&self.arguments[..], &["--exact".to_owned()], &self.tests].concat()
    }

    pub(super) fn command(&self) -> Command {
        let mut command = shell::command(&self.program);
        command.current_dir(&self.directory).args(self.words());
        command
    }

    /// Distributes the tests in the output of `--list` over one suite, or over one for each module.
    fn with_listed_tests(&self, listing: &str) -> Vec<Self> {
        let (package, _) = self.name.rsplit_once('/').unwrap_or_default();
        let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for test in listing.lines().filter_map(|line| line.strip_suffix(": test")) {
            let name = match test.split_once("::") {
                Some((module, _)) if DIVIDED.contains(&self.name.as_str()) => format!("{package}/{module}"),
                _ => self.name.clone(),
            };
            groups.entry(name).or_default().push(test.to_owned());
        }
        groups.into_iter().map(|(name, tests)| Self { name, tests, ..self.clone() }).collect()
    }

    #[cfg(test)]
    pub(super) fn named(name: &str) -> Self {
        Self {
            name: name.into(),
            program: "test".into(),
            arguments: Vec::new(),
            tests: Vec::new(),
            directory: ".".into(),
            is_integration: true,
        }
    }
}

/// Builds all test binaries, at a low priority because other steps may run meanwhile.
///
/// # Errors
/// The build fails.
pub(super) fn build(variant: Variant) -> Result<Vec<Suite>> {
    compile(variant, "test", &["--no-run"])
}

/// Builds only the [divided](DIVIDED) targets, which have every suite that runs in a step of its own.
///
/// # Errors
/// The build fails.
pub(super) fn build_divided() -> Result<Vec<Suite>> {
    let mut targets = Vec::from_iter(build::NODE_PROGRAMS.iter().flat_map(|program| ["--bin", program]));
    targets
        .extend(DIVIDED.iter().filter_map(|name| name.rsplit('/').next()).flat_map(|test| ["--test", test]));
    compile(Variant::Complete, "build", &targets)
}

/// Builds a suite of a divided target, and returns the command that runs its tests that match a filter.
///
/// # Errors
/// The build fails, or no test matches.
pub(super) fn command(name: &str, filter: &str) -> Result<Command> {
    Ok(find(&build_divided()?, name)?.select(&[filter])?.command())
}

fn compile(variant: Variant, subcommand: &str, options: &[&str]) -> Result<Vec<Suite>> {
    let mut cargo = priority::with_lowest_nice(variant.cargo(subcommand).args(options));
    cargo.arg("--message-format=json-render-diagnostics");
    // A newcomer waits for this build and should see its progress. In other runs, it would interrupt the output of steps.
    if variant == Variant::Complete {
        cargo.arg("--quiet");
    }
    let output = cargo.stdin(Stdio::null()).stderr(Stdio::inherit()).output().context("cargo test")?;
    ensure!(output.status.success(), "the tests do not compile");
    let root = shell::root();
    let mut suites = Vec::new();
    for binary in String::from_utf8_lossy(&output.stdout).lines().filter_map(|line| parse(line, &root)) {
        let listing = shell::run_quietly(shell::command(&binary.program).args(["--list", "--format=terse"]))?;
        suites.extend(binary.with_listed_tests(&listing));
    }
    Ok(suites)
}

/// # Errors
/// No suite has this name.
pub(super) fn find<'a>(suites: &'a [Suite], name: &str) -> Result<&'a Suite> {
    suites.iter().find(|suite| suite.name == name).with_context(|| format!("the suite {name} is not built"))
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
        tests: Vec::new(),
        directory: directory.into(),
        is_integration: target["kind"][0] == "test",
    })
}

/// Each top-level module of these targets is a suite, because the modules need different things from the machine.
const DIVIDED: [&str; 3] = ["tests/system", "dataplane/dataplane", "crates/base/sys/sys"];

/// Makes libtest print the output of passed tests, in which a test reports that it was skipped.
const SHOW_OUTPUT: &str = "--show-output";

#[cfg(test)]
mod tests {
    use super::*;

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
    fn only_a_divided_target_has_a_suite_for_each_module() {
        let listing = "tidy::edges: test\nwan::loss: test\nwan::rate::low: test\n";
        let suites = |name, listing| {
            let suites = Suite::named(name).with_listed_tests(listing);
            Vec::from_iter(suites.iter().map(|suite| format!("{} {}", suite.name, suite.tests.len())))
        };
        assert_eq!(suites("tests/system", listing), ["tests/tidy 1", "tests/wan 2"]);
        assert_eq!(suites("cli/cli", listing), ["cli/cli 3"]);
        assert!(suites("cli/cli", "").is_empty());
    }

    #[test]
    fn a_filter_that_matches_nothing_is_an_error() {
        let suite =
            Suite { tests: vec!["guard::floods".into(), "pinning::kill".into()], ..Suite::named("bpf") };
        assert_eq!(suite.select(&["guard"]).unwrap().words(), ["--exact", "guard::floods"]);
        assert!(suite.select(&["guard", "gone"]).unwrap_err().to_string().contains("'gone'"));
    }
}
