//! The latest urgencies and grants that the schedulers of peers have sent. Each expires like a lease.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_abi::ipc::{IncomingUrgency, LocalGrant};
use dwcp_abi::wire::{RateGrant, Urgency};

use crate::jobs::LEASE;
use crate::util::Now;

/// The messages of the last few seconds.
#[derive(Default)]
pub(crate) struct PeerMessages {
    /// By the serial number of the incoming attempt.
    urgencies: BTreeMap<u64, Received<Urgency>>,
    /// By the ID of the local job.
    grants: BTreeMap<u64, Received<RateGrant>>,
    has_news: bool,
}

struct Received<T> {
    message: T,
    at: Duration,
}

impl PeerMessages {
    pub(super) fn handle_urgency(&mut self, event: &IncomingUrgency, now: Now) {
        let before = self.urgencies.insert(event.serial, Received { message: event.urgency, at: now.uptime });
        self.has_news |= before.is_none_or(|before| before.message.promise != event.urgency.promise);
    }

    pub(super) fn handle_grant(&mut self, event: &LocalGrant, now: Now) {
        let before = self.grants.insert(event.job, Received { message: event.grant, at: now.uptime });
        self.has_news |= before.is_none_or(|before| before.message != event.grant);
    }

    pub(super) fn expire(&mut self, now: Now) {
        self.urgencies.retain(|_, received| now.uptime < received.at + LEASE);
        self.grants.retain(|_, received| now.uptime < received.at + LEASE);
    }

    /// Whether a message since the last call should not wait for the scheduler's next tick.
    pub(crate) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    /// The urgency of an incoming attempt, with its deadline counted from `now`.
    pub(crate) fn urgency(&self, serial: u64, now: Now) -> Option<Urgency> {
        let Received { message, at } = self.urgencies.get(&serial)?;
        let age_ms = now.uptime.saturating_sub(*at).as_millis() as u64;
        Some(Urgency { due_in_ms: message.due_in_ms.saturating_sub(age_ms), ..*message })
    }

    pub(crate) fn grants(&self) -> BTreeMap<u64, RateGrant> {
        self.grants.iter().map(|(job, received)| (*job, received.message)).collect()
    }
}
