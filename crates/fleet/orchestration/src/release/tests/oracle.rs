//! The invariants of releases. The oracle judges the rules' decisions by the sites' disks and hooks, and by its own notes.
use std::collections::{BTreeMap, BTreeSet};

use super::site::{Disk, Switch};
use super::world::{World, index_of};
use crate::order::OrderId;
use crate::release::{Candidate, HaltCause, Record, Release};

#[derive(Default)]
pub(super) struct Oracle {
    /// The selector to which each tree was released.
    pub(super) audiences: BTreeMap<u64, &'static str>,
    /// The candidates that an operator has promoted or resumed.
    pub(super) overruled: BTreeSet<OrderId>,
    /// The sites whose disks have changed since they last looked.
    pub(super) unchecked: BTreeSet<usize>,
    /// The last tree that has worked at each site, unless a restore may have taken it away.
    pub(super) worked: BTreeMap<usize, u64>,
    /// For each order, the sites that have failed with it although they had never failed before.
    pub(super) new_failures: BTreeMap<OrderId, BTreeSet<usize>>,
    /// The sites that have failed at any time.
    pub(super) have_failed: BTreeSet<usize>,
    /// How often each situation has occurred.
    pub(super) seen: BTreeMap<&'static str, u64>,
}

impl Oracle {
    pub(super) fn count(&mut self, situation: &'static str) {
        *self.seen.entry(situation).or_default() += 1;
    }

    /// A site runs its own group's stable release or an admitted candidate, or it is listed as differing.
    pub(super) fn check_listing(&self, world: &World) {
        let verdicts = world.verdicts();
        for (index, site) in
            world.sites.iter().enumerate().filter(|(index, _)| !self.unchecked.contains(index))
        {
            let allowed = allowed_releases(world, index);
            let mut own = verdicts.iter().filter(|verdict| verdict.site == site.name);
            if allowed.is_empty() {
                continue;
            }
            let verdict = own.next().expect("a selected site is listed");
            assert!(own.next().is_none(), "site {index} has two states");
            let is_right = allowed.iter().any(|release| release.order.bytes == site.disk.tree);
            let is_well = is_right && site.is_serving && !site.disk.is_edited;
            assert!(is_well || verdict.differs(), "site {index} is not listed as differing: {site:?}");
        }
    }

    /// Judges a switch. The catalog is still the one from which the site has decided.
    pub(super) fn check_switch(&mut self, world: &World, index: usize, before: &Disk, switch: Switch) {
        let site = &world.sites[index];
        assert!(
            site.matches(self.audiences[&switch.tree]),
            "site {index} has got the build of another group"
        );
        let allowed = allowed_releases(world, index);
        let release =
            allowed.iter().find(|it| it.id == switch.order).expect("the release is meant for the site");
        let earlier = &site.switches[..site.switches.len() - 1];
        let is_first = earlier.iter().all(|it| it.order != switch.order) && before.tree != switch.tree;
        if is_first {
            let is_held =
                records(world, index).any(|it| it.desired().is_some() && it.holds.contains_key(&site.name));
            assert!(!is_held, "the held site {index} has switched");
            let is_upgrade =
                before.tree > 0 && before.order < switch.order && !self.unchecked.contains(&index);
            assert!(!is_upgrade || release.plan().is_window_open(world.now_ms), "the window is closed");
            if let Some(candidate) =
                records(world, index).find_map(|record| record.candidate_of(switch.order))
            {
                self.check_admission(candidate, &site.name);
            }
        }
        if let Some(stable) = allowed
            .last()
            .map(|it| it.order.bytes)
            .filter(|_| records(world, index).any(|it| it.stable.is_some()))
        {
            let has = |disk: &Disk| disk.tree == stable || disk.kept.contains(&stable);
            assert!(has(&site.disk) || !has(before), "site {index} has deleted the stable tree");
        }
        if let Some(&worked) =
            self.worked.get(&index).filter(|_| switch.has_failed && release.plan().auto_rollback)
        {
            assert_eq!(site.disk.tree, worked, "site {index} has not returned to what worked");
            self.count("returns");
        }
        self.note_hook(index, switch.order, switch.tree, switch.has_failed);
    }

