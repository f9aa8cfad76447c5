//! The set of parts, and the division of memory among them.
use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use dwcp_abi::ipc::swarm::{self as ipc, PARTS_MAX};

use crate::swarm::context::Context;
use crate::swarm::part::RunningPart;
use crate::swarm::pool::Pool;
use crate::swarm::storage::sweep;

#[derive(Default)]
pub(super) struct Parts {
    pub(super) by_order: BTreeMap<[u8; 16], RunningPart>,
    /// Threads that may still use the directory of an ended part.
    closing: HashMap<[u8; 16], Vec<Weak<()>>>,
    /// The destination of each receiver in `by_order` or `closing`.
    destinations: HashMap<[u8; 16], PathBuf>,
    /// The deletion of state that a previous process left, once it has started.
    sweep: Option<Weak<()>>,
    /// When the last eviction of release copies started.
    evicted_at: Option<Instant>,
    /// A running eviction holds a clone.
    evicting: Arc<()>,
}

impl Parts {
    pub(super) fn declare(&mut self, declared: &ipc::PartDeclaration<'_>, cx: &mut Context) {
        let order = declared.order;
        if self.by_order.get(&order).is_none_or(|part| !part.continues(declared)) {
            let mut users = self.by_order.remove(&order).map(|part| part.close(true)).unwrap_or_default();
            if self.by_order.len() >= PARTS_MAX {
                return tracing::warn!("control declared more than {PARTS_MAX} parts");
            }
            users.extend(self.closing.remove(&order).into_iter().flatten().chain(self.sweep.clone()));
            if declared.role == ipc::Role::Receiver {
                let path = [declared.path.export, declared.path.path].join(&b'/');
                let destination = PathBuf::from(OsStr::from_bytes(&path));
                users.extend(self.closing_writers(&destination));
                self.destinations.insert(order, destination);
            }
            self.by_order.insert(order, RunningPart::new(declared, users, cx));
            self.declare_copies(cx);
        }
        self.by_order.entry(order).and_modify(|part| part.update(declared, cx));
    }

    /// The threads of ended parts that may still write or delete in `destination`. A cancelled order must not change
    /// the files of the order that follows it.
    fn closing_writers(&self, destination: &Path) -> Vec<Weak<()>> {
        let overlaps = |other: &PathBuf| other.starts_with(destination) || destination.starts_with(other);
        let closing =
            self.closing.iter().filter(|entry| self.destinations.get(entry.0).is_some_and(overlaps));
        closing.flat_map(|entry| entry.1).cloned().collect()
    }

    pub(super) fn retain(&mut self, orders: &[[u8; 16]], cx: &Context) {
        if self.by_order.is_empty() {
            self.sweep.get_or_insert_with(|| sweep(&cx.state_directory, orders));
        }
        self.closing.retain(|_, users| users.iter().any(|user| user.strong_count() > 0));
        for (order, part) in self.by_order.extract_if(.., |order, _| !orders.contains(order)) {
            self.closing.insert(order, part.close(false));
        }
        self.destinations
            .retain(|order, _| self.by_order.contains_key(order) || self.closing.contains_key(order));
        self.declare_copies(cx);
    }

    fn declare_copies(&self, cx: &Context) {
        let orders = self.by_order.values().filter_map(RunningPart::copied_order);
        cx.release_copies.set_declared(orders.collect(), cx.now);
    }

    /// Starts the eviction of unused release copies, if it is due. Does not block.
    pub(super) fn evict_copies(&mut self, cx: &Context) {
        let evicted_at = self.evicted_at.get_or_insert(cx.now);
        if cx.now < *evicted_at + EVICTION_INTERVAL || Arc::strong_count(&self.evicting) > 1 {
            return;
        }
        *evicted_at = cx.now;
        let copies = Arc::clone(&cx.release_copies);
        let evicting = Arc::clone(&self.evicting);
        Pool::new(1).submit(move || {
            copies.evict(Instant::now());
            drop(evicting);
        });
    }

    /// Divides the memory for pieces, and lets each part request, load and send within its share. A part whose storage
    /// is stalled may hold more than that, which the reserve absorbs.
    pub(super) fn serve(&mut self, cx: &mut Context) {
        let parts = || self.by_order.values();
        let buffered = |part: &RunningPart| part.serving.buffered() * part.piece_bytes();
        let receive_share = BUDGET_BYTES / parts().filter(|part| part.is_receiving()).count().max(1);
        // Beside the budgets of both directions, the node has no memory for the hashed pieces of sources.
        let is_receiving = parts().any(|part| part.in_flight_bytes() > 0);
        let cached_bytes = if is_receiving { dwcp_order_storage::cached_bytes() } else { 0 };
        let send_budget = BUDGET_BYTES.saturating_sub(cached_bytes).max(RESERVE_BYTES);
        let send_share = send_budget / parts().filter(|part| !part.serving.is_empty()).count().max(1);
        let spare = |used: usize| (BUDGET_BYTES + RESERVE_BYTES).saturating_sub(used);
        let receive_spare = spare(parts().map(RunningPart::in_flight_bytes).sum());
        let send_spare = spare(parts().map(buffered).sum());
        for part in self.by_order.values_mut() {
            part.set_window(receive_share.min(part.in_flight_bytes() + receive_spare), cx);
            part.serve(send_share.min(buffered(part) + send_spare), cx);
        }
    }
}

/// The memory for pieces in each direction.
const BUDGET_BYTES: usize = 48 << 20;
const RESERVE_BYTES: usize = 16 << 20;
const EVICTION_INTERVAL: Duration = Duration::from_secs(60);
