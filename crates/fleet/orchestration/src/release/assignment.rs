//! Decides which release a site should run at a path, among those of all groups that select it.
use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::candidate::Candidate;
use super::catalog::{Catalog, Group, Origin};
use super::record::{Fate, Release};
use super::selector::canonical;
use super::trees::Trees;
use crate::order::{End, Ledger, Order, OrderId};

/// A stable release or a candidate that is meant for a site.
#[derive(Debug, Clone, Copy)]
pub struct Offer<'a> {
    /// Its group.
    pub group: &'a Group,
    /// The release.
    pub release: &'a Release,
    /// Set unless it is stable.
    pub candidate: Option<&'a Candidate>,
    /// The order that delivers it at present.
    pub carrier: Option<&'a Ledger>,
}

/// What a site should do at one path.
#[derive(Debug, Clone, Copy)]
pub struct Assignment<'a> {
    /// The release that it should run in the end.
    pub desired: Offer<'a>,
    /// The release that it should run now.
    pub target: Option<Offer<'a>>,
    /// The release that it runs until a candidate admits it.
    pub stable: Option<Offer<'a>>,
    /// Whether it may switch to the target now.
    pub may_switch: bool,
    /// Since when an operator holds it. The target is then the release that it runs, if that is still offered.
    pub held_at_ms: Option<u64>,
}

impl<'a> Offer<'a> {
    /// The end of a site's part in the release.
    pub fn end(&self, site: &str) -> Option<&'a End> {
        self.carrier?.ends.get(site)
    }

    pub(super) fn is_standing_stable(&self) -> bool {
        self.candidate.is_none() && self.group.origin != Origin::Once
    }
}

impl Assignment<'_> {
    /// The order that the site loads even if its target has a higher ID, as the rollback of another group may. A site runs its
    /// orders by their IDs, so it skips this one too until it has that target.
    pub fn spared_order(&self, site: &str) -> Option<OrderId> {
        let id = self.desired.release.id;
        self.target.is_none_or(|target| target.release.id <= id || target.end(site).is_some()).then_some(id)
    }

    /// The orders in which the site checks its part once that has ended: the target, and a candidate that failed to load.
    pub fn checked_orders(&self, site: &str) -> Vec<OrderId> {
        let has_failed = |offer: &Offer<'_>| offer.end(site).is_some_and(|end| !end.has_arrived());
        let may_load = self.held_at_ms.is_none() && self.spared_order(site).is_some();
        let retried = Some(self.desired).filter(|offer| may_load && has_failed(offer));
        let mut ids: Vec<OrderId> =
            self.target.iter().chain(&retried).filter_map(|it| Some(it.carrier?.id)).collect();
        ids.dedup();
        ids
    }

    /// The digests of the trees that the site must keep, however many releases follow them.
    pub fn pinned(&self, trees: &Trees) -> Vec<String> {
        let stable = self.stable.and_then(|offer| offer.release.digest());
        let worked = trees.worked.as_ref().and_then(|tree| tree.digest.as_deref());
        stable.into_iter().chain(worked).map(str::to_owned).collect()
    }
}

