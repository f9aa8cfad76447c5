//! Relates an order to other orders: which tree is its previous version, and which receivers a retry may overwrite.
use super::ledger::{Ledger, Ledgers};
use super::record::{End, Loss, Order, Outcome, Purpose};
use super::sequence::{Footprint, names_directory};

impl Order {
    /// The last component of the source, unless the source is spelled as a directory's contents or as an export.
    pub fn source_name(&self) -> Option<&str> {
        let path = self.from.path().filter(|path| !names_directory(path))?;
        path.rsplit_once('/').map(|(_, name)| name)
    }

    /// The path that the source has at a receiver, if the destination is a directory.
    pub fn arrival_path(&self) -> Option<String> {
        Some(normalized(&format!("{}/{}", self.into.path()?, self.source_name().unwrap_or_default())))
    }
}

/// The path of the version that the order's receivers most likely have. Each participant derives it from the orders
/// that it knows. If two disagree, more data is sent, but the result is the same.
pub fn base_path(ledger: &Ledger, known: &Ledgers) -> Option<String> {
    let order = &ledger.order;
    if let Some(base) = order.base() {
        return Some(normalized(base));
    }
    if order.is_atomic() {
        return order.arrival_path();
    }
    // Only the source of an earlier order has the history against which a delta can be made.
    let is_candidate = |earlier: &&Ledger| {
        order.purpose() == Purpose::Copy
            && earlier.order.purpose() == Purpose::Copy
            && earlier.order.sources == order.sources
    };
    let score = |earlier: &Ledger| {
        let holders = order.receivers.iter().filter(|name| has_or_gets(earlier, name)).count();
        // An order to a few canaries is a poor base for an order to all members, however closely it is related.
        if holders == 0 {
            return None;
        }
        let has_most = 2 * holders > order.receivers.len();
        Some((has_most, relation(order, &earlier.order)?, earlier.id))
    };
    let candidates = known.range(..ledger.id).map(|(_, earlier)| &**earlier).filter(is_candidate);
    let scored = candidates.filter_map(|earlier| Some((score(earlier)?, earlier)));
    scored.max_by_key(|(score, _)| *score)?.1.order.arrival_path()
}

/// How the paths of two orders are related, the weakest sign of a next version first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Relation {
    /// The sources are in one directory, and so are the copies, as with `build-a1b2` and `build-9f8e`.
    Siblings,
    /// The sources differ at most in their digits.
    SameSource,
    /// Both arrive under one path.
    SamePlace,
}

fn relation(one: &Order, other: &Order) -> Option<Relation> {
    let arrivals = [one.arrival_path()?, other.arrival_path()?];
    let sources = [normalized(one.from.path()?), normalized(other.from.path()?)];
    let parent = |path: &str| path.rsplit_once('/').map(|(parent, _)| parent.to_owned());
    let are_siblings = |[one, other]: &[String; 2]| parent(one).is_some() && parent(one) == parent(other);
    let letters = |path: &str| path.replace(|character: char| character.is_ascii_digit(), "");
    if arrivals[0] == arrivals[1] {
        Some(Relation::SamePlace)
    } else if letters(&sources[0]) == letters(&sources[1]) {
        Some(Relation::SameSource)
    } else {
        (are_siblings(&sources) && are_siblings(&arrivals)).then_some(Relation::Siblings)
    }
}

/// The receivers of an ended order that lack its data. A receiver whose operator has withdrawn it is left out. So is one
/// to which a later order writes the same paths, because a retry would replace that newer data.
pub fn retryable_receivers(ledger: &Ledger, known: &Ledgers) -> Vec<String> {
    let own = footprint(ledger);
    let later = known.range(ledger.id + 1..).map(|(_, later)| &**later);
    // Only the receiver knows whether an absolute path and a path in an export are the same.
    let is_absolute = |ledger: &Ledger| ledger.order.into.path().map(|path| path.starts_with('/'));
    let may_be_same =
        |later: &Ledger| is_absolute(later).is_some() && is_absolute(later) != is_absolute(ledger);
    let overlapping: Vec<&Ledger> =
        later.filter(|later| may_be_same(later) || footprint(later).overlaps(&own)).collect();
    let is_retryable = |name: &&String| {
        let outcome = ledger.ends.get(*name).map(|end| end.outcome);
        let is_superseded = |later: &&Ledger| {
            // The data of a retry whose hook has failed is not newer than that of another retry.
            let has_failed = later.ends.get(*name).is_some_and(|end| end.outcome != Outcome::Done);
            let is_lost = ledger.ends.get(*name).zip(later.ends.get(*name)).is_some_and(|(own, end)| {
                match own.loss() {
                    // What a later order has written before the loss of the tree is gone too.
                    Some(Loss::Tree) => end.at_ms < own.at_ms,
                    // The files from another source may still be there, but those of an earlier retry are not newer.
                    Some(Loss::Files) => end.at_ms < own.at_ms && later.order.from == ledger.order.from,
                    None => false,
                }
            });
            has_or_gets(later, name) && !is_lost && !(has_failed && later.order.from == ledger.order.from)
        };
        // Such a receiver only needs to run its hook again.
        let has_switched = ledger.order.is_atomic() && ledger.ends.get(*name).is_some_and(End::has_arrived);
        !has_switched
            && !matches!(outcome, Some(Outcome::Done | Outcome::Withdrawn))
            && !overlapping.iter().any(is_superseded)
    };
    ledger.order.receivers.iter().filter(is_retryable).cloned().collect()
}

