//! Turns everything that uses the node's connection into claims: its sends and fetches, the jobs that peers start, and
//! its parts in orders. A watch sends its batches as jobs.
use std::collections::BTreeMap;

use dwcp_abi::wire::{RateGrant, Urgency};
use dwcp_api::Counts;
use dwcp_scheduler::{Deadline, Job, Priority};

use super::sharing::Surroundings;
use crate::jobs::{Fetching, priority_class, wire_bytes};
use crate::swarm::OrderKey;

/// One user of one direction of the connection.
#[derive(Debug, Clone)]
pub(super) struct Claim {
    pub(super) key: Key,
    /// The peer. A part of an order has several, and counts as a path of its own.
    pub(super) peer: Option<String>,
    /// What the claim needs. Its `path` is not set.
    pub(super) job: Job,
    /// A counter of the wire bytes that the claim has moved.
    pub(super) moved_bytes: u64,
}

/// Identifies a claim from round to round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// The ID of a local job.
    Job(u64),
    /// The serial number of an attempt that a peer started.
    Incoming(u64),
    Part(OrderKey),
}

/// What uses the connection apart from the node's own sends.
#[derive(Debug, Clone, Default)]
pub(crate) struct Traffic {
    pub(crate) fetches: Vec<Fetching>,
    pub(crate) peer_jobs: Vec<PeerJob>,
    pub(crate) parts: Vec<OrderPart>,
    /// What the peers allot to local jobs, by job ID.
    pub(crate) grants: BTreeMap<u64, RateGrant>,
    /// `None` if the node has no neighbours.
    pub(crate) surroundings: Option<Surroundings>,
}

/// A running job that a peer started.
#[derive(Debug, Clone)]
pub(crate) struct PeerJob {
    pub(crate) serial: u64,
    /// The peer's ID for the job.
    pub(crate) peer_job: u64,
    pub(crate) peer: String,
    /// This node sends the data.
    pub(crate) is_fetch: bool,
    pub(crate) counts: Counts,
    /// It is `None` until the peer has stated it.
    pub(crate) urgency: Option<Urgency>,
}

/// This node's part in a running order. Sizes are wire bytes.
#[derive(Debug, Clone)]
pub(crate) struct OrderPart {
    pub(crate) key: OrderKey,
    pub(crate) order: u64,
    /// Whether the order has a receiver at another site.
    pub(crate) leaves_site: bool,
    pub(crate) priority: Priority,
    pub(crate) deadline: Option<Deadline>,
    pub(crate) sending: Option<PartLoad>,
    pub(crate) receiving: Option<PartLoad>,
}

/// One direction of an [`OrderPart`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct PartLoad {
    pub(crate) bytes_left: f64,
    pub(crate) moved_bytes: u64,
}

impl Claim {
    pub(super) fn of_fetch(fetch: &Fetching, now_ms: u64) -> Self {
        let due_in_s =
            fetch.request.deadline.map(|deadline| (deadline.at_ms as f64 - now_ms as f64) / 1000.0);
        let job = Job {
            path: 0,
            priority: priority_class(fetch.request.options.priority),
            bytes_left: fetch.bytes_left,
            bytes_total: fetch.bytes_total,
            rate_max: as_limit(fetch.limit_bytes_per_s),
            deadline: due_in_s
                .filter(|due_in_s| *due_in_s > 0.0)
                .map(|due_in_s| Deadline { due_in_s, is_promised: fetch.is_promised }),
        };
        let peer = Some(fetch.request.peer.clone());
        Self { key: Key::Job(fetch.id), peer, job, moved_bytes: fetch.bytes_received }
    }

    /// The deadline is not promised: only this node's own consent makes it so.
    pub(super) fn of_peer_job(incoming: &PeerJob) -> Self {
        let counts = &incoming.counts;
        let known_left = wire_bytes(counts, counts.bytes_total.saturating_sub(counts.bytes_done));
        let bytes_left = match incoming.urgency {
            // The sender has scanned and sampled the source, so it knows the size better than the receiver.
            Some(urgency) if !incoming.is_fetch => urgency.bytes_left as f64,
            Some(_) | None => known_left,
        };
        let due_in_ms = incoming.urgency.map(|urgency| urgency.due_in_ms).filter(|due_in_ms| *due_in_ms > 0);
        let job = Job {
            path: 0,
            priority: incoming
                .urgency
                .map_or(Priority::Normal, |urgency| Priority::from_weight(urgency.weight)),
            bytes_left,
            bytes_total: bytes_left + counts.bytes_wire as f64,
            rate_max: f64::INFINITY,
            deadline: due_in_ms.map(|ms| Deadline { due_in_s: ms as f64 / 1000.0, is_promised: false }),
        };
        let peer = Some(incoming.peer.clone());
        Self { key: Key::Incoming(incoming.serial), peer, job, moved_bytes: counts.bytes_wire }
    }

    pub(super) fn of_part(part: &OrderPart, load: PartLoad) -> Self {
        let job = Job {
            path: 0,
            priority: part.priority,
            bytes_left: load.bytes_left,
            bytes_total: load.bytes_left + load.moved_bytes as f64,
            rate_max: f64::INFINITY,
            deadline: part.deadline,
        };
        Self { key: Key::Part(part.key), peer: None, job, moved_bytes: load.moved_bytes }
    }

    pub(super) fn is_promised(&self) -> bool {
        self.job.deadline.is_some_and(|deadline| deadline.is_promised)
    }

    /// The name of the claim's path.
    pub(super) fn path(&self) -> String {
        self.peer.clone().unwrap_or_else(|| format!("{PART_PATH}{:?}", self.key))
    }
}

/// Converts a rate in which 0 means no limit.
pub(super) fn as_limit(bytes_per_s: u64) -> f64 {
    if bytes_per_s == 0 { f64::INFINITY } else { bytes_per_s as f64 }
}

/// Starts the name of the path of an order's part. No peer's name contains a space.
pub(super) const PART_PATH: &str = "part ";
