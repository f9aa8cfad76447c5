//! Requests for the live views.
use super::{Client, ClientError};
use crate::{FleetView, RateHistory, paths};

impl Client {
    /// `GET /api/v1/dwcp/fleet`.
    ///
    /// # Errors
    /// Any [`ClientError`]. The status is 404 outside a cluster, and if the daemon predates this route.
    pub async fn fleet(&self) -> Result<FleetView, ClientError> {
        self.document(paths::FLEET).await
    }

    /// `GET /api/v1/dwcp/history/rates`.
    ///
    /// # Errors
    /// Any [`ClientError`]. A daemon that predates this route answers 404.
    pub async fn rate_history(&self) -> Result<RateHistory, ClientError> {
        self.document(paths::HISTORY_RATES).await
    }
}
