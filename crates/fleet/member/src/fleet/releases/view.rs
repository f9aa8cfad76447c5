//! Lists each destination with the state of its sites. It makes no calls to other members.

use dwcp_api::{
    ReleaseDestination, ReleaseList, ReleaseSite, ReleaseSiteState as SiteState, ReleaseState, Timestamp,
};
use dwcp_orchestration::release::{Catalog, Group, Origin, Release};
use dwcp_outcome::text::clean;

use super::notice::notice;
use super::rows::View;
use super::status::{describe, describe_candidate};
use super::store::Snapshot;
use super::words::command;
use crate::fleet::{Fleet, orders};

/// All destinations.
pub fn list(fleet: &Fleet) -> ReleaseList {
    let snapshot = Snapshot::current(fleet);
    let groups = snapshot.catalog.groups().iter();
    let mut destinations: Vec<_> = groups.filter_map(|group| destination(fleet, &snapshot, group)).collect();
    destinations.sort_by_cached_key(|it| {
        (
            it.state != ReleaseState::Halted,
            it.sites_current == it.sites_total,
            it.path.clone(),
            it.desired.order,
        )
    });
    let stale_s = fleet.stale_s();
    ReleaseList { schema: ReleaseList::SCHEMA, destinations, stale_s }
}

/// The sites that lack a destination's release for any reason, except for a pause that is running.
pub fn sites_behind(destination: &ReleaseDestination) -> impl Iterator<Item = &ReleaseSite> {
    let is_pausing =
        destination.candidate.as_ref().is_some_and(|candidate| candidate.pause_ends_at.is_some());
    let is_behind =
        move |site: &&ReleaseSite| site.state != SiteState::Current && !(site.on_stable && is_pausing);
    destination.sites.iter().chain(&destination.unselected).filter(is_behind)
}

fn destination(fleet: &Fleet, snapshot: &Snapshot, group: &Group) -> Option<ReleaseDestination> {
    let catalog = &snapshot.catalog;
    let record = &group.record;
    let mut verdicts = catalog.verdicts(group, snapshot.now_ms);
    // A single order does not apply again once the release that has replaced it is removed.
    verdicts.retain(|verdict| {
        let offers = || catalog.offers(&record.path, verdict.site);
        group.origin != Origin::Once
            || verdict.trees.runs.as_ref().is_none_or(|tree| tree.order <= record.last_order)
            || offers().iter().any(|offer| offer.group.origin != Origin::Once)
    });
    // A halt stays in sight if its last site has left the group.
    let is_halt_alone = record.candidate.is_some() && group.sites.is_empty();
    // So does a failure, until the next release at the path.
    let is_newest = |failed: &Release| {
        catalog
            .groups()
            .iter()
            .filter(|it| it.record.path == record.path)
            .flat_map(|it| it.record.releases())
            .all(|it| it.id <= failed.id || it.order.undone().is_some())
    };
    let failed = if group.origin == Origin::Once { None } else { record.failed() };
    let is_in_force = group.origin != Origin::Once && record.desired().is_some();
    let unselected: Vec<_> = if is_in_force { catalog.unselected(group).collect() } else { Vec::new() };
    // A hold outlasts its release, and would stop the next one.
    let is_held = |site: &&String| catalog.holders(&record.path, site).any(|holder| holder.is(group));
    let held_sites: Vec<String> = record.holds.keys().filter(is_held).cloned().collect();
    let has_hidden_hold = outlasting_hold(catalog, group).is_some()
        || held_sites.iter().any(|site| catalog.offers(&record.path, site).is_empty());
    if verdicts.is_empty()
        && unselected.is_empty()
        && !is_halt_alone
        && !has_hidden_hold
        && !failed.is_some_and(is_newest)
    {
        return None;
    }
    let desired = record.releases().next()?;
    let history = catalog.history(group);
    let view = View::new(fleet, snapshot, group, &verdicts);
    let mut sites: Vec<ReleaseSite> = verdicts.iter().map(|verdict| view.site(verdict)).collect();
    sites.sort_by(|a, b| (a.state, &a.name).cmp(&(b.state, &b.name)));
    let earlier = history.iter().filter(|release| release.id != desired.id).take(HISTORY_MAX);
    Some(ReleaseDestination {
        path: record.path.clone(),
        selector: desired.order.selector().map(|selector| clean(selector.as_bytes())),
        author: group.author.clone(),
        state: match &record.candidate {
            Some(candidate) if candidate.halt.is_some() => ReleaseState::Halted,
            Some(candidate) if candidate.held_at_ms.is_some() => ReleaseState::Held,
            Some(_) => ReleaseState::Advancing,
            None if record.stable.is_some() => ReleaseState::Stable,
            None => ReleaseState::Ended,
        },
        desired: describe(fleet, group, desired),
        stable: record.stable.as_ref().map(|stable| describe(fleet, group, stable)),
        candidate: record.candidate.as_ref().map(describe_candidate),
        notice: destination_notice(fleet, snapshot, group, desired),
        sites_total: sites.len() as u64,
        sites_current: sites.iter().filter(|site| site.state == SiteState::Current).count() as u64,
        sites,
        history: earlier.map(|release| describe(fleet, group, release)).collect(),
        next_held_at: outlasting_hold(catalog, group).map(Timestamp::from_unix_ms),
        held_sites,
        failed: failed.map(|release| describe(fleet, group, release)),
        unselected: unselected.into_iter().map(|(name, trees)| view.unselected_site(name, trees)).collect(),
    })
}

