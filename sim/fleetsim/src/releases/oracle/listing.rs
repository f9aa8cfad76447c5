//! Compares what the hub tells its operators with the truth, for the sites that have had the time to report it.
use dwcp_api::{ReleaseDestination, ReleaseSiteState};
use dwcp_config::MemberSelector;
use dwcp_member::fleet::releases;
use dwcp_orchestration::release::{Fate, Record};

use super::{Context, build_of};
use crate::fleet::HUB;

pub(super) fn check(context: &mut Context<'_>) {
    let Context { world, history, .. } = *context;
    let is_quiet =
        |changed_ms: u64, for_ms| world.now_ms() - changed_ms.max(world.nodes[HUB].started_ms) > for_ms;
    let Some(fleet) =
        world.fleet(HUB).filter(|_| world.is_connected(HUB) && is_quiet(history.recorded_ms, REPORT_MS))
    else {
        return;
    };
    let destinations = releases::list(fleet).destinations;
    for index in 1..world.nodes.len() {
        let site = &history.sites[index];
        let is_edited = world.nodes[index].trees.current.as_ref().is_some_and(|tree| tree.is_edited);
        // Only a periodic check finds an edit.
        if is_quiet(
            site.changed_ms.max(world.nodes[index].started_ms),
            if is_edited { CHECK_MS } else { REPORT_MS },
        ) {
            check_site(context, &destinations, index);
        }
    }
    for record in history.records.values() {
        check_failures(context, &destinations, record);
    }
}

/// A site runs its own group's stable release or a candidate, or it is listed as differing, and raises an alert.
fn check_site(context: &mut Context<'_>, destinations: &[ReleaseDestination], index: usize) {
    let Context { world, history, .. } = *context;
    let node = &world.nodes[index];
    let member = &world.cluster.roster().members[index];
    let selects = |record: &&Record| {
        let selector: MemberSelector = record.selector.parse().expect("a record's selector is valid");
        selector.matches(&member.name, &member.site, &member.region, &member.labels)
    };
    let records = || history.records.values().filter(selects);
    let Some(stable) = records().filter_map(|record| record.stable.as_ref()).max_by_key(|it| it.precedence)
    else {
        return;
    };
    let candidates = records().filter_map(|record| Some(&record.candidate.as_ref()?.release));
    let allowed: Vec<_> = candidates.filter(|it| it.id > stable.precedence).chain([stable]).collect();
    let is_right = allowed.iter().any(|release| node.trees.build() == Some(build_of(&release.order)));
    // A site checks its tree only while the order of that tree is in force.
    let is_intact = node
        .trees
        .current
        .as_ref()
        .is_some_and(|tree| !tree.is_edited || history.cancelled.contains(&tree.order));
    let is_well = is_right && is_intact && history.sites[index].working_since_ms.is_some();
    let mut rows =
        destinations.iter().filter_map(|it| Some((it, it.sites.iter().find(|site| site.name == node.name)?)));
    let Some((destination, row)) = rows.next() else {
        return context.require(false, "a selected site is not listed", index);
    };
    // An operator's exchange is an order without a selector, and takes the place of the release.
    if destination.selector.is_none() {
        return;
    }
    context.report.count("listed sites");
    context.require(is_well || row.differs(), "a site differs, but is not listed so", row);
    let is_alerted = releases::sites_behind(destination).any(|site| site.name == row.name);
    context.require(is_right || is_alerted, "a site stays behind without an alert", row);
    let has_wrong_clock = node.unix_ms().abs_diff(world.nodes[HUB].unix_ms()) > 1_000_000;
    if has_wrong_clock && row.state == ReleaseSiteState::Ready {
        let is_named = row.reason.as_ref().is_some_and(|reason| reason.contains("clock"));
        context.require(is_named, "a site waits with a wrong clock, which is not named", row);
    }
}

/// The fleet halts at its budget of new failures, and a failure stays visible until the next release.
fn check_failures(context: &mut Context<'_>, destinations: &[ReleaseDestination], record: &Record) {
    let Context { world, history, .. } = *context;
    let sent =
        |record: &Record| record.releases().filter(|it| it.order.undone().is_none()).map(|it| it.id).max();
    let newest = history.records.values().filter_map(sent).max();
    let Some(release) = record.releases().find(|release| Some(release.id) == newest) else { return };
    let build = build_of(&release.order);
    let released = &history.builds[&build];
    let has_reported = |index: &&usize| {
        !history.sites[**index].is_disturbed && world.now_ms() - history.sites[**index].changed_ms > REPORT_MS
    };
    let failed =
        released.new_failures.iter().filter(|(_, order)| **order == release.id).map(|(index, _)| index);
    let failed: Vec<&String> = failed.filter(has_reported).map(|index| &world.nodes[*index].name).collect();
    if let Some(candidate) =
        record.candidate_of(release.id).filter(|it| it.step().is_some() && released.overruled == 0)
    {
        let is_within_budget = failed.len() <= released.options.max_failures.unwrap_or(0).into();
        context.require(
            is_within_budget || candidate.halt.is_some(),
            "a release continues beyond its budget of failures",
            release.id,
        );
    }
    if !failed.is_empty() && matches!(release.fate, Some(Fate::Aborted | Fate::Cancelled)) {
        context.report.count("listed failures");
        let mut shown = destinations
            .iter()
            .filter_map(|it| it.failed.as_ref().filter(|it| it.order == release.id)?.failure.as_ref());
        // No record has the hook's output, so the hub is sure to have it only if it can ask one of the sites.
        let can_ask = world.nodes.iter().enumerate().any(|(index, node)| {
            let has_run = world.now_ms() - node.started_ms > REPORT_MS;
            failed.contains(&&node.name) && world.is_connected(index) && has_run
        });
        let output = format!("cannot load build {build}");
        let is_shown = shown.any(|it| {
            failed.iter().all(|site| it.sites.contains(site))
                && (!can_ask || it.hook_output.as_ref() == Some(&output))
        });
        context.require(is_shown, "a failure is no longer visible", (release.id, failed));
    }
}

const REPORT_MS: u64 = 10_000;
const CHECK_MS: u64 = 30_000;
