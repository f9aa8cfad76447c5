//! Adds up the members' measurements of one step, and counts the members that send none. A member that has crashed or
//! hangs cannot report its own problem, so the others must notice its silence.
use std::time::Duration;

use super::{Comparison, Rollout};

/// The latest information about one member that takes part in a rollout.
#[derive(Debug, Clone, Copy)]
pub struct MemberReport<'a> {
    /// The member's name in the plan.
    pub name: &'a str,
    /// The time since its last heartbeat.
    pub age: Duration,
    /// Its measurements of the current step, if it has published any.
    pub measurements: Option<Comparison>,
}

impl Comparison {
    /// Combines the reports of all members for the current step.
    #[must_use]
    pub fn of_members(rollout: &Rollout, reports: &[MemberReport<'_>]) -> Self {
        let canaries = rollout.canaries();
        let mut sum = Self::default();
        for report in reports {
            let measurements = report.measurements.unwrap_or_default();
            sum.canary = sum.canary + measurements.canary;
            sum.control = sum.control + measurements.control;
            // In a rollout of transfers, every member runs some transfers with the change.
            let has_change = !rollout.is_of_nodes() || canaries.contains(&report.name);
            let group = if has_change { &mut sum.canary } else { &mut sum.control };
            let is_missing = report.measurements.is_none() || report.age > STALE_AFTER;
            group.missing = group.missing.saturating_add(is_missing.into());
            group.silent = group.silent.saturating_add((report.age > SILENT_AFTER).into());
        }
        let silent = reports.iter().filter(|report| report.age > SILENT_AFTER).count();
        let mut comparison = sum.at_step(rollout);
        // Silence in the control group excuses a silent canary. That is right only if this node may be the one that is
        // cut off; otherwise one dead member would hide the death of every canary.
        if silent * 2 <= reports.len() {
            comparison.control.silent = 0;
        }
        comparison
    }
}

/// Members send a heartbeat at least once a second. No step passes while a canary's last one is older than this.
const STALE_AFTER: Duration = Duration::from_secs(5);
/// A silence of this length is a breach. It is longer than a restart of control takes.
const SILENT_AFTER: Duration = Duration::from_secs(15);

#[cfg(test)]
mod tests {
    use super::super::state::tests::rollout;
    use super::super::{Profile, Proportion, Tally, Verdict};
    use super::*;

    /// The verdict on four members that have each measured enough healthy transfers. `change` gets the reports of the
    /// canary and of one member of the control group.
    fn verdict(change: impl FnOnce(&mut MemberReport<'_>, &mut MemberReport<'_>)) -> String {
        let rollout = rollout(Profile::named("v3").unwrap(), 4);
        let mut healthy = Tally { errors: Proportion { bad: 0, all: 100 }, ..Tally::default() };
        (0..100).for_each(|_| healthy.count_goodput(1e6));
        let measurements = Some(Comparison { canary: healthy, control: healthy });
        let names = rollout.plan.members.iter();
        let mut reports =
            Vec::from_iter(names.map(|name| MemberReport { name, age: Duration::ZERO, measurements }));
        reports.sort_by_key(|report| report.name != rollout.canaries()[0]);
        let [canary, control, ..] = &mut reports[..] else { unreachable!() };
        change(canary, control);
        format!("{:?}", Comparison::of_members(&rollout, &reports).verdict(&rollout.plan.profile))
    }

    #[test]
    fn a_silent_canary_is_a_breach_and_no_step_passes_without_its_report() {
        let [short, long] = [6, 16].map(Duration::from_secs);
        let silent = "Breach(\"a member with the change is silent";
        let missing = "Inconclusive(\"a member with the change does not report";
        let troubled = Some(Comparison {
            control: Tally { alarms: 1, stalled: 1, ..Tally::default() },
            ..Comparison::default()
        });
        for (found, expected) in [
            (verdict(|_, _| {}), "Success"),
            (verdict(|_, control| control.age = long), "Success"),
            (verdict(|canary, _| canary.age = long), silent),
            // The canary's death also stalls the transfers of others.
            (verdict(|canary, control| (canary.age, control.measurements) = (long, troubled)), silent),
            (verdict(|canary, _| canary.age = short), missing),
            (verdict(|canary, _| canary.measurements = None), missing),
            (verdict(|canary, control| (canary.age, control.age) = (long, long)), silent),
        ] {
            assert!(found.starts_with(expected), "{found}");
        }
    }

    #[test]
    fn a_silent_canary_is_excused_only_if_most_members_of_both_groups_together_are_silent() {
        // The five members have one canary at the first step, and three at the second.
        for (step, silent_canaries, silent_others, is_breach) in
            [(0, 1, 1, true), (0, 1, 2, false), (1, 3, 0, true)]
        {
            let rollout = Rollout { step, ..rollout(Profile::named("v3").unwrap(), 5) };
            let canaries = rollout.canaries();
            let names = rollout.plan.members.iter().map(String::as_str);
            let others = names.clone().filter(|name| !canaries.contains(name)).take(silent_others);
            let silent = Vec::from_iter(canaries[..silent_canaries].iter().copied().chain(others));
            let age = |name| if silent.contains(&name) { 2 * SILENT_AFTER } else { Duration::ZERO };
            let reports =
                Vec::from_iter(names.map(|name| MemberReport { name, age: age(name), measurements: None }));
            let verdict = Comparison::of_members(&rollout, &reports).verdict(&rollout.plan.profile);
            assert_eq!(matches!(verdict, Verdict::Breach(_)), is_breach, "{silent:?}: {verdict:?}");
        }
    }

    #[test]
    fn stalls_are_a_breach_unless_the_control_group_has_them_too() {
        let stalled = Tally { stalled: 1, ..Tally::default() };
        let alone = Some(Comparison { canary: stalled, ..Comparison::default() });
        assert!(verdict(|canary, _| canary.measurements = alone).contains("has stalled transfers"));
        let both = Some(Comparison { canary: stalled, control: stalled });
        assert!(verdict(|canary, _| canary.measurements = both).contains("both groups have problems"));
    }
}
