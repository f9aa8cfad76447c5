//! The rules of a standing order, which stays *in force* after its receivers have finished.
//!
//! Its receivers are the members that its selector matches at present, so its state returns to running when another
//! member is selected. The source and the finished receivers keep their parts, and serve the same manifest to it.
use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::kind::Kind;
use super::ledger::{Ledger, Ledgers, Membership, State};
use super::participant::{Action, Observation};
use super::record::{End, Intent, Location, Order, OrderId, Outcome, Role};
use super::release_plan::Window;

/// What makes an order a standing order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Keep {
    /// The selector of the receivers.
    pub to: String,
    /// Set if the author replaces the order with a next version whenever the source changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watched: Option<Watched>,
}

/// One version of a watched source.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Watched {
    /// The order of the first version, unless this is that order.
    pub first: Option<OrderId>,
    /// The stamp of the source's scan. A scan with the same stamp needs no next version.
    pub stamp: u64,
}

impl Order {
    /// The order as its record has it. Members derive the receivers of a standing order from its selector, so the record
    /// lists only the first ones.
    #[must_use]
    pub fn as_recorded(&self) -> Self {
        let mut order = self.clone();
        if order.selector().is_some() {
            order.receivers.truncate(LISTED_RECEIVERS_MAX);
        }
        order
    }

    /// Whether a ledger's order was read from a record with the order `recorded`.
    pub(super) fn is_same_record(&self, recorded: &Self) -> bool {
        if self.selector().is_none() {
            return self == recorded;
        }
        *self == Self { receivers: self.receivers.clone(), ..recorded.clone() }
    }

    /// The order without the fields that its request does not determine.
    pub(super) fn as_requested(&self) -> Self {
        let mut order = self.clone();
        if let Kind::Release(plan) = &mut order.kind {
            plan.window = Window::default();
        } else if let Kind::AtomicCopy(copy) = &mut order.kind {
            copy.switch_at_ms = None;
        }
        if let Some(watched) = order.watched_mut() {
            *watched = Watched::default();
        }
        if order.selector().is_some() {
            order.receivers.clear();
        }
        order
    }
}

impl Ledger {
    /// Whether this is a standing order that was not cancelled or replaced, and whose source still takes part. A
    /// watched order outlives a failure of its source, because the next version may succeed.
    pub fn is_in_force(&self) -> bool {
        if self.order.selector().is_none() {
            return false;
        }
        let is_recoverable = |end: &End| self.order.watched().is_some() && end.outcome == Outcome::Failed;
        let mut source_ends = self.order.sources.iter().filter_map(|name| self.ends.get(name));
        self.terms.intent != Intent::Cancel && source_ends.all(is_recoverable)
    }

    /// Whether the order is unfinished or in force. Its record then stays, and its terms can be changed.
    pub fn is_open(&self) -> bool {
        self.is_in_force() || !self.state().is_final()
    }

    /// Whether a receiver has lost files since its part had finished.
    pub fn has_loss_at(&self, name: &str) -> bool {
        self.ends.get(name).is_some_and(|end| end.loss().is_some())
    }

    /// Whether the participants keep their parts for the members that are selected later.
    pub fn keeps_parts(&self) -> bool {
        self.is_in_force() && self.active_sources().next().is_some()
    }

    /// Whether the order is in force but does not select this member at present. The member then drops its end,
    /// because other orders may change its files before it is selected again.
    pub fn excludes(&self, name: &str) -> bool {
        self.keeps_parts() && self.role(name).is_none()
    }

    /// Whether this order in force does what `order` asks for, provided that the source has not changed.
    pub fn fulfils(&self, order: &Order) -> bool {
        let is_same = self.order.is_same_request(order)
            && self.order.window() == order.window()
            && self.terms.intent == Intent::Run
            && self.terms.priority == order.terms.priority
            && self.terms.deadline_ms == order.terms.deadline_ms;
        // An operator who repeats an order that has failed somewhere wants those receivers to try again.
        let is_healthy = |end: &End| end.outcome == Outcome::Done && end.report.difference.is_none();
        is_same && self.keeps_parts() && self.ends.values().all(is_healthy)
    }

    /// Whether one of the later orders may have changed the files of this one at a receiver.
    pub fn may_be_overwritten(&self, ledgers: &Ledgers) -> bool {
        let Some(own) = self.order.arrival_path() else { return false };
        let overlaps = |other: String| {
            let (own, other) = (Path::new(&own), Path::new(&other));
            // Only a receiver knows which export contains an absolute path.
            own.is_absolute() != other.is_absolute() || own.starts_with(other) || other.starts_with(own)
        };
        let shares_receiver =
            |later: &Ledger| later.order.receivers.iter().any(|name| self.role(name) == Some(Role::Receiver));
        let mut later = ledgers.values().filter(|it| it.id > self.id);
        later.any(|it| it.order.arrival_path().is_some_and(overlaps) && shares_receiver(it))
    }

