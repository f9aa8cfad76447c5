//! The routes of stored watches.
use hyper::{Method, StatusCode};

use super::{Client, ClientError, check, to_json};
use crate::{SafeguardedRequest, Watch, WatchList, paths};

impl Client {
    /// `GET /api/v1/dwcp/watches`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn watches(&self) -> Result<WatchList, ClientError> {
        self.document(paths::WATCHES).await
    }

    /// `POST /api/v1/dwcp/watches`: returns the existing watch if it has the same request.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn create_watch(&self, request: &SafeguardedRequest) -> Result<Watch, ClientError> {
        let reply = self.exchange(Method::POST, paths::WATCHES, Some(to_json(request)?)).await?;
        check(reply.parse_with(&[StatusCode::CREATED, StatusCode::OK])?)
    }

    /// `POST /api/v1/dwcp/watches/{id}/resume`: starts a watch that a restore has paused, and returns all watches.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn resume_watch(&self, id: u64) -> Result<WatchList, ClientError> {
        self.change(Method::POST, &format!("{}/{id}/resume", paths::WATCHES), None, StatusCode::OK).await
    }

    /// `DELETE /api/v1/dwcp/watches/{id}`: returns the remaining watches.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn remove_watch(&self, id: u64) -> Result<WatchList, ClientError> {
        self.change(Method::DELETE, &format!("{}/{id}", paths::WATCHES), None, StatusCode::OK).await
    }
}
