//! Describes promises and ETAs for the API.
use std::collections::BTreeMap;

use dwcp_api::{OrderEta, OrderOutlook, PromiseState, Timestamp};
use dwcp_orchestration::calendar::Bottleneck;
use dwcp_orchestration::order::{Intent, Ledger, OrderId, Outcome};
use dwcp_orchestration::quote::Eta;

use super::probation::lacks_promise;
use crate::fleet::Fleet;

/// The outlook of an order whose ledger includes the unrecorded ends.
pub(crate) fn outlook(fleet: &Fleet, ledger: &Ledger) -> OrderOutlook {
    let live = fleet.deadlines.board().outlooks.get(&ledger.id).cloned();
    let live = if ledger.state().is_final() { Default::default() } else { live.unwrap_or_default() };
    let outcome = promise_outcome(ledger, fleet.now().unix_ms);
    let is_open = ledger.terms.quote.is_promised && outcome.is_none() && !ledger.state().is_final();
    let risk = if is_open { live.risk.map(|risk| risk.to_string()) } else { None };
    let open = if risk.is_some() { PromiseState::AtRisk } else { PromiseState::Promised };
    OrderOutlook {
        promise: outcome.or(is_open.then_some(open)),
        risk,
        eta: live.eta.map(eta),
        first_eta: ledger.order.terms.quote.eta.or(ledger.terms.quote.eta).map(eta),
        bottleneck: if live.is_measured {
            live.bottleneck.map(|link| bottleneck(&link, live.is_delayed))
        } else {
            None
        },
    }
}

/// The ETA of each receiver that has one.
pub(crate) fn receiver_etas(fleet: &Fleet, id: OrderId) -> BTreeMap<String, OrderEta> {
    let board = fleet.deadlines.board();
    let receivers = board.outlooks.get(&id).into_iter().flat_map(|outlook| &outlook.receivers);
    receivers.map(|(name, at)| (name.clone(), eta(*at))).collect()
}

/// `Kept` or `Broken`, once that is decided. A receiver that has withdrawn does not count, and an order that is
/// cancelled on request has no outcome.
pub(crate) fn promise_outcome(ledger: &Ledger, now_ms: u64) -> Option<PromiseState> {
    // An order that ends in time during its probation has kept the promise that it asked for.
    let is_on_probation = lacks_promise(ledger) && !ledger.terms.best_effort;
    if !ledger.terms.quote.is_promised && !is_on_probation {
        return None;
    }
    let deadline_ms = ledger.terms.deadline_ms?;
    let ends = ledger.order.receivers.iter().map(|name| ledger.ends.get(name));
    let ends: Vec<_> = ends.filter(|end| end.is_none_or(|end| end.outcome != Outcome::Withdrawn)).collect();
    let is_in_time =
        |end: &&dwcp_orchestration::order::End| end.outcome == Outcome::Done && end.at_ms <= deadline_ms;
    let in_time = ends.iter().flatten().copied().filter(is_in_time).count();
    if in_time == ends.len() {
        return (in_time > 0).then_some(PromiseState::Kept);
    }
    if is_on_probation {
        return None;
    }
    let has_failed = in_time < ends.iter().flatten().count();
    let is_over = ledger.state().is_final() || now_ms > deadline_ms.saturating_add(GOSSIP_DELAY_MS);
    (has_failed || is_over && ledger.terms.intent != Intent::Cancel).then_some(PromiseState::Broken)
}

pub(super) fn eta(eta: Eta) -> OrderEta {
    let [expected_at, low_at, high_at] =
        [eta.expected_ms, eta.low_ms, eta.high_ms].map(Timestamp::from_unix_ms);
    OrderEta { expected_at, low_at, high_at }
}

pub(super) fn bottleneck(link: &Bottleneck, is_delayed: bool) -> String {
    if is_delayed { format!("{link}, shared with other orders") } else { link.to_string() }
}

/// An end that was in time may reach this node this much later.
const GOSSIP_DELAY_MS: u64 = 5000;

#[cfg(test)]
mod tests {
    use dwcp_orchestration::order::{End, Kind, Location, Order, Quoted, Terms};

    use super::*;

    /// The outcome of a promise for 10 s to two receivers, of which the first have the given ends.
    fn outcome(ends: &[(Outcome, u64)], intent: Intent, now_ms: u64) -> Option<PromiseState> {
        let quote = Quoted { is_promised: true, eta: None };
        let terms = Terms { deadline_ms: Some(10_000), quote, intent, ..Terms::default() };
        let order = Order {
            kind: Kind::Copy(Default::default()),
            sources: vec!["paris".into()],
            from: Location::Export("a".into()),
            receivers: vec!["lima".into(), "oslo".into()],
            into: Location::Export("b".into()),
            options: Default::default(),
            bytes: 1,
            entries: 1,
            coded_thousandths: 1000,
            created_ms: 0,
            terms,
        };
        let ends =
            order.receivers.iter().zip(ends).map(|(name, end)| (name.clone(), End::new(end.0, end.1, "")));
        let (author, key, ends) = (String::new(), String::new(), ends.collect());
        promise_outcome(
            &Ledger { id: 1, author, key, order, terms, revision: 0, delivered: None, ends },
            now_ms,
        )
    }

    #[test]
    fn a_promise_is_kept_only_if_every_remaining_receiver_is_in_time() {
        let (done, kept, broken) =
            ((Outcome::Done, 9000), Some(PromiseState::Kept), Some(PromiseState::Broken));
        assert_eq!(outcome(&[done, done], Intent::Run, 99_000), kept);
        assert_eq!(outcome(&[done, (Outcome::Withdrawn, 5)], Intent::Run, 99_000), kept);
        assert_eq!(outcome(&[done, (Outcome::Done, 10_001)], Intent::Run, 10_001), broken);
        assert_eq!(outcome(&[(Outcome::Failed, 5)], Intent::Run, 5), broken);
        assert_eq!(outcome(&[done], Intent::Run, 11_000), None);
        assert_eq!(outcome(&[done], Intent::Run, 99_000), broken);
        assert_eq!(outcome(&[done], Intent::Cancel, 99_000), None);
    }
}
