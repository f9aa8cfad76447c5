//! Decides what a member does with the copies in its own pool: record, check, repair, move and delete them.
use std::collections::BTreeMap;

use super::catalog::{DataSet, Names, RecordedCopy};
use super::record::{CopyRecord, Damage};
use super::view::{SILENT_MS, View};

/// The copies in a pool, by the ID of their data set.
pub type Disk = BTreeMap<String, OnDisk>;

/// What a holder knows about one copy in its pool.
#[derive(Debug, Clone, Default)]
pub struct OnDisk {
    /// The digest of its manifest; `None` if it is incomplete.
    pub manifest: Option<String>,
    /// The time of its last complete verification.
    pub verified_ms: u64,
    /// The damage that the holder has found last since it started. A repair may have outdated it.
    pub damage: Option<Damage>,
}

/// One member's decisions about its copies. It holds only what may be lost in a restart.
#[derive(Debug)]
pub struct Holder {
    name: String,
    repair_after_ms: u64,
    sets: BTreeMap<String, Memory>,
}

/// An action on one data set. No other is started for that data set until [`Holder::handle_outcome`] is called.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The ID of the data set.
    pub set: String,
    /// What to do.
    pub action: Action,
}

/// What the driver must do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Write this member's record, if it still has this version; 0 means that it is absent.
    Record {
        /// The new value.
        record: CopyRecord,
        /// The expected version.
        version: u64,
    },
    /// Delete this member's record, because the copy is not on disk, or has been repaired and needs a new record.
    Withdraw,
    /// Have each witness verify its whole copy. If all are intact, delete this member's record, on condition that the
    /// witnesses' records and the table of pools are unchanged. Only if that succeeds, remove the copy from disk.
    /// While a witness is still reading, the outcome is [`Outcome::Postponed`].
    Delete {
        /// The copies that satisfy the rule without this one; empty if the data set has ended.
        witnesses: Vec<Witness>,
        /// The expected version of the table of pools.
        pools_version: u64,
    },
    /// Submit an order that copies the data set from this member to the pools of `targets`.
    Transfer {
        /// The receivers.
        targets: Vec<String>,
        /// Whether the new copies replace lost ones, as opposed to copies that will be deleted.
        is_repair: bool,
        /// Whether an earlier choice for these copies has failed.
        is_retry: bool,
    },
    /// Read random pieces from another holder, and check them against this member's manifest.
    ReadBack {
        /// The other holder.
        holder: String,
        /// The serial number of its record.
        serial: u64,
        /// The number of pieces.
        pieces: u32,
    },
}

/// Another holder's copy that a deletion relies on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Witness {
    /// The holder.
    pub holder: String,
    /// The version of its record.
    pub version: u64,
}

/// The result of a [`Step`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It succeeded.
    Done,
    /// It failed at this member or in the cluster, for example for lack of a quorum.
    Postponed,
    /// These members refused it or did not answer.
    Refused(Vec<String>),
    /// A read-back showed that the other copy is wrong or absent.
    Corrupt,
}

#[derive(Debug, Default)]
struct Memory {
    is_busy: bool,
    retry_at_ms: u64,
    /// Since when the data set has needed a new copy.
    short_since_ms: Option<u64>,
    /// The last read-back from each other holder.
    checks: BTreeMap<String, Check>,
    /// The targets that have refused or failed, and until when they are avoided.
    avoided: BTreeMap<String, u64>,
    /// The recent repairs of other holders' damaged copies.
    repairs: BTreeMap<String, Repairs>,
}

/// A failing disk damages its copy again and again, so repairs in place back off exponentially.
#[derive(Debug, Clone, Copy, Default)]
struct Repairs {
    count: u32,
    next_at_ms: u64,
}

impl Memory {
    /// The members that get no copy and no repair at present.
    fn excluded(&self, now_ms: u64) -> Names {
        let backing_off =
            self.repairs.iter().filter(|entry| now_ms < entry.1.next_at_ms).map(|entry| entry.0);
        self.avoided.keys().chain(backing_off).cloned().collect()
    }

