//! Writes the records of incoming transfers and acknowledges their ends to the dataplane.
use std::sync::Arc;

use super::App;
use crate::incoming::{AttemptKey, IncomingRecord, Written};
use crate::store::StoreError;

impl App {
    pub(super) fn write_incoming(self: &Arc<Self>, batch: Vec<IncomingRecord>) {
        let (app, keys): (_, Vec<_>) = (Arc::clone(self), batch.iter().map(|record| record.key).collect());
        self.store.write_incoming(batch, move |result| app.handle_incoming_written(&keys, result));
    }

    fn handle_incoming_written(
        self: &Arc<Self>,
        keys: &[AttemptKey],
        result: Result<Vec<Written>, StoreError>,
    ) {
        let is_changed = self.change(|shared, _| {
            match &result {
                Ok(written) => {
                    for end in shared.incoming.handle_written(written) {
                        shared.jobs.command_forget_incoming(end.worker, end.serial);
                    }
                }
                Err(_) => shared.incoming.handle_write_failed(keys),
            }
            shared.handle_store_result(result.map(drop))
        });
        if is_changed {
            crate::health::check(self, crate::health::Round::Changed);
        }
    }
}
