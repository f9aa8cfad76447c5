//! Combines the records of each order into a [`Ledger`], and derives the order's state from it.
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::change::{Change, change_key, current, is_signed_by_owner};
use super::delivered::Delivered;
use super::participant::WAIT_MS_MAX;
use super::record::{
    End, Intent, Invalid, OnMiss, Order, OrderId, Outcome, PartRecord, Role, Terms, part_key,
};
use super::retention::RUNNING_PER_AUTHOR_MAX;
use super::standing::select_receivers;
use super::swarm_key::swarm_key;

/// A valid order, with its current terms and the ends of its parts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    /// The order's ID.
    pub id: OrderId,
    /// The member that submitted the order.
    pub author: String,
    /// The key of the order's record, which is unique among its author's orders.
    pub key: String,
    /// The order as it was submitted.
    pub order: Order,
    /// The current terms.
    pub terms: Terms,
    /// The revision of the current terms; 0 if they were never changed.
    pub revision: u64,
    /// The participants whose parts have ended.
    pub ends: BTreeMap<String, End>,
    /// The tree of a release, once a receiver has reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivered: Option<Delivered>,
}

/// The ledgers of all orders in the records.
pub type Ledgers = BTreeMap<OrderId, Arc<Ledger>>;

/// The state of an order according to its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// At least one source and one receiver have not ended.
    Running,
    /// Like `Running`, but paused.
    Paused,
    /// Every receiver has everything.
    Done,
    /// The order has ended, and only some receivers have finished.
    Partial,
    /// The order has ended, and no receiver has finished.
    Failed,
    /// The order was cancelled, on request or because of its deadline.
    Cancelled,
}

impl State {
    /// Whether the order has ended.
    pub fn is_final(self) -> bool {
        !matches!(self, Self::Running | Self::Paused)
    }
}

impl Ledger {
    /// The order's state.
    pub fn state(&self) -> State {
        let outcomes = || self.order.receivers.iter().map(|name| self.ends.get(name).map(|end| end.outcome));
        if outcomes().all(|outcome| outcome == Some(Outcome::Done)) {
            return State::Done;
        }
        if self.terms.intent == Intent::Cancel {
            return State::Cancelled;
        }
        if self.active_sources().next().is_some() && self.active_receivers().next().is_some() {
            return if self.terms.intent == Intent::Pause { State::Paused } else { State::Running };
        }
        if self.terms.on_miss == OnMiss::Cancel
            && self.ends.values().any(|end| end.outcome == Outcome::Missed)
        {
            return State::Cancelled;
        }
        let has_data = outcomes().any(|outcome| outcome == Some(Outcome::Done));
        if has_data { State::Partial } else { State::Failed }
    }

    /// The role of a member, if it is a participant.
    pub fn role(&self, name: &str) -> Option<Role> {
        self.order.role(name)
    }

    /// The key by which the participants' dataplanes identify the order. It covers everything that the rights depend on,
    /// so participants that read different versions of a rewritten record exchange nothing.
    pub fn swarm_key(&self) -> [u8; 16] {
        swarm_key(self.id, &self.author, &self.order)
    }

    /// The sources whose parts have not ended.
    pub fn active_sources(&self) -> impl Iterator<Item = &str> {
        self.order.sources.iter().map(String::as_str).filter(|name| !self.ends.contains_key(*name))
    }

    /// The receivers whose parts have not ended.
    pub fn active_receivers(&self) -> impl Iterator<Item = &str> {
        self.order.receivers.iter().map(String::as_str).filter(|name| !self.ends.contains_key(*name))
    }

    /// The members that may exchange the order's pieces: the active sources, then the receivers that are active or have
    /// finished.
    pub fn swarm(&self) -> impl Iterator<Item = &str> {
        let receivers =
            self.order.receivers.iter().filter(move |name| self.ends.get(*name).is_none_or(End::has_arrived));
        self.active_sources().chain(receivers.map(String::as_str))
    }

    /// The time at which the last part ended, if any has. A source that ends because it is no longer needed does not
    /// count.
    pub fn last_end_ms(&self) -> Option<u64> {
        let counts =
            |name: &str, end: &End| end.outcome != Outcome::Done || self.role(name) == Some(Role::Receiver);
        self.ends.iter().filter(|entry| counts(entry.0, entry.1)).map(|entry| entry.1.at_ms).max()
    }

    /// Applies a participant's statement about its own part. Statements of other members are ignored.
    pub fn add_end(&mut self, name: &str, end: End) {
        if self.depends_on(name) {
            self.ends.insert(name.to_owned(), end.sanitized());
        }
    }

    /// A rollback or a revert continues without its source, because the receivers keep the data.
    fn depends_on(&self, name: &str) -> bool {
        self.role(name).is_some_and(|role| role == Role::Receiver || self.order.undone().is_none())
    }

    fn add_expired(&mut self, expired: &BTreeMap<String, u64>) {
        for name in &self.order.receivers {
            if let Some(&at_ms) = expired.get(name) {
                let is_early =
                    self.order.is_atomic() && at_ms.saturating_sub(self.order.created_ms) < WAIT_MS_MAX;
                let reason = if is_early {
                    "it was unreachable, and gets a later release"
                } else {
                    "it was unreachable for a day"
                };
                let end = || End::new(Outcome::Expired, at_ms, reason);
                self.ends.entry(name.clone()).or_insert_with(end);
            }
        }
    }
}

/// What the rules need to know about the cluster.
pub trait Membership {
    /// Whether a current member has this name.
    fn is_member(&self, name: &str) -> bool;
    /// Whether this node knows only some members. Those include the authors and the sources of its orders.
    fn is_partial(&self) -> bool {
        false
    }
    /// The names of the current members that a selector matches; none if it is malformed.
    fn selected(&self, selector: &str) -> Vec<String>;
    /// Whether `signature` is the owner key's signature of `bytes` in [`super::SIGNATURE_DOMAIN`].
    fn is_signed_by_owner(&self, bytes: &[u8], signature: &[u8; 64]) -> bool;
}

