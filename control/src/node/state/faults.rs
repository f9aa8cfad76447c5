//! The faults that health checks report: current ones, and a short list of recent errors.
use std::collections::VecDeque;

use dwcp_api::{RecentError, Timestamp};

use crate::store::StoreError;
use crate::util::unix_ms;

/// The faults of the store, the configuration and the pool.
#[derive(Default)]
pub(crate) struct Faults {
    store_error: Option<String>,
    config_error: Option<String>,
    placement_error: Option<String>,
    membership_error: Option<String>,
    recent: VecDeque<RecentError>,
}

impl Faults {
    /// Why the store cannot be opened or written.
    pub(crate) fn store_error(&self) -> Option<&str> {
        self.store_error.as_deref()
    }

    /// Records a failed store `operation`. Only the first of a series of failures becomes a recent error.
    pub(crate) fn handle_store_error(&mut self, operation: &str, error: &StoreError) {
        let text = error.to_string();
        if self.store_error.is_none() {
            self.note_error("store", operation, &text);
        }
        self.store_error = Some(text);
    }

    pub(super) fn clear_store_error(&mut self) {
        self.store_error = None;
    }

    /// Why the active configuration differs from the files.
    pub(crate) fn config_error(&self) -> Option<&str> {
        self.config_error.as_deref()
    }

    pub(crate) fn set_config_error(&mut self, error: Option<String>) {
        self.config_error = error;
    }

    /// Why this node's pool is unusable, or which of its data sets lack copies.
    pub(crate) fn placement_error(&self) -> Option<&str> {
        self.placement_error.as_deref()
    }

    pub(crate) fn set_placement_error(&mut self, error: Option<String>) {
        self.placement_error = error;
    }

    /// Why a node that was started with `--bootstrap` is not a member of its cluster.
    pub(crate) fn membership_error(&self) -> Option<&str> {
        self.membership_error.as_deref()
    }

    pub(crate) fn set_membership_error(&mut self, error: Option<String>) {
        self.membership_error = error;
    }

    /// The recent errors, newest first.
    pub(crate) fn recent(&self) -> impl Iterator<Item = &RecentError> {
        self.recent.iter()
    }

    /// Records a recent error.
    pub(crate) fn note_error(&mut self, component: &str, kind: &str, message: &str) {
        let error = RecentError {
            timestamp: Timestamp::from_unix_ms(unix_ms()),
            component: component.to_owned(),
            kind: kind.to_owned(),
            message: message.to_owned(),
        };
        // Deduplicate, so that an operation that is retried repeatedly does not evict other errors.
        self.recent.retain(|previous| (&previous.kind, &previous.message) != (&error.kind, &error.message));
        self.recent.truncate(RECENT_ERRORS_MAX - 1);
        self.recent.push_front(error);
    }
}

const RECENT_ERRORS_MAX: usize = 20;
