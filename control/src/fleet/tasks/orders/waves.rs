//! Advances the waves of this node's releases, and rolls a halted one back if it asks for that.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_cluster::LocalMember;
use dwcp_fleet::order::{Activity, Intent, Ledger, OrderId, Phase, Wave, WaveAction, WaveSite, next_wave};

use crate::cluster::gossip::facts::SILENT_AFTER;
use crate::fleet::{Fleet, orders, releases};
use crate::util::ticks;

/// The timers of one release. They start again if control restarts or loses the quorum.
struct Timers {
    observed_since: Instant,
    soaking_since: Option<Instant>,
    rollback_at: Instant,
}

pub(super) async fn run(fleet: &Arc<Fleet>, local: &LocalMember) {
    let mut timers = BTreeMap::<OrderId, Timers>::new();
    loop {
        let name = fleet.orders.lock().name.clone();
        let has_quorum = fleet.orders.lock().stale_since.is_none();
        let ledgers = fleet.orders.ledgers();
        let mut previous = std::mem::take(&mut timers);
        let is_staged = |it: &&Arc<Ledger>| {
            has_quorum && it.author == name && it.is_in_force() && it.current_step().is_some()
        };
        for ledger in ledgers.values().filter(is_staged) {
            let now = Instant::now();
            let mut own = previous.remove(&ledger.id).unwrap_or(Timers {
                observed_since: now,
                soaking_since: None,
                rollback_at: now,
            });
            if ledger.is_halted() && ledger.order.options.release.auto_rollback {
                own.roll_back(fleet, ledger).await;
            } else {
                own.advance(fleet, local, ledger).await;
            }
            timers.insert(ledger.id, own);
        }
        ticks::until_next(super::TICK).await;
    }
}

impl Timers {
    async fn roll_back(&mut self, fleet: &Arc<Fleet>, ledger: &Ledger) {
        self.soaking_since = None;
        if Instant::now() < self.rollback_at {
            return;
        }
        // The release is still in force, so that attempt has failed at every site, and another would too.
        if let Some(failed) = fleet.orders.ledgers().values().find(|it| {
            it.author == ledger.author && it.order.options.reverted().is_some_and(|it| it.id == ledger.id)
        }) {
            fleet
                .orders
                .lock()
                .rollback_errors
                .insert(ledger.id, format!("see `dwcp orders show {}`", failed.id));
            return;
        }
        match releases::revert(fleet, ledger.id, None).await {
            Ok(rollback) => orders::audit(
                fleet,
                Some(rollback),
                &ledger.author,
                201,
                &format!("automatic rollback of order {}", ledger.id),
            ),
            Err(error) => {
                tracing::warn!(component = "fleet", order = ledger.id, %error, "cannot roll a halted release back");
                fleet.orders.lock().rollback_errors.insert(ledger.id, error.to_string());
            }
        }
        self.rollback_at = Instant::now() + ROLLBACK_DELAY;
    }

    async fn advance(&mut self, fleet: &Arc<Fleet>, local: &LocalMember, ledger: &Ledger) {
        let soaking_since = self.soaking_since.take().unwrap_or_else(Instant::now);
        // The first wave consists of sites that are present at the time of the switch.
        let is_early =
            ledger.order.options.release.switch_at_ms.is_some_and(|at_ms| fleet.node.now().unix_ms < at_ms);
        if is_early || ledger.terms.intent == Intent::Pause {
            return;
        }
        match next_wave(ledger, &self.sites(fleet, local, ledger), soaking_since.elapsed()) {
            WaveAction::Wait => {}
            WaveAction::Soak => self.soaking_since = Some(soaking_since),
            WaveAction::Record(Wave { step, rank_max, .. }) => {
                let changed = orders::change(fleet, ledger.id, None, |terms| {
                    terms.wave = Wave { step, rank_max, ..terms.wave }
                });
                if let Err(error) = changed.await {
                    tracing::warn!(component = "fleet", order = ledger.id, %error, "cannot start the next wave; retrying");
                }
            }
        }
    }

    fn sites<'a>(&self, fleet: &Fleet, local: &LocalMember, ledger: &'a Ledger) -> Vec<WaveSite<'a>> {
        let progress = orders::progress(fleet, ledger.id);
        let ages = fleet.gossip.ages();
        let lost = orders::lost_sites(fleet, ledger);
        let canaries = ledger
            .order
            .options
            .release
            .canaries
            .as_ref()
            .map(|it| orders::selected(&local.roster(), it))
            .unwrap_or_default();
        let activity = |name: &str| match progress.get(name) {
            _ if lost.contains(&name) => Activity::Lost,
            _ if ages.get(name).is_some_and(|age| *age >= SILENT_AFTER) => Activity::Unavailable,
            Some(it) if matches!(it.phase, Phase::Starting | Phase::Running) && it.route_error.is_none() => {
                Activity::Active
            }
            // A site of version 0.3.0 never reports on the order.
            None if self.observed_since.elapsed() < FIRST_REPORT_DELAY_MAX => Activity::Active,
            Some(_) | None => Activity::Unavailable,
        };
        let site = |name: &'a String| WaveSite {
            name,
            is_canary: canaries.contains(name),
            activity: activity(name),
        };
        ledger.order.receivers.iter().map(site).collect()
    }
}

const ROLLBACK_DELAY: Duration = Duration::from_secs(30);
const FIRST_REPORT_DELAY_MAX: Duration = Duration::from_secs(30);
