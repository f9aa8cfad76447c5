//! Describes one release and the state of its waves, for the list of releases and for the release's order.
use dwcp_api::{ReleaseCandidate, ReleaseHalt, ReleaseHaltCause, ReleaseOutcome, ReleaseStep, Timestamp};
use dwcp_orchestration::order::{Intent, Ledger};
use dwcp_orchestration::release::{Candidate, Fate, Group, Halt, HaltCause, Origin, Release};
use dwcp_outcome::text::clean;

use super::store::Snapshot;
use super::words::{command, listed};
use crate::fleet::Fleet;

/// What the status of an atomic order says about its release.
pub(crate) struct OrderRelease {
    pub(crate) release: dwcp_api::Release,
    pub(crate) notice: Option<String>,
}

/// `ledger` includes the ends that are not recorded yet.
pub(crate) fn of_order(fleet: &Fleet, ledger: &Ledger) -> Option<OrderRelease> {
    ledger.order.options.atomic?;
    let mut snapshot = Snapshot::recorded(fleet);
    // A failure that is only gossiped halts the release too, and a command that follows the order must see both together.
    if snapshot.catalog.order(ledger.id).is_some_and(|recorded| recorded.ends != ledger.ends) {
        snapshot = Snapshot::current(fleet);
    }
    let mut described = match snapshot.catalog.release(ledger.id) {
        Some((group, release)) => OrderRelease {
            release: describe(group, release),
            notice: undone_notice(ledger, release).or_else(|| notice(fleet, &snapshot, group, release)),
        },
        None => OrderRelease { release: describe_alone(&Release::of(ledger)), notice: None },
    };
    if described.release.digest.is_none() {
        described.release.digest = ledger.ends.values().find_map(|end| end.report.digest.clone());
    }
    Some(described)
}

pub(super) fn describe(group: &Group, release: &Release) -> dwcp_api::Release {
    let cause = group.record.candidate_of(release.id).and_then(Candidate::halt_cause);
    dwcp_api::Release { halted: cause == Some(HaltCause::HookFailed), ..describe_alone(release) }
}

fn describe_alone(release: &Release) -> dwcp_api::Release {
    let order = &release.order;
    let source = format!("{}:{}", order.sources.join(","), order.from.path().unwrap_or_default());
    dwcp_api::Release {
        order: release.id,
        name: release.plan().name.clone(),
        digest: release.digest().map(str::to_owned),
        source: source.replace(char::is_control, " "),
        created_at: Timestamp::from_unix_ms(order.created_ms),
        restores: release.plan().restores.as_ref().map(|target| target.order),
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
        created_by: None,
        ended_by: None,
        failure: None,
    }
}

pub(super) fn describe_candidate(candidate: &Candidate) -> ReleaseCandidate {
    let plan = candidate.release.plan();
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

fn undone_notice(ledger: &Ledger, release: &Release) -> Option<String> {
    let rollback = release.rolled_back_by?;
    let failed = listed(ledger.failed_hooks());
    let output = ledger.ends.values().find_map(|end| end.report.hook_output.as_ref());
    let output = output.map(|output| format!(" ({output})")).unwrap_or_default();
    let cause = if failed.is_empty() {
        String::new()
    } else {
        format!("the hook has failed at {failed}{output}, and ")
    };
    Some(format!("{cause}order {rollback} has rolled the release back"))
}

/// Why the sites do not switch to a release, or how far its waves have come.
pub(super) fn notice(fleet: &Fleet, snapshot: &Snapshot, group: &Group, release: &Release) -> Option<String> {
    let ledger = snapshot.catalog.carrier(group, release).filter(|ledger| ledger.is_open())?;
    let candidate = group.record.candidate_of(release.id);
    let run = |verb| {
        let place =
            if group.author == snapshot.name { String::new() } else { format!(" on {}", group.author) };
        format!("`{}`{place}", command(&snapshot.catalog, group, verb))
    };
    if let Some(halt) = candidate.and_then(|it| it.halt.as_ref()) {
        let sites = listed(&halt.sites);
        let cause = match halt.cause {
            HaltCause::HookFailed => format!("the hook has failed at {sites}"),
            HaltCause::Unreachable => format!("{sites} became unreachable after the switch"),
        };
        // Version 0.4.0 has neither of the newer commands.
        let choices = if group.origin == Origin::Stored {
            format!("Undo it with {}, or go on with {}", run("abort"), run("promote"))
        } else {
            format!(
                "Undo it with {}, or go on there with `dwcp orders resume {}`",
                run("rollback"),
                release.id
            )
        };
        let next = match fleet.orders.book().rollback_errors.get(&release.id) {
            Some(error) => format!("It was not rolled back: {error}. {choices}"),
            None if candidate.is_some_and(Candidate::needs_abort) => {
                format!("{} rolls it back", group.author)
            }
            None => choices,
        };
        return Some(format!("{cause}, so no further site switches. {next}"));
    }
    if candidate.is_some_and(|it| it.held_at_ms.is_some()) {
        return Some(format!("an operator holds the waves; {} continues them", run("unhold")));
    }
    let last_wave = candidate.filter(|it| it.step().is_some_and(|step| step.percent == 100));
    if let Some(end_ms) = last_wave.and_then(Candidate::pause_end_ms) {
        return Some(format!("it becomes stable after a pause until {}", Timestamp::from_unix_ms(end_ms)));
    }
    if ledger.state().is_final() || ledger.terms.intent == Intent::Pause {
        return None;
    }
    if let Some(at_ms) = release.plan().next_window_ms(snapshot.now_ms) {
        let end = release
            .plan()
            .window_ms
            .map(|window_ms| Timestamp::from_unix_ms(at_ms.saturating_add(window_ms)));
        let end = end.map(|end| format!(", and not after {end}")).unwrap_or_default();
        return Some(format!("the sites switch at {}{end}", Timestamp::from_unix_ms(at_ms)));
    }
    let candidate = candidate?;
    let step = candidate.step().filter(|step| step.percent < 100)?;
    let canaries = release.plan().canaries.as_ref().filter(|_| candidate.wave == 0);
    let sites = canaries.map_or_else(
        || format!("{} % of the sites", step.percent),
        |it| format!("the canaries {}", clean(it.as_bytes())),
    );
    let pause = match candidate.pause_end_ms() {
        _ if step.soak_s == 0 => String::new(),
        Some(end_ms) if end_ms <= snapshot.now_ms => {
            ", which must confirm that the release still works".to_owned()
        }
        Some(end_ms) => format!(", and a pause until {}", Timestamp::from_unix_ms(end_ms)),
        None => format!(", and then a pause of {} s", step.soak_s),
    };
    let waves = release.plan().steps.len();
    Some(format!(
        "wave {} of {waves}: {sites}{pause}; {} starts the next one now",
        candidate.wave + 1,
        run("promote")
    ))
}
