//! Schedules: the entries of `schedules:` with their histories. [`tasks`] starts the runs that are due, and [`run`] carries
//! one out. A run's transfer is an ordinary job, which has the queue, the retries and the deadline.
mod history;
pub(crate) mod incoming;
mod request;
pub(crate) mod routes;
mod run;
mod table;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, MutexGuard};

use dwcp_api::{IncomingSchedule, Schedule, ScheduleList};

use crate::node::Node;
use crate::store::StoreError;
use crate::transfers::TransfersHandle;
use crate::util::lock;
pub(crate) use request::check;
use table::Table;

/// What a schedule may use.
pub(crate) struct SchedulesHandle {
    pub(crate) node: Arc<Node>,
    pub(crate) transfers: Arc<TransfersHandle>,
    pub(crate) schedules: Schedules,
}

/// All schedules of this node.
#[derive(Default)]
pub(crate) struct Schedules {
    table: Mutex<Table>,
    /// It is held while rows are read or written, so that an older state never overwrites a newer one.
    storing: tokio::sync::Mutex<()>,
}

impl SchedulesHandle {
    fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.schedules.table)
    }

    /// Brings the table up to date with the store, the configuration and the clock.
    pub(crate) async fn refresh(&self) -> Result<(), StoreError> {
        if !self.table().is_loaded() {
            let _storing = self.schedules.storing.lock().await;
            let rows = self.node.store.schedules().await?;
            self.table().load(rows);
        }
        self.table().follow(self.node.settings(), self.node.now().unix_ms);
        Ok(())
    }

    /// Stores all changes of the table in one transaction. After a failure, the next call stores them.
    pub(crate) async fn store(&self) -> Result<(), StoreError> {
        let _storing = self.schedules.storing.lock().await;
        let (names, rows) = self.table().take_changes();
        if names.is_empty() {
            return Ok(());
        }
        let stored = self.node.store.replace_schedules(names.clone(), rows).await;
        stored.inspect_err(|_| self.table().unstored.extend(names))
    }

    /// This node's schedules, each with its last finished run.
    fn own(&self) -> Vec<Schedule> {
        let now_ms = self.node.now().unix_ms;
        self.table().configured().map(|entry| entry.describe(now_ms, 1)).collect()
    }

    /// As [`Self::list`], for the metrics and the status, which must neither fail nor wait for the store.
    pub(crate) async fn known(&self) -> (Vec<Schedule>, Vec<IncomingSchedule>) {
        let incoming = incoming::list(&self.node).await.unwrap_or_else(|error| {
            tracing::warn!(component = "schedules", %error, "cannot list the schedules of peers");
            Vec::new()
        });
        (self.own(), incoming)
    }

    /// The schedules of this node and of the peers that send to it.
    pub(crate) async fn list(&self) -> anyhow::Result<ScheduleList> {
        self.refresh().await?;
        let (schedules, incoming) = (self.own(), incoming::list(&self.node).await?);
        Ok(ScheduleList { schema: ScheduleList::SCHEMA, schedules, incoming })
    }
}
