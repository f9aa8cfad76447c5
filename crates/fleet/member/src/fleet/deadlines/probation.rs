//! The probation of an order whose links are unmeasured. The order starts at once, and its author judges the deadline by the
//! order's own first seconds. The author then adds the promise to the terms, or cancels the order.
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dwcp_orchestration::order::{Intent, Ledger, OrderId, State};

use super::admission::can_promise;
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};

/// Waits until a submitted order has its verdict, and returns its refusal. An order that is best effort cannot be
/// refused, so its probation continues after the return.
pub(crate) async fn await_verdict(fleet: &Rc<Fleet>, id: OrderId) -> Result<(), OrderError> {
    let Some(ledger) = fleet.orders.ledger(id).filter(|ledger| lacks_promise(ledger)) else { return Ok(()) };
    if ledger.terms.intent == Intent::Cancel && !ledger.terms.best_effort {
        return Err(OrderError::Deadline(
            format!(
                "order {id} has this idempotency key, and was cancelled without a promise: use a new key"
            ),
            None,
        ));
    }
    // A separate task ends the probation even if the client disconnects.
    let probation = run(Rc::clone(fleet), id);
    if ledger.terms.best_effort {
        fleet.runtime.spawn_detached(async { drop(probation.await) });
        return Ok(());
    }
    fleet.runtime.shield(probation).await
}

/// Whether an order still has the deadline that it was submitted with, but no promise.
pub(super) fn lacks_promise(ledger: &Ledger) -> bool {
    let terms = &ledger.terms;
    terms.deadline_ms.is_some()
        && terms.deadline_ms == ledger.order.terms.deadline_ms
        && !terms.quote.is_promised
}

async fn run(fleet: Rc<Fleet>, id: OrderId) -> Result<(), OrderError> {
    let start = fleet.now().instant;
    loop {
        fleet.runtime.sleep(POLL_INTERVAL).await;
        let Some(ledger) = fleet.orders.ledger(id) else { return Ok(()) };
        let ledger = orders::with_unrecorded_ends(&fleet, &ledger);
        if ledger.state().is_final() || !lacks_promise(&ledger) {
            return Ok(());
        }
        let is_best_effort = ledger.terms.best_effort;
        let is_overdue = ledger.terms.deadline_ms.is_some_and(|at_ms| at_ms <= fleet.now().unix_ms);
        let is_over = is_overdue
            || fleet.elapsed(start) >= if is_best_effort { BEST_EFFORT_PROBATION } else { PROBATION };
        // A probe would take bandwidth from an order that runs whatever the verdict is.
        if is_over && is_best_effort {
            return Ok(());
        }
        if !is_over && !can_promise(&fleet, &ledger).await {
            continue;
        }
        // If the traffic does not suffice, the order may be limited by hashing or by a partner and not by the links. The
        // new quote then probes them.
        match orders::change(&fleet, id, None, |terms| terms.quote.is_promised = true).await {
            Ok(()) | Err(OrderError::Finished(_)) => return Ok(()),
            Err(_) if is_best_effort => return Ok(()),
            Err(refusal) => return cancel(&fleet, id, refusal).await,
        }
    }
}

async fn cancel(fleet: &Rc<Fleet>, id: OrderId, refusal: OrderError) -> Result<(), OrderError> {
    let is_done = |ledger: Arc<Ledger>| orders::with_unrecorded_ends(fleet, &ledger).state() == State::Done;
    if fleet.orders.ledger(id).is_some_and(is_done) {
        return Ok(());
    }
    match orders::change(fleet, id, None, |terms| terms.intent = Intent::Cancel).await {
        Ok(()) => Err(match refusal {
            OrderError::Deadline(text, link) => OrderError::Deadline(
                format!("{text}. Order {id} ran while its links were measured, and is cancelled"),
                link,
            ),
            other => other,
        }),
        Err(OrderError::Finished(_)) => Ok(()),
        Err(error) => Err(OrderError::InDoubt(format!(
            "order {id} runs without a promise ({refusal}), and cannot be cancelled: {error}"
        ))),
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An order needs about two seconds to start, three to show a rate, and two more until gossip has delivered it.
const PROBATION: Duration = Duration::from_secs(8);
const BEST_EFFORT_PROBATION: Duration = Duration::from_secs(30);
