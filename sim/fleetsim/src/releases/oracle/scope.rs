//! A command changes only the sites and the release that its operator has named or seen, and only a repair deletes local data.
use dwcp_api::ReleaseChange;

use super::history::Delivery;
use super::{Context, FirstSwitch};
use crate::fleet::Event;

/// A command's summary starts with the name of the release that it has changed.
pub(super) fn check_summary(context: &mut Context<'_>, change: &ReleaseChange, summary: &str) {
    if let Some(name) =
        change.release.as_ref().filter(|name| name.starts_with('v') && summary.starts_with('v'))
    {
        let is_meant = summary.split(' ').next() == Some(name);
        context.require(is_meant, "a command has changed a release that its operator has not seen", summary);
    }
}

pub(super) fn check_first_switch(context: &mut Context<'_>, switch: FirstSwitch, delivery: &Delivery<'_>) {
    let node = &context.world.nodes[switch.site];
    let site = &context.history.sites[switch.site];
    let is_selected = site.selectors.contains(&delivery.released.selector);
    context.require(is_selected, "a site has got the build of another group", switch);
    // The window does not delay a site's first tree.
    let is_upgrade = node.trees.current.as_ref().is_some_and(|tree| (1..delivery.id).contains(&tree.order));
    let is_timely = !is_upgrade || site.is_disturbed || delivery.order.window().is_open(node.unix_ms());
    context.require(is_timely, "a site has switched outside its window", switch);
}

pub(super) fn check_edits(context: &mut Context<'_>, event: Event) {
    let (Event::EditsSaved(index, build) | Event::EditsDeleted(index, build)) = event else { return };
    context.report.count("undone edits");
    let history = context.history;
    let site = &history.sites[index];
    let is_repair = site.is_repair_ordered || history.builds[&build].options.auto_repair;
    if matches!(event, Event::EditsDeleted(..)) {
        return context.require(is_repair, "local data was deleted without a repair", event);
    }
    // A site that has left this tree verifies it when it returns, and so does one whose switch was disturbed.
    let has_reason = site.tried.len() > 1 || site.is_disturbed || site.has_failed || history.has_rolled_back;
    let was_held = context.report.situations.contains_key("holds");
    context.require(
        is_repair || has_reason || was_held,
        "a site was changed that has run no other release",
        event,
    );
}
