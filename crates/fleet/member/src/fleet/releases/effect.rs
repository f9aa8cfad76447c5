//! Computes the effect of a plan from this node's knowledge, and puts it into words for the page and the command.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::{ReleaseChangeTime, ReleaseEffect, ReleaseSiteChange, ReleaseWork, Timestamp};
use dwcp_orchestration::order::{Intent, Membership};
use dwcp_orchestration::release::{
    Catalog, Effect, Group, Operation, Presence, Record, SiteChange, Situation, Tree, When, Work,
};

use super::plan::Plan;
use super::presence::Presences;
use super::store::Snapshot;
use super::words::{TreeNames, label, listed};
use crate::fleet::Fleet;
use crate::fleet::orders::Members;

pub(super) fn describe_effect(fleet: &Fleet, snapshot: &Snapshot, plan: &Plan<'_>) -> ReleaseEffect {
    let Snapshot { catalog, name, now_ms, .. } = snapshot;
    let path = &plan.group.record.path;
    let roster = Arc::clone(&fleet.orders.book().roster);
    let active = catalog.active_at(path).flat_map(|group| group.record.active());
    let presences: BTreeMap<_, _> =
        active.map(|it| (it.id, Presences::read(fleet, it.id, Duration::ZERO))).collect();
    // No order has the ID 0, so this has only the facts that hold for a new order too.
    let of_new_order = Presences::read(fleet, 0, Duration::ZERO);
    let presence = |id, site: &str| presences.get(&id).unwrap_or(&of_new_order).expected(site);
    let membership = &Members::of(&roster);
    let situation = Situation {
        path,
        actor: name,
        author: &plan.group.author,
        membership,
        presence: &presence,
        now_ms: *now_ms,
    };
    let Effect { changes, after } = catalog.effect(&plan.operations, &situation);

    // A removal leaves no names behind, and only the new state has the name of a rollback.
    let before_names = TreeNames::new(catalog, plan.group);
    let after_names = TreeNames::at(&after, path);
    let name_of = |tree: &Tree| {
        if catalog.order(tree.order).is_none() && after.order(tree.order).is_some() {
            after_names.of(tree)
        } else {
            before_names.of(tree)
        }
    };
    let held: BTreeSet<&String> = after.groups().iter().flat_map(|group| group.record.holds.keys()).collect();
    let held_sites: Vec<String> =
        held.into_iter().filter(|site| after.holders(path, site).next().is_some()).cloned().collect();
    let mut notes = Vec::new();
    for site in &held_sites {
        let tree = after.trees(path, site).runs.as_ref().and_then(name_of);
        notes.push(format!("{site} stays held on {}", tree.as_deref().unwrap_or("its present tree")));
    }
    for group in after.groups() {
        let before = catalog.group(&group.author, &group.record).map(|it| &it.record);
        notes.extend(notes_on_waves(&after, group, before, &presence));
    }
    notes.extend(notes_on_pauses(catalog, plan, &situation, &after, &changes));
    notes.extend(notes_on_other_groups(plan, &situation, &after));
    let mut token = blake3::Hasher::new_derive_key("dwcp release effect");
    token.update(&serde_json::to_vec(&(path, &plan.summary, &plan.subjects, &notes)).unwrap_or_default());
    let mut caused: Vec<_> =
        changes.iter().filter(|it| it.when != When::Anyway).map(|it| identity(it, &name_of)).collect();
    caused.sort();
    token.update(&serde_json::to_vec(&caused).unwrap_or_default());
    ReleaseEffect {
        schema: ReleaseEffect::SCHEMA,
        summary: plan.summary.clone(),
        deletes: deletions(&changes).to_owned(),
        changes: grouped(catalog, path, changes, &name_of),
        held_sites,
        waves_held: after.groups().iter().any(|group| group.record.are_waves_held()),
        notes,
        token: token.finalize().to_hex()[..TOKEN_DIGITS].to_owned(),
    }
}

/// What an operator confirms about one change. Times, the number of edits and a site's heartbeats vary too often for that.
fn identity(change: &SiteChange, name_of: &impl Fn(&Tree) -> Option<String>) -> String {
    let is_deferred = matches!(change.when, When::Pause { .. } | When::Window(_));
    format!(
        "{:?}",
        (&change.site, is_deferred, change.work, change.from.as_ref().and_then(name_of), name_of(&change.to))
    )
}

/// A paused release hides the effect of an action until it is resumed.
fn notes_on_pauses(
    catalog: &Catalog,
    plan: &Plan<'_>,
    situation: &Situation<'_, impl Membership>,
    after: &Catalog,
    changes: &[SiteChange],
) -> Vec<String> {
    let mut notes = Vec::new();
    for release in after.active_at(situation.path).flat_map(|group| group.record.active()) {
        if after.order(release.id).is_none_or(|ledger| ledger.terms.intent != Intent::Pause) {
            continue;
        }
        let mut operations = plan.operations.clone();
        operations.push(Operation::Intend(release.id, Intent::Run));
        let resumed = catalog.effect(&operations, situation).changes;
        let waiting = resumed.into_iter().filter(|it| it.when == When::Now && !changes.contains(it));
        let waiting: Vec<String> = waiting.map(|change| change.site).collect();
        if !waiting.is_empty() {
            notes.push(format!(
                "{} stays paused, and resuming it switches {}",
                label(release),
                listed(&waiting)
            ));
        }
    }
    notes
}

