//! Resolves the destinations of this node's unfinished releases while it is held at another path.
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use dwcp_orchestration::order::{Ledger, OrderId, Role};

use crate::fleet::Fleet;
use crate::fleet::releases::{self, Hold};
use crate::runtime::Task;

/// Each order has its own task, so that one stalled file system delays no other lookup.
pub(super) async fn run(fleet: &Rc<Fleet>) {
    let mut lookups = BTreeMap::<OrderId, Task<()>>::new();
    let mut changed = fleet.orders.watch();
    loop {
        changed.mark_seen();
        let (name, ledgers) = (fleet.orders.book().name.clone(), fleet.orders.ledgers());
        lookups.retain(|id, task| ledgers.contains_key(id) && !task.is_finished());
        fleet.orders.book_mut().hold_lookups.retain(|id, _| ledgers.contains_key(id));
        for ledger in ledgers.values() {
            let is_unfinished = ledger.is_open()
                && ledger.role(&name) == Some(Role::Receiver)
                && !ledger.ends.contains_key(&name);
            if is_unfinished && releases::needs_lookup(fleet, ledger) {
                let start = || fleet.runtime.spawn(look_up(Rc::clone(fleet), Arc::clone(ledger)));
                lookups.entry(ledger.id).or_insert_with(start);
            }
        }
        tokio::select! {
            biased;
            () = changed.changed() => {}
            () = fleet.runtime.tick(super::TICK) => {}
        }
    }
}

async fn look_up(fleet: Rc<Fleet>, ledger: Arc<Ledger>) {
    if releases::look_up_hold(&fleet, &ledger).await != Hold::Unknown {
        fleet.orders.wake.notify();
    }
}
