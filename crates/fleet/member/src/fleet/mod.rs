//! A member's state, its commands and queries by subject, and the tasks that run without an operator.
pub mod commands;
pub mod deadlines;
pub mod orders;
pub mod placement;
pub mod releases;
pub mod reports;
mod rights;
mod services;
mod state;
pub(crate) mod tasks;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

pub use services::Service;

use crate::fleet::state::deadlines::Deadlines;
use crate::fleet::state::orders::Orders;
use crate::fleet::state::pools::Pools;
use crate::ports::{Cluster, Facts, Host, Outbox, Swarms};
use crate::runtime::{Changes, Now, Runtime};

/// The state of one member, and its ways to the outside. Only one task runs at a time, so it has no locks.
pub struct Fleet {
    pub(crate) runtime: Runtime,
    pub(crate) outbox: Outbox,
    pub(crate) host: Rc<dyn Host>,
    pub(crate) cluster: Cluster,
    pub(crate) gossip: Facts,
    pub(crate) swarms: Swarms,
    pub(crate) orders: Orders,
    pub(crate) deadlines: Deadlines,
    pub(crate) pools: Pools,
    random: RefCell<blake3::OutputReader>,
}

impl Fleet {
    pub(crate) fn new(host: Rc<dyn Host>, now: Now, seed: [u8; 32]) -> Self {
        let runtime = Runtime::new(now);
        let outbox = Outbox::default();
        Self {
            cluster: Cluster::new(Rc::clone(&host), runtime.clone(), outbox.clone()),
            gossip: Facts(Rc::<dyn Host>::clone(&host)),
            swarms: Swarms::new(Rc::<dyn Host>::clone(&host), outbox.clone()),
            orders: Orders::new(outbox.clone()),
            deadlines: Deadlines::default(),
            pools: Pools::default(),
            random: RefCell::new(blake3::Hasher::new_keyed(&seed).finalize_xof()),
            runtime,
            outbox,
            host,
        }
    }

    /// Watches the orders, and the ends of this node's parts.
    pub fn watch_orders(&self) -> Changes {
        self.orders.watch()
    }

    /// The seconds for which this member may have missed changes of the records.
    pub fn stale_s(&self) -> Option<u64> {
        self.orders.book().stale_since.map(|since| self.elapsed(since).as_secs())
    }

    pub(crate) fn now(&self) -> Now {
        self.runtime.now()
    }

    pub(crate) fn elapsed(&self, since: Instant) -> Duration {
        self.now().instant.saturating_duration_since(since)
    }

    /// Bytes that no other member can predict.
    pub(crate) fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.random.borrow_mut().fill(&mut bytes);
        bytes
    }
}
