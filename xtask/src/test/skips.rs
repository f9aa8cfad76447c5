//! Counts skips by their reason, and lists the skips that CI accepts. With `CI` set in the environment, any other
//! skip is a failure: a missing tool or a broken set-up must not turn into a green run that tested nothing.
use std::{cmp::Reverse, collections::BTreeMap};

use super::tally::Tally;

/// Reasons that apply on a correctly prepared CI machine.
const EXPECTED: &[&str] = &[
    // It would take two minutes of both cores.
    "it runs 33 nodes",
    // These tests run in the virtual machine instead.
    "this kernel has no fq",
    "this machine has no RDMA ports",
    "it wants a system of its own",
    // `last_release` runs these tests with those programs, and fails if one skips itself. The recorder runs on request.
    "it needs the programs of a release",
    // `test --all` installs these programs and runs their tests.
    "it needs root and the backup programs",
    // The CPU of a CI machine cannot be changed.
    "this CPU lacks the vector instructions",
    // The virtual machine has D-Bus only if its host has it installed.
    "this machine has no D-Bus",
    // CI runs as root. The scanner's test of unreadable files drops its privileges and does run.
    "this user may read every file",
];

pub(super) fn is_ci() -> bool {
    std::env::var_os("CI").is_some_and(|value| !value.is_empty() && value != "false")
}

/// Turns every skip that is not expected into a failure.
pub(super) fn reject_unexpected(tally: &mut Tally) {
    let (expected, unexpected): (Vec<_>, Vec<_>) = std::mem::take(&mut tally.skips)
        .into_iter()
        .partition(|skip| EXPECTED.iter().any(|reason| skip.reason.starts_with(reason)));
    tally.skips = expected;
    for skip in unexpected {
        tally.skipped = tally.skipped.saturating_sub(1);
        tally.failed += 1;
        tally.failures.push(format!("unexpected skip: {skip}"));
    }
}

/// A heading and one line for each reason, the most frequent first. The text is empty if nothing was skipped.
pub(super) fn by_reason(tally: &Tally) -> String {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for skip in &tally.skips {
        *counts.entry(&skip.reason).or_default() += 1;
    }
    // The tally of a child process has no reasons, but the child's output has been printed.
    let unexplained = tally.skipped.saturating_sub(tally.skips.len() as u64);
    counts.extend((unexplained > 0).then_some(("in a background step; see its output above", unexplained)));
    if counts.is_empty() {
        return String::new();
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let lines: String = counts.iter().map(|(reason, count)| format!("{count:5}  {reason}\n")).collect();
    format!("skips by reason:\n{lines}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::tally::Skip;

    #[test]
    fn every_skip_is_counted_under_its_reason() {
        let skips = ["a", "b", "b"].map(|reason| Skip { test: String::new(), reason: reason.to_owned() });
        let tally = Tally { skipped: 4, skips: skips.to_vec(), ..Tally::default() };
        let expected =
            "skips by reason:\n    2  b\n    1  a\n    1  in a background step; see its output above\n";
        assert_eq!(by_reason(&tally), expected);
        assert_eq!(by_reason(&Tally::passed()), "");
    }

    #[test]
    fn only_listed_reasons_stay_skips() {
        // Not `Tally::skipped`, whose output would make this test count as skipped.
        let skips = ["this kernel has no fq: unknown qdisc", "promtool is not installed"]
            .map(|reason| Skip { test: String::new(), reason: reason.to_owned() });
        let mut tally = Tally { skipped: 2, skips: skips.to_vec(), ..Tally::default() };
        reject_unexpected(&mut tally);
        assert_eq!((tally.skipped, tally.failed), (1, 1));
        assert_eq!(tally.failures, ["unexpected skip: promtool is not installed"]);
    }
}
