//! Lets the submission of a watched order wait until a crash can no longer lose its watch.
use std::collections::BTreeSet;
use std::time::Duration;

use dwcp_orchestration::order::OrderId;
use tokio::sync::watch;

/// The first orders of the stored watches that have pinned their source, or have reported why they cannot.
#[derive(Default)]
pub(crate) struct StartedWatches(watch::Sender<BTreeSet<OrderId>>);

impl StartedWatches {
    pub(crate) fn insert(&self, first: OrderId) {
        self.0.send_if_modified(|started| started.insert(first));
    }

    pub(crate) fn remove(&self, first: OrderId) {
        self.0.send_if_modified(|started| started.remove(&first));
    }

    /// Waits until the watch of the order `first` has started. A timeout is no error, because the cluster has already
    /// accepted the order, and the attempts to store its watch continue.
    pub(super) async fn wait_for(&self, first: OrderId) {
        let mut changes = self.0.subscribe();
        let starting = changes.wait_for(|started| started.contains(&first));
        let _has_started = tokio::time::timeout(START_TIMEOUT, starting).await.is_ok();
    }
}

const START_TIMEOUT: Duration = Duration::from_secs(10);
