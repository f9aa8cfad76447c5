//! The running hooks and release switches, for which a stop of the node waits.
use std::sync::{Arc, Mutex, Weak};

use crate::util::lock;

/// The names of the work that is running.
#[derive(Default)]
pub(crate) struct StopInhibitors(Mutex<Vec<Weak<str>>>);

/// Delays a stop until it is dropped.
#[must_use]
pub(crate) struct StopInhibitor {
    _name: Arc<str>,
}

impl StopInhibitors {
    /// Registers work under the name that the log shows for it.
    pub(crate) fn take(&self, name: String) -> StopInhibitor {
        let name: Arc<str> = name.into();
        self.add(Arc::downgrade(&name));
        StopInhibitor { _name: name }
    }

    /// Adds work that lasts for as long as its name does.
    pub(crate) fn add(&self, name: Weak<str>) {
        let mut names = lock(&self.0);
        names.retain(|name| name.strong_count() > 0);
        names.push(name);
    }

    pub(crate) fn names(&self) -> Vec<String> {
        lock(&self.0).iter().filter_map(Weak::upgrade).map(|name| name.to_string()).collect()
    }
}