    fn note_repair(&mut self, target: &str, now_ms: u64) {
        let repairs = self.repairs.entry(target.to_owned()).or_default();
        repairs.next_at_ms = now_ms + (REPAIR_BACKOFF_MS << repairs.count);
        repairs.count = (repairs.count + 1).min(REPAIR_DOUBLINGS_MAX);
    }
}

#[derive(Debug, Clone, Copy)]
struct Check {
    /// The serial number of the record that was checked.
    serial: u64,
    at_ms: u64,
    result: Checked,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Checked {
    Passed { pieces: u32 },
    Unanswered { since_ms: u64 },
    Corrupt,
}

impl Holder {
    /// Creates the holder of the member `name`.
    pub fn new(name: &str, repair_after_ms: u64) -> Self {
        Self { name: name.to_owned(), repair_after_ms, sets: BTreeMap::new() }
    }

    /// Sets the time after which the copies of a silent member are replaced.
    pub fn set_repair_after(&mut self, repair_after_ms: u64) {
        self.repair_after_ms = repair_after_ms;
    }

    /// The steps to start now. `now_ms` is monotonic. `disk` must have been listed after the last deletion ended.
    pub fn poll(&mut self, view: &View, disk: &Disk, now_ms: u64) -> Vec<Step> {
        let name = &self.name;
        self.sets.retain(|id, memory| memory.is_busy || disk.contains_key(id) || memory.retry_at_ms > now_ms);
        let busy = self.sets.values().filter(|memory| memory.is_busy).count();
        let own = view
            .transfers
            .iter()
            .filter(|transfer| transfer.author == *name && transfer.sources == [name.as_str()]);
        // A running step may be a transfer whose order is not in the view yet.
        let mut transfers = own.count() + busy;
        let mut steps = Vec::new();
        for set in
            view.catalog.sets.values().filter(|set| disk.contains_key(&set.id) || set.copy_at(name).is_some())
        {
            let memory = self.sets.entry(set.id.clone()).or_default();
            if memory.is_busy || now_ms < memory.retry_at_ms {
                continue;
            }
            memory.avoided.retain(|_, until_ms| *until_ms > now_ms);
            memory.repairs.retain(|_, repairs| now_ms < repairs.next_at_ms + REPAIR_MEMORY_MS);
            memory
                .checks
                .retain(|holder, check| set.copy_at(holder).is_some_and(|copy| copy.serial == check.serial));
            let may_transfer = transfers < TRANSFERS_MAX;
            let context =
                Context { name, view, set, now_ms, repair_after_ms: self.repair_after_ms, may_transfer };
            if let Some(action) = context.decide(disk.get(&set.id), memory) {
                transfers += usize::from(matches!(action, Action::Transfer { .. }));
                steps.push(Step { set: set.id.clone(), action });
            }
        }
        // Routine checks must not delay repairs, and neither must deletions, which may wait hours for a witness.
        steps.sort_by_key(|step| {
            let is_audit = matches!(step.action, Action::ReadBack { pieces: AUDIT_PIECES, .. });
            (is_audit, matches!(step.action, Action::Delete { .. }))
        });
        let audits = steps
            .iter()
            .position(|step| matches!(step.action, Action::ReadBack { pieces: AUDIT_PIECES, .. }));
        let with_audits = audits.unwrap_or(steps.len()).max(AUDITS_MAX.saturating_sub(busy));
        steps.truncate(with_audits.min(STEPS_MAX.saturating_sub(busy)));
        for step in &steps {
            self.sets.entry(step.set.clone()).or_default().is_busy = true;
        }
        steps
    }