/// A rollback leaves out the sites that follow a later release of another selector.
fn notes_on_other_groups(
    plan: &Plan<'_>,
    situation: &Situation<'_, impl Membership>,
    after: &Catalog,
) -> Vec<String> {
    let selector = plan.operations.iter().find_map(|operation| match operation {
        Operation::Replace(order, _) if order.reverted().is_none() => order.selector(),
        _ => None,
    });
    let Some(selector) = selector else { return Vec::new() };
    let mut others = BTreeMap::<(String, String), Vec<String>>::new();
    for site in situation.membership.selected(selector) {
        let offers = after.offers(situation.path, &site);
        if let Some(offer) = offers.first().filter(|offer| offer.group.record.selector != selector) {
            others.entry((label(offer.release), offer.group.record.selector.clone())).or_default().push(site);
        }
    }
    let describe = |((release, other), sites): ((String, String), Vec<String>)| {
        format!("the rollback leaves out {}, because {release} stays in force for {other}", listed(&sites))
    };
    others.into_iter().map(describe).collect()
}

fn notes_on_waves(
    after: &Catalog,
    group: &Group,
    before: Option<&Record>,
    presence: &impl Fn(u64, &str) -> Presence,
) -> Vec<String> {
    let record = &group.record;
    let mut notes = Vec::new();
    if record.are_waves_held() {
        let next =
            record.candidate.as_ref().map_or_else(|| "the next release".to_owned(), |it| label(&it.release));
        notes.push(format!(
            "the waves for {} stay held, so no further site switches to {next} until the hold ends",
            record.selector
        ));
    }
    if let Some(earlier) = before.and_then(|it| it.candidate.as_ref()).filter(|it| it.halt.is_some()) {
        let id = earlier.release.id;
        let is_active = record.active().any(|release| release.id == id);
        match record.candidate_of(id).and_then(|it| it.halt.as_ref()) {
            Some(halt) => notes.push(format!(
                "{} stays halted because of {}",
                label(&earlier.release),
                listed(&halt.sites)
            )),
            None if is_active => notes.push(format!("the halt of {} ends", label(&earlier.release))),
            None => {}
        }
    }
    if let Some(candidate) = &record.candidate
        && candidate.is_deserted(&after.evidence(group, |site| presence(candidate.release.id, site)))
    {
        let name = label(&candidate.release);
        notes.push(format!(
            "no site of wave {} runs {name} any more, so it waits until you promote or abort it",
            candidate.wave + 1
        ));
    }
    notes
}

fn grouped(
    catalog: &Catalog,
    path: &str,
    mut changes: Vec<SiteChange>,
    name_of: &impl Fn(&Tree) -> Option<String>,
) -> Vec<ReleaseSiteChange> {
    // The later changes are in the sequence of their times already.
    changes.sort_by_key(|change| (change.when > When::Anyway, change.when == When::Anyway));
    let mut groups: Vec<ReleaseSiteChange> = Vec::new();
    let mut indexes = BTreeMap::new();
    for change in changes {
        let group = describe_change(&change, catalog.local_edits(path, &change.site), name_of);
        let index = *indexes.entry((change.when, group.text.clone())).or_insert_with(|| {
            groups.push(group);
            groups.len() - 1
        });
        groups[index].sites.push(change.site);
    }
    groups
}

/// The group of a change, without its sites.
fn describe_change(
    change: &SiteChange,
    edits: Option<&str>,
    name_of: &impl Fn(&Tree) -> Option<String>,
) -> ReleaseSiteChange {
    let from = change.from.as_ref().and_then(name_of);
    let to = name_of(&change.to);
    let target = to.as_deref().unwrap_or("the tree from before the first release, if there was one");
    let (work, mut text) = match (change.work, &from) {
        (Work::Switch, Some(from)) => (ReleaseWork::Switch, format!("switch from {from} to {target}")),
        (Work::Switch, None) => (ReleaseWork::Switch, format!("switch to {target}")),
        (Work::Restore, _) => (
            ReleaseWork::Restore,
            format!("restore {target}, and save the {}", edits.unwrap_or("local edits")),
        ),
        (Work::Hook, _) => (ReleaseWork::Hook, format!("run the hook again with {target}")),
    };
    let (when, at_ms, condition) = match change.when {
        When::Now => (ReleaseChangeTime::Now, None, String::new()),
        When::Anyway => (ReleaseChangeTime::Anyway, None, ", with or without this action".to_owned()),
        When::Pause { at_ms, wave } => {
            (ReleaseChangeTime::Pause, Some(at_ms), format!(" after the pause of wave {}", wave + 1))
        }
        When::Window(at_ms) => (ReleaseChangeTime::Window, Some(at_ms), " when the window opens".to_owned()),
        When::Recovery => {
            (ReleaseChangeTime::Recovery, None, " once the unreachable or blocked sites are back".to_owned())
        }
    };
    text += &condition;
    // The milliseconds would only confuse.
    let at = at_ms.map(|at_ms| Timestamp::from_unix_ms(at_ms - at_ms % 1000));
    text.extend(at.map(|at| format!(", not before {at}")));
    ReleaseSiteChange { sites: Vec::new(), work, from, to, when, at, text }
}

fn deletions(changes: &[SiteChange]) -> &'static str {
    match changes.iter().filter(|change| change.when != When::Anyway).map(|change| change.work).max() {
        Some(Work::Switch) => {
            "Old releases beyond those that a site keeps. Edited and added files are saved beside the release."
        }
        Some(Work::Restore) => {
            "Nothing. Edited files, and added ones that are not excluded, are saved beside the release."
        }
        Some(Work::Hook) | None => "Nothing.",
    }
}

const TOKEN_DIGITS: usize = 16;