    pub(super) fn note_hook(&mut self, index: usize, id: OrderId, tree: u64, has_failed: bool) {
        let failures = self.new_failures.entry(id).or_default();
        if !has_failed {
            failures.remove(&index);
            self.worked.insert(index, tree);
        } else if self.have_failed.insert(index) {
            failures.insert(index);
        }
    }

    /// The fleet halts at its budget of new failures.
    fn check_admission(&self, candidate: &Candidate, site: &str) {
        let plan = candidate.release.plan();
        assert!(
            !candidate.is_stopped() || candidate.silent.contains(site),
            "{site} has switched during a halt"
        );
        let failures = self.new_failures.get(&candidate.release.id).map_or(0, BTreeSet::len);
        let is_exempt = plan.steps.is_empty() || self.overruled.contains(&candidate.release.id);
        assert!(
            is_exempt || failures <= plan.max_failures.into(),
            "{site} has switched after {failures} new failures"
        );
        if let Some(canary) = plan.canaries.as_ref().filter(|_| candidate.wave == 0) {
            assert_eq!(site, canary);
        }
    }

    /// Judges what has become of a stored candidate without an operator.
    pub(super) fn check_progress(&mut self, world: &World, before: &Candidate, after: &Record) {
        let id = before.release.id;
        let candidate = after.candidate_of(id);
        if after.active().all(|release| release.id != id) {
            return;
        }
        let halt = candidate.and_then(|it| it.halt.as_ref());
        match (&before.halt, halt) {
            (Some(lifted), None) => {
                for site in lifted.sites.iter().map(|name| &world.sites[index_of(name)]) {
                    let has_recovered = site.is_serving
                        && (site.disk.order == id || site.switches.last().is_some_and(|it| it.order == id));
                    assert!(has_recovered, "the halt is lifted without a success of {site:?}");
                    assert!(
                        site.is_up || lifted.cause == HaltCause::HookFailed,
                        "the halt is lifted for a dead site"
                    );
                }
                self.count("lifted halts");
            }
            (None, Some(halt)) if halt.cause == HaltCause::Unreachable => self.count("halts for silence"),
            (None, Some(_)) => self.count("halts for hooks"),
            _ => {}
        }
        let has_passed = candidate.is_none_or(|it| it.wave > before.wave);
        if has_passed && !before.is_at_end() && !self.overruled.contains(&id) {
            self.check_evidence(world, before, &after.selector);
        }
    }

    /// A wave passes only on fresh, positive evidence at the end of its pause.
    fn check_evidence(&mut self, world: &World, passed: &Candidate, selector: &str) {
        let id = passed.release.id;
        let pause_ms = passed.step().unwrap().soak_s * 1000;
        let has_lasted = |switch: &Switch| switch.order == id && switch.at_ms + pause_ms <= world.now_ms;
        let has_witness =
            world.sites.iter().any(|site| site.confirms(id) && site.switches.iter().any(has_lasted));
        assert!(has_witness, "wave {} of order {id} has passed without a witness", passed.wave);
        let dead = world
            .sites
            .iter()
            .filter(|it| it.matches(selector) && !it.is_up && it.is_serving && it.disk.order == id);
        let dead = dead.filter(|site| !self.unchecked.contains(&index_of(&site.name))).count();
        assert!(
            dead <= passed.release.plan().max_failures.into(),
            "order {id} has passed over {dead} dead sites"
        );
        self.count("passed waves");
    }
}

fn records(world: &World, index: usize) -> impl Iterator<Item = &Record> {
    let all = world.catalog.groups().iter().map(|group| &group.record);
    all.filter(move |record| world.sites[index].matches(&record.selector))
}

/// The candidates above the stable release of a site's own group, and then that release.
fn allowed_releases(world: &World, index: usize) -> Vec<&Release> {
    let stable = records(world, index).filter_map(|it| it.stable.as_ref()).max_by_key(|it| it.precedence);
    let candidates = records(world, index).filter_map(|record| Some(&record.candidate.as_ref()?.release));
    candidates.filter(|it| stable.is_none_or(|stable| it.id > stable.precedence)).chain(stable).collect()
}
