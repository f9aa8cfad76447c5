//! Requests about rollouts.
use hyper::{Method, StatusCode};

use super::{Client, ClientError, check, to_json};
use crate::{RolloutReport, RolloutRequest, RolloutStatus, paths};

impl Client {
    /// `GET /api/v1/dwcp/rollout`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn rollout(&self) -> Result<RolloutStatus, ClientError> {
        self.document(paths::ROLLOUT).await
    }

    /// `POST /api/v1/dwcp/rollout/start`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn start_rollout(&self, request: &RolloutRequest) -> Result<RolloutStatus, ClientError> {
        let reply = self.exchange(Method::POST, paths::ROLLOUT_START, Some(to_json(request)?)).await?;
        check(reply.parse_with(&[StatusCode::CREATED])?)
    }

    /// Posts to [`paths::ROLLOUT_PAUSE`] or one of its siblings. `force` promotes a step that has not passed.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn steer_rollout(&self, path: &str, force: bool) -> Result<RolloutStatus, ClientError> {
        let query = if force { "?force=true" } else { "" };
        let reply = self.exchange(Method::POST, &format!("{path}{query}"), None).await?;
        check(reply.parse_with(&[StatusCode::OK])?)
    }

    /// `GET /api/v1/dwcp/rollout/reports/{id}`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn rollout_report(&self, id: u64) -> Result<RolloutReport, ClientError> {
        self.document(&paths::ROLLOUT_REPORT_PATTERN.replace("{id}", &id.to_string())).await
    }
}