impl Catalog {
    /// What a site with these trees should do. Any member can write a record, so a site follows only the offers that
    /// `is_permitted` accepts.
    pub fn assign(
        &self,
        site: &str,
        trees: &Trees,
        now_ms: u64,
        is_permitted: impl Fn(&Offer<'_>) -> bool,
    ) -> Option<Assignment<'_>> {
        let mut offers = self.offers(&trees.path, site);
        offers.retain(&is_permitted);
        let held_at_ms = self.held_at_ms(&trees.path, site, &is_permitted);
        // A stable release hides all offers below it.
        let visible =
            offers.iter().position(|offer| offer.candidate.is_none()).map_or(offers.len(), |at| at + 1);
        offers.truncate(visible);
        let is_due = |offer: &&Offer<'_>| match offer.candidate {
            // A halt or the end of the window sends no site back that has switched.
            Some(_) if trees.has_tried(offer.release.id) => true,
            Some(_) if held_at_ms.is_some() => false,
            Some(_) if offer.end(site).is_some_and(End::has_arrived) => true,
            Some(candidate) => candidate.lets_switch(site, offer.group.canaries.contains(site), now_ms),
            None => held_at_ms.is_none() || trees.has_tried(offer.release.id),
        };
        let target = offers.iter().find(is_due).copied();
        let may_switch = target.is_some_and(|Offer { release, group, .. }| {
            // The window protects a running application, so it delays neither a first tree nor a repair.
            let is_upgrade = trees.runs.as_ref().is_some_and(|tree| tree.order < release.id)
                && !trees.has_tried(release.id);
            release.order.window().is_open(now_ms) || (!is_upgrade && group.origin != Origin::Once)
        });
        let stable = offers.last().filter(|offer| offer.candidate.is_none()).copied();
        Some(Assignment { desired: *offers.first()?, target, stable, may_switch, held_at_ms })
    }

    /// The paths at which an operator holds a site, whether or not a release there selects it.
    pub fn held_paths(&self, site: &str, is_permitted: impl Fn(&Offer<'_>) -> bool) -> BTreeSet<String> {
        let holding = self.groups().iter().filter(|group| group.record.holds.contains_key(site));
        let paths = holding.map(|group| &group.record.path);
        paths.filter(|path| self.held_at_ms(path, site, &is_permitted).is_some()).cloned().collect()
    }

    /// The paths at which the author of an order holds the waves of the same selector.
    pub fn paths_with_held_waves<'a>(&'a self, ledger: &'a Ledger) -> impl Iterator<Item = &'a String> {
        // A hold of the waves stops no rollback.
        let selector = if ledger.order.undone().is_none() { ledger.order.selector() } else { None };
        let is_held = move |group: &&Group| {
            group.record.are_waves_held()
                && group.author == ledger.author
                && selector.map(canonical).as_ref() == Some(&group.record.selector)
        };
        self.groups().iter().filter(is_held).map(|group| &group.record.path)
    }

    fn held_at_ms(&self, path: &str, site: &str, is_permitted: impl Fn(&Offer<'_>) -> bool) -> Option<u64> {
        let may_hold = |group: &&Group| {
            let offer =
                |release| Offer { group, release, candidate: None, carrier: self.carrier(group, release) };
            group.record.releases().any(|release| is_permitted(&offer(release)))
        };
        self.holders(path, site).find(may_hold).map(|group| group.record.holds[site])
    }

    /// The releases that are meant for a site at a path, the one with the highest precedence first.
    pub fn offers(&self, path: &str, site: &str) -> Vec<Offer<'_>> {
        let mut offers = Vec::new();
        for group in self.active_at(path).filter(|group| group.sites.contains(site)) {
            offers.extend(group.record.active().map(|release| Offer {
                group,
                release,
                candidate: group.record.candidate_of(release.id),
                carrier: self.carrier(group, release),
            }));
        }
        // An author without orders has left the cluster or made its record up, so it displaces no other.
        let authors: Vec<&String> = offers.iter().filter_map(|offer| Some(&offer.carrier?.author)).collect();
        let has_order = |group: &Group| authors.contains(&&group.author);
        offers.sort_by_key(|offer| {
            Reverse((has_order(offer.group), offer.release.precedence, offer.release.id))
        });
        let standing = offers.iter().find(|offer| offer.is_standing_stable()).and_then(|offer| offer.carrier);
        offers.retain(|offer| {
            // A failed release is still what the operator wants, but an exchange fails if the operator was mistaken.
            let is_exchange = offer.release.order.reverted().is_some();
            let is_mistake = is_exchange && offer.end(site).is_some_and(|end| !end.has_arrived());
            // A rollback yields to the other groups, but not to an earlier single order.
            let is_outdated =
                offer.group.origin == Origin::Once && standing.is_some_and(|it| it.id > offer.release.id);
            !is_mistake && !is_outdated
        });
        offers
    }

    /// Whether a site has the stable release of another group in place of `release`.
    pub fn is_taken(&self, group: &Group, release: &Release, site: &str) -> bool {
        self.offers(&group.record.path, site).iter().any(|offer| {
            let is_later = !offer.group.is(group) && offer.release.precedence > release.precedence;
            is_later && offer.is_standing_stable() && is_trusted(offer, &group.author, site)
        })
    }

    /// The orders that select sites to which they must not deliver, each without those sites.
    pub(super) fn confined_orders(&self) -> Vec<Ledger> {
        let mut confined = Vec::new();
        for group in self.groups().iter().filter(|group| group.origin == Origin::Stored) {
            let path = &group.record.path;
            for release in group.record.active() {
                let Some(ledger) = self.carrier(group, release) else { continue };
                let is_held = |site: &str| {
                    // A held site may still repair the release that it runs.
                    self.holders(path, site).any(|it| it.author == group.author)
                        && !self.is_target(release, site)
                        // It finishes a switch that it has begun, so it keeps its place in the wave.
                        && self.report(path, site).is_none_or(|trees| trees.switching != Some(release.id))
                };
                let mut receivers = ledger.order.receivers.clone();
                receivers.retain(|site| {
                    ledger.ends.contains_key(site) || !(is_held(site) || self.is_taken(group, release, site))
                });
                if receivers.len() < ledger.order.receivers.len() {
                    confined.push(Ledger {
                        order: Order { receivers, ..ledger.order.clone() },
                        ..ledger.clone()
                    });
                }
            }
        }
        confined
    }

    /// Whether a held site has `release` as its target, which does not depend on the time.
    fn is_target(&self, release: &Release, site: &str) -> bool {
        let trees = self.trees(&release.order.arrival_path().unwrap_or_default(), site);
        let target = self.assign(site, &trees, 0, |_| true).and_then(|assignment| assignment.target);
        target.is_some_and(|offer| offer.release.id == release.id)
    }

    /// Whether a site that runs the release of the order `later` takes that of the order `id` without a command.
    pub(super) fn yields(&self, later: OrderId, id: OrderId) -> bool {
        if self.is_lost(later) {
            return false;
        }
        let Some((group, own)) = self.release(id).filter(|(group, _)| group.origin == Origin::Stored) else {
            return false;
        };
        let is_weaker = |other: &Release| {
            matches!(other.fate, Some(Fate::Replaced | Fate::Aborted)) || other.precedence < own.precedence
        };
        // The waves decide when a site switches to a candidate.
        group.record.candidate_of(id).is_some()
            || self.release(later).is_some_and(|(_, other)| is_weaker(other))
    }

    /// A group whose destination lies inside that of a new atomic order, or around it, at one of the order's receivers.
    pub fn nested_with(&self, order: &Order, author: &str) -> Option<&Group> {
        let path = order.arrival_path()?;
        let at = |other| {
            order.receivers.iter().find_map(|site| {
                let mut offers = self.offers(other, site).into_iter();
                offers.find(|offer| offer.group.origin != Origin::Once && is_trusted(offer, author, site))
            })
        };
        self.paths().filter(|other| are_nested(&path, other)).find_map(at).map(|offer| offer.group)
    }
}

/// Whether one of two normalised paths lies inside the other.
pub fn are_nested(one: &str, other: &str) -> bool {
    let contains =
        |outer: &str, inner: &str| inner.strip_prefix(outer).is_some_and(|rest| rest.starts_with('/'));
    contains(one, other) || contains(other, one)
}

/// Only a site knows which authors have the right there, so the offer of another one counts once the site has accepted it.
pub(super) fn is_trusted(offer: &Offer<'_>, author: &str, site: &str) -> bool {
    offer.group.author == author || offer.carrier.is_some_and(|ledger| ledger.has_arrived_at(site))
}
