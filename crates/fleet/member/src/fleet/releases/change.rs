//! Plans an operator's changes to the record of a release: promoting, holding, pausing and removing it.
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use dwcp_api::{ReleaseAction, ReleaseChange};
use dwcp_cluster::OwnerKey;
use dwcp_orchestration::order::{Intent, OrderId};
use dwcp_orchestration::release::{
    Command, Event, Fate, Group, Operation, Origin, Presence, Record, Refusal, Release,
};

use super::abort::plan_abort;
use super::choice::{Choices, check_seen};
use super::plan::{Operator, Plan};
use super::presence::Presences;
use super::store::{Snapshot, UNGUARDED, applied, apply, changed_meanwhile};
use super::words::{command, command_for, label, listed, shell_word};
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};

pub(super) fn plan_change<'a>(
    fleet: &Fleet,
    snapshot: &'a Snapshot,
    request: &ReleaseChange,
    operator: &Operator,
) -> Result<Plan<'a>, OrderError> {
    let is_hold = matches!(request.action, ReleaseAction::Hold | ReleaseAction::Unhold);
    if (request.sites.is_some() && !is_hold) || (request.full && request.action != ReleaseAction::Promote) {
        return Err(OrderError::Invalid(
            "sites applies only to hold and unhold, and full only to promote".into(),
        ));
    }
    if let Some(sites) = &request.sites {
        return hold_sites(fleet, snapshot, request, sites);
    }
    let group = choose(snapshot, request)?;
    let command = match request.action {
        ReleaseAction::Abort => return plan_abort(fleet, snapshot, group, operator),
        ReleaseAction::Pause => return pause_or_resume(snapshot, group, Intent::Pause),
        ReleaseAction::Resume => return pause_or_resume(snapshot, group, Intent::Run),
        ReleaseAction::Promote if request.full => Command::PromoteFully,
        ReleaseAction::Promote => Command::Promote,
        ReleaseAction::Hold => Command::HoldWaves,
        ReleaseAction::Unhold => Command::UnholdWaves,
        ReleaseAction::Remove => Command::Remove,
        _ => return Err(OrderError::Invalid("this version does not know that action".into())),
    };
    let record = applied(snapshot, group, command.event(&operator.name))?;
    let name = group.record.desired().map(label).unwrap_or_default();
    let mut summary = summary(request.action, &record, &name);
    if request.action == ReleaseAction::Promote {
        summary += &accepted_failures(&group.record);
    }
    Ok(Plan::new(group, summary, vec![Operation::Change(group, command)]))
}

fn pause_or_resume<'a>(
    snapshot: &Snapshot,
    group: &'a Group,
    intent: Intent,
) -> Result<Plan<'a>, OrderError> {
    let carried = group.record.desired().and_then(|it| Some((it, snapshot.catalog.carrier(group, it)?)));
    let Some((release, ledger)) = carried else {
        return Err(OrderError::Finished(format!(
            "no order delivers a release to {}",
            shell_word(&group.record.path)
        )));
    };
    let name = label(release);
    let summary = match intent {
        Intent::Pause => format!("the transfer of {name} is paused, and keeps its partial files"),
        Intent::Run | Intent::Cancel => format!("the transfer of {name} continues"),
    };
    Ok(Plan::new(group, summary, vec![Operation::Intend(ledger.id, intent)]))
}

/// The end of a promotion's summary, with the sites at which the candidate has failed.
fn accepted_failures(record: &Record) -> String {
    let earlier = record.candidate.iter().flat_map(|candidate| &candidate.excused);
    let sites: BTreeSet<&String> = new_failures(record).chain(earlier).collect();
    if sites.is_empty() { String::new() } else { format!(", although it has failed at {}", listed(sites)) }
}

/// Accepts the failures that have halted the order `id`, for `orders resume`.
pub(crate) async fn resume(
    fleet: &Rc<Fleet>,
    id: OrderId,
    owner_key: Option<&OwnerKey>,
) -> Result<(), OrderError> {
    let snapshot = Snapshot::current(fleet);
    // Resuming a paused release only ends the pause. Its operator may not have seen the failures yet.
    let Some(ledger) = snapshot.catalog.order(id).filter(|it| it.terms.intent == Intent::Run) else {
        return Ok(());
    };
    let Some((group, _)) = snapshot.catalog.release(id) else { return Ok(()) };
    let Some(candidate) = group.record.candidate_of(id) else { return Ok(()) };
    if group.author == snapshot.name {
        return apply(fleet, group, Event::Resume, UNGUARDED).await;
    }
    // Only the author writes the record. It takes this change over from the terms.
    let presences = Presences::read(fleet, id, Duration::ZERO);
    let lost = ledger.active_receivers().filter(|site| presences.of(site) == Presence::Lost);
    let losses = lost.count().max(candidate.halt.is_some().into()) as u16;
    let failures = ledger.failed_hooks().count() as u16;
    orders::change(fleet, id, owner_key, |terms| {
        terms.wave.accepted_failures = failures;
        terms.wave.accepted_losses = losses;
    })
    .await
}

