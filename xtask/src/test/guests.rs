//! The tests of `dwcp vm` with libvirt.
use anyhow::Result;

use super::{
    queues::GUESTS,
    seeds,
    suites::{self, Suite},
    tally::Tally,
    vm,
    watchdog::tallied,
};

/// One move there and back, one under a snapshot, and the refusals.
pub(super) fn few(suites: &[Suite]) -> Result<Tally> {
    tallied(
        &mut suites::find(suites, GUESTS)?
            .select(&["there_and_back", "a_snapshot_just_before", "refusals::"])?
            .command(),
    )
}

/// Runs one test at a time, because each keeps two cores busy.
pub(super) fn all() -> Result<Tally> {
    let mut tests = suites::command(GUESTS, "guests::")?;
    tests.args(["--test-threads=1", "--nocapture"]).env("DWCP_TEST_GUESTS", "1").envs(seeds::exploring());
    if std::env::var_os(ROUNDS).is_none() {
        tests.env(ROUNDS, "100");
    }
    super::checked(&mut tests)
}

/// The simulator's long run.
pub(super) fn simulated() -> Result<Tally> {
    let mut tests = suites::command("crates/fleet/vm/simulation", "sequences::")?;
    super::checked(tests.env("DWCP_SEQUENCES", "100000"))
}

/// AppArmor judges paths from the real root, which only the machine with systemd switches to.
pub(super) fn under_apparmor() -> Result<Tally> {
    let test = suites::find(&suites::build_divided()?, GUESTS)?.select(&["apparmor::"])?;
    let script = vm::script_without_skips(&[vm::shell_line(&test)]);
    let words = [
        "--systemd",
        "--memory",
        "3072",
        "--timeout",
        "1500",
        "--",
        "env",
        "DWCP_TEST_APPARMOR=1",
        "sh",
        "-c",
        &script,
    ];
    vm::in_machine(&words.map(String::from))
}

const ROUNDS: &str = "DWCP_CAMPAIGN_ROUNDS";
