//! Describes one release and the state of its waves, for the list of releases and for the release's order.
use dwcp_api::{
    ReleaseCandidate, ReleaseFailure, ReleaseHalt, ReleaseHaltCause, ReleaseOutcome, ReleaseStep, Timestamp,
};
use dwcp_orchestration::order::{Ledger, OrderId, last_lines};
use dwcp_orchestration::release::{Candidate, Condition, Failure, Fate, Group, Halt, HaltCause, Release};
use dwcp_outcome::text::clean;

use super::notice::{notice, undone_notice};
use super::store::Snapshot;
use crate::fleet::Fleet;
use crate::fleet::orders::details;

/// What the status of an atomic order says about its release.
pub(crate) struct OrderRelease {
    pub(crate) release: dwcp_api::Release,
    pub(crate) notice: Option<String>,
}

/// `ledger` includes the ends that are not recorded yet.
pub(crate) fn of_order(fleet: &Fleet, ledger: &Ledger) -> Option<OrderRelease> {
    if !ledger.order.is_atomic() {
        return None;
    }
    let mut snapshot = Snapshot::recorded(fleet);
    // A failure that is only gossiped halts the release too, and a command that follows the order must see both together.
    if snapshot.catalog.order(ledger.id).is_some_and(|recorded| recorded.ends != ledger.ends) {
        snapshot = Snapshot::current(fleet);
    }
    let mut described = match snapshot.catalog.release(ledger.id) {
        Some((group, release)) => OrderRelease {
            release: describe(fleet, group, release),
            notice: undone_notice(group, release).or_else(|| notice(fleet, &snapshot, group, release)),
        },
        None => OrderRelease { release: describe_alone(fleet, &Release::of(ledger)), notice: None },
    };
    if described.release.digest.is_none() {
        described.release.digest = ledger.ends.values().find_map(|end| end.report.digest.clone());
    }
    Some(described)
}

pub(super) fn describe(fleet: &Fleet, group: &Group, release: &Release) -> dwcp_api::Release {
    let cause = group.record.candidate_of(release.id).and_then(Candidate::halt_cause);
    dwcp_api::Release { halted: cause == Some(HaltCause::HookFailed), ..describe_alone(fleet, release) }
}

fn describe_alone(fleet: &Fleet, release: &Release) -> dwcp_api::Release {
    let order = &release.order;
    let source = format!("{}:{}", order.sources.join(","), order.from.path().unwrap_or_default());
    dwcp_api::Release {
        order: release.id,
        name: release.name().map(str::to_owned),
        digest: release.digest().map(str::to_owned),
        source: source.replace(char::is_control, " "),
        created_at: Timestamp::from_unix_ms(order.created_ms),
        restores: release.order.restored().map(|target| target.order),
        halted: false,
        rolled_back_by: release.rolled_back_by,
        outcome: release.fate.map(|fate| match fate {
            Fate::Superseded => ReleaseOutcome::Superseded,
            Fate::RolledBack => ReleaseOutcome::RolledBack,
            Fate::Ended => ReleaseOutcome::Ended,
            Fate::Replaced => ReleaseOutcome::Replaced,
            Fate::Aborted => ReleaseOutcome::Aborted,
            Fate::Cancelled => ReleaseOutcome::Cancelled,
        }),
        created_by: release.created_by.as_ref().map(|name| clean(name.as_bytes())),
        ended_by: release.ended_by.as_ref().map(|name| clean(name.as_bytes())),
        failure: release.failure.as_ref().map(|failure| describe_failure(fleet, release.id, failure)),
    }
}

pub(super) fn describe_candidate(candidate: &Candidate) -> ReleaseCandidate {
    let plan = candidate.release.order.waves();
    let halt = |halt: &Halt| ReleaseHalt {
        cause: match halt.cause {
            HaltCause::HookFailed => ReleaseHaltCause::HookFailed,
            HaltCause::Unreachable => ReleaseHaltCause::Unreachable,
        },
        at: Timestamp::from_unix_ms(halt.at_ms),
        sites: halt.sites.iter().map(|site| clean(site.as_bytes())).collect(),
    };
    ReleaseCandidate {
        waves: plan
            .steps
            .iter()
            .map(|step| ReleaseStep { percent: step.percent, soak_s: step.soak_s })
            .collect(),
        wave: candidate.wave.saturating_add(1),
        canaries: plan.canaries.as_ref().map(|selector| clean(selector.as_bytes())),
        pause_ends_at: candidate.pause_end_ms().map(Timestamp::from_unix_ms),
        failures: candidate.failures() as u16,
        max_failures: plan.max_failures,
        halt: candidate.halt.as_ref().map(halt),
        held_at: candidate.held_at_ms.map(Timestamp::from_unix_ms),
    }
}

fn describe_failure(fleet: &Fleet, id: OrderId, failure: &Failure) -> ReleaseFailure {
    let private = failure.sites.iter().find_map(|site| details::known(fleet, id, site)?.hook_output);
    let output = private.as_ref().or(failure.hook_output.as_ref());
    ReleaseFailure {
        sites: failure.sites.iter().map(|site| clean(site.as_bytes())).collect(),
        reason: match failure.cause {
            HaltCause::HookFailed => "the hook has failed",
            HaltCause::Unreachable => "contact was lost after the switch",
        }
        .to_owned(),
        // The record and the site's answer are untrusted.
        hook_output: output.map(|output| last_lines(output, output.len())),
        at: Timestamp::from_unix_ms(failure.at_ms),
    }
}

/// The order of a stable release without the ends of the sites that still run an aborted candidate. They will run their
/// parts again, and the command that has aborted it waits for them.
pub(crate) fn without_returning_sites(fleet: &Fleet, mut ledger: Ledger) -> Ledger {
    let Snapshot { catalog, now_ms, .. } = Snapshot::recorded(fleet);
    let Some((group, _)) = catalog.release(ledger.id).filter(|(group, _)| group.record.aborted().is_some())
    else {
        return ledger;
    };
    for verdict in catalog.verdicts(group, now_ms) {
        if verdict.condition == Condition::Returning && verdict.offer.release.id == ledger.id {
            ledger.ends.remove(verdict.site);
        }
    }
    ledger
}
