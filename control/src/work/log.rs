//! The failures and obstacles that tasks report.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::{Tally, Trouble};
use crate::util::{lock, unix_ms};

/// Clones share their state. No other lock is taken under its own, so a caller may hold any.
#[derive(Debug, Clone, Default)]
pub(crate) struct WorkLog(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    failed: Tally,
    obstacles: BTreeMap<u64, Trouble>,
    next_id: u64,
}

/// Counts as blocked work until it is dropped, so a task that ends or is cancelled leaves no report behind.
#[derive(Debug)]
#[must_use]
pub(crate) struct Obstacle {
    log: WorkLog,
    id: u64,
}

impl WorkLog {
    /// Counts a failure that has just happened.
    pub(crate) fn fail(&self, trouble: Trouble) {
        lock(&self.0).failed.add(trouble.at(unix_ms()));
    }

    pub(crate) fn block(&self, trouble: Trouble) -> Obstacle {
        let mut state = lock(&self.0);
        let id = state.next_id;
        state.next_id += 1;
        state.obstacles.insert(id, trouble);
        Obstacle { log: self.clone(), id }
    }

    pub(crate) fn failed(&self) -> Tally {
        lock(&self.0).failed.clone()
    }

    pub(crate) fn blocked(&self) -> Tally {
        let mut blocked = Tally::default();
        lock(&self.0).obstacles.values().for_each(|trouble| blocked.add(trouble.clone()));
        blocked
    }
}

impl Drop for Obstacle {
    fn drop(&mut self) {
        lock(&self.log.0).obstacles.remove(&self.id);
    }
}
