//! Decides which copy of the state a restore uses. Only a state that this node has signed counts. This module does no I/O.
use std::collections::BTreeMap;

use dwcp_abi::wire::ExcerptVersion;
use dwcp_consensus::Anchor;
use dwcp_sys::identity::Fingerprint;

use super::Restored;
use super::supplements::{Choice, Offer, Supplements};
use crate::escrow::ReplicaKeys;
use crate::excerpt::Scope;
use crate::excerpt::receipt::Receipt;
use crate::excerpt::supplement::Stamp;
use crate::history::{History, is_older};
use crate::records::Record;
use crate::roster::{Roster, RosterMember};
use crate::state_machine::State;

/// The answers that a restore has collected.
#[derive(Default)]
pub(super) struct Survey {
    /// This node's fingerprint.
    me: [u8; 32],
    /// The name of the member that the operator has chosen.
    from: Option<String>,
    history: History,
    /// The version that each node states, by fingerprint.
    claims: BTreeMap<[u8; 32], ExcerptVersion>,
    /// The signed versions whose excerpts have not arrived yet, and their holders.
    awaited: BTreeMap<[u8; 32], ExcerptVersion>,
    copies: Vec<StateCopy>,
    pub(super) supplements: Supplements,
    /// Whether a member has answered whose version can hold a supplement.
    expects_supplement: bool,
    /// Whether a member has only a partial excerpt that this node has signed.
    has_partial: bool,
    /// Whether such an excerpt shows that this node's own state is outdated.
    has_lost_partial: bool,
}

/// A verified excerpt, or this node's own state.
pub(super) struct StateCopy {
    pub(super) keys: ReplicaKeys,
    holder: [u8; 32],
    pub(super) state: State,
    pub(super) anchor: Anchor,
    pub(super) roster: Roster,
    pub(super) version: ExcerptVersion,
    /// See [`Receipt::content`].
    pub(super) content: [u8; 32],
    /// Whether this node has a state that lacks the changes of this copy.
    is_lost: bool,
}

impl StateCopy {
    pub(super) fn new(keys: ReplicaKeys, holder: [u8; 32], state: State, anchor: Anchor) -> Self {
        let version = ExcerptVersion { epoch: anchor.epoch_config.epoch, revision: state.revision() };
        let roster = Roster::of(&state, keys.cluster, false);
        Self { keys, holder, state, anchor, roster, version, content: [0; 32], is_lost: false }
    }

    fn name_of(&self, node: &[u8; 32]) -> String {
        self.roster
            .by_fingerprint(node)
            .map_or_else(|| Fingerprint(*node).to_string(), |member| member.name.clone())
    }

    fn orders(&self) -> impl Iterator<Item = &Record> {
        self.state.fleet.iter().flat_map(|fleet| fleet.store.records().table(ORDERS))
    }

    fn last_order(&self) -> u64 {
        let table = self.state.fleet.as_ref().and_then(|fleet| fleet.store.records().tables.get(ORDERS));
        table.map_or(0, |table| table.last_serial)
    }
}

impl Survey {
    pub(super) fn new(me: [u8; 32], from: Option<&str>) -> Self {
        Self { me, from: from.map(str::to_owned), ..Self::default() }
    }

    pub(super) fn add_own(&mut self, copy: StateCopy, history: History) {
        self.copies.push(copy);
        self.history = history;
    }

    pub(super) fn add_claim(&mut self, node: [u8; 32], version: ExcerptVersion) {
        if self.claims.len() < NODES_MAX {
            self.claims.insert(node, version);
        }
    }

    /// Returns the keys that have signed the receipt, if its excerpt is needed.
    pub(super) fn add_receipt(
        &mut self,
        holder: [u8; 32],
        receipt: &Receipt,
        unsealed: Option<ReplicaKeys>,
    ) -> Option<ReplicaKeys> {
        let keys = self.keys(unsealed).find(|keys| receipt.is_signed_by(&keys.cluster, &keys.public()))?;
        if receipt.scope() == Scope::Partial {
            self.has_partial = true;
            self.has_lost_partial |= self.history.has_lost(receipt.version, &receipt.root());
            return None;
        }
        if !self.needs(&keys, &holder, receipt) {
            self.awaited.remove(&holder);
            return None;
        }
        if self.claims.contains_key(&holder) {
            self.awaited.insert(holder, receipt.version);
        }
        Some(keys)
    }

    /// Takes a member's encoded stamp, and returns its supplement if that is needed.
    pub(super) fn add_stamp(
        &mut self,
        holder: [u8; 32],
        stamp: &[u8],
        unsealed: Option<ReplicaKeys>,
    ) -> Option<Offer> {
        self.expects_supplement = true;
        if !self.claims.contains_key(&holder) {
            return None;
        }
        let stamp = Stamp::decode(stamp)?;
        let keys = self.keys(unsealed).find(|keys| stamp.is_signed_by(&keys.cluster, &keys.public()))?;
        let offer = Offer { keys, stamp, is_lost: self.history.has_lost(stamp.version, &stamp.root()) };
        self.supplements.offers.insert(holder, offer);
        self.supplements.needs(&offer).then_some(offer)
    }

