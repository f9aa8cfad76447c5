//! Tells from gossip which sites can take part in a wave.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_orchestration::order::{OrderId, Phase, Progress};
use dwcp_orchestration::release::Presence;
use dwcp_outcome::{Cause, CauseKind};

use crate::fleet::{Fleet, orders};
use crate::ports::SILENT_AFTER;

/// The gossip about one order.
pub(crate) struct Presences {
    progress: BTreeMap<String, Progress>,
    ages: BTreeMap<String, Duration>,
    /// The members that need an upgrade.
    upgrades: BTreeMap<String, Cause>,
    /// For how long this node has followed the order.
    observed: Duration,
}

impl Presences {
    pub(crate) fn read(fleet: &Fleet, id: OrderId, observed: Duration) -> Self {
        Self {
            progress: orders::progress(fleet, id),
            ages: fleet.gossip.ages(),
            upgrades: fleet.gossip.needed_upgrades(),
            observed,
        }
    }

    /// The presence that a site would have if no hold, pause or other order were in its way. An action may end those.
    pub(super) fn expected(&self, site: &str) -> Presence {
        let has_obstacle = self.progress.get(site).is_some_and(|it| {
            let is_held = it.route_error_kind.as_deref() == Some(CauseKind::Paused.name());
            matches!(it.phase, Phase::DiskFull | Phase::Held | Phase::NoDataplane)
                || it.refusal.is_some()
                || (it.route_error.is_some() && !is_held)
        });
        match self.of(site) {
            Presence::Blocked if !has_obstacle && !self.upgrades.contains_key(site) => Presence::Active,
            presence => presence,
        }
    }

    pub(crate) fn of(&self, site: &str) -> Presence {
        let progress = self.progress.get(site);
        if self.ages.get(site).is_some_and(|age| *age >= SILENT_AFTER) {
            return if progress.is_some_and(|it| it.is_switching) {
                Presence::Lost
            } else {
                Presence::Absent
            };
        }
        // The site can get no data, so it must not take a place in a wave.
        if self.upgrades.contains_key(site) {
            return Presence::Blocked;
        }
        match progress {
            Some(it) if matches!(it.phase, Phase::Starting | Phase::Running) && it.route_error.is_none() => {
                Presence::Active
            }
            // The site is still getting the stable release, which it skips once it is admitted.
            Some(it) if it.waits_for.is_some() && self.observed < FIRST_REPORT_DELAY_MAX => Presence::Active,
            // The first report of a site takes a few rounds of gossip.
            None if self.observed < FIRST_REPORT_DELAY_MAX => Presence::Active,
            Some(_) | None => Presence::Blocked,
        }
    }
}

const FIRST_REPORT_DELAY_MAX: Duration = Duration::from_secs(30);
