//! The rules of a release: an order whose receivers switch to the new tree in one step.
use std::collections::BTreeSet;

use super::ledger::Ledger;
use super::record::{End, Order};
use super::sequence::{arriving_name, names_directory};

/// Whether a receiver that has the whole tree may switch to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readiness {
    /// Enough receivers are ready.
    Reached,
    /// Too few are ready so far.
    Pending,
    /// So many have failed that the share cannot be reached.
    Unreachable,
}

/// `ready` has the members that report the whole tree, including the one that asks.
pub fn readiness(ledger: &Ledger, ready: &BTreeSet<String>) -> Readiness {
    let receivers = &ledger.order.receivers;
    let percent = usize::from(ledger.order.ready_percent());
    let needed = (receivers.len() * percent).div_ceil(100);
    // A receiver that has switched has seen the share. The others must follow it, even if some have failed since.
    let has_switched = receivers.iter().any(|name| ledger.ends.get(name).is_some_and(End::has_arrived));
    if has_switched || ledger.active_receivers().filter(|name| ready.contains(*name)).count() >= needed {
        Readiness::Reached
    } else if ledger.active_receivers().count() >= needed {
        Readiness::Pending
    } else {
        Readiness::Unreachable
    }
}

/// Checks that an atomic order tells which entry its receivers replace. The error continues the option's name.
pub(super) fn check(order: &Order, author: &str) -> Result<(), &'static str> {
    if !order.is_atomic() {
        return Ok(());
    }
    let destination = order.into.path().ok_or("does not apply to a pool")?;
    if order.ready_percent() > 100 {
        return Err("cannot wait for more than 100 % of the receivers");
    }
    // The order that is reverted has passed the remaining checks, perhaps with another author.
    if order.source_name().is_none() || order.undone().is_some() {
        return Ok(());
    }
    if arriving_name(order, author).is_none() {
        return Err(
            "cannot tell whether an absolute source is an export; write EXPORT/PATH, or end it with a slash",
        );
    }
    if destination.contains('/') && !names_directory(destination) {
        return Err(
            "needs a slash at the end of the source, to replace the destination, or at the end of the destination",
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tests::order;
    use super::super::{AtomicCopy, Invalid, Kind, Location, Outcome, Terms};
    use super::*;

    fn release(ready_percent: u8) -> Order {
        Order { kind: Kind::AtomicCopy(AtomicCopy { ready_percent, ..AtomicCopy::default() }), ..order() }
    }

    #[test]
    fn a_receiver_switches_once_the_share_is_ready() {
        let failed = End::new(Outcome::Failed, 0, "");
        for (percent, ready, end_of_oslo, expected) in [
            (0, "lima", None, Readiness::Reached),
            (50, "lima paris", None, Readiness::Pending),
            (50, "lima lyon", None, Readiness::Reached),
            (100, "lima lyon", None, Readiness::Pending),
            (100, "lima lyon oslo", Some(failed), Readiness::Unreachable),
            (100, "lima", Some(End::done(0)), Readiness::Reached),
        ] {
            let ledger = Ledger {
                id: 1,
                author: "paris".into(),
                key: String::new(),
                order: release(percent),
                terms: Terms::default(),
                revision: 0,
                delivered: None,
                ends: end_of_oslo.into_iter().map(|end| ("oslo".to_owned(), end)).collect(),
            };
            let ready = ready.split(' ').map(str::to_owned).collect();
            assert_eq!(readiness(&ledger, &ready), expected, "{percent} {ready:?}");
        }
    }

    #[test]
    fn a_release_must_name_the_entry_that_it_replaces() {
        assert_eq!(release(100).check("rome"), Ok(()));
        for order in [
            release(101),
            Order { from: Location::Export("/srv/builds".into()), ..release(0) },
            Order { into: Location::Export("data/file".into()), ..release(0) },
        ] {
            assert!(matches!(order.check("rome"), Err(Invalid::Atomic(_))), "{order:?}");
        }
    }
}
