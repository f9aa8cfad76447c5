//! The routes of proofs of delivery.
use hyper::Method;

use super::{Client, ClientError};
use crate::{ProofList, paths};

impl Client {
    /// `GET /api/v1/dwcp/proofs`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn proofs(&self) -> Result<ProofList, ClientError> {
        self.document(paths::PROOFS).await
    }

    /// `GET /api/v1/dwcp/proofs/{name}/{file}`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn proof_file(&self, name: &str, file: &str) -> Result<Vec<u8>, ClientError> {
        let path = super::node::named(&paths::PROOF_FILE_PATTERN.replace("{file}", file), name);
        self.exchange(Method::GET, &path, None).await?.bytes()
    }
}
