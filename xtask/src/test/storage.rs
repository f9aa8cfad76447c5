//! Runs `tests/tests/storage` in the virtual machine. Its clock counts instructions while it is busy, so the daemons'
//! timeouts do not expire because the emulation is slow or the host is busy. Only the power failures run on the host.
use std::process::Command;

use anyhow::Result;

use super::{
    parallel,
    queues::STORAGE,
    seeds,
    suites::{self, Suite},
    tally::Tally,
    vm,
    watchdog::tallied,
};
use crate::{setup::vm_kernel::Series, shell, vm::image::quoted};

/// Starts the set for `test --full` in the background. It uses the newer kernel, whose SMB client loses an mtime that is
/// set before a flush.
pub(super) fn begin_short(suites: &[Suite]) -> Result<parallel::Run> {
    let filters = [
        "sync::updates",
        "nfs4::sync::source",
        "smb::sync::source",
        "smb_keeps_a_version",
        "btrfs_subvolumes",
    ];
    let arguments = machine_arguments(suites, Series::Newer, &[&filters])?;
    let words: Vec<&str> = ["vm"].into_iter().chain(arguments.iter().map(String::as_str)).collect();
    parallel::Run::begin_in_background(&words, "file-systems.log")
}

/// Every test, or those that match one of the words in `DWCP_STORAGE_TESTS`.
pub(super) fn all(suites: &[Suite], kernel: Series) -> Result<Tally> {
    let chosen = std::env::var("DWCP_STORAGE_TESTS").unwrap_or_default();
    let chosen: Vec<&str> = chosen.split_whitespace().collect();
    let groups: &[&[&str]] = if chosen.is_empty() {
        // The first group needs no daemons, which would take the CPU even while they are idle.
        &[&["::sync::", "requests::"], &["::send::", "::order::", "particular::"]]
    } else {
        &[&chosen]
    };
    vm::in_machine(&machine_arguments(suites, kernel, groups)?)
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
    let mut command = suites::find(suites, STORAGE)?.select(&["power::"])?.command();
    command.env("DWCP_TEST_POWER", "1");
    Ok(command)
}

/// The arguments of `xtask vm` that run the test binary once for each group of filters.
fn machine_arguments(suites: &[Suite], kernel: Series, groups: &[&[&str]]) -> Result<Vec<String>> {
    let suite = suites::find(suites, STORAGE)?;
    let programs = quoted(&shell::target().join("debug").to_string_lossy());
    // The guest's clock runs while it waits for the host's files, so the largest programs are read in advance.
    let mut commands = vec![format!(
        "cat {programs}/dwcp {programs}/dwcp-control {programs}/dwcp-dataplane {} > /dev/null",
        quoted(&suite.program.to_string_lossy())
    )];
    for filters in groups {
        commands.push(vm::shell_line(&suite.select(filters)?));
    }
    let script = vm::script_without_skips(&commands);
    let mut words = vec!["--storage", "--counted-while-busy", "--timeout", "5400"];
    words.extend((kernel == Series::Newer).then_some("--newer-kernel"));
    words.extend(["--", "env", "DWCP_TEST_STORAGE=1", "RUST_BACKTRACE=0", "sh", "-c", &script]);
    Ok(words.into_iter().map(String::from).collect())
}
