//! The test steps that need the virtual machine. Its kernel has `fq` and RDMA ports and predates tcx. The eBPF and RDMA
//! tests share one boot.
use anyhow::Result;

use super::{
    suites::{self, Suite},
    tally::Tally,
};
use crate::{Outcome, bench, build::Variant, lab, shell, vm};

/// Runs the subset for `test --full`: pacing with `fq`, and one tree over RDMA. The host's kernel has neither.
pub(super) fn essential(suites: &[Suite]) -> Result<Tally> {
    let transfer = "rdma::rdma_carries_a_tree_sealed";
    run(suites, &[(EBPF_SUITE, &["departure"]), ("dataplane/pair", &[transfer])])
}

/// All eBPF and RDMA tests.
pub(super) fn all(suites: &[Suite]) -> Result<Tally> {
    let ebpf_tests = ["departure", "guard", "pinning"];
    run(
        suites,
        &[(EBPF_SUITE, &ebpf_tests), ("crates/base/sys/rdma", &["rdma::"]), ("dataplane/pair", &["rdma::"])],
    )
}

const EBPF_SUITE: &str = "dataplane/bpf";

/// Runs each suite's tests that match its filters in the virtual machine.
fn run(suites: &[Suite], selections: &[(&str, &[&str])]) -> Result<Tally> {
    let mut total = Tally::default();
    let mut commands = Vec::new();
    for &(name, filters) in selections {
        if name == EBPF_SUITE && !shell::target().join("bpf/dwcp-ebpf").is_file() {
            total.add(Tally::skipped("the eBPF programs are not built"));
            continue;
        }
        commands.push(shell_line(&suites::find(suites, name)?.select(filters)?));
    }
    let script = script_without_skips(&commands);
    let words = ["--rdma", "--timeout", "700", "--", "env", "DWCP_TEST_DEMANDS=fq,rdma", "RUST_BACKTRACE=0"];
    let arguments: Vec<String> = words.into_iter().chain(["sh", "-c", &script]).map(String::from).collect();
    total.add(in_machine(&arguments)?);
    Ok(total)
}

/// The tests run one at a time, because the machine is emulated and some tests take network interfaces down.
pub(super) fn shell_line(suite: &Suite) -> String {
    let program = vm::image::quoted(&suite.program.to_string_lossy());
    format!("{program} --test-threads=1 {}", suite.words().join(" "))
}

/// A shell script that runs every command and fails if one fails or skips a test. A skip is an error because the
/// machine has everything that the tests need.
pub(super) fn script_without_skips(commands: &[String]) -> String {
    let runs: String =
        commands.iter().map(|command| format!("{command} 2>&1 || echo 'failed: status'\n")).collect();
    format!("log=$(mktemp)\n{{\n{runs}}} | tee $log\n! grep -qE '^(skipped: |failed: status)' $log\n")
}

/// Compares an RDMA stream with perftest. The clock counts instructions, so the ratio does not depend on host load.
pub(super) fn against_perftest() -> Result<Tally> {
    Variant::Complete.build(&[bench::PROGRAM])?;
    let program = Variant::Complete.directory().join(bench::PROGRAM).display().to_string();
    let machine = ["--rdma", "--counted", "--timeout", "600", "--"];
    let bench = ["env", "DWCP_BENCH_ROUNDS=3", "DWCP_BENCH_MIB=16", &program, "rdma"];
    let arguments: Vec<String> = machine.into_iter().chain(bench).map(String::from).collect();
    in_machine(&arguments)
}

/// Checks a first transfer over each link of the `lab` benchmark against its target.
pub(super) fn long_links() -> Result<Tally> {
    Ok(tally(lab::run(&["--dev", "--first", "--gate"].map(String::from))?))
}

pub(super) fn in_machine(arguments: &[String]) -> Result<Tally> {
    Ok(tally(vm::run(arguments)?))
}

/// Waits for an `xtask vm` that runs in the background.
pub(super) fn end(machine: super::parallel::Run) -> Result<Tally> {
    Ok(match machine.show()?.code() {
        Some(0) => Tally::passed(),
        Some(code) if code == i32::from(crate::SKIPPED) => tally(Outcome::Skipped),
        _ => Tally::failed(),
    })
}

fn tally(outcome: Outcome) -> Tally {
    match outcome {
        Outcome::Done => Tally::passed(),
        Outcome::Skipped => Tally::skipped("the virtual machine is not available"),
        Outcome::Usage | Outcome::Failed(_) => Tally::failed(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
