//! Compares what each site reports with what it should run, and names the command that helps.
use super::assignment::{Assignment, Offer, is_trusted};
use super::catalog::{Catalog, Group, Origin};
use super::record::Fate;
use super::selector::canonical;
use super::trees::Trees;
use crate::order::{End, OrderId, Outcome};

/// How one site relates to its releases.
#[derive(Debug, Clone)]
pub struct Verdict<'a> {
    /// The member's name.
    pub site: &'a str,
    /// Its condition.
    pub condition: Condition,
    /// The release to which the condition refers.
    pub offer: Offer<'a>,
    /// It runs the stable release, and is on its way to a candidate whose waves or time decide when it switches.
    pub is_on_schedule: bool,
    /// Since when an operator holds it.
    pub held_at_ms: Option<u64>,
    /// What it runs and keeps.
    pub trees: Trees,
    /// The order to which a request to verify or repair the site refers.
    pub checked_order: Option<OrderId>,
    /// What an operator can do.
    pub advice: Option<Advice>,
}

/// A site's condition with respect to one release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// It runs the release, and its hook has succeeded.
    Current,
    /// Its part has not ended.
    Unfinished,
    /// Its hook has failed.
    HookFailed,
    /// Its files were changed or removed after the switch.
    Edited,
    /// It has had the release, but now runs another.
    OtherRelease,
    /// It has switched to a candidate that was given up, and leaves it by itself.
    Returning,
    /// The order has delivered another tree to it than to most sites.
    OtherContent,
    /// Its part has failed.
    Failed,
    /// Its operator has withdrawn it from the order.
    Withdrawn,
    /// It is held on another tree.
    Held,
    /// No order delivers or checks its release any more.
    Undelivered,
}

/// A command that applies to a site in its present state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Advice {
    /// `releases rerun-hook`.
    RerunHook,
    /// `releases repair`.
    Repair,
    /// `orders retry`, for an order that does not stay in force.
    Retry,
    /// `releases rollback` to the very release, which gives it a new order.
    Redeliver,
    /// `releases unhold`.
    Unhold,
}

impl Verdict<'_> {
    /// Whether the site has a fault, or runs neither the stable release nor a candidate to which it was admitted.
    pub fn differs(&self) -> bool {
        self.condition != Condition::Current && !self.is_on_schedule
    }
}

impl Catalog {
    /// The sites that follow a group. If its releases have ended, these are the sites that they have left in a bad state.
    pub fn verdicts<'a>(&'a self, group: &'a Group, now_ms: u64) -> Vec<Verdict<'a>> {
        group.sites.iter().filter_map(|site| self.verdict(group, site, now_ms)).collect()
    }

    /// The verdict on one site, if [`Self::verdicts`] has one.
    pub fn verdict<'a>(&'a self, group: &'a Group, site: &str, now_ms: u64) -> Option<Verdict<'a>> {
        if group.record.desired().is_none() && group.origin != Origin::Stored {
            return None;
        }
        let site = group.sites.get(site)?;
        let trees = self.trees(&group.record.path, site);
        // Another author hides this group only from the sites that have accepted its release.
        let counts = |offer: &Offer<'_>| is_trusted(offer, &group.author, site);
        let Some(assignment) = self.assign(site, &trees, now_ms, counts) else {
            return left_over(group, site, trees);
        };
        let mut verdict = assignment.desired.group.is(group).then(|| judge(site, trees, &assignment))?;
        // A single order, such as a revert, hides the stable releases of all groups, but does not end them.
        if verdict.is_on_schedule && assignment.stable.is_some_and(|it| it.group.origin == Origin::Once) {
            let mut offers = self.offers(&group.record.path, site).into_iter().filter(counts);
            let hidden = offers.find(Offer::is_standing_stable);
            verdict.is_on_schedule = is_switching(&verdict.trees, assignment.desired.release.id)
                || hidden.is_none_or(|offer| verdict.trees.runs_tree_of(offer.release));
        }
        if self.is_returning(&verdict) {
            verdict.condition = Condition::Returning;
            verdict.is_on_schedule = false;
            verdict.advice = None;
        }
        // Without a report of its trees, a site is known to check only its newest order.
        if verdict.checked_order != Some(assignment.desired.release.id)
            && self.is_older(&group.record.path, site)
        {
            verdict.checked_order = None;
            verdict.advice.take_if(|advice| matches!(advice, Advice::Repair | Advice::RerunHook));
        }
        Some(verdict)
    }

