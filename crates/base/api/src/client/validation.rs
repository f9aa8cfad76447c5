//! The client's methods for validation.
use hyper::{Method, StatusCode};

use super::{Client, ClientError, to_json};
use crate::{Installation, NodeValidation, StoreIntegrity, ValidationRequest, paths};

impl Client {
    /// `GET /api/v1/dwcp/validation/installation`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn installation(&self) -> Result<Installation, ClientError> {
        self.document(paths::VALIDATION_INSTALLATION).await
    }

    /// `POST /api/v1/dwcp/validation/store`: checks the integrity of the state database.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn check_store(&self) -> Result<StoreIntegrity, ClientError> {
        self.change(Method::POST, paths::VALIDATION_STORE, None, StatusCode::OK).await
    }

    /// `POST /api/v1/dwcp/validation`: runs all checks on the node or on a member of its cluster. This can take up to
    /// five minutes.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn validate(&self, request: &ValidationRequest) -> Result<NodeValidation, ClientError> {
        self.change(Method::POST, paths::VALIDATION, Some(to_json(request)?), StatusCode::OK).await
    }
}