    /// Ends a step.
    pub fn handle_outcome(&mut self, step: &Step, outcome: &Outcome, now_ms: u64) {
        let memory = self.sets.entry(step.set.clone()).or_default();
        memory.is_busy = false;
        if *outcome == Outcome::Postponed {
            memory.retry_at_ms = now_ms + RETRY_MS;
        } else if let Action::ReadBack { holder, serial, pieces } = &step.action {
            let result = match (outcome, memory.checks.get(holder).map(|check| check.result)) {
                (Outcome::Done, _) => Checked::Passed { pieces: *pieces },
                // A holder must not clear a failed read-back by refusing the next one.
                (Outcome::Corrupt, _) | (_, Some(Checked::Corrupt)) => Checked::Corrupt,
                // The time of the first refusal is kept, so that repeated refusals lead to distrust.
                (_, Some(unanswered @ Checked::Unanswered { .. })) => unanswered,
                (_, Some(Checked::Passed { .. }) | None) => Checked::Unanswered { since_ms: now_ms },
            };
            memory.checks.insert(holder.clone(), Check { serial: *serial, at_ms: now_ms, result });
        } else if let Outcome::Refused(targets) = outcome {
            targets.iter().for_each(|target| self.handle_failed_copy(&step.set, target, now_ms));
        }
    }

    /// Notes that an order of this member did not create a copy on `target`.
    pub fn handle_failed_copy(&mut self, set: &str, target: &str, now_ms: u64) {
        self.sets.entry(set.to_owned()).or_default().avoided.insert(target.to_owned(), now_ms + AVOID_MS);
    }

    /// Whether `member` may read pieces of this member's copy to check it. A record alone is only a claim, so the
    /// member must also be one that may hold a copy, or one that has shown that it has the data.
    pub fn may_read_back(&self, set: &DataSet, member: &str) -> bool {
        set.copy_at(member).is_some() && (set.eligible.contains(member) || self.has_read_back(set, member))
    }

    /// Whether the copy of `member` has passed this member's last read-back, which shows that it has the data.
    pub fn has_read_back(&self, set: &DataSet, member: &str) -> bool {
        let check = self.sets.get(&set.id).and_then(|memory| memory.checks.get(member));
        check.is_some_and(|check| matches!(check.result, Checked::Passed { .. }))
    }
}

/// The inputs of the decision about one data set.
struct Context<'a> {
    name: &'a str,
    view: &'a View,
    set: &'a DataSet,
    now_ms: u64,
    repair_after_ms: u64,
    may_transfer: bool,
}