    /// Whether the order `id` has carried a candidate that was aborted or replaced.
    pub fn is_given_up(&self, id: OrderId) -> bool {
        self.release(id)
            .is_some_and(|(_, release)| matches!(release.fate, Some(Fate::Aborted | Fate::Replaced)))
    }

    fn is_returning(&self, verdict: &Verdict<'_>) -> bool {
        let Verdict { site, offer, trees, .. } = verdict;
        let Some(id) = trees.switching.or(trees.runs.as_ref().map(|tree| tree.order)) else { return false };
        // Any other end is a failure of this release, which the site only retries.
        let can_reopen = |end: &End| {
            (end.has_arrived() && trees.failed != Some(offer.release.id)) || end.report.replaced_by.is_some()
        };
        // The stable release has failed at the site, which has found no earlier tree either.
        let is_stranded = trees.abandoned == Some(id) && trees.switching.is_none();
        id > offer.release.id
            && !is_stranded
            && verdict.held_at_ms.is_none()
            && offer.group.origin == Origin::Stored
            && offer.carrier.is_some_and(|ledger| ledger.keeps_parts())
            && offer.end(site).is_some_and(can_reopen)
            && self.is_given_up(id)
            && !self.is_older(&trees.path, site)
    }

    /// The members that run a release of a group, although no release at its path selects them any more.
    pub fn unselected<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = (&'a String, &'a Trees)> {
        let path = &group.record.path;
        let is_own = move |id| match self.order(id) {
            Some(ledger) => ledger.order.selector().map(canonical).as_ref() == Some(&group.record.selector),
            None => group.record.releases().any(|release| release.id == id),
        };
        self.reports(path).filter(move |(site, trees)| {
            !group.sites.contains(*site)
                && self.offers(path, site).is_empty()
                && trees.runs.as_ref().is_some_and(|tree| is_own(tree.order))
        })
    }
}

fn judge<'a>(site: &'a str, trees: Trees, assignment: &Assignment<'a>) -> Verdict<'a> {
    let Assignment { desired, target, stable, held_at_ms, .. } = *assignment;
    let condition_of = |offer: &Offer<'_>| condition(offer, site, &trees);
    // What the site should run now matters more than a candidate for which it waits.
    let offer =
        target.filter(|it| held_at_ms.is_some() || condition_of(it) != Condition::Current).unwrap_or(desired);
    let condition = match condition_of(&offer) {
        _ if held_at_ms.is_some() && target.is_none() => Condition::Held,
        Condition::Current if held_at_ms.is_some() && offer.release.id != desired.release.id => {
            Condition::Held
        }
        condition => condition,
    };
    let order = &desired.release.order;
    let is_staged =
        desired.candidate.is_some() && (!order.waves().steps.is_empty() || order.window().start_ms.is_some());
    let is_on_stable = stable.is_some_and(|stable| condition_of(&stable) == Condition::Current);
    let is_on_schedule = match condition {
        Condition::Unfinished => is_staged && (is_on_stable || is_switching(&trees, desired.release.id)),
        Condition::Held => is_on_stable,
        _ => false,
    };
    let advice = advice(condition, &offer, site);
    let checked = assignment.checked_orders(site);
    let checked_order = checked.iter().find(|id| **id == offer.release.id).or(checked.first()).copied();
    Verdict { site, checked_order, condition, offer, is_on_schedule, held_at_ms, trees, advice }
}

