//! Notices when another program changes a model file, such as a restore of the `models` directory, and stores
//! the gates' evidence.
pub(crate) mod training;

use std::sync::Arc;
use std::time::Duration;

use crate::models::ModelsHandle;
use crate::util::ticks;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const POLLS_PER_STORE: u64 = 15;

/// Runs until the process ends.
pub(crate) async fn run(handle: Arc<ModelsHandle>) {
    for poll in 1_u64.. {
        ticks::until_next(POLL_INTERVAL).await;
        let reader = Arc::clone(&handle);
        let refresh = move || {
            if poll.is_multiple_of(POLLS_PER_STORE) {
                reader.models.store_evidence();
            }
            reader.models.refresh()
        };
        if tokio::task::spawn_blocking(refresh).await.is_ok_and(|has_read| has_read) {
            handle.node.condition.note_change();
        }
    }
}