/// Since when an operator holds the waves of a group that has no candidate.
pub(super) fn outlasting_hold(catalog: &Catalog, group: &Group) -> Option<u64> {
    let record = &group.record;
    // The member that has taken the record over has copied its hold, and cannot end it in the original.
    let is_successor = |other: &Group| !other.is(group) && other.record.selector == record.selector;
    let is_taken_over = (record.desired().is_none() || group.author.is_empty())
        && catalog.active_at(&record.path).any(is_successor);
    if is_taken_over { None } else { record.waves_held_at_ms }
}

fn destination_notice(
    fleet: &Fleet,
    snapshot: &Snapshot,
    group: &Group,
    desired: &Release,
) -> Option<String> {
    let catalog = &snapshot.catalog;
    if let Some(finding) = fleet.cluster.member().ok().and_then(|local| local.replica.outdated()) {
        return Some(finding.detail);
    }
    if outlasting_hold(catalog, group).is_some() {
        return Some(format!(
            "an operator holds the waves of the next release, until `{}`",
            command(catalog, group, "unhold")
        ));
    }
    if group.record.desired().is_none() {
        let remove = if group.author.is_empty() {
            "dwcp cluster purge".into()
        } else {
            command(catalog, group, "remove")
        };
        if catalog.verdicts(group, snapshot.now_ms).is_empty() {
            return Some(format!(
                "no release is in force; send one that works, or stop listing the failure with `{remove}`"
            ));
        }
        return Some(format!(
            "the release has ended, but has left sites broken or on a rejected tree; send one that works, or stop listing them with `{remove}`"
        ));
    }
    let carrier =
        catalog.carrier(group, desired).filter(|it| it.is_in_force() || group.origin == Origin::Once);
    let Some(ledger) = carrier else {
        let fix = match &desired.tree {
            Some(_) => {
                format!("`{} {}` lets the sites supply it", command(catalog, group, "rollback"), desired.id)
            }
            None => "send it again".to_owned(),
        };
        return Some(format!("no order delivers the release to new sites any more; {fix}"));
    };
    let undone = desired.order.undone().and_then(|id| group.record.history.iter().find(|it| it.id == id));
    if undone.or(group.record.aborted()).is_some_and(|release| release.order.watched().is_some()) {
        return Some("the rollback has ended the watch of the source; repeat the command with --watch to start it again".into());
    }
    orders::standing_notice(fleet, ledger).or_else(|| notice(fleet, snapshot, group, desired))
}

const HISTORY_MAX: usize = 10;