/// Between its switch and the end of its part, a site runs the candidate, and no hook has failed with that.
fn is_switching(trees: &Trees, id: OrderId) -> bool {
    trees.has_tried(id) && (trees.last_order < id || (trees.is_working && trees.failed != Some(id)))
}

fn condition(offer: &Offer<'_>, site: &str, trees: &Trees) -> Condition {
    let runs_it = trees.runs_tree_of(offer.release);
    let is_delivering = offer.carrier.is_some_and(|it| it.is_open() || offer.group.origin == Origin::Once);
    let Some(end) = offer.end(site) else {
        return match (runs_it, trees.is_working) {
            _ if is_delivering => Condition::Unfinished,
            // Version 0.4.0 has cancelled the order of the stable release for this candidate.
            (true, true) if offer.group.record.candidate.is_some() => Condition::Current,
            (true, false) => Condition::HookFailed,
            // Without an order, the site does not check its tree, so nothing shows that it still has the release.
            _ => Condition::Undelivered,
        };
    };
    let has_other_content = offer.carrier.is_some_and(|ledger| ledger.has_other_content(end));
    let runs_another = !runs_it && trees.runs.as_ref().is_some_and(|tree| tree.order != offer.release.id);
    match end.outcome {
        _ if end.has_arrived() && runs_another && !end.report.has_returned => Condition::OtherRelease,
        _ if end.report.has_hook_failed => Condition::HookFailed,
        _ if end.report.difference.is_some() => Condition::Edited,
        Outcome::Done if has_other_content => Condition::OtherContent,
        Outcome::Done if trees.runs.is_none() => Condition::Edited,
        // The site has returned to this tree by itself, and the hook has failed then.
        Outcome::Done if !trees.is_working => Condition::HookFailed,
        Outcome::Done => Condition::Current,
        Outcome::Withdrawn if end.report.replaced_by.is_none() => Condition::Withdrawn,
        _ => Condition::Failed,
    }
}

fn advice(condition: Condition, offer: &Offer<'_>, site: &str) -> Option<Advice> {
    let can_reopen = offer.carrier.is_some_and(|ledger| ledger.keeps_parts());
    let has_manifest = offer.release.tree.as_ref().is_some_and(|tree| tree.root.is_some());
    let is_in_place = |end: &End| {
        end.report.has_hook_failed
            && !end.report.has_returned
            && end.report.difference.as_ref().is_none_or(|it| it.order == Some(offer.release.id))
    };
    match condition {
        Condition::Current
        | Condition::Unfinished
        | Condition::Returning
        | Condition::Withdrawn
        | Condition::OtherContent => None,
        Condition::Held => Some(Advice::Unhold),
        Condition::HookFailed if offer.end(site).is_some_and(is_in_place) => Some(Advice::RerunHook),
        Condition::Failed if offer.group.origin == Origin::Once => {
            offer.carrier.filter(|ledger| ledger.state().is_final()).map(|_| Advice::Retry)
        }
        _ if can_reopen => Some(Advice::Repair),
        _ => has_manifest.then_some(Advice::Redeliver),
    }
}

/// The end of a release must not hide a site at which it does not work, or that still runs a rejected tree.
fn left_over<'a>(group: &'a Group, site: &'a str, trees: Trees) -> Option<Verdict<'a>> {
    let release =
        group.record.history.iter().find(|it| trees.runs.as_ref().is_some_and(|tree| tree.order == it.id))?;
    let condition = match release.fate? {
        _ if !trees.is_working => Condition::HookFailed,
        Fate::Replaced | Fate::Aborted | Fate::Cancelled => Condition::Undelivered,
        // An exchange has undone the release at the other sites.
        _ if release.rolled_back_by.is_some() => Condition::Undelivered,
        Fate::Superseded | Fate::RolledBack | Fate::Ended => return None,
    };
    Some(Verdict {
        site,
        condition,
        offer: Offer { group, release, candidate: None, carrier: None },
        is_on_schedule: false,
        held_at_ms: None,
        trees,
        checked_order: None,
        advice: None,
    })
}