impl Context<'_> {
    fn decide(&self, on_disk: Option<&OnDisk>, memory: &mut Memory) -> Option<Action> {
        let own = self.set.copy_at(self.name);
        // The disk is authoritative, so the record follows it. This also completes a step that a crash interrupted.
        let Some(on_disk) = on_disk else { return own.map(|_| Action::Withdraw) };
        if self.set.has_ended(self.view.agreed_ms) {
            // No copy has to remain, so the deletion needs no witnesses.
            return Some(self.delete(&[]));
        }
        let Some(manifest) = &on_disk.manifest else { return own.map(|_| Action::Withdraw) };
        // The record carries the damage across restarts. A repair or a passed verification changes `verified_ms`, which
        // outdates every earlier report.
        let recorded = own.and_then(|own| own.record.damage.as_ref());
        let mut reports = on_disk.damage.iter().chain(recorded);
        let damage = reports.find(|damage| damage.verified_ms == on_disk.verified_ms).cloned();
        if recorded.is_some() && damage.is_none() {
            // The copy was repaired, and needs a new record: the other holders remember a failed read-back for as long
            // as the old record exists.
            return Some(Action::Withdraw);
        }
        let is_damaged = damage.is_some();
        // No member counts a copy without a digest.
        let manifest = if is_damaged { String::new() } else { manifest.clone() };
        let mut record = CopyRecord { manifest, damage, ..CopyRecord::default() };
        let Some(own) = own else { return Some(Action::Record { record, version: 0 }) };
        record.distrusts = self.distrusts(own, memory);
        record.move_to =
            own.record.move_to.clone().filter(|target| !is_damaged && self.is_move_alive(target, memory));
        // The decisions below read the record, so it is brought up to date first.
        if record != own.record {
            return Some(Action::Record { record, version: own.version });
        }
        if is_damaged {
            return self.salvage(memory).or_else(|| self.release(own, memory));
        }
        // A copy with another manifest can neither be passed on nor be used to check other copies.
        if !self.set.is_genuine(own) {
            return None;
        }
        // A missing copy puts the data at risk, so a repair goes before moves, deletions and routine checks.
        let action = self.replace(own, memory).or_else(|| self.start_move(own));
        action.or_else(|| self.release(own, memory)).or_else(|| self.audit(memory))
    }

    /// The record carries a distrust across restarts, until the next read-back.
    fn distrusts(&self, own: &RecordedCopy, memory: &Memory) -> Names {
        let patience_ms = self.repair_after_ms.max(PATIENCE_MS_MIN);
        let has_failed = |holder: &&String| match memory.checks.get(*holder) {
            Some(Check { result: Checked::Corrupt, .. }) => true,
            Some(Check { result: Checked::Passed { .. }, .. }) => false,
            // A member that sends heartbeats but never serves its copy is no better than a silent one.
            Some(Check { result: Checked::Unanswered { since_ms }, at_ms, .. })
                if at_ms - since_ms >= patience_ms =>
            {
                true
            }
            Some(_) | None => own.record.distrusts.contains(*holder),
        };
        // A copy that its holder reports as damaged does not count anyway, and must count again after its repair.
        let undamaged = self.set.copies.iter().filter(|copy| copy.record.damage.is_none());
        undamaged.map(|copy| &copy.holder).filter(has_failed).cloned().collect()
    }

    /// The copies that this member has no reason to doubt, and whose holders were heard within `limit_ms`.
    fn trusted<'a>(&'a self, own: &'a RecordedCopy, limit_ms: u64) -> impl Iterator<Item = &'a RecordedCopy> {
        self.set.copies.iter().filter(move |copy| {
            self.set.is_genuine(copy)
                && !own.record.distrusts.contains(&copy.holder)
                && self.view.is_heard(&copy.holder, limit_ms)
        })
    }

    /// Orders new copies if the rule is not met without lost copies and those that are being evacuated.
    fn replace(&self, own: &RecordedCopy, memory: &mut Memory) -> Option<Action> {
        let Self { view, set, name, .. } = *self;
        let present = || self.trusted(own, self.repair_after_ms).map(|copy| copy.holder.as_str());
        // A transfer does not count if it has stalled, or if its source may have no data. One faulty member could
        // otherwise block the repair with one order after another.
        let has_data =
            |source: &String| set.copy_at(source).is_some() && !own.record.distrusts.contains(source);
        let incoming = || {
            view.incoming(set)
                .filter(|transfer| !transfer.is_stalled && transfer.sources.iter().all(has_data))
                .filter_map(|transfer| transfer.target.as_deref())
        };
        let staying = present().filter(|holder| !view.catalog.evacuating.contains(*holder));
        let holders = view.sufficient(set, staying.chain(incoming()));
        if holders.len() == usize::from(set.policy.copies) {
            memory.short_since_ms = None;
            return None;
        }
        // The holders take turns, so that they do not all repair, and so that none can block the repair.
        let since_ms = *memory.short_since_ms.get_or_insert(self.now_ms);
        let mut turns: Vec<&str> = self.trusted(own, SILENT_MS).map(|copy| copy.holder.as_str()).collect();
        turns.sort_by_key(|holder| {
            (view.nodes[*holder].is_draining, !view.catalog.evacuating.contains(*holder))
        });
        let turn = turns.iter().position(|holder| *holder == name)? as u64;
        if self.now_ms < since_ms + SETTLE_MS + turn * TURN_MS || !self.may_transfer {
            return None;
        }
        let is_repair =
            view.sufficient(set, present().chain(incoming())).len() < usize::from(set.policy.copies);
        let targets = view.choose(set, name, &holders, &memory.excluded(self.now_ms));
        for target in targets.iter().filter(|target| set.is_damaged_at(target)) {
            memory.note_repair(target, self.now_ms);
        }
        (!targets.is_empty()).then_some(Action::Transfer {
            targets,
            is_repair,
            is_retry: !memory.avoided.is_empty(),
        })
    }

    /// Repairs another damaged copy from this damaged one, if no intact copy is reachable. That succeeds unless both
    /// lack the same piece.
    fn salvage(&self, memory: &mut Memory) -> Option<Action> {
        let Self { view, set, name, .. } = *self;
        if !view.sources(set).is_empty() || view.incoming(set).next().is_some() {
            memory.short_since_ms = None;
            return None;
        }
        let since_ms = *memory.short_since_ms.get_or_insert(self.now_ms);
        let turn = set.copies.iter().position(|copy| copy.holder == name)? as u64;
        if self.now_ms < since_ms + SETTLE_MS + turn * TURN_MS || !self.may_transfer {
            return None;
        }
        let excluded = memory.excluded(self.now_ms);
        let mut holders = set.copies.iter().map(|copy| &copy.holder);
        let target =
            holders.find(|holder| !excluded.contains(*holder) && view.can_repair(set, name, holder))?;
        memory.note_repair(target, self.now_ms);
        Some(Action::Transfer { targets: vec![target.clone()], is_repair: true, is_retry: true })
    }

    /// Whether the move of a rebalance can still lead to the deletion of this copy.
    fn is_move_alive(&self, target: &str, memory: &Memory) -> bool {
        let set = self.set;
        if set.copy_at(target).is_some() {
            // If the new copy turned out to be needed in addition, this one stays.
            let genuine = set.copies.iter().filter(|copy| set.is_genuine(copy));
            return genuine.count() > usize::from(set.policy.copies) && set.distrust_of(target) == 0;
        }
        // Gossip about the target may be older than the plan, so only the target's own refusal ends a move.
        self.is_receiving(target) || set.eligible.contains(target) && !memory.avoided.contains_key(target)
    }

    fn is_receiving(&self, target: &str) -> bool {
        self.view.incoming(self.set).any(|transfer| transfer.target.as_deref() == Some(target))
    }

    fn start_move(&self, own: &RecordedCopy) -> Option<Action> {
        let target = own.record.move_to.as_ref()?;
        let is_due = self.may_transfer && self.set.copy_at(target).is_none() && !self.is_receiving(target);
        is_due.then(|| Action::Transfer { targets: vec![target.clone()], is_repair: false, is_retry: false })
    }

    /// Deletes this copy if other copies satisfy the rule, after reading back from each of them.
    fn release(&self, own: &RecordedCopy, memory: &Memory) -> Option<Action> {
        let Self { view, set, name, .. } = *self;
        // A copy in an unknown region does not count, but that alone does not make it surplus.
        let is_moving = own.record.move_to.is_some() || !view.is_staying(name);
        if view.domain(set.policy.spread, name).is_none() && !is_moving && own.record.damage.is_none() {
            return None;
        }
        // A witness must be able to serve a read-back, and must not be about to give it up.
        let is_reliable = |copy: &&RecordedCopy| {
            view.is_staying(&copy.holder)
                && !view.needs_upgrade(&copy.holder)
                && set.distrust_of(&copy.holder) == 0
        };
        let mut copies: Vec<&RecordedCopy> = self.trusted(own, SILENT_MS).filter(is_reliable).collect();
        // Copies that a rebalance has replaced come last. The sort is stable, so otherwise older copies are preferred.
        copies.sort_by_key(|copy| copy.record.move_to.as_ref().map(|target| set.copy_at(target).is_some()));
        let retained = view.sufficient(set, copies.iter().map(|copy| copy.holder.as_str()));
        // Even a surplus copy stays while a running order reads from it, because an order's sources are fixed.
        let is_read = view.transfers.iter().any(|transfer| {
            transfer.set == set.id
                && !transfer.is_stalled
                && !transfer.has_arrived(set)
                && transfer.sources.iter().any(|source| source == name)
        });
        if retained.len() < usize::from(set.policy.copies)
            || retained.contains(&name)
            || is_read
            || self.is_receiving(name)
        {
            return None;
        }
        copies.retain(|copy| retained.contains(&copy.holder.as_str()));
        if own.record.damage.is_some() {
            // A read-back needs this copy's manifest, which may be the damaged part.
            return Some(self.delete(&copies));
        }
        let is_proven = |copy: &RecordedCopy| {
            memory.checks.get(&copy.holder).is_some_and(|check| {
                check.result == Checked::Passed { pieces: PROOF_PIECES }
                    && self.now_ms < check.at_ms + PROOF_MS
            })
        };
        let Some(unproven) = copies.iter().find(|copy| !is_proven(copy)) else {
            return Some(self.delete(&copies));
        };
        let is_waiting = memory.checks.get(&unproven.holder).is_some_and(|check| {
            matches!(check.result, Checked::Unanswered { .. }) && self.now_ms < check.at_ms + RETRY_MS
        });
        (!is_waiting).then(|| read_back(unproven, PROOF_PIECES))
    }

    /// Samples the other holders' copies, so that a false claim or a damaged copy does not prevent a repair.
    fn audit(&self, memory: &Memory) -> Option<Action> {
        let is_due = |copy: &&RecordedCopy| {
            let due_ms = memory.checks.get(&copy.holder).map_or(0, |check| match check.result {
                Checked::Passed { .. } => check.at_ms + AUDIT_INTERVAL_MS,
                Checked::Unanswered { .. } => check.at_ms + AUDIT_RETRY_MS,
                // Another sample could miss the damage.
                Checked::Corrupt => u64::MAX,
            });
            // A read-back from a holder that needs an upgrade would fail, and would lead to distrust.
            let can_answer =
                self.view.is_heard(&copy.holder, SILENT_MS) && !self.view.needs_upgrade(&copy.holder);
            copy.holder != self.name && can_answer && self.now_ms >= due_ms
        };
        let copy = self.set.copies.iter().filter(|copy| self.set.is_genuine(copy)).find(is_due)?;
        // A distrusted copy must pass the thorough check to count again.
        let is_distrusted =
            self.set.copy_at(self.name).is_some_and(|own| own.record.distrusts.contains(&copy.holder));
        Some(read_back(copy, if is_distrusted { PROOF_PIECES } else { AUDIT_PIECES }))
    }

    fn delete(&self, witnesses: &[&RecordedCopy]) -> Action {
        let witnesses =
            witnesses.iter().map(|copy| Witness { holder: copy.holder.clone(), version: copy.version });
        Action::Delete { witnesses: witnesses.collect(), pools_version: self.view.catalog.pools_version }
    }
}

