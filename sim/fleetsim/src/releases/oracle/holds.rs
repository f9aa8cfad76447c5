//! A hold ends only with `unhold` or `remove`.
use std::collections::BTreeMap;

use dwcp_api::{ReleaseAction, ReleaseChange};

use super::history::Delivery;
use super::{Context, FirstSwitch, named_site};
use crate::fleet::World;
use crate::releases::Command;

#[derive(Default)]
pub(super) struct Holds {
    /// For each held site, the revision from which its hold is certain.
    sites: BTreeMap<usize, u64>,
    /// The same for each selector whose waves are held.
    waves: BTreeMap<String, u64>,
    /// The number of running commands that end holds.
    unholding: usize,
    /// When the last of those commands ended.
    unheld_ms: u64,
}

impl Holds {
    pub(super) fn handle_command(&mut self, command: &Command) {
        if matches!(command, Command::Change(change) if ends_holds(change)) {
            self.unholding += 1;
            self.sites.clear();
            self.waves.clear();
        }
    }

    pub(super) fn handle_end(&mut self, world: &World, change: &ReleaseChange) {
        if ends_holds(change) {
            self.unholding -= 1;
            self.unheld_ms = world.now_ms();
        }
    }

    pub(super) fn handle_success(
        &mut self,
        context: &mut Context<'_>,
        change: &ReleaseChange,
        started_ms: u64,
    ) {
        // A concurrent command may have ended the hold already.
        if change.action != ReleaseAction::Hold || self.unholding > 0 || self.unheld_ms >= started_ms {
            return;
        }
        context.report.count("holds");
        let revision = context.world.cluster.revision;
        match named_site(change.sites.as_ref()) {
            Some(index) => drop(self.sites.insert(index, revision)),
            None => self.waves.extend(change.selector.clone().map(|selector| (selector, revision))),
        }
    }

    pub(super) fn check_site(&self, context: &mut Context<'_>, switch: FirstSwitch) {
        let is_held = context.is_known(switch.site, self.sites.get(&switch.site));
        context.require(!is_held, "a held site has switched", switch);
    }

    pub(super) fn check_waves(
        &self,
        context: &mut Context<'_>,
        switch: FirstSwitch,
        delivery: &Delivery<'_>,
    ) {
        let is_held = delivery.is_candidate
            && context.is_known(switch.site, self.waves.get(&delivery.released.selector));
        context.require(!is_held, "a site has switched while the waves are held", switch);
    }
}

fn ends_holds(change: &ReleaseChange) -> bool {
    matches!(change.action, ReleaseAction::Unhold | ReleaseAction::Remove)
}
