//! Chooses the sites of a wave. A wave never has more than its share of the sites, except that it has at least one.
use super::candidate::Candidate;
use super::evidence::{Evidence, Presence, Trial};
use crate::rollout::steps::{self, Step};

impl Candidate {
    /// Whether the waves so far include a site.
    pub fn admits(&self, site: &str, is_canary: bool) -> bool {
        if is_canary || self.step().is_none_or(|step| step.percent == 100) {
            return true;
        }
        // A record that an author up to 0.5.0 has stored has only a rank.
        self.admitted.as_ref().map_or_else(|| rank(site) <= self.rank_max, |admitted| admitted.contains(site))
    }

    /// Gives the wave's free places to sites that are ready for them. Returns false if it must wait for its window first.
    pub(super) fn fill_wave(&mut self, step: Step, sites: &[Evidence<'_>], now_ms: u64) -> bool {
        // A site that has left the group takes no place. The record keeps it, so that its result counts after a restart.
        let departed = sites.iter().filter(|site| !site.is_in_group && site.has_begun).map(|site| site.name);
        if step.percent == 100 {
            self.admitted = Some(departed.collect());
            return true;
        }
        let (mut placed, mut others): (Vec<&Evidence<'_>>, Vec<&Evidence<'_>>) =
            sites.iter().filter(|site| site.is_in_group).partition(|site| self.takes_place(site));
        others.retain(|site| site.is_coming());
        let free = self.places(step, &placed, others.len()).saturating_sub(placed.len()).min(others.len());
        // A wave consists of sites that are present at the time of the switch.
        let is_filled = free == 0 || self.release.order.window().is_open(now_ms);
        if free > 0 && is_filled {
            // A site proves nothing if it has no hook, or if its hook fails with every release.
            others.sort_by_cached_key(|site| {
                (site.fails_stable, site.has_hook == Some(false), rank(site.name))
            });
            placed.extend(&others[..free]);
        }
        self.admitted = Some(placed.iter().map(|site| site.name).chain(departed).collect());
        is_filled
    }

    /// An admitted site gives its place up if it becomes unavailable before it begins to switch.
    fn takes_place(&self, site: &Evidence<'_>) -> bool {
        match site.trial {
            Trial::Succeeded | Trial::Withdrawn | Trial::Failed => true,
            Trial::Skipped => false,
            Trial::Pending if site.has_begun || site.is_canary || site.presence == Presence::Lost => true,
            Trial::Pending => site.is_coming() && self.admits(site.name, false),
        }
    }

    /// The number of sites that the wave should have.
    fn places(&self, step: Step, placed: &[&Evidence<'_>], others: usize) -> usize {
        let has_named_canaries = self.wave == 0 && self.release.order.waves().canaries.is_some();
        if has_named_canaries || self.is_waived {
            return 0;
        }
        let share = (placed.len() + others) * usize::from(step.percent) / 100;
        // An operator may have promoted the release past all its sites so far. The wave then needs one of its own.
        let is_passed_over = |site: &&Evidence<'_>| {
            let is_skipped_canary = site.is_canary && site.trial == Trial::Pending && !site.has_begun;
            !site.is_healthy() && !site.is_coming() && (self.excuses(site.name) || is_skipped_canary)
        };
        if placed.iter().all(is_passed_over) { share.max(placed.len() + 1) } else { share }
    }
}

/// The ranks are the same for every release. Each repeat of a halted one would otherwise reach other sites.
fn rank(site: &str) -> u64 {
    steps::rank(0, site)
}
