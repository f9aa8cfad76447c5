//! Adapts this node's part in a standing order. A part that no receiver needs is *parked*: it stays declared, so that
//! the dataplane keeps its directory with the manifest, but it has no open files, threads or links.
use std::time::{Duration, Instant};

use dwcp_orchestration::order::{Ledger, Observation, Phase, Progress, Role};

use crate::fleet::{Fleet, orders};
use crate::ports::SILENT_AFTER;
use crate::swarm::{self, DeclaredPart, Origin, PARTS_MAX};

/// The most finished parts that a receiver keeps. The other slots stay free for orders that run.
pub(super) const KEPT_PARTS_MAX: usize = PARTS_MAX / 2;

/// What a part remembers between updates.
#[derive(Debug, Default)]
pub(super) struct Standby {
    /// The attempt that received the tree has ended, so the part serves it as a holder.
    is_holder: bool,
    /// Whether an unfinished receiver pulls from the source. It is `None` before the first update.
    uses_source: Option<bool>,
    /// When the part last received, or a receiver last needed it.
    needed_at: Option<Instant>,
    /// The bytes that the earlier attempts have sent.
    sent_earlier: u64,
    /// The latest count of the current attempt.
    sent_last: u64,
}

impl Standby {
    /// Returns the part that the member `name` declares in place of `part`.
    pub(super) fn adapt(
        &mut self,
        fleet: &Fleet,
        ledger: &Ledger,
        name: &str,
        observation: &Observation,
        part: DeclaredPart,
    ) -> DeclaredPart {
        if ledger.order.selector().is_none() {
            return part;
        }
        let is_source = ledger.role(name) == Some(Role::Source);
        if !is_source && !ledger.ends.contains_key(name) {
            self.needed_at = Some(fleet.now().instant);
            return self.receiving(fleet, ledger, observation, part);
        }
        // The source must hash the tree whether or not a receiver asks for it yet.
        if ledger.done_receivers().next().is_none() || has_pulling_receiver(fleet, ledger) {
            self.needed_at = Some(fleet.now().instant);
        }
        let is_needed =
            !ledger.has_loss_at(name) && self.needed_at.is_some_and(|at| fleet.elapsed(at) < LINGER);
        // Without a result, the dataplane may have restarted. As a receiver, it would write again if it had lost its state.
        self.is_holder |= !is_source && (!is_needed || observation.result.is_none());
        let role = if self.is_holder { swarm::Role::Holder } else { part.role };
        if !is_needed {
            // Another attempt closes the storage, and a paused attempt does not open it.
            return DeclaredPart { role, attempt: PARKED_ATTEMPT, paused: true, ..part };
        }
        // The role can change only with the attempt.
        let attempt = if self.is_holder { part.attempt | HOLDER_ATTEMPT } else { part.attempt };
        DeclaredPart { role, attempt, ..part }
    }

    /// The bytes that the part has sent, given the dataplane's count, which starts at 0 with each attempt.
    pub(super) fn total_sent(&mut self, count: u64) -> u64 {
        if count < self.sent_last {
            self.sent_earlier = self.sent_earlier.saturating_add(self.sent_last);
        }
        self.sent_last = count;
        self.sent_earlier.saturating_add(count)
    }

    /// A late receiver prefers the finished ones. The source's files may have changed since they were hashed, and its
    /// withdrawal would fail a file that the others still have.
    fn receiving(
        &mut self,
        fleet: &Fleet,
        ledger: &Ledger,
        observation: &Observation,
        mut part: DeclaredPart,
    ) -> DeclaredPart {
        let uses_source = self.uses_source.get_or_insert_with(|| {
            let ages = fleet.gossip.ages();
            let mesh = fleet.host.mesh();
            // Two members that only dial out need a relay.
            let reaches_all =
                mesh.membership().has_relay() || mesh.local().is_some_and(|local| !local.roles.dials_out);
            let has_route =
                |name| reaches_all || mesh.member_named(name).is_some_and(|member| !member.roles.dials_out);
            !ledger
                .done_receivers()
                .any(|name| ages.get(name).is_some_and(|age| *age < SILENT_AFTER) && has_route(name))
        });
        *uses_source |= observation.stalled_ms >= NEIGHBOURS_STALL_MS_MAX;
        if let Origin::Member { name: source, .. } = &part.origin
            && !*uses_source
        {
            part.participants.retain(|participant| participant != source);
        }
        part
    }
}

/// Whether an unfinished receiver is reachable, and has started its part.
fn has_pulling_receiver(fleet: &Fleet, ledger: &Ledger) -> bool {
    let is_pulling = |progress: &Progress| {
        u128::from(progress.age_ms) < SILENT_AFTER.as_millis()
            && !matches!(progress.phase, Phase::Queued | Phase::Held)
    };
    let progress = orders::progress(fleet, ledger.id);
    ledger.active_receivers().any(|name| progress.get(name).is_some_and(is_pulling))
}

const PARKED_ATTEMPT: u32 = u32::MAX;
const HOLDER_ATTEMPT: u32 = 1 << 31;
/// Covers the delay of the receivers' first facts, and that of the part's last counters.
const LINGER: Duration = Duration::from_secs(3);
/// After this time without data, the finished receivers probably lack a piece or do not forward.
const NEIGHBOURS_STALL_MS_MAX: u64 = 20_000;