fn choose<'a>(snapshot: &'a Snapshot, request: &ReleaseChange) -> Result<&'a Group, OrderError> {
    let choices = Choices::at(snapshot, &request.path)?;
    let concerns_order = matches!(request.action, ReleaseAction::Pause | ReleaseAction::Resume);
    let needs_candidate = request.action != ReleaseAction::Remove && !concerns_order;
    let is_changeable = |record: &Record| {
        record.candidate.is_some() || (request.action == ReleaseAction::Unhold && record.are_waves_held())
    };
    let is_named = |group: &Group| {
        group
            .record
            .desired()
            .zip(request.release.as_deref())
            .is_some_and(|(it, text)| it.is_called(text.trim()))
    };
    let group = match &request.selector {
        Some(selector) => choices.with_selector(selector)?.ok_or_else(|| choices.unknown(selector))?,
        None => choices
            .prefer(|group| concerns_order && Some(group.record.last_order) == request.order)
            .prefer(|group| group.origin != Origin::Once)
            .prefer(is_named)
            .prefer(|group| needs_candidate && is_changeable(&group.record))
            .only()?,
    };
    let record = &group.record;
    let path = shell_word(&record.path);
    if group.origin == Origin::Once && !concerns_order {
        return Err(OrderError::Conflict(format!(
            "order {} has delivered {path} only once; `dwcp releases create` makes a release",
            record.last_order
        )));
    }
    check_seen(record, request.order, request.release.as_deref())?;
    let wave = record.candidate.as_ref().map(|candidate| candidate.wave.saturating_add(1));
    let failures = record.candidate.as_ref().map_or(0, |candidate| candidate.failures());
    let has_new_failures = request.failures.is_some_and(|seen| failures > seen.into());
    if has_new_failures || (request.wave.is_some() && request.wave != wave) {
        return Err(changed_meanwhile(&record.path));
    }
    if needs_candidate && !is_changeable(record) {
        return Err(no_candidate(snapshot, group, request.action));
    }
    if request.action == ReleaseAction::Promote && record.are_waves_held() {
        let unhold = command(&snapshot.catalog, group, "unhold");
        return Err(OrderError::Conflict(format!("{}; end that with `{unhold}` first", Refusal::Held)));
    }
    if request.action == ReleaseAction::Promote && request.order.is_none() && request.release.is_none() {
        check_unambiguous(snapshot, group)?;
    }
    Ok(group)
}

/// A promotion that names no release may be meant for the healthy candidate that a failing one has just replaced.
fn check_unambiguous(snapshot: &Snapshot, group: &Group) -> Result<(), OrderError> {
    let record = &group.record;
    let is_newest = |it: &&Release| record.stable.as_ref().is_none_or(|stable| stable.id < it.id);
    let replaced = record
        .history
        .first()
        .filter(is_newest)
        .filter(|it| it.fate == Some(Fate::Replaced) && it.failure.is_none());
    let sites: BTreeSet<&String> = new_failures(record).collect();
    if sites.is_empty() {
        return Ok(());
    }
    let Some((replaced, desired)) = replaced.zip(record.desired()) else {
        return Ok(());
    };
    let sites = listed(sites);
    Err(OrderError::Conflict(format!(
        "{} has replaced {}, and has failed at {sites}; to accept that, run `{}`",
        label(desired),
        label(replaced),
        command_for(&snapshot.catalog, group, "promote", desired)
    )))
}

/// The sites whose failure or silence no operator has accepted yet.
fn new_failures(record: &Record) -> impl Iterator<Item = &String> {
    record.candidate.iter().flat_map(|candidate| {
        let halting = candidate.halt.iter().flat_map(|halt| &halt.sites);
        candidate.failed.iter().chain(&candidate.silent).chain(halting)
    })
}

