//! The progress of orders as gossip facts. Members relay each other's facts and could alter them, so the end of a part
//! counts only with the participant's signature.
use std::collections::BTreeMap;

use dwcp_orchestration::order::{END_DOMAIN, End, Ledger, OrderId, Progress, Report, SignedEnd};

use crate::fleet::Fleet;
use crate::ports::LocalMember;

/// Publishes this node's progress in an order.
pub(crate) fn publish_progress(fleet: &Fleet, local: &LocalMember, ledger: &Ledger, progress: Progress) {
    let id = ledger.id;
    let progress = signed_progress(local, ledger, progress);
    let publish = |progress: &Progress| fleet.gossip.publish(&topic(id), progress);
    // If the fact is too large, the report arrives only with the record.
    let published =
        publish(&progress).or_else(|_| publish(&Progress { report: Report::default(), ..progress }));
    if let Err(error) = published {
        tracing::debug!(component = "fleet", order = id, %error, "cannot publish the progress of an order");
    }
}

pub(super) fn signed_progress(local: &LocalMember, ledger: &Ledger, progress: Progress) -> Progress {
    Progress { created_ms: Some(ledger.order.created_ms), ..progress }
        .signed(ledger.id, |bytes| local.replica.sign(END_DOMAIN, bytes))
}

pub(crate) fn retract_progress(fleet: &Fleet, id: OrderId) {
    fleet.gossip.retract(&topic(id));
}

/// What each member reports about its part, by name. The values are untrusted.
pub(crate) fn progress(fleet: &Fleet, id: OrderId) -> BTreeMap<String, Progress> {
    let ledger = fleet.orders.ledger(id);
    let facts = fleet.gossip.facts::<Progress>(&topic(id)).into_iter();
    let facts =
        facts.filter(|fact| ledger.as_ref().is_none_or(|ledger| concerns(fact.value.created_ms, ledger)));
    facts.map(|fact| (fact.member, Progress { age_ms: fact.age.as_millis() as u64, ..fact.value })).collect()
}

/// The ledger with the ends that are not recorded yet: this node's own, and those that it has received by gossip or
/// as completions.
pub(crate) fn with_unrecorded_ends(fleet: &Fleet, recorded: &Ledger) -> Ledger {
    let mut ledger = recorded.clone();
    let (name, own) = {
        let book = fleet.orders.book();
        (book.name.clone(), book.own.ends.get(&ledger.id).cloned())
    };
    if let Some(end) = own {
        ledger.add_end(&name, end);
    }
    if recorded.state().is_final() {
        return ledger;
    }
    let Ok(local) = fleet.cluster.member() else {
        return ledger;
    };
    for (member, end) in fleet.orders.book().completions.get(&ledger.id).into_iter().flatten() {
        if !ledger.ends.contains_key(member) {
            ledger.add_end(member, end.clone());
        }
    }
    let is_unfinished = |member: &str| !ledger.ends.contains_key(member);
    for fact in fleet.gossip.facts_of::<SignedEnd>(&topic(ledger.id), is_unfinished) {
        let deleted_ms = fleet.orders.book().deleted_ends.get(&(ledger.id, fact.member.clone())).copied();
        let end = verified_end(&local, recorded, &fact.member, fact.value);
        if let Some(end) = end.filter(|end| Some(end.at_ms) > deleted_ms) {
            ledger.add_end(&fact.member, end);
        }
    }
    ledger
}

/// Returns the end if the member `name` has signed it for this order.
pub(super) fn verified_end(
    local: &LocalMember,
    ledger: &Ledger,
    name: &str,
    signed: SignedEnd,
) -> Option<End> {
    if !concerns(signed.created_ms, ledger) {
        return None;
    }
    let roster = local.roster();
    let member = roster.by_name(name)?;
    signed.verify(ledger.id, |bytes, signature| {
        local.replica.is_signed_by(member, END_DOMAIN, bytes, signature)
    })
}

/// Whether a fact is about this order, and not about another with the same ID.
fn concerns(created_ms: Option<u64>, ledger: &Ledger) -> bool {
    created_ms.is_none_or(|created_ms| created_ms == ledger.order.created_ms)
}

fn topic(id: OrderId) -> String {
    format!("order/{id}")
}
