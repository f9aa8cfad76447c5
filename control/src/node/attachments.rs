//! Stores the long lists of a new job in the state directory.
use std::io;
use std::time::Duration;

use dwcp_sys::roots::Attachments;

use crate::jobs::SyncRecord;
use crate::node::Node;

impl Node {
    /// Stores a new job's lists, if it has any, and removes the old files that no unfinished job needs.
    pub(crate) async fn store_lists(&self, sync: &SyncRecord, lists: Option<Vec<u8>>) -> io::Result<()> {
        let attachments = Attachments::of(&self.files.state_dir);
        let mut needed = Vec::new();
        for (record, _) in self.lock().jobs.list() {
            needed.push(attachments.report(record.id));
            needed.extend(
                record.request.options.sync.attached_digest().map(|digest| attachments.lists(&digest)),
            );
        }
        let lists = sync.attached_digest().zip(lists);
        let stored = tokio::task::spawn_blocking(move || {
            attachments.prune(KEPT_FOR, &needed);
            lists.map_or(Ok(()), |(digest, lists)| attachments.store_lists(&digest, &lists))
        });
        stored.await.map_err(io::Error::other).flatten()
    }
}

const KEPT_FOR: Duration = Duration::from_secs(3600);
