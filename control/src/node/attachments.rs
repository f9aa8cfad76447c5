//! Stores the long lists of a new job in the state directory, and removes the lists and reports of old jobs.
use std::io;
use std::time::Duration;

use dwcp_sys::roots::Attachments;

use crate::jobs::SyncRecord;
use crate::node::Node;

impl Node {
    /// Stores a new job's lists, if it has any.
    pub(crate) async fn store_lists(&self, sync: &SyncRecord, lists: Option<Vec<u8>>) -> io::Result<()> {
        let Some((digest, lists)) = sync.attached_digest().zip(lists) else { return Ok(()) };
        let attachments = Attachments::of(&self.files.state_dir);
        let stored = tokio::task::spawn_blocking(move || attachments.store_lists(&digest, &lists));
        stored.await.map_err(io::Error::other).flatten()
    }

    /// Removes, in the background, the old files that no unfinished job needs.
    pub(crate) fn prune_attachments(&self) {
        let attachments = Attachments::of(&self.files.state_dir);
        let age = KEPT_FOR.min(self.settings().config.state.keep_transfers);
        let state = self.lock();
        // Until the store has been read, the unfinished jobs are unknown.
        if !state.jobs.is_recovered() {
            return;
        }
        let mut needed = Vec::new();
        for (record, _) in state.jobs.list() {
            needed.push(attachments.report(record.id));
            let sync = &record.request.options.sync;
            let digests = [sync.attached_digest(), sync.long_list().map(|list| list.digest)];
            needed.extend(digests.iter().flatten().map(|digest| attachments.lists(digest)));
        }
        drop(state);
        tokio::task::spawn_blocking(move || attachments.prune(age, &needed));
    }
}

const KEPT_FOR: Duration = Duration::from_secs(3600);
