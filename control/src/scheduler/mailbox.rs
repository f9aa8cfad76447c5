//! Passes summaries between the scheduler's rounds and the task that talks to the neighbours. Only the latest one counts.
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use dwcp_scheduler::site::Summary;
use tokio::sync::{Notify, watch};

use crate::util::lock;

#[derive(Default)]
pub(super) struct Mailbox {
    /// By neighbour, with the time of arrival.
    received: Mutex<BTreeMap<String, (Duration, Summary)>>,
    pub(super) arrival: Notify,
    own: watch::Sender<Summary>,
}

impl Mailbox {
    pub(super) fn receive(&self, neighbour: &str, now: Duration, summary: Summary) {
        lock(&self.received).insert(neighbour.to_owned(), (now, summary));
        self.arrival.notify_one();
    }

    pub(super) fn take(&self) -> BTreeMap<String, (Duration, Summary)> {
        std::mem::take(&mut lock(&self.received))
    }

    pub(super) fn send(&self, summary: Summary) {
        self.own.send_replace(summary);
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Summary> {
        self.own.subscribe()
    }
}
