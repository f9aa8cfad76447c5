//! Changes an order's terms, or withdraws this node from it.
use std::rc::Rc;
use std::sync::Arc;

use dwcp_cluster::{Condition, OwnerKey, RecordId, RecordPut, RecordWrite, WriteError};
use dwcp_orchestration::order::{
    Change, End, Ledger, OrderId, Outcome, PARTS, SIGNATURE_DOMAIN, Terms, change_key,
};

use super::audit::audit_end;
use super::error::OrderError;
use super::options::check_deadline;
use super::progress::{progress, with_unrecorded_ends};
use super::records::{refresh, writable_member};
use super::standing::is_in_force;
use crate::fleet::Fleet;
use crate::fleet::deadlines::{self, Admission};

/// Applies `edit` to the order's terms. At any member but the author, this needs the owner key.
pub(crate) async fn change(
    fleet: &Rc<Fleet>,
    id: OrderId,
    owner_key: Option<&OwnerKey>,
    edit: impl Fn(&mut Terms),
) -> Result<(), OrderError> {
    let local = writable_member(fleet).await?;
    for _ in 0..ATTEMPTS_MAX {
        let record = RecordId::new(PARTS, local.fingerprint(), change_key(id));
        let version =
            local.records().get(PARTS, &record.owner, &record.key).map_or(0, |record| record.version);
        refresh(fleet, &local);
        let ledger = unfinished(fleet, id)?;
        let mut terms = ledger.terms;
        edit(&mut terms);
        if owner_key.is_none() && ledger.author != fleet.orders.book().name {
            return Err(OrderError::Denied(vec![needs_owner_key(&ledger)]));
        }
        let mut write = RecordWrite::default();
        let asks_for_promise = terms.quote.is_promised && !ledger.terms.quote.is_promised;
        if terms.deadline_ms != ledger.terms.deadline_ms || asks_for_promise {
            check_deadline(&ledger.order, &terms)?;
            Admission { quoted: terms.quote, write } = deadlines::requote(fleet, &ledger, terms).await?;
        }
        let change = Change::new(ledger.revision.saturating_add(1), terms);
        let change = match owner_key {
            Some(key) => {
                change.signed(id, |bytes| key.sign(&local.roster().cluster, SIGNATURE_DOMAIN, bytes))
            }
            None => change,
        };
        if terms == ledger.terms {
            return Ok(());
        }
        write.conditions.push(Condition::Record { id: record.clone(), version });
        write.puts.push(RecordPut { id: record, value: serde_json::to_vec(&change).unwrap_or_default() });
        match local.write_records(write).await {
            Ok(_) | Err(WriteError::Conflict) => {}
            Err(error) => return Err(error.into()),
        }
        refresh(fleet, &local);
        // A concurrent change with the same revision may have won.
        if fleet.orders.ledger(id).is_some_and(|ledger| ledger.terms == terms) {
            deadlines::update_outlooks(fleet);
            return Ok(());
        }
    }
    Err(OrderError::Conflict(format!("order {id} is being changed by another request; retry")))
}

fn needs_owner_key(ledger: &Ledger) -> String {
    let Ledger { id, author, .. } = ledger;
    format!(
        "only the author of order {id} or the owner key can change it: run the command on {author}, or add \
         --owner-key FILE. `dwcp orders withdraw {id}` ends only this node's part"
    )
}

/// Ends this node's part. The end is stored locally first, so this needs no quorum.
pub async fn withdraw(fleet: &Fleet, id: OrderId) -> Result<(), OrderError> {
    if let Some(trouble) = &fleet.orders.book().journal_error {
        return Err(OrderError::Unavailable(trouble.message.clone()));
    }
    let ledger = unfinished(fleet, id)?;
    let name = fleet.orders.book().name.clone();
    if ledger.role(&name).is_none() {
        return Err(OrderError::Conflict(format!(
            "this node has no part in order {id}; run the command on a participant, or cancel the order"
        )));
    }
    if with_unrecorded_ends(fleet, &ledger).ends.contains_key(&name) {
        return Err(OrderError::Finished(format!("this node's part of order {id} has ended already")));
    }
    if ledger.order.undone().is_some() && ledger.order.sources.contains(&name) {
        return Err(OrderError::Conflict(format!(
            "order {id} is a rollback, which does not depend on its source; cancel it instead"
        )));
    }
    let progress = progress(fleet, id).remove(&name).unwrap_or_default();
    let end = End::new(Outcome::Withdrawn, fleet.now().unix_ms, "its operator withdrew it");
    let end = End { bytes: progress.bytes_done, bytes_sent: progress.bytes_sent, ..end };
    audit_end(fleet, &ledger, &end);
    fleet.orders.book_mut().own.ends.insert(id, end);
    fleet.orders.notify();
    let Err(error) = fleet.orders.save().await else { return Ok(()) };
    // The withdrawal stands, because it may be the remedy for a full disk. The cluster's record makes it durable too.
    let is_recorded = || fleet.orders.ledger(id).is_some_and(|ledger| ledger.ends.contains_key(&name));
    let recorded = fleet.runtime.timeout(RECORD_DELAY_MAX, fleet.orders.watch().until(is_recorded)).await;
    recorded.map_err(|_| {
        OrderError::InDoubt(format!(
            "this node's part of order {id} has stopped, but a restart would resume it: {error}"
        ))
    })
}

fn unfinished(fleet: &Fleet, id: OrderId) -> Result<Arc<Ledger>, OrderError> {
    let ledger = fleet.orders.ledger(id).ok_or(OrderError::Unknown(id))?;
    if ledger.state().is_final() && !is_in_force(fleet, id) {
        return Err(OrderError::Finished(format!("order {id} has ended already")));
    }
    Ok(ledger)
}

const ATTEMPTS_MAX: usize = 5;
const RECORD_DELAY_MAX: std::time::Duration = std::time::Duration::from_secs(5);
