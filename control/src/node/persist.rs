//! Sends the writes of jobs, incoming transfers and history to the store, and feeds their results back into the state.
use std::sync::Arc;

use dwcp_outcome::CauseKind;

use crate::auth::api_keys::AuditRecord;
use crate::incoming::{AttemptKey, IncomingRecord, Written};
use crate::jobs::{AfterCommit, JobRecord};
use crate::node::Node;
use crate::store::{Change, StoreError};
use crate::work::Work;

impl Node {
    pub(crate) fn write_job(self: &Arc<Self>, record: JobRecord, then: AfterCommit) {
        let change = if matches!(then, AfterCommit::Created(_)) { Change::Insert } else { Change::Update };
        let (node, id) = (Arc::clone(self), record.id);
        if matches!(then, AfterCommit::End) {
            (self.subscribers.job_ended)(&record, &self.settings().config);
        }
        self.store.write(record, change, move |result| node.handle_stored(id, then, result));
    }

    fn handle_stored(self: &Arc<Self>, id: u64, then: AfterCommit, result: Result<(), StoreError>) {
        let has_ended = matches!(then, AfterCommit::End) && result.is_ok();
        let is_changed = self.change(|state, now| {
            let stored = result.as_ref().copied().map_err(ToString::to_string);
            state.jobs.handle_stored(id, then, stored, now);
            state.handle_store_result(result)
        });
        if has_ended && let Some(roots) = self.files.roots.as_ref() {
            roots.release(id);
        }
        if is_changed {
            self.condition.note_change();
        }
    }

    pub(crate) fn write_incoming(self: &Arc<Self>, batch: Vec<IncomingRecord>) {
        let (node, keys): (_, Vec<_>) = (Arc::clone(self), batch.iter().map(|record| record.key).collect());
        self.store.write_incoming(batch, move |result| node.handle_incoming_written(&keys, result));
    }

    fn handle_incoming_written(
        self: &Arc<Self>,
        keys: &[AttemptKey],
        result: Result<Vec<Written>, StoreError>,
    ) {
        let mesh = self.mesh();
        let ended = result.iter().flatten().filter(|written| written.is_new && written.record.has_ended());
        for written in ended {
            (self.subscribers.incoming_ended)(&written.record.transfer, &mesh.config);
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
            self.condition.note_change();
        }
    }

    /// Adds an entry to the audit log, without waiting for the write.
    pub(crate) fn audit(&self, record: AuditRecord) {
        let work = self.work.clone();
        self.store.audit(record, move |result| {
            if let Err(error) = result {
                tracing::error!(component = "audit", %error, "cannot write the audit log");
                work.fail(Work::State.trouble(CauseKind::Io, format!("cannot write the audit log: {error}")));
            }
        });
    }

    /// Writes pending history to the store. Failed writes are retried later.
    pub(crate) fn store_history(self: &Arc<Self>) {
        let now = self.now();
        let mut state = self.lock();
        let (sample, allocations) = (state.history.sampler.poll(now), state.history.take_allocations());
        drop(state);
        if let Some(sample) = sample {
            let owner = Arc::clone(self);
            self.store.record_performance(sample, move |result| {
                owner.lock().history.sampler.handle_written(result.as_ref().err());
            });
        }
        if let Some(allocations) = allocations {
            let owner = Arc::clone(self);
            self.store.record_allocations(now.unix_ms, allocations, move |result| {
                if let Err(allocations) = result {
                    owner.lock().history.retry_allocations(allocations);
                }
            });
        }
    }
}
