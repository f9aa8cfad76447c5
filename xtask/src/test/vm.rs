//! The test steps that need the virtual machine. Its kernel has `fq` and RDMA ports and predates tcx. The eBPF and RDMA
//! tests share one boot; the package and its units are tested under systemd in another.
use std::{path::Path, process::Stdio};

use anyhow::{Context as _, Result, ensure};

use super::tally::Tally;
use crate::{Outcome, build, dist, lab, shell, vm};

/// Runs the subset for `test --full` and CI. It takes minutes because the machine is emulated. The remaining tests of
/// eBPF pinning run on the host's kernel.
pub(super) fn essential() -> Result<Tally> {
    run(&["departure", "guard", "pinning::filters"], &["rdma::rdma_carries_a_tree", "rdma::rdma_falls_back"])
}

/// All eBPF and RDMA tests.
pub(super) fn all() -> Result<Tally> {
    run(&["departure", "guard", "pinning"], &["rdma::"])
}

/// Builds the tests on the host and runs those that match the filters in the virtual machine.
fn run(ebpf_tests: &[&str], transfers: &[&str]) -> Result<Tally> {
    let mut total = Tally::default();
    let mut suites =
        vec![Suite { program: "rdma", filters: &[] }, Suite { program: "pair", filters: transfers }];
    if shell::target().join("bpf/dwcp-ebpf").is_file() {
        suites.insert(0, Suite { program: "bpf", filters: ebpf_tests });
    } else {
        total.add(Tally::skipped("the eBPF programs are not built"));
    }
    let mut commands = Vec::new();
    for suite in &suites {
        let program = test_program(suite.program)?;
        require_matches(&list_tests(&program)?, suite)?;
        // The tests run one at a time, because the machine is emulated and some tests take network interfaces down.
        let filters = suite.filters.join(" ");
        commands.push(format!("{} {filters} --test-threads=1 --show-output", vm::image::quoted(&program)));
    }
    let script = script_without_skips(&commands);
    let words = ["--rdma", "--timeout", "700", "--", "env", "DWCP_TEST_DEMANDS=fq,rdma", "RUST_BACKTRACE=0"];
    let arguments: Vec<String> = words.into_iter().chain(["sh", "-c", &script]).map(String::from).collect();
    total.add(in_machine(&arguments)?);
    Ok(total)
}

fn list_tests(program: &str) -> Result<String> {
    shell::run_quietly(shell::command(program).args(["--list", "--format=terse"]))
}

/// libtest exits with 0 if a filter matches nothing, so a renamed test would silently stop running.
fn require_matches(listing: &str, suite: &Suite<'_>) -> Result<()> {
    let names: Vec<_> = listing.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    ensure!(!names.is_empty(), "the test binary '{}' has no tests", suite.program);
    for filter in suite.filters {
        let matches = names.iter().any(|name| name.contains(filter));
        ensure!(matches, "the filter '{filter}' matches no test of '{}'", suite.program);
    }
    Ok(())
}

/// A shell script that runs every command and fails if one fails or skips a test. A skip is an error because the
/// machine has everything that the tests need.
fn script_without_skips(commands: &[String]) -> String {
    let runs: String =
        commands.iter().map(|command| format!("{command} 2>&1 || echo 'failed: status'\n")).collect();
    format!("log=$(mktemp)\n{{\n{runs}}} | tee $log\n! grep -qE '^(skipped: |failed: status)' $log\n")
}

/// Compares an RDMA stream with perftest. The clock counts instructions, so the ratio does not depend on host load. The
/// binaries must already be built.
pub(super) fn against_perftest() -> Result<Tally> {
    let program = shell::target().join("debug/rdma").display().to_string();
    let machine = ["--rdma", "--counted", "--timeout", "600", "--"];
    let bench = ["env", "DWCP_BENCH_ROUNDS=3", "DWCP_BENCH_MIB=16", &program];
    let arguments: Vec<String> = machine.into_iter().chain(bench).map(String::from).collect();
    in_machine(&arguments)
}

