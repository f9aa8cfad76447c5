//! Requests for releases.
use hyper::{Method, StatusCode};

use super::{Client, ClientError, check, to_json};
use crate::{
    Order, ReleaseChange, ReleaseChanged, ReleaseCommand, ReleaseEffect, ReleaseList, ReleaseRequest,
    RepairRequest, RepairResult, RollbackRequest, paths,
};

impl Client {
    /// `GET /api/v1/dwcp/releases`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn releases(&self) -> Result<ReleaseList, ClientError> {
        self.document(paths::RELEASES).await
    }

    /// `POST /api/v1/dwcp/releases`: submits a release, and returns its order. `key` is an idempotency key.
    ///
    /// # Errors
    /// As [`Client::create_order`].
    pub async fn create_release(
        &self,
        request: &ReleaseRequest,
        key: Option<&str>,
    ) -> Result<Order, ClientError> {
        let reply = self.exchange_under(key, Method::POST, paths::RELEASES, Some(to_json(request)?)).await?;
        check(reply.parse_with(&[StatusCode::CREATED])?)
    }

    /// `POST /api/v1/dwcp/releases/preview`: the effect of an action, without running it. For a repair, the sites read their
    /// files first, so the client's timeout must allow for that.
    ///
    /// # Errors
    /// Any [`ClientError`] with which the action would be refused.
    pub async fn preview_release_action(
        &self,
        command: &ReleaseCommand,
    ) -> Result<ReleaseEffect, ClientError> {
        self.post_json(paths::RELEASES_PREVIEW, command, StatusCode::OK).await
    }

    /// `POST /api/v1/dwcp/releases/rollback`: puts an earlier release in force, and returns the new order.
    ///
    /// # Errors
    /// Any [`ClientError`]; after a timeout, a lost connection or [`crate::Problem::IN_DOUBT`], the order may exist.
    pub async fn roll_back_release(&self, request: &RollbackRequest) -> Result<Order, ClientError> {
        self.post_json(paths::RELEASES_ROLLBACK, request, StatusCode::CREATED).await
    }

    /// `POST /api/v1/dwcp/releases/change`: promotes, aborts, holds or removes a release.
    ///
    /// # Errors
    /// Any [`ClientError`]; after a timeout, a lost connection or [`crate::Problem::IN_DOUBT`], the change may apply.
    pub async fn change_release(&self, request: &ReleaseChange) -> Result<ReleaseChanged, ClientError> {
        self.post_json(paths::RELEASES_CHANGE, request, StatusCode::OK).await
    }

    /// `POST /api/v1/dwcp/releases/repair`. The sites read their files or run their hooks before the daemon responds, so
    /// the client's timeout must allow for that.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn repair_release(&self, request: &RepairRequest) -> Result<RepairResult, ClientError> {
        self.post_json(paths::RELEASES_REPAIR, request, StatusCode::OK).await
    }
}
