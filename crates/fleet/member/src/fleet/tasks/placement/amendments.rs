//! Stores the amendments of data sets in the state directory whenever the records change.
use std::sync::Arc;
use std::time::Duration;

use dwcp_orchestration::placement::Catalog;

use crate::fleet::{Fleet, placement};
use crate::ports::LocalMember;

/// The records have the amendments too, unless the cluster's state is lost, so an unreadable file stops nothing.
pub(crate) async fn load(fleet: &Fleet) {
    if let Err(error) = placement::load_amendments(fleet).await {
        tracing::error!(component = "itp", %error, "cannot read amendments.json in the state directory");
    }
}

pub(super) async fn run(fleet: &Fleet, local: &LocalMember) {
    let mut records = local.watch_state();
    let mut previous = Arc::<Catalog>::default();
    loop {
        records.mark_seen();
        let catalog = Arc::clone(&placement::view(fleet, local).catalog);
        if let Err(error) = placement::store_amendments(fleet, &previous, &catalog).await {
            tracing::error!(component = "itp", %error, "cannot store the changed rules of data sets; retrying");
            fleet.runtime.sleep(RETRY_DELAY).await;
            continue;
        }
        previous = catalog;
        // Records change often in a busy cluster.
        fleet.runtime.sleep(PAUSE).await;
        records.changed().await;
    }
}

const PAUSE: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(60);