fn read_back(copy: &RecordedCopy, pieces: u32) -> Action {
    Action::ReadBack { holder: copy.holder.clone(), serial: copy.serial, pieces }
}

/// The pieces that are read from each witness before a deletion. They show that the witness has the data at all, which
/// its own verification cannot prove to another member.
const PROOF_PIECES: u32 = 16;
/// How long such a read-back is valid.
const PROOF_MS: u64 = 10 * 60_000;
const AUDIT_PIECES: u32 = 2;
const AUDIT_INTERVAL_MS: u64 = 24 * 3_600_000;
const AUDIT_RETRY_MS: u64 = 30_000;
/// The shortest time after which unanswered read-backs count as failed.
const PATIENCE_MS_MIN: u64 = 60_000;
const RETRY_MS: u64 = 3_000;
/// How long a target is avoided for a data set after a failure.
const AVOID_MS: u64 = 60_000;
/// The shortest time between two repairs of the same copy.
const REPAIR_BACKOFF_MS: u64 = 15_000;
/// The longest time is about an hour.
const REPAIR_DOUBLINGS_MAX: u32 = 8;
/// The time without a repair after which the backoff starts again from its minimum.
const REPAIR_MEMORY_MS: u64 = 3_600_000;
/// The wait before the first holder repairs. It covers the delay between records, orders and gossip.
const SETTLE_MS: u64 = 2_000;
/// The additional wait of each further holder.
const TURN_MS: u64 = 15_000;
/// The copies that one holder sends at a time.
const TRANSFERS_MAX: usize = 4;
const STEPS_MAX: usize = 8;
/// Audits start only while fewer steps than this are running.
const AUDITS_MAX: usize = 2;