    /// The keys with which this node may have signed what a member holds.
    fn keys(&self, unsealed: Option<ReplicaKeys>) -> impl Iterator<Item = ReplicaKeys> {
        // A node that has a state must not be moved to a cluster of which it was a member earlier.
        let unsealed = if self.own().is_none() { unsealed } else { None };
        unsealed.into_iter().chain(self.copies.iter().map(|copy| copy.keys))
    }

    /// The values and the private records that complete the chosen copy.
    pub(super) fn supplement(&self, chosen: &StateCopy) -> Option<&State> {
        let (offer, state) = self.supplements.best(self.choice(chosen))?;
        // This node's own state is complete, so it needs only the changes that it has lost, and only if the operator has
        // not chosen it.
        (chosen.holder != self.me || offer.is_lost && self.from.is_none()).then_some(state)
    }

    fn choice(&self, chosen: &StateCopy) -> Choice {
        Choice { keys: chosen.keys, prefers_lost: chosen.is_lost || self.from.is_none() }
    }

    /// Whether the chosen copy is from a large cluster, in which no member has answered that was a custodian at the time.
    fn lacks_custodian(&self, chosen: &StateCopy) -> bool {
        let is_current =
            |holder| self.claims.get(holder).is_some_and(|claim| !is_older(*claim, chosen.version));
        self.expects_supplement
            && chosen.holder != self.me
            && chosen.roster.is_large()
            && !self.supplements.offers.keys().any(is_current)
    }

    /// Most members hold the same state, so only an excerpt that adds something is read.
    fn needs(&self, keys: &ReplicaKeys, holder: &[u8; 32], receipt: &Receipt) -> bool {
        let is_lost = self.history.has_lost(receipt.version, &receipt.root());
        let mut comparable = self.copies_of(keys).filter(|copy| copy.is_lost == is_lost);
        let is_newest = comparable.all(|copy| is_older(copy.version, receipt.version));
        let is_chosen = self.copies_of(keys).any(|copy| Some(copy.name_of(holder)) == self.from);
        (is_newest || is_chosen) && self.copies.iter().all(|copy| copy.holder != *holder)
    }

    pub(super) fn add_copy(&mut self, copy: StateCopy, receipt: &Receipt) {
        self.awaited.remove(&copy.holder);
        if self.needs(&copy.keys, &copy.holder, receipt) {
            let is_lost = self.history.has_lost(receipt.version, &receipt.root());
            self.copies.push(StateCopy { content: receipt.content(), is_lost, ..copy });
        }
    }

    pub(super) fn own(&self) -> Option<&StateCopy> {
        self.copies.iter().find(|copy| copy.holder == self.me)
    }

    /// The copies of one cluster.
    pub(super) fn copies_of(&self, keys: &ReplicaKeys) -> impl Iterator<Item = &StateCopy> {
        self.copies.iter().filter(move |copy| copy.keys == *keys)
    }

    /// Whether a longer wait would add nothing.
    pub(super) fn is_complete(&self) -> bool {
        let has_all =
            |copy: &StateCopy| self.others(copy).all(|it| self.claims.contains_key(&it.fingerprint));
        let has_supplement = |copy: &StateCopy| self.supplements.awaited(self.choice(copy)).is_none();
        self.awaited.is_empty() && self.candidate().is_some_and(|copy| has_all(copy) && has_supplement(copy))
    }

    /// Returns the copy to restore, or the reason why the operator must decide.
    pub(super) fn choose(&self) -> Result<(&StateCopy, Restored), String> {
        let chosen = self.candidate().ok_or_else(|| self.explain_no_copy())?;
        let has_other_voters = |copy: &StateCopy| {
            copy.anchor.epoch_config.members.len() > 1 || self.others(copy).any(RosterMember::is_voter)
        };
        if has_other_voters(chosen) || self.newest(&chosen.keys).is_some_and(has_other_voters) {
            return Err(OTHER_VOTERS.into());
        }
        if self.others(chosen).next().is_none() && self.from.is_none() {
            return Err(NO_MEMBERS.into());
        }
        let (answered, absent): (Vec<_>, Vec<_>) =
            self.others(chosen).partition(|member| self.claims.contains_key(&member.fingerprint));
        let names = |members: Vec<&RosterMember>| members.iter().map(|member| member.name.clone()).collect();
        let restored = Restored {
            source: chosen.name_of(&chosen.holder),
            answered: names(answered),
            absent: names(absent),
            reused_orders: self.reused_orders(chosen),
        };
        if self.from.is_none() {
            self.check_unambiguous(chosen, &restored)?;
        }
        Ok((chosen, restored))
    }

