//! Runs `tests/tests/storage` in the virtual machine. Its clock counts instructions, so the daemons' timeouts do not
//! expire because the emulation is slow or the host is busy. Only the power failures run on the host.
use std::process::Command;

use anyhow::Result;

use super::{
    seeds,
    suites::{self, Suite},
    tally::Tally,
    vm,
    watchdog::tallied,
};
use crate::{setup::vm_kernel::Series, shell, vm::image::quoted};

/// The set for `test --full`. It uses the newer kernel, whose SMB client loses an mtime that is set before a flush.
pub(super) fn short(suites: &[Suite]) -> Result<Tally> {
    run(
        suites,
        Series::Newer,
        &[&[
            "sync::updates",
            "nfs4::sync::source",
            "smb::sync::source",
            "smb_keeps_a_version",
            "btrfs_subvolumes",
        ]],
    )
}

/// Every test, or those that match one of the words in `DWCP_STORAGE_TESTS`.
pub(super) fn all(suites: &[Suite], kernel: Series) -> Result<Tally> {
    match std::env::var("DWCP_STORAGE_TESTS") {
        Ok(words) => run(suites, kernel, &[&words.split_whitespace().collect::<Vec<_>>()]),
        // The first group needs no daemons, which would take the CPU even while they are idle.
        Err(_) => {
            run(suites, kernel, &[&["::sync::", "requests::"], &["::send::", "::order::", "particular::"]])
        }
    }
}

/// Two power failures for each scenario and file system. They must not run beside other tests, whose sync(2) would flush
/// the file systems under test.
pub(super) fn few_power_failures(suites: &[Suite]) -> Result<Tally> {
    tallied(&mut power_failures(suites)?)
}

/// Twelve for each, which makes 324, with a new seed.
pub(super) fn many_power_failures(suites: &[Suite]) -> Result<Tally> {
    tallied(power_failures(suites)?.env("DWCP_CUTS", "12").envs(seeds::exploring()))
}

fn power_failures(suites: &[Suite]) -> Result<Command> {
    let program = suites::program(suites, suites::STORAGE)?;
    vm::require_tests(&program, &["power::"])?;
    let mut command = Command::new(program);
    command.args(["power::", "--show-output"]);
    Ok(command)
}

/// Runs the test binary once for each group of filters.
fn run(suites: &[Suite], kernel: Series, groups: &[&[&str]]) -> Result<Tally> {
    let program = suites::program(suites, suites::STORAGE)?;
    let programs = quoted(&shell::target().join("debug").to_string_lossy());
    // The guest's clock jumps while it waits for the host's files, so the programs are read in advance.
    let mut commands = vec![format!(
        "cat {programs}/dwcp {programs}/dwcp-control {programs}/dwcp-dataplane {} > /dev/null",
        quoted(&program)
    )];
    for filters in groups {
        vm::require_tests(&program, filters)?;
        commands.push(format!("{} {} --test-threads=1", quoted(&program), filters.join(" ")));
    }
    let script = vm::script_without_skips(&commands);
    let mut words = vec!["--storage", "--counted", "--timeout", "5400"];
    words.extend((kernel == Series::Newer).then_some("--newer-kernel"));
    words.extend(["--", "env", "DWCP_TEST_STORAGE=1", "RUST_BACKTRACE=0", "sh", "-c", &script]);
    vm::in_machine(&words.into_iter().map(String::from).collect::<Vec<_>>())
}
