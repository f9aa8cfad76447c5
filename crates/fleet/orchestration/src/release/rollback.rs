//! Chooses the target of a rollback. A rollback is a standing order that delivers an earlier release again, with that
//! release's manifest.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::catalog::{Catalog, Group, Origin};
use super::record::{Fate, Record, Release};
use super::selector::{canonical, includes};
use crate::order::{
    Kind, Ledger, Options, Order, OrderId, Progress, Restored, Reverted, Role, Rollback, Terms,
};

/// The shortest start of a digest that identifies a release.
pub const DIGEST_DIGITS_MIN: usize = 8;

impl Record {
    /// The release that a rollback undoes: the latest one, even if it was cancelled after sites had switched to it.
    pub fn latest(&self) -> Option<&Release> {
        let is_left_over =
            |it: &&Release| it.id == self.last_order && it.has_arrived && it.fate == Some(Fate::Cancelled);
        self.history.first().filter(is_left_over).or_else(|| self.releases().next())
    }
}

impl Catalog {
    /// The releases that have reached a site and were meant for all sites of a group, the newest first.
    pub fn history(&self, group: &Group) -> Vec<Release> {
        let path = &group.record.path;
        let mut releases: Vec<Release> = group.record.releases().cloned().collect();
        // A removed destination has no history.
        if releases.is_empty() {
            return releases;
        }
        // Any member can record an order, so that of another author counts only if one of the sites has accepted it.
        let is_accepted = |ledger: &Ledger| {
            ledger.author == group.author
                || ledger.done_receivers().any(|site| site != ledger.author && group.sites.contains(site))
        };
        for other in self.groups().iter().filter(|it| it.record.path == *path && !it.is(group)) {
            let is_confirmed = |release: &&Release| {
                let order = self.order(release.id).filter(|it| it.author == other.author && is_accepted(it));
                other.author == group.author
                    || order.is_some_and(|it| {
                        it.delivered == release.tree && it.release_path().as_ref() == Some(path)
                    })
            };
            releases.extend(other.record.releases().filter(is_confirmed).cloned());
        }
        // This member's archive may reach further back than the records.
        let listed: BTreeSet<OrderId> = releases.iter().map(|release| release.id).collect();
        releases.extend(
            self.orders_at(path, 0).filter(|it| !listed.contains(&it.id) && is_accepted(it)).map(Release::of),
        );
        releases.retain(|release| release.has_arrived && self.covers(release, group));
        releases.sort_by_key(|release| Reverse(release.id));
        releases.dedup_by_key(|release| release.id);
        releases
    }

    /// The releases that a name, an order's ID or the start of a digest can mean for a group. It returns the newest one of
    /// each tree, so more than one result is an ambiguity.
    pub fn find_releases(&self, group: &Group, wanted: &str) -> Vec<Release> {
        let has_name = |it: &Release| it.name() == Some(wanted);
        // A wider group may use the same names for its own builds.
        let has_own_name = |it: &Release| {
            has_name(it) && it.order.selector().map(canonical).as_ref() == Some(&group.record.selector)
        };
        let has_id = |it: &Release| wanted.parse() == Ok(it.id);
        let has_digest = |it: &Release| {
            wanted.len() >= DIGEST_DIGITS_MIN
                && it.digest().is_some_and(|digest| digest.starts_with(&wanted.to_lowercase()))
        };
        // A name takes precedence, because it may consist of digits.
        let criteria: [&dyn Fn(&Release) -> bool; 4] = [&has_own_name, &has_name, &has_id, &has_digest];
        let history = self.history(group);
        let mut results = criteria.into_iter().map(|matches| {
            let mut digests = BTreeSet::new();
            let found: Vec<Release> =
                history.iter().filter(|it| matches(it) && digests.insert(it.digest())).cloned().collect();
            // The desired release may not have reached a site yet.
            if found.is_empty() {
                group.record.desired().filter(|it| matches(it)).cloned().into_iter().collect()
            } else {
                found
            }
        });
        results.find(|found| !found.is_empty()).unwrap_or_default()
    }

    /// The default target of a rollback: the last release that was stable before the group's latest one.
    pub fn previous(&self, group: &Group) -> Option<Release> {
        let latest = group.record.latest()?;
        let history = self.history(group);
        // Reverting a rollback returns to what it has replaced.
        if let Some(undone) = latest.order.undone() {
            return history.into_iter().find(|earlier| earlier.id == undone);
        }
        if let Some(stable) = group.record.stable.as_ref().filter(|stable| !stable.has_tree_of(latest)) {
            return Some(stable.clone());
        }
        let mut rejected = vec![latest];
        for earlier in history.iter().filter(|earlier| earlier.id < latest.id) {
            let is_stable = || {
                self.release(earlier.id).is_some_and(|(it, _)| it.record.candidate_of(earlier.id).is_none())
            };
            let was_stable =
                earlier.fate.map_or_else(is_stable, |fate| matches!(fate, Fate::Superseded | Fate::Ended));
            if earlier.rolled_back_by.is_some() {
                rejected.push(earlier);
            } else if was_stable && !rejected.iter().any(|it| it.has_tree_of(earlier)) {
                return Some(earlier.clone());
            }
        }
        None
    }

