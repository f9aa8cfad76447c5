//! The state of the fleet's deadlines at this node: its links' meters, the orders' outlooks, and the counts of promises.
//! `fleet::deadlines` and `tasks::fleet::deadlines` update it.
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use dwcp_fleet::calendar::{Limit, LinkReport, Meter};
use dwcp_fleet::order::OrderId;
use dwcp_fleet::quote::{Outlook, Watch};

use crate::allocator::OrderLoad;
use crate::util::lock;

/// The fleet's deadlines. Arrays have the uplink and then the downlink.
#[derive(Default)]
pub(crate) struct Deadlines {
    board: Mutex<Board>,
    /// Held while the outlooks are computed, and taken before every other lock.
    pub(crate) watches: Mutex<BTreeMap<OrderId, Watch>>,
    /// Held during a probe of each link. It has the end of the last one.
    pub(crate) probing: [tokio::sync::Mutex<Option<Instant>>; 2],
}

/// The state behind the lock.
#[derive(Default)]
pub(crate) struct Board {
    pub(crate) meters: [Meter; 2],
    pub(crate) limits: [Vec<Limit>; 2],
    /// The reports with which members have answered probes. They are newer than gossip for a few seconds.
    pub(crate) probed: BTreeMap<String, Dated<LinkReport>>,
    pub(crate) outlooks: BTreeMap<OrderId, Outlook>,
    pub(crate) counts: Counts,
    pub(crate) reserved_bytes_per_s: f64,
    /// The share of each site's downlink that orders need in the next hour.
    pub(crate) booked_downlinks: BTreeMap<String, f64>,
    /// The caps of the promised and of the other plain transfers.
    pub(crate) transfer_caps: Option<Dated<[Option<f64>; 2]>>,
}

/// A value that expires.
pub(crate) struct Dated<T> {
    value: T,
    at: Instant,
}

/// The outcomes that this process has seen.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) promises_kept: u64,
    pub(crate) promises_broken: u64,
    /// The orders that ended within, and outside, the interval of their first ETA.
    pub(crate) etas_covered: u64,
    pub(crate) etas_missed: u64,
}

impl Deadlines {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Board> {
        lock(&self.board)
    }

    /// What the orders leave for the allocator of plain transfers.
    pub(crate) fn order_load(&self) -> OrderLoad {
        let board = self.lock();
        let [promised_cap, other_cap] =
            board.transfer_caps.as_ref().and_then(Dated::fresh).copied().unwrap_or_default();
        OrderLoad { reserved_bytes_per_s: board.reserved_bytes_per_s, promised_cap, other_cap }
    }
}

impl<T> Dated<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value, at: Instant::now() }
    }

    pub(crate) fn fresh(&self) -> Option<&T> {
        (self.at.elapsed() < LEASE).then_some(&self.value)
    }
}

/// A cap ends after this time unless it is renewed.
pub(crate) const LEASE: Duration = Duration::from_secs(5);
