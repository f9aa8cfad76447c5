//! Explains why the sites do not switch to a release, and what an operator can do.
use std::time::Duration;

use dwcp_api::Timestamp;
use dwcp_orchestration::order::Intent;
use dwcp_orchestration::release::{Candidate, Fate, Group, HaltCause, Presence, Release, Trial};
use dwcp_outcome::text::clean;

use super::presence::Presences;
use super::store::Snapshot;
use super::words::{command_for, listed};
use crate::fleet::Fleet;

/// What has become of a release that was given up.
pub(super) fn undone_notice(group: &Group, release: &Release) -> Option<String> {
    let event = match (release.rolled_back_by, release.fate) {
        (Some(rollback), _) if rollback > release.id => {
            format!("order {rollback} has rolled the release back")
        }
        (Some(_), _) => "its sites return to the stable release".to_owned(),
        (None, Some(Fate::Aborted)) => "no further site switches to it".to_owned(),
        (None, Some(Fate::Replaced)) => {
            let next = group.record.releases().filter(|it| it.id > release.id).min_by_key(|it| it.id)?;
            let name = next.name().map(|name| format!(" with {name}")).unwrap_or_default();
            format!("order {} has replaced it{name}", next.id)
        }
        (None, _) => return None,
    };
    let cause =
        release.failure.as_ref().map(|it| format!("{}, and ", failure_reason(it.cause, &listed(&it.sites))));
    Some(cause.unwrap_or_default() + &event)
}

fn failure_reason(cause: HaltCause, sites: &str) -> String {
    match cause {
        HaltCause::HookFailed => format!("the hook has failed at {sites}"),
        HaltCause::Unreachable => format!("{sites} became unreachable after the switch"),
    }
}

/// Why the sites do not switch to a release, or how far its waves have come.
pub(super) fn notice(fleet: &Fleet, snapshot: &Snapshot, group: &Group, release: &Release) -> Option<String> {
    let ledger = snapshot.catalog.carrier(group, release).filter(|ledger| ledger.is_open())?;
    let candidate = group.record.candidate_of(release.id);
    let run = |verb| {
        let place =
            if group.author == snapshot.name { String::new() } else { format!(" on {}", group.author) };
        format!("`{}`{place}", command_for(&snapshot.catalog, group, verb, release))
    };
    if let Some(halt) = candidate.and_then(|it| it.halt.as_ref()) {
        let cause = failure_reason(halt.cause, &listed(&halt.sites));
        let choices = if group.record.are_waves_held() {
            format!(
                "An operator also holds the waves. Undo it with {}, or end the hold with {}",
                run("abort"),
                run("unhold")
            )
        } else {
            format!("Undo it with {}, or go on with {}", run("abort"), run("promote"))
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
    let presences = Presences::read(fleet, release.id, Duration::ZERO);
    let evidence = if candidate.is_some() {
        snapshot.catalog.evidence(group, |site| presences.of(site))
    } else {
        Vec::new()
    };
    if candidate.is_some_and(|it| it.is_deserted(&evidence)) {
        let sites =
            listed(evidence.iter().filter(|site| site.trial == Trial::Withdrawn).map(|site| site.name));
        return Some(format!(
            "the wave waits, because an operator has given another release to {sites}. Undo it with {}, or go on with {}",
            run("abort"),
            run("promote")
        ));
    }
    if ledger.state().is_final() || ledger.terms.intent == Intent::Pause {
        return None;
    }
    if let Some(at_ms) = release.order.window().next_start_ms(snapshot.now_ms) {
        let end = release
            .order
            .window()
            .length_ms
            .map(|window_ms| Timestamp::from_unix_ms(at_ms.saturating_add(window_ms)));
        let end = end.map(|end| format!(", and not after {end}")).unwrap_or_default();
        return Some(format!("the sites switch at {}{end}", Timestamp::from_unix_ms(at_ms)));
    }
    let candidate = candidate?;
    let step = candidate.step().filter(|step| step.percent < 100)?;
    if candidate.is_untested(&evidence) {
        let sites =
            listed(evidence.iter().filter(|site| site.trial == Trial::Succeeded).map(|site| site.name));
        return Some(format!(
            "no hook has run at {sites}, so the wave proves nothing for the sites that have one. Add the hook there and run it with rerun-hook, or go on with {}",
            run("promote")
        ));
    }
    let mut named = evidence.iter().filter(|site| site.is_canary && candidate.wave == 0);
    let absent = listed(named.clone().map(|site| site.name));
    if !absent.is_empty() && named.all(|site| site.presence == Presence::Absent) {
        return Some(format!(
            "the release waits for its canaries, which are unreachable: {absent}. Start them, or skip their test with {}",
            run("promote")
        ));
    }
    let canaries = if candidate.wave == 0 { release.order.waves().canaries.as_ref() } else { None };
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
    let waves = release.order.waves().steps.len();
    Some(format!(
        "wave {} of {waves}: {sites}{pause}; {} starts the next one now",
        candidate.wave + 1,
        run("promote")
    ))
}