/// Checks a first transfer over each link of the `lab` benchmark against its target. The binaries must already be
/// built.
pub(super) fn long_links() -> Result<Tally> {
    Ok(tally(lab::start("debug", &["--first", "--gate"].map(String::from))?))
}

/// Packages the test binaries, then installs, runs and purges the package in the virtual machine.
/// `with_operations` adds `dwcp validate`, `upgrade`, `rollback` and `grant`, which take minutes on an emulated CPU.
pub(super) fn package_tests(with_operations: bool) -> Result<Tally> {
    if shell::find("dpkg-deb").is_none() || !Path::new("/lib/systemd/systemd").exists() {
        return Ok(Tally::skipped("this system has no dpkg-deb or no systemd"));
    }
    // The package is not compressed, because an emulated CPU decompresses slowly.
    let package = dist::package(&shell::target().join("debug"), &shell::target().join("vm/dist"), "none")?;
    let program = test_program("booted")?;
    require_matches(&list_tests(&program)?, &Suite { program: "booted", filters: &[] })?;
    let package = format!("DWCP_TEST_PACKAGE={}", package.display());
    let operations = format!("DWCP_TEST_OPERATIONS={with_operations}");
    let words =
        ["--systemd", "--timeout", "1500", "--", "env", &package, &operations, "RUST_BACKTRACE=0", &program];
    let arguments: Vec<String> = words.into_iter().chain(["--nocapture"]).map(String::from).collect();
    in_machine(&arguments)
}

fn in_machine(arguments: &[String]) -> Result<Tally> {
    Ok(tally(vm::run(arguments)?))
}

fn tally(outcome: Outcome) -> Tally {
    match outcome {
        Outcome::Done => Tally::passed(),
        Outcome::Skipped => Tally::skipped("the virtual machine is not available"),
        Outcome::Usage | Outcome::Failed(_) => Tally::failed(),
    }
}

/// Tests of one program.
struct Suite<'a> {
    program: &'a str,
    /// Substrings of test names; empty selects all tests.
    filters: &'a [&'a str],
}

/// The path of a test binary, from cargo's JSON messages. It builds the whole workspace, as the `tests` step does,
/// because a single package would select other features and cause a rebuild.
fn test_program(test: &str) -> Result<String> {
    let mut cargo = build::workspace("test");
    cargo.args(["--quiet", "--test", test, "--no-run"]);
    let output =
        cargo.arg("--message-format=json").stderr(Stdio::inherit()).output().context("cargo test")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let named = text.lines().filter_map(executable).rfind(|path| path.contains(test));
    named.map(String::from).context("cargo reported no test binary")
}

fn executable(line: &str) -> Option<&str> {
    let (_, rest) = line.split_once("\"executable\":\"")?;
    rest.split_once('"').map(|(path, _)| path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_that_matches_nothing_is_an_error() {
        let check = |listing, filters| require_matches(listing, &Suite { program: "bpf", filters });
        assert!(check("guard::floods: test\n", &["guard"]).is_ok());
        assert!(
            check("guard::floods: test\n", &["guard", "gone"]).unwrap_err().to_string().contains("'gone'")
        );
        assert!(check("", &[]).is_err());
    }

    #[test]
    fn a_failure_or_a_skip_fails_the_script() {
        let passes = |first: &str| {
            let script = script_without_skips(&[first.to_owned(), "true".to_owned()]);
            shell::run_quietly(shell::command("sh").args(["-c", &script])).is_ok()
        };
        assert!(passes("echo ok"));
        assert!(!passes("false"));
        assert!(!passes("echo 'skipped: no namespaces'"));
    }

    #[test]
    fn the_program_is_named_in_cargos_messages() {
        let line =
            r#"{"reason":"compiler-artifact","filenames":["/t/bpf-1"],"executable":"/t/bpf-1","fresh":true}"#;
        assert_eq!(executable(line), Some("/t/bpf-1"));
        assert_eq!(executable(r#"{"reason":"compiler-artifact","executable":null}"#), None);
    }
}