    pub(super) fn newest(&self, keys: &ReplicaKeys) -> Option<&StateCopy> {
        self.copies_of(keys).max_by_key(|copy| (copy.version.epoch, copy.version.revision))
    }

    fn candidate(&self) -> Option<&StateCopy> {
        let is_allowed =
            |copy: &&StateCopy| self.from.as_ref().is_none_or(|name| copy.name_of(&copy.holder) == *name);
        self.copies
            .iter()
            .filter(is_allowed)
            .max_by_key(|copy| (copy.is_lost, copy.version.epoch, copy.version.revision))
    }

    fn others<'a>(&self, copy: &'a StateCopy) -> impl Iterator<Item = &'a RosterMember> {
        copy.roster.members.iter().filter(|member| member.fingerprint != self.me)
    }

    fn check_unambiguous(&self, chosen: &StateCopy, restored: &Restored) -> Result<(), String> {
        let Restored { source, answered, absent, reused_orders } = restored;
        // The version and the order IDs of a state that only lags cannot have reached those of the lost one.
        let has_diverged = |own: &&StateCopy| {
            let is_ahead = !is_older(own.version, chosen.version) || own.last_order() > chosen.last_order();
            chosen.is_lost && (is_ahead || !reused_orders.is_empty())
        };
        let other_cluster = self.copies.iter().find(|copy| copy.keys != chosen.keys);
        if let Some(rival) = self.own().filter(has_diverged).or(other_cluster) {
            let rival = rival.name_of(&rival.holder);
            return Err(format!(
                "{source} and {rival} each have changes that the other lacks; choose the records to keep with \
                 --from {source} or --from {rival}"
            ));
        }
        if self.has_lost_partial && !chosen.is_lost {
            return Err(format!(
                "the records of {source} are outdated, and {NO_CUSTODIAN}, or accept the loss with --from {source}"
            ));
        }
        let claims = self.others(chosen).filter_map(|member| self.claims.get_key_value(&member.fingerprint));
        let ahead = claims.chain(&self.awaited).find(|(_, version)| is_older(chosen.version, **version));
        if let Some(node) =
            ahead.map(|(node, _)| node).or_else(|| self.supplements.awaited(self.choice(chosen)))
        {
            return Err(format!(
                "{} reports newer records than {source} has, but has not sent them. Start it and \
                 the other absent members, allow more time with --wait, or accept the loss with --from {source}",
                chosen.name_of(node)
            ));
        }
        if self.lacks_custodian(chosen) {
            return Err(format!(
                "the records of {source} lack the values and the orders of other members, and {NO_CUSTODIAN}, or \
                 accept the loss with --from {source}"
            ));
        }
        // A removed member still has a signed excerpt that lists it. Only the other members can contradict that.
        if answered.len() < absent.len() {
            return Err(format!(
                "only {} of {} members have answered, so the records of {source} may be old and may list removed \
                 members. Start more members, or accept these records with --from {source}",
                answered.len(),
                answered.len() + absent.len()
            ));
        }
        Ok(())
    }

    fn reused_orders(&self, chosen: &StateCopy) -> Vec<u64> {
        let restored: BTreeMap<u64, &Record> = chosen.orders().map(|order| (order.serial, order)).collect();
        let differs = |order: &&Record| restored.get(&order.serial).is_some_and(|it| it.value != order.value);
        let reused = self.copies_of(&chosen.keys).flat_map(StateCopy::orders).filter(differs);
        let mut ids: Vec<u64> = reused.map(|order| order.serial).collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    fn explain_no_copy(&self) -> String {
        match &self.from {
            Some(name) if !self.copies.is_empty() => {
                format!("no member called '{}' has sent its records; check the name, and start that member", name.escape_debug())
            }
            _ if self.has_partial => NO_CUSTODIAN.into(),
            _ if self.claims.is_empty() => "no member has called. This node needs the identity.pem and the cluster \
                address of the lost voter, and at least one non-voter must be running".into(),
            _ => "no member has sent records that this node can verify. It must have been the only voter, and both it \
                and one of its members must have run a release after 0.3.0".into(),
        }
    }
}

pub(super) const OTHER_VOTERS: &str = "another member votes in this cluster, and only a cluster's sole voter can \
    restore it. If this node has lost its state, run `dwcp cluster leave --force` and join again through a voter";
const NO_MEMBERS: &str = "this node is alone in its cluster. If it has created a new cluster in place of the lost one, \
    first run `dwcp cluster leave`";
const NO_CUSTODIAN: &str = "no member with a full copy of the records has answered. Start the members that were \
    connected when this node was lost";
const ORDERS: &str = "orders";
/// Any node can state a version, so their number needs a limit.
const NODES_MAX: usize = 65_536;
