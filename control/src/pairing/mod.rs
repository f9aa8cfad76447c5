//! Pairs two nodes with one invitation. The inviter stores the terms, and applies them to its peers and exports when
//! another node accepts. `dwcp_cluster::pairing` has the token and the exchange.
mod accepting;
mod grants;
mod inviting;
pub(crate) mod listener;
mod revoking;
pub(crate) mod routes;

use std::sync::Arc;

use dwcp_config::Changes;
use dwcp_sys::identity::Identity;

use crate::grants::Configuration;
use crate::http::ApiError;
use crate::node::{ConfigEdit, Node};
use crate::settings::{Persist, SetError};

/// What pairing may use.
pub(crate) struct PairingHandle {
    pub(crate) node: Arc<Node>,
}

impl PairingHandle {
    /// It blocks on disk.
    fn identity(&self) -> Result<Identity, ApiError> {
        Identity::load_or_create(&self.node.files.state_dir)
            .map_err(|error| ApiError::refused(error.to_string()))
    }
}

/// Applies the changes that `decide` derives from the configuration. It blocks on disk.
fn configure(
    edit: &ConfigEdit<'_>,
    persist: Persist,
    decide: impl FnOnce(&Configuration) -> Result<Changes, String>,
) -> Result<(), ApiError> {
    let configuration = Configuration::read(edit);
    // An earlier configuration does not say which entries may be changed.
    if !configuration.is_loaded {
        return Err(ApiError::refused("the configuration has errors; see `dwcp config check`"));
    }
    let changes = decide(&configuration).map_err(ApiError::unprocessable)?;
    if changes.is_empty() {
        return Ok(());
    }
    match edit.set(&changes, persist) {
        Ok(_) => Ok(()),
        Err(SetError::Invalid(diagnostics)) => {
            let messages = diagnostics.0.iter().map(|diagnostic| diagnostic.message.as_str());
            Err(ApiError::unprocessable(messages.collect::<Vec<_>>().join("; ")))
        }
        Err(error) => Err(error.into()),
    }
}