    /// The receivers that have the whole tree.
    pub fn done_receivers(&self) -> impl Iterator<Item = &str> {
        let is_done = |name: &&str| self.ends.get(*name).is_some_and(End::has_arrived);
        self.order.receivers.iter().map(String::as_str).filter(is_done)
    }

    /// The order of the first version, if the source is watched.
    pub fn first_version(&self) -> Option<OrderId> {
        if self.terms.is_unwatched {
            return None;
        }
        let watched = self.order.watched()?;
        Some(watched.first.unwrap_or(self.id))
    }
}

/// The orders in force that a new order of `author` replaces: those that put the same tree in the same place. Orders
/// that merge different sources into one directory all stay. Between two releases, their record decides instead.
pub fn replaced_by<'a>(order: &Order, author: &str, ledgers: &'a Ledgers) -> Vec<&'a Ledger> {
    let is_replaced = |earlier: &&Ledger| {
        let are_releases = order.is_atomic() && earlier.order.is_atomic();
        !are_releases && earlier.author == author && earlier.is_in_force() && replaces(order, &earlier.order)
    };
    ledgers.values().map(AsRef::as_ref).filter(is_replaced).collect()
}

/// The first later order that has taken the place of an ended one.
pub fn replacement<'a>(ended: &Ledger, ledgers: &'a Ledgers) -> Option<&'a Ledger> {
    let is_replacement = |later: &&Ledger| {
        later.id > ended.id && later.author == ended.author && replaces(&later.order, &ended.order)
    };
    ledgers.values().map(AsRef::as_ref).find(is_replacement)
}

fn replaces(later: &Order, earlier: &Order) -> bool {
    let has_same_source = earlier.sources == later.sources && earlier.from == later.from;
    let replaces_everything = later.merge().delete || later.is_atomic();
    later.selector().is_some()
        && earlier.selector() == later.selector()
        && earlier.arrival_path() == later.arrival_path()
        && (has_same_source || replaces_everything)
}

/// Checks that an order can stay in force.
pub(super) fn check(order: &Order, author: &str) -> Result<(), &'static str> {
    if order.selector().is_some() && !matches!(order.into, Location::Export(_)) {
        return Err("--keep applies only to a replication into exports");
    }
    if order.watched().is_some() && order.sources != [author] {
        return Err("--watch observes the source's files, so run the command on the source");
    }
    Ok(())
}

/// Sets the receivers of a standing order. `recorded` has the end in each member's own record.
pub(super) fn select_receivers(
    ledger: &mut Ledger,
    known: Option<&Ledger>,
    recorded: &BTreeMap<&str, End>,
    membership: &impl Membership,
) {
    let (Some(selector), Some(source)) = (ledger.order.selector(), ledger.order.sources.first().cloned())
    else {
        return;
    };
    let mut receivers = membership.selected(selector);
    receivers.retain(|name| *name != source);
    if let Some(end) = recorded.get(source.as_str()) {
        ledger.add_end(&source, end.clone());
    }
    if ledger.keeps_parts() && (membership.is_member(&source) || ledger.order.undone().is_some()) {
        // A re-installed node has the name of its predecessor but not its data, so only current records count.
        ledger.ends.clear();
    } else {
        // No member is added any more, but a revert must still find those that have the data.
        receivers.retain(|name| recorded.contains_key(name.as_str()));
        receivers.extend_from_slice(&known.map_or(&ledger.order, |known| &known.order).receivers);
    }
    receivers.sort();
    receivers.dedup();
    ledger.order.receivers = receivers;
}

/// The next action of a participant, if it differs from that in an ordinary order.
pub(super) fn next_action(
    ledger: &Ledger,
    name: &str,
    role: Role,
    observation: &Observation,
) -> Option<Action> {
    if !ledger.keeps_parts() {
        return None;
    }
    let serve = if ledger.state() == State::Paused { Action::Pause } else { Action::Run };
    match (role, &observation.denial) {
        (Role::Source, Some(_)) if ledger.order.undone().is_some() => Some(Action::Stop),
        // A release must outlast an export that is missing for a moment.
        (Role::Source, Some(_)) if ledger.order.is_atomic() => Some(Action::Wait),
        (Role::Source, Some(denial)) => {
            Some(Action::from(End::new(Outcome::Denied, observation.now_ms, denial)))
        }
        // Once a receiver has the data, the order no longer depends on the source's files.
        (Role::Source, None) if ledger.delivered.is_some() || ledger.done_receivers().next().is_some() => {
            Some(serve)
        }
        (Role::Source, None) => Some(observation.result.clone().map_or(serve, Action::from)),
        (Role::Receiver, denial) if ledger.ends.contains_key(name) => {
            // After a loss, the part's manifest is still needed to tell when the files are back.
            let has_data =
                observation.is_running && (ledger.has_arrived_at(name) || ledger.has_loss_at(name));
            Some(if has_data && denial.is_none() { Action::Forward } else { Action::Stop })
        }
        // A new member usually gets its exports only after it has joined.
        (Role::Receiver, Some(_)) if observation.result.is_none() => Some(Action::Wait),
        (Role::Receiver, _) => None,
    }
}

const LISTED_RECEIVERS_MAX: usize = 255;
