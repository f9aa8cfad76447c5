//! A wave keeps to its share and lasts for its pause, and only a success of its sites or an operator lifts a halt.
use std::collections::BTreeMap;

use dwcp_orchestration::release::{Candidate, Record, Release};

use super::history::{Delivery, History, Released, Site};
use super::{Context, FirstSwitch, build_of, named_site};
use crate::fleet::{Build, World};

#[derive(Default)]
pub(super) struct Waves {
    /// For each halted build, the revision at which its present halt was stored.
    halts: BTreeMap<Build, u64>,
    /// The longest time for which a site has run each build without interruption.
    longest_runs_ms: BTreeMap<Build, u64>,
}

impl Waves {
    pub(super) fn sample_runs(&mut self, world: &World, history: &History) {
        for (node, site) in world.nodes.iter().zip(&history.sites).filter(|(node, _)| node.is_up()) {
            let Some((since_ms, build)) = site.working_since_ms.zip(node.trees.build()) else { continue };
            let longest_ms = self.longest_runs_ms.entry(build).or_default();
            *longest_ms = (1 + world.now_ms() - since_ms.max(node.started_ms)).max(*longest_ms);
        }
    }

    pub(super) fn check_first_switch(
        &self,
        context: &mut Context<'_>,
        switch: FirstSwitch,
        delivery: &Delivery<'_>,
    ) {
        // A silent site must complete its switch, because only its success lifts the halt.
        let is_bound =
            delivery.candidate.is_some_and(|it| !it.silent.contains(&context.world.nodes[switch.site].name));
        let is_halted = is_bound && context.is_known(switch.site, self.halts.get(&switch.build));
        context.require(!is_halted, "a site has switched during a halt", switch);
        let wave = delivery.candidate.map_or(0, |candidate| candidate.wave);
        let is_within_share = !delivery.is_candidate
            || context.history.sites[switch.site].is_disturbed
            || has_place(context.history, delivery.released, wave, switch);
        context.require(is_within_share, "a wave has exceeded its share", switch);
    }

    /// Judges what has become of a stored candidate.
    pub(super) fn check_progress(&mut self, context: &mut Context<'_>, before: &Candidate, record: &Record) {
        let Release { id, order, .. } = &before.release;
        let history = context.history;
        let build = build_of(order);
        let after = record.candidate_of(*id);
        let is_halted = after.is_some_and(|candidate| candidate.halt.is_some());
        if is_halted {
            self.halts.entry(build).or_insert(context.world.cluster.revision);
        } else {
            self.halts.remove(&build);
        }
        if history.builds[&build].overruled > 0 || record.active().all(|release| release.id != *id) {
            return;
        }
        let step = before.step().filter(|_| after.is_none_or(|after| after.wave > before.wave));
        if let Some(step) = step.filter(|step| step.soak_s > 0) {
            context.report.count("passed pauses");
            // The runs are sampled once a second.
            let has_lasted = self.longest_runs_ms.get(&build).unwrap_or(&0) + 1000 > step.soak_s * 1000;
            context.require(has_lasted, "a wave has passed although no site has run it for its pause", id);
        }
        match &before.halt {
            None if is_halted => context.report.count("halts"),
            Some(halt) if !is_halted => {
                context.report.count("lifted halts");
                let mut sites = halt.sites.iter().filter_map(|name| named_site(Some(name)));
                let has_recovered = sites.all(|index| history.sites[index].succeeded.contains(&build));
                context.require(has_recovered, "a halt was lifted without a success of its sites", id);
            }
            Some(_) | None => {}
        }
    }
}

/// Whether a wave has a place for one more site.
fn has_place(history: &History, released: &Released, wave: u8, switch: FirstSwitch) -> bool {
    let Some(step) = released.options.steps.get(usize::from(wave)) else { return true };
    let canary = named_site(released.options.canaries.as_ref());
    if canary.is_some() && (wave == 0 || canary == Some(switch.site)) {
        return canary == Some(switch.site);
    }
    let group = history.sites[1..].iter().filter(|site| site.selectors.contains(&released.selector));
    let share = group.clone().count() * usize::from(step.percent) / 100;
    let is_of_other_group =
        |build: &Build| history.builds.get(build).is_some_and(|it| it.selector != released.selector);
    // A site that has gone on to another release has given up its place.
    let has_moved_on = |site: &Site| {
        site.is_disturbed || history.has_rolled_back || site.tried.iter().any(is_of_other_group)
    };
    let taken = group.filter(|site| site.tried.contains(&switch.build) && !has_moved_on(site)).count();
    // If an operator has accepted the failures of a whole wave, the next one needs a site of its own.
    taken < share.max(1) + released.overruled
}
