//! Checks the invariants of docs/design/placement.md against the disks' true contents. It shares no rule with the core.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_cluster::RosterMember;
use dwcp_orchestration::placement::{COPIES, CopyRecord, DATASETS, Entry, Rule, Spread, hex};

use super::dataplane::PoolEvent;
use super::parts::index_of;
use super::pool::Pool;
use super::{Report, Safety};
use crate::fleet::World;

#[derive(Default)]
pub(super) struct Oracle {
    pub(super) report: Report,
    /// The deleted records of copies, and whether the remaining copies satisfied the rule when each was deleted.
    withdrawn: BTreeMap<CopyId, bool>,
    /// The copies that a fault has destroyed, and when a verification had last read each.
    read_before_loss_ms: BTreeMap<CopyId, u64>,
    /// The copies that an unauthorised member could get. A part is declared again and again, but counts once.
    disclosed: BTreeSet<CopyId>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct CopyId {
    member: usize,
    set: String,
}

/// What the oracle sees.
#[derive(Clone, Copy)]
pub(super) struct Truth<'a> {
    pub(super) world: &'a World,
    pub(super) pools: &'a [Pool],
}

impl Oracle {
    /// Judges the write that `member` has just committed. A deletion is decided there, and the disk only follows.
    pub(super) fn handle_write(&mut self, truth: Truth<'_>, member: usize) {
        let write = &truth.world.cluster.last_write;
        for put in write.puts.iter().filter(|put| put.id.table == COPIES) {
            self.withdrawn.remove(&CopyId { member, set: put.id.key.clone() });
        }
        for id in write.deletes.iter().filter(|id| id.table == COPIES) {
            let mut copies = truth.pools[member].copies.values();
            let Some(copy) = copies.find(|copy| copy.rule.id() == id.key) else { continue };
            let mut remaining = truth.recorded(&copy.rule);
            // The holder of a damaged copy cannot read back, so the design lets a claim take the place of one witness.
            let is_damaged = !truth.pools[member].is_intact(&copy.rule.directory());
            let is_unchecked_claim = |holder: usize| is_damaged && truth.pools[holder].is_byzantine;
            remaining.retain(|holder| {
                self.is_valid_witness(truth, &copy.rule, *holder) || is_unchecked_claim(*holder)
            });
            self.withdrawn
                .insert(CopyId { member, set: id.key.clone() }, truth.satisfies(&copy.rule, &remaining));
        }
    }

    /// The design accepts that a witness loses data after it has read it, so such a copy counts for a short time.
    fn is_valid_witness(&self, truth: Truth<'_>, rule: &Rule, member: usize) -> bool {
        let read_ms = self.read_before_loss_ms.get(&CopyId { member, set: rule.id() });
        truth.pools[member].is_intact(&rule.directory())
            || read_ms.is_some_and(|read_ms| truth.world.now_ms() < read_ms + VERIFICATION_AGE_MS_MAX)
    }

    pub(super) fn handle_event(&mut self, truth: Truth<'_>, event: PoolEvent) {
        match event {
            PoolEvent::Offered { member, rule, peer } => self.check_right(truth, &rule, member, peer),
            PoolEvent::Receiving { member, rule } => self.check_right(truth, &rule, member, member),
            PoolEvent::Completed { member, rule } => {
                truth.world.trace(format_args!("n{member} has a copy of {}", rule.name));
                if truth.pools[member].fill() > 1.0 {
                    self.violate(truth, format!("n{member} has overfilled its pool")).overfilled_pools += 1;
                }
            }
            // The Byzantine member's copies are only claims.
            PoolEvent::Removed { member, .. } if truth.pools[member].is_byzantine => {}
            PoolEvent::Removed { member, rule, was_intact } => {
                let deletion = format!("n{member} has deleted its copy of {}", rule.name);
                truth.world.trace(format_args!("{deletion}"));
                self.report.safety.deletions += 1;
                if self.withdrawn.remove(&CopyId { member, set: rule.id() }) != Some(true) {
                    self.violate(truth, format!("{deletion} below the rule")).deletions_below_rule += 1;
                }
                if was_intact && truth.intact(&rule).is_empty() {
                    self.violate(truth, format!("{deletion}, which was the last")).last_copies_lost += 1;
                }
            }
        }
    }

    /// Checks that `peer` may have the data that `member` has opened to it. The author is the only reader.
    fn check_right(&mut self, truth: Truth<'_>, rule: &Rule, member: usize, peer: usize) {
        // A member that has left can no longer connect.
        let Some(listed) = truth.member(peer) else { return };
        let has_right = is_selected(rule, listed) || hex(&listed.fingerprint) == rule.author;
        if !has_right && self.disclosed.insert(CopyId { member, set: rule.id() }) {
            let text = format!("n{member} lets n{peer} have {}", rule.name);
            self.violate(truth, text).bytes_without_right += rule.bytes;
        }
    }

