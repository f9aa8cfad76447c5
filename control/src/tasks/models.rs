//! Notices when another program changes a model file, such as a restore of the `models` directory.
use std::sync::Arc;
use std::time::Duration;

use crate::app::App;
use crate::health::Round;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the process ends.
pub(super) async fn run(app: Arc<App>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let reader = Arc::clone(&app);
        if tokio::task::spawn_blocking(move || reader.models.refresh()).await.is_ok_and(|has_read| has_read) {
            app.check_health(Round::Changed);
        }
    }
}