    /// The order that takes the sites of a group to `target`. There is none if only sites of version 0.3.0 have received that
    /// release, because they keep no manifests, or if its filters are no longer known.
    pub fn rollback_order(&self, group: &Group, target: &Release) -> Option<Order> {
        let latest = group.record.latest()?;
        let digest = target.digest()?.to_owned();
        // A site keeps the manifest of the last order that has delivered the tree.
        let mut history = self.history(group);
        // Another author could claim the digest for a manifest of its own.
        history.retain(|it| self.order(it.id).is_none_or(|ledger| ledger.author == group.author));
        let (release, root, sent) =
            history.iter().chain([target]).filter(|it| it.has_tree_of(target)).find_map(|it| {
                let order = self
                    .order(it.id)
                    .map(|ledger| &ledger.order)
                    .or((!it.is_abridged).then_some(&it.order))?;
                Some((it, it.tree.as_ref()?.root.clone()?, order))
            })?;
        let order = release.order.restored().map_or(release.id, |restored| restored.order);
        // No option of a candidate survives it.
        let stable = group.record.stable.as_ref().unwrap_or(target);
        let mut receivers: Vec<String> = group.sites.iter().cloned().collect();
        if group.origin == Origin::Once {
            receivers.retain(|site| !self.is_taken(group, latest, site));
        }
        let to = latest.order.selector().map_or_else(|| receivers.join(","), str::to_owned);
        // A source is never a receiver, so the earlier source cannot serve if it must be rolled back itself.
        let is_receiver = sent.sources.iter().any(|source| receivers.contains(source));
        let terms = self.order(stable.id).map_or(stable.order.terms, |ledger| ledger.terms);
        Some(Order {
            sources: if is_receiver { latest.order.sources.clone() } else { sent.sources.clone() },
            receivers,
            kind: Kind::Rollback(Rollback {
                to,
                restores: Restored { order, root, digest, replaces: latest.id },
                name: target.name().map(str::to_owned),
                // A repair moves away what the filters do not protect, so it is safe only with the filters that came with it.
                auto_repair: sent.auto_repair() && stable.order.auto_repair(),
                // A site that has rejected the target before must be able to do so again.
                auto_rollback: target.order.auto_rollback(),
            }),
            terms: Terms { priority: terms.priority, ..Terms::default() },
            ..sent.clone()
        })
    }

    /// The order that has each site exchange the release of `current` for the last tree that has worked there, unless no site
    /// has that release. It needs no manifest, so it also returns to a tree that version 0.3.0 or no release has delivered.
    /// `progress` has the sites' gossip about `current`.
    pub fn revert_order(&self, current: &Ledger, progress: &BTreeMap<String, Progress>) -> Option<Order> {
        let Ledger { id, ref order, .. } = *current;
        let path = current.release_path()?;
        // A site whose hook is still running has no end yet. Without a gate, a site that is ready is about to switch.
        let has_gate = order.ready_percent() > 0
            || !order.waves().steps.is_empty()
            || order.window().start_ms.is_some()
            || self.release(id).is_some_and(|(group, _)| group.record.are_waves_held());
        let is_switching = |name: &String| {
            let is_recorded = self.report(&path, name).is_some_and(|trees| trees.switching == Some(id));
            is_recorded || progress.get(name).is_some_and(|it| it.is_switching || it.is_ready && !has_gate)
        };
        // A site that follows another group's release returns to that by itself.
        let has_stable = |name: &&String| {
            self.is_given_up(id)
                && !self.is_older(&path, name)
                && self
                    .offers(&path, name)
                    .iter()
                    .any(|it| it.candidate.is_none() && it.carrier.is_some_and(Ledger::keeps_parts))
        };
        let switched =
            order.receivers.iter().filter(|name| current.has_arrived_at(name) || is_switching(name));
        let has_returned =
            |name: &&String| current.ends.get(*name).is_some_and(|end| end.report.has_returned);
        let receivers: Vec<String> =
            switched.filter(|name| !has_returned(name) && !has_stable(name)).cloned().collect();
        if receivers.is_empty() {
            return None;
        }
        let kind = Kind::Revert(Reverted { id, key: current.swarm_key() });
        Some(Order {
            kind,
            receivers,
            options: Options::default(),
            bytes: 0,
            entries: 0,
            terms: Terms::default(),
            ..order.clone()
        })
    }

    /// Whether a release was meant for every site of a group.
    fn covers(&self, release: &Release, group: &Group) -> bool {
        // A standing release is also meant for the sites that its selector has matched only later.
        let selector = if group.origin == Origin::Once { None } else { release.order.selector() };
        selector.and_then(|selector| includes(selector, &group.record.selector)).unwrap_or_else(|| {
            let was_receiver = |site: &String| {
                self.order(release.id).is_some_and(|it| it.role(site) == Some(Role::Receiver))
            };
            !group.sites.is_empty() && group.sites.iter().all(was_receiver)
        })
    }
}