/// The later orders that decide which files of a standing order the receiver `name` should have: those that may delete
/// there, and those that send the same source again. They may not have ended yet.
pub fn settling_orders<'a>(standing: &Ledger, name: &str, known: &'a Ledgers) -> Vec<&'a Ledger> {
    let own = footprint(standing);
    let settles = |later: &&Ledger| {
        let deletes = later.order.merge().delete || later.order.is_atomic();
        let is_repeat = later.order.from == standing.order.from && later.order.into == standing.order.into;
        has_or_gets(later, name) && (is_repeat || deletes && footprint(later).overlaps(&own))
    };
    known.range(standing.id + 1..).map(|(_, later)| &**later).filter(settles).collect()
}

/// The paths that an order may change, as it spells them.
fn footprint(ledger: &Ledger) -> Footprint {
    let mut footprint = Footprint::default();
    if let Some(destination) = ledger.order.into.path() {
        footprint.add(&ledger.order, &ledger.author, destination);
    }
    footprint
}

/// Whether a member has received an order's data, or still may.
fn has_or_gets(ledger: &Ledger, name: &str) -> bool {
    let is_receiver = ledger.order.receivers.iter().any(|receiver| receiver == name);
    is_receiver && ledger.ends.get(name).map_or(!ledger.state().is_final(), End::has_arrived)
}

/// The path without empty components, `.` and a trailing slash.
pub fn normalized(path: &str) -> String {
    let components: Vec<&str> = path.split('/').filter(|component| !matches!(*component, "" | ".")).collect();
    format!("{}{}", if path.starts_with('/') { "/" } else { "" }, components.join("/"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::tests::order;
    use super::super::{Location, Terms};
    use super::*;

    /// The ledgers of orders that are written `SOURCE DESTINATION RECEIVERS`. Each receiver is a letter, and has failed
    /// if that is in upper case.
    fn ledgers(orders: &[&str]) -> Ledgers {
        let ledger = |(id, words): (u64, &&str)| {
            let [from, into, letters] = words.split(' ').collect::<Vec<_>>()[..] else { panic!("{words}") };
            let end = |letter: char| {
                if letter.is_uppercase() { End::new(Outcome::Failed, 0, "") } else { End::done(0) }
            };
            let ends: std::collections::BTreeMap<String, End> =
                letters.chars().map(|letter| (letter.to_lowercase().to_string(), end(letter))).collect();
            let order = Order {
                from: Location::Export(from.into()),
                into: Location::Export(into.into()),
                receivers: ends.keys().cloned().collect(),
                ..order()
            };
            let author = "paris".to_owned();
            (
                id,
                Arc::new(Ledger {
                    id,
                    author,
                    key: String::new(),
                    order,
                    terms: Terms::default(),
                    revision: 0,
                    delivered: None,
                    ends,
                }),
            )
        };
        (1..).zip(orders).map(ledger).collect()
    }

    #[test]
    fn the_base_is_the_closest_version_that_most_receivers_have() {
        for (orders, base) in [
            (&["e/out/ d/r/1/ a", "e/out/ d/r/2/ a", "e/out/ d/r/3/ a"][..], Some("d/r/2")),
            (&["e/b-a1f d/ a", "e/b-9ce d/ a"], Some("d/b-a1f")),
            (&["e/v1 d/ a", "e/docs d/ a", "e/v2 d/ a"], Some("d/v1")),
            (&["e/a/ d/live a", "e/b/ d/staging a", "e/b/ d/live/ a"], Some("d/live")),
            (&["e/v1 d/ abc", "e/v2 d/ a", "e/v2 d/ abc"], Some("d/v1")),
            (&["e/v1 d/ a", "e/v2 d/ A", "e/v3 d/ a"], Some("d/v1")),
            (&["e/v1 d/ b", "e/v2 d/ a"], None),
            (&["e/x/one d/ a", "e/y/two d/ a"], None),
        ] {
            let known = ledgers(orders);
            assert_eq!(base_path(&known[&(orders.len() as u64)], &known).as_deref(), base, "{orders:?}");
        }
    }

    #[test]
    fn a_retry_never_replaces_the_data_of_a_later_order() {
        let known = ledgers(&["e/v1/ d/live/ aBCD", "e/v2/ d/live/ bD", "e/x d/other/ c"]);
        assert_eq!(retryable_receivers(&known[&1], &known), ["c", "d"]);
        let known = ledgers(&["e/v1/ d/live/ AB", "e/v2/ /srv/d/live/ a"]);
        assert_eq!(retryable_receivers(&known[&1], &known), ["b"], "the absolute path may lie in the export");
    }
}
