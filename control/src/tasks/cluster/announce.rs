//! Publishes this member's support for records and its data address, and again when that address changes.
use std::sync::Arc;
use std::time::Duration;

use dwcp_cluster::{LocalMember, WriteError};

use crate::app::App;

/// Compares the roster with the configuration until the process exits.
pub(crate) async fn run(app: Arc<App>) {
    let mut reported = None;
    loop {
        let result = match app.cluster.member() {
            Ok(local) => announce(&app, &local).await,
            Err(_) => Ok(()),
        };
        // The health check already reports a missing quorum.
        let error = result
            .err()
            .filter(|error| matches!(error, WriteError::Rejected(_)))
            .map(|error| error.to_string());
        if let Some(error) = error.as_deref().filter(|_| error != reported) {
            tracing::warn!(component = "acp", error, "cannot publish this member's data address");
        }
        reported = error;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn announce(app: &App, local: &LocalMember) -> Result<(), WriteError> {
    let Some(address) = local.address() else { return Ok(()) };
    local.announce(&app.data_address(&address)).await?;
    local.retract_outdated_announcements().await
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
