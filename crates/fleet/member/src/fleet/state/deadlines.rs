//! The state of the fleet's deadlines at this node: its links' meters, the orders' outlooks, and the counts of promises.
//! `fleet::deadlines` and `fleet::tasks::deadlines` update it.
use std::cell::{Ref, RefCell, RefMut};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dwcp_orchestration::calendar::{Limit, LinkReport, Meter, PromisedTransfer};
use dwcp_orchestration::order::OrderId;
use dwcp_orchestration::quote::{Outlook, Watch};

/// The fleet's deadlines. Arrays have the uplink and then the downlink.
#[derive(Default)]
pub(crate) struct Deadlines {
    board: RefCell<Board>,

    pub(crate) watches: RefCell<BTreeMap<OrderId, Watch>>,
    /// Held during a probe of each link. It has the end of the last one.
    pub(crate) probing: [tokio::sync::Mutex<Option<Instant>>; 2],
}

/// This node's links, and the orders that use them.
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
    /// The rate of the incoming transfers that the scheduler cannot slow down, because their senders state no urgency.
    pub(crate) unscheduled_bytes_per_s: f64,
}

/// A value that expires.
pub(crate) struct Dated<T> {
    value: T,
    at: Instant,
}

/// The outcomes that this process has seen.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// The promised orders that ended in time.
    pub promises_kept: u64,
    /// Those that did not.
    pub promises_broken: u64,
    /// The orders that ended within the interval of their first ETA.
    pub etas_covered: u64,
    /// Those that ended outside it.
    pub etas_missed: u64,
}

impl Deadlines {
    pub(crate) fn board(&self) -> Ref<'_, Board> {
        self.board.borrow()
    }

    pub(crate) fn board_mut(&self) -> RefMut<'_, Board> {
        self.board.borrow_mut()
    }
}

impl<T> Dated<T> {
    pub(crate) fn new(value: T, at: Instant) -> Self {
        Self { value, at }
    }

    pub(crate) fn fresh(&self, now: Instant) -> Option<&T> {
        (now - self.at < FRESH).then_some(&self.value)
    }
}

/// Gossip has replaced a value after this time.
const FRESH: Duration = Duration::from_secs(5);
