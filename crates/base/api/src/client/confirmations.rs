//! The route of `dwcp confirm`.
use hyper::{Method, StatusCode};

use super::{Client, ClientError};
use crate::{Confirmation, paths};

impl Client {
    /// `POST /api/v1/dwcp/confirmations/{token}`: accepts the change for which the node has refused a job.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn confirm(&self, token: &str) -> Result<Confirmation, ClientError> {
        let path = format!("{}/{}", paths::CONFIRMATIONS, paths::percent_encode(token));
        self.change(Method::POST, &path, None, StatusCode::OK).await
    }
}