    /// Notes that a fault is about to destroy a copy.
    pub(super) fn handle_loss(&mut self, truth: Truth<'_>, rule: &Rule, member: usize) {
        let read_ms = truth.pools[member].complete(&rule.directory()).and_then(|copy| copy.read_ms);
        self.read_before_loss_ms.extend(read_ms.map(|read_ms| (CopyId { member, set: rule.id() }, read_ms)));
    }

    /// Judges a member that is about to leave the cluster.
    pub(super) fn handle_leave(&mut self, truth: Truth<'_>, member: usize) {
        for copy in truth.pools[member].copies.values().filter(|copy| truth.intact(&copy.rule) == [member]) {
            let text = format!("n{member} has left with the last copy of {}", copy.rule.name);
            self.violate(truth, text).last_copies_lost += 1;
        }
    }

    /// Judges a data set some time after the last fault.
    pub(super) fn check_repair(&mut self, truth: Truth<'_>, rule: &Rule) {
        if !truth.is_healthy(rule) {
            let text = format!("{} has intact copies only on {:?}", rule.name, truth.intact(rule));
            self.violate(truth, text).unrepaired += 1;
        }
    }

    /// Counts a situation that a run should cover.
    pub(super) fn count(&mut self, situation: &'static str) {
        *self.report.situations.entry(situation).or_default() += 1;
    }

    fn violate(&mut self, truth: Truth<'_>, text: String) -> &mut Safety {
        truth.world.trace(format_args!("VIOLATION: {text}"));
        self.report.violations.push(text);
        &mut self.report.safety
    }
}

impl<'a> Truth<'a> {
    /// The members that have an intact copy on disk.
    pub(super) fn intact(self, rule: &Rule) -> Vec<usize> {
        let directory = rule.directory();
        self.members().filter(|member| self.pools[*member].is_intact(&directory)).collect()
    }

    /// The members that have recorded a copy without damage.
    pub(super) fn recorded(self, rule: &Rule) -> Vec<usize> {
        let records = self.world.cluster.records();
        let id = rule.id();
        let has_record = |member: &&RosterMember| {
            let record = records.get(COPIES, &member.fingerprint, &id);
            let record = record.and_then(|record| serde_json::from_slice::<CopyRecord>(&record.value).ok());
            record.is_some_and(|record| record.damage.is_none())
        };
        self.world.cluster.roster().members.iter().filter(has_record).map(|it| index_of(&it.name)).collect()
    }

    /// Whether the copies that are both recorded and intact satisfy the rule.
    pub(super) fn is_healthy(self, rule: &Rule) -> bool {
        let mut holders = self.recorded(rule);
        holders.retain(|holder| self.pools[*holder].is_intact(&rule.directory()));
        self.satisfies(rule, &holders)
    }

    /// The entry that the author has recorded.
    pub(super) fn entry(self, rule: &Rule) -> Option<Entry> {
        let records = self.world.cluster.records();
        let id = rule.id();
        let record = records.table(DATASETS).find(|it| it.key == id && hex(&it.owner) == rule.author)?;
        serde_json::from_slice(&record.value).ok()
    }

    pub(super) fn member(self, index: usize) -> Option<&'a RosterMember> {
        self.world.cluster.roster().by_name(&self.world.nodes[index].name)
    }

    fn members(self) -> impl Iterator<Item = usize> {
        self.world.cluster.roster().members.iter().map(|member| index_of(&member.name))
    }

    /// Whether copies on these members satisfy a rule. The operators change only its number of copies.
    fn satisfies(self, rule: &Rule, holders: &[usize]) -> bool {
        let amendment = self.entry(rule).and_then(|entry| entry.amendment);
        let copies = amendment.map_or(rule.copies, |policy| policy.copies);
        let members = holders.iter().filter_map(|holder| self.member(*holder));
        let domains = members.filter(|member| is_selected(rule, member)).map(|member| match rule.spread {
            Spread::Node => &member.name,
            Spread::Site => &member.site,
            Spread::Region => &member.region,
        });
        domains.collect::<BTreeSet<_>>().len() >= usize::from(copies)
    }
}

fn is_selected(rule: &Rule, member: &RosterMember) -> bool {
    rule.holders == "all" || rule.holders.strip_prefix("region=") == Some(&member.region)
}

/// A holder relies on a witness's answer for a minute, and the call that brings the last answer may take 25 s.
const VERIFICATION_AGE_MS_MAX: u64 = 85_000;