fn no_candidate(snapshot: &Snapshot, group: &Group, action: ReleaseAction) -> OrderError {
    let catalog = &snapshot.catalog;
    let mut text = format!("{} at {}", Refusal::NoCandidate, shell_word(&group.record.path));
    if let Some(stable) = &group.record.stable {
        text += &format!(", and {} is the stable release", label(stable));
    }
    let is_forward = group.record.aborted().is_none()
        && group.record.latest().is_some_and(|latest| latest.order.undone().is_none());
    match action {
        ReleaseAction::Abort if is_forward => {
            if let Some(previous) = catalog.previous(group) {
                text +=
                    &format!("; `{}` returns to {}", command(catalog, group, "rollback"), label(&previous));
            }
        }
        ReleaseAction::Hold | ReleaseAction::Unhold => text += "; for the holds of single sites, add --sites",
        _ => {}
    }
    OrderError::Conflict(text)
}

fn summary(action: ReleaseAction, record: &Record, name: &str) -> String {
    match (action, &record.candidate) {
        (ReleaseAction::Remove, _) => {
            format!(
                "the release at {} is removed with its holds; its sites keep their trees, unless another selector \
                 matches them",
                shell_word(&record.path)
            )
        }
        (ReleaseAction::Unhold, None) => "the waves are no longer held".to_owned(),
        (_, None) => format!("{name} is the stable release"),
        (ReleaseAction::Hold, _) => format!("{name} is held, so no further site switches to it"),
        (_, Some(candidate)) if candidate.halt.is_some() => {
            format!("{name} is no longer held, but still halted")
        }
        (_, Some(candidate)) => {
            let waves = candidate.release.order.waves().steps.len().max(1);
            format!("{name} continues with wave {} of {waves}", candidate.wave + 1)
        }
    }
}

/// Holds sites in the records that they follow, or ends their holds in all records at the path.
fn hold_sites<'a>(
    fleet: &Fleet,
    snapshot: &'a Snapshot,
    request: &ReleaseChange,
    sites: &str,
) -> Result<Plan<'a>, OrderError> {
    let roster = fleet.cluster.member()?.roster();
    let selected = orders::selected(&roster, &orders::parse_selector(&roster, sites)?);
    let choices = Choices::at(snapshot, &request.path)?;
    let groups = match &request.selector {
        Some(selector) => vec![choices.with_selector(selector)?.ok_or_else(|| choices.unknown(selector))?],
        None => choices.all().to_vec(),
    };
    let is_hold = request.action == ReleaseAction::Hold;
    // A hold follows its site, so the release that the operator has seen may belong to another group than the hold.
    let mut checks =
        choices.all().iter().map(|it| check_seen(&it.record, request.order, request.release.as_deref()));
    if !checks.clone().any(|check| check.is_ok()) {
        checks.next().transpose()?;
    }
    let mut changes = Vec::new();
    for group in groups {
        let follows = |site: &str| {
            let offers = snapshot.catalog.offers(&group.record.path, site);
            // A first candidate may soon be aborted and removed, so the hold belongs with a stable release.
            let standing = || offers.iter().filter(|offer| offer.group.origin != Origin::Once);
            let home =
                standing().find(|offer| offer.group.record.stable.is_some()).or_else(|| standing().next());
            home.is_some_and(|offer| offer.group.is(group))
        };
        let is_meant = |site: &&String| {
            if is_hold {
                follows(site)
            } else {
                snapshot.catalog.holders(&group.record.path, site).any(|it| it.is(group))
            }
        };
        let names: BTreeSet<String> = selected.iter().filter(is_meant).cloned().collect();
        changes.extend((!names.is_empty()).then_some((group, names)));
    }
    let names = listed(changes.iter().flat_map(|(_, names)| names).collect::<BTreeSet<_>>());
    let summary = match (is_hold, changes.is_empty()) {
        (true, true) => {
            return Err(OrderError::Invalid(
                "--sites selects no site of this destination; `dwcp releases --all` lists them".into(),
            ));
        }
        (true, false) => format!("no release or rollback changes the tree at {names} until the hold ends"),
        (false, true) => "none of these sites is held".to_owned(),
        (false, false) => format!("the hold of {names} has ended"),
    };
    let group = changes.first().map_or(choices.all()[0], |(group, _)| *group);
    let mut operations = Vec::new();
    for (group, names) in changes {
        let command = if is_hold { Command::Hold(names) } else { Command::Unhold(names) };
        applied(snapshot, group, command.event(""))?;
        operations.push(Operation::Change(group, command));
    }
    Ok(Plan { subjects: Vec::new(), ..Plan::new(group, summary, operations) })
}
