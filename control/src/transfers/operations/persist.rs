//! Sends the writes of jobs and incoming transfers to the store, and feeds their results back into the state.
use std::sync::Arc;

use crate::app::App;
use crate::health::Round;
use crate::store::{Change, StoreError};
use crate::transfers::incoming::{AttemptKey, IncomingRecord, Written};
use crate::transfers::jobs::{AfterCommit, JobRecord};

impl App {
    pub(crate) fn write_job(self: &Arc<Self>, record: JobRecord, then: AfterCommit) {
        let change = if matches!(then, AfterCommit::Created(_)) { Change::Insert } else { Change::Update };
        let (app, id) = (Arc::clone(self), record.id);
        if matches!(then, AfterCommit::End) {
            let config = &self.settings().config;
            self.traces.record(&config.tracing, &self.node_id, &record);
            self.rollouts.observer().handle_end(&record, config.rollout.percent());
        }
        self.store.write(record, change, move |result| app.handle_stored(id, then, result));
    }

    fn handle_stored(self: &Arc<Self>, id: u64, then: AfterCommit, result: Result<(), StoreError>) {
        let has_ended = matches!(then, AfterCommit::End) && result.is_ok();
        let is_changed = self.change(|state, now| {
            let stored = result.as_ref().copied().map_err(ToString::to_string);
            state.jobs.handle_stored(id, then, stored, now);
            state.handle_store_result(result)
        });
        if let Some(roots) = self.files.roots.as_ref().filter(|_| has_ended) {
            roots.release(id);
        }
        if is_changed {
            self.check_health(Round::Changed);
        }
    }

    pub(crate) fn write_incoming(self: &Arc<Self>, batch: Vec<IncomingRecord>) {
        let (app, keys): (_, Vec<_>) = (Arc::clone(self), batch.iter().map(|record| record.key).collect());
        self.store.write_incoming(batch, move |result| app.handle_incoming_written(&keys, result));
    }

    fn handle_incoming_written(
        self: &Arc<Self>,
        keys: &[AttemptKey],
        result: Result<Vec<Written>, StoreError>,
    ) {
        let mesh = self.mesh();
        // The store recognises a repeated final report, so a hook runs at most once for each transfer.
        let ended = result.iter().flatten().filter(|written| written.is_new && written.record.has_ended());
        for written in ended.filter(|written| !written.record.is_intermediate) {
            self.arrivals.handle_end(&written.record.transfer, &mesh.config.exports);
        }
        let is_changed = self.change(|state, _| {
            match &result {
                Ok(written) => {
                    for end in state.incoming.handle_written(written) {
                        state.jobs.command_forget_incoming(end.worker, end.serial);
                    }
                }
                Err(_) => state.incoming.handle_write_failed(keys),
            }
            state.handle_store_result(result.map(drop))
        });
        if is_changed {
            self.check_health(Round::Changed);
        }
    }
}