/// A record as the cluster stores it.
#[derive(Debug, Clone, Copy)]
pub struct RawRecord<'a> {
    /// The owner's name; empty if the owner has left the cluster.
    pub owner: &'a str,
    /// The record's key.
    pub key: &'a str,
    /// The record's serial number in its table.
    pub serial: u64,
    /// Whether the owner key, and not the record's owner, wrote the value.
    pub is_by_owner_key: bool,
    /// The untrusted value.
    pub value: &'a [u8],
}

/// An order record that no member acts on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejected {
    /// The record's serial number.
    pub id: OrderId,
    /// The record's owner.
    pub author: String,
    /// Why it is not valid.
    pub reason: Invalid,
}

/// Reads the tables of orders and parts.
///
/// An end or a change in `previous` stays even if its record has gone, so a receiver that finished and then left the
/// cluster still counts as finished. The part of any other participant that is not a member has failed.
pub fn read_ledgers(
    orders: &[RawRecord<'_>],
    parts: &[RawRecord<'_>],
    membership: &impl Membership,
    previous: &Ledgers,
) -> (Ledgers, Vec<Rejected>) {
    let mut by_key = Parts::new();
    // The owner key can replace any record, but it must not speak for a member.
    for record in parts.iter().filter(|record| !record.is_by_owner_key) {
        by_key.entry(record.key).or_default().push(record);
    }
    let mut orders: Vec<&RawRecord<'_>> = orders.iter().filter(|record| !record.owner.is_empty()).collect();
    orders.sort_by_key(|record| record.serial);
    let (mut ledgers, mut rejected) = (Ledgers::new(), Vec::new());
    let mut running = BTreeMap::<&str, usize>::new();
    for record in orders {
        let count = running.entry(record.owner).or_default();
        let known = previous.get(&record.serial).map(Arc::as_ref);
        let result = read_ledger(record, &by_key, membership, known).and_then(|ledger| {
            *count += usize::from(ledger.is_open());
            let is_excess = ledger.is_open() && *count > RUNNING_PER_AUTHOR_MAX;
            if is_excess { Err(Invalid::TooManyOrders) } else { Ok(ledger) }
        });
        match result {
            Ok(ledger) => drop(ledgers.insert(record.serial, Arc::new(ledger))),
            Err(reason) => {
                rejected.push(Rejected { id: record.serial, author: record.owner.to_owned(), reason })
            }
        }
    }
    (ledgers, rejected)
}

/// The records of the table of parts, by key.
type Parts<'a> = BTreeMap<&'a str, Vec<&'a RawRecord<'a>>>;

fn read_ledger(
    record: &RawRecord<'_>,
    parts: &Parts<'_>,
    membership: &impl Membership,
    known: Option<&Ledger>,
) -> Result<Ledger, Invalid> {
    let (id, author) = (record.serial, record.owner);
    let order = Order::decode(record.value, author)?;
    // Otherwise the owner key could use the author's rights for another transfer.
    if record.is_by_owner_key || known.is_some_and(|known| !known.order.is_same_record(&order)) {
        return Err(Invalid::Rewritten);
    }
    let is_authorized =
        |change: &RawRecord<'_>| change.owner == author || is_signed_by_owner(change.value, id, membership);
    let changes = parse::<Change>(parts, &change_key(id)).filter(|entry| is_authorized(entry.0));
    let known_change = known.map(|known| Change::new(known.revision, known.terms));
    let changes = changes.map(|entry| entry.1).chain(known_change);
    let Change { revision, terms, .. } = current(Change::new(0, order.terms), changes);
    let ends = known.map(|known| known.ends.clone()).unwrap_or_default();
    let (key, created_ms) = (record.key.to_owned(), order.created_ms);
    let mut ledger =
        Ledger { id, author: author.to_owned(), key, order, terms, revision, ends, delivered: None };
    if ledger.order.selector().is_some() {
        let recorded = parse::<PartRecord>(parts, &part_key(id));
        let ends = recorded.filter_map(|(record, part)| Some((record.owner, part.end?))).collect();
        select_receivers(&mut ledger, known, &ends, membership);
    }
    for (&RawRecord { owner, .. }, part) in parse::<PartRecord>(parts, &part_key(id)) {
        if owner == author || ledger.role(owner) == Some(Role::Source) {
            ledger.add_expired(&part.expired);
        }
        if let Some(end) = part.end {
            ledger.add_end(owner, end);
        }
    }
    let may_be_unknown = |name: &str| membership.is_partial() && ledger.role(name) == Some(Role::Receiver);
    let departed = ledger
        .order
        .participants()
        .filter(|name| !membership.is_member(name) && !may_be_unknown(name) && ledger.depends_on(name));
    for name in departed.map(str::to_owned).collect::<Vec<_>>() {
        let end = || End::new(Outcome::Failed, created_ms, "it is not a member of the cluster");
        ledger.ends.entry(name).or_insert_with(end);
    }
    ledger.update_delivered(known.and_then(|known| known.delivered.as_ref()));
    Ok(ledger)
}

/// The records with this key, and their parsed values. A malformed record counts as absent.
fn parse<'a, T: serde::de::DeserializeOwned>(
    parts: &'a Parts<'a>,
    key: &str,
) -> impl Iterator<Item = (&'a RawRecord<'a>, T)> + use<'a, T> {
    let records = parts.get(key).into_iter().flatten();
    records.filter_map(|record| Some((*record, serde_json::from_slice(record.value).ok()?)))
}
