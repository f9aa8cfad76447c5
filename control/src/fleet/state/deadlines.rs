//! The state of the fleet's deadlines at this node: its links' meters, the orders' outlooks, and the counts of promises.
//! `fleet::deadlines` and `fleet::tasks::deadlines` update it.
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use dwcp_orchestration::calendar::{Limit, LinkReport, Meter, PromisedTransfer};
use dwcp_orchestration::order::OrderId;
use dwcp_orchestration::quote::{Outlook, Watch};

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
    /// The wire bytes that this site's uplink still has to send for each order.
    pub(crate) uplink_bytes: BTreeMap<OrderId, f64>,
    /// The promised transfers that this node receives.
    pub(crate) promised_incoming: Vec<PromisedTransfer>,
    /// The rate of the incoming transfers that the scheduler cannot slow down, because their senders are older.
    pub(crate) unscheduled_bytes_per_s: f64,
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
}

impl<T> Dated<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value, at: Instant::now() }
    }

    pub(crate) fn fresh(&self) -> Option<&T> {
        (self.at.elapsed() < FRESH).then_some(&self.value)
    }
}

/// Gossip has replaced a value after this time.
const FRESH: Duration = Duration::from_secs(5);
