//! Pairs two nodes with one invitation. The inviter stores the terms, and applies them to its peers and exports when
//! another node accepts. `dwcp_cluster::pairing` has the token and the exchange.
mod accepting;
mod grants;
mod inviting;
mod ledger;
pub(crate) mod listener;
pub(crate) mod routes;

use std::sync::{Arc, Mutex};

use dwcp_config::Changes;
use dwcp_sys::identity::Identity;

use crate::http::ApiError;
use crate::node::Node;
use crate::settings::{Persist, SetError, Settings};
use grants::Configuration;

/// What pairing may use.
pub(crate) struct PairingHandle {
    pub(crate) node: Arc<Node>,
    /// Held from reading the ledger until it is stored again, so that only one node can accept an invitation.
    pub(crate) ledger_lock: Mutex<()>,
}

impl PairingHandle {
    /// It blocks on disk.
    fn identity(&self) -> Result<Identity, ApiError> {
        Identity::load_or_create(&self.node.files.state_dir)
            .map_err(|error| ApiError::refused(error.to_string()))
    }

    /// Applies the changes that `decide` derives from the active configuration. It blocks on disk.
    fn configure(
        &self,
        persist: Persist,
        decide: impl FnOnce(&Configuration<'_>) -> Result<Changes, String>,
    ) -> Result<(), ApiError> {
        let (settings, mesh) = (self.node.settings(), self.node.mesh());
        check_loaded(&settings)?;
        let configuration =
            Configuration { config: &settings.config, overrides: &settings.overrides, mesh: &mesh };
        let changes = decide(&configuration).map_err(ApiError::unprocessable)?;
        if changes.is_empty() {
            return Ok(());
        }
        // The changes replace whole entries, so they must not overwrite a concurrent change.
        match self.node.set(&changes, Some(&settings.hash), persist) {
            Ok(_) => Ok(()),
            Err(SetError::Invalid(diagnostics)) => {
                let messages = diagnostics.0.iter().map(|diagnostic| diagnostic.message.as_str());
                Err(ApiError::unprocessable(messages.collect::<Vec<_>>().join("; ")))
            }
            Err(error) => Err(ApiError::refused(error.to_string())),
        }
    }
}

/// The last good configuration does not say which entries may be changed.
fn check_loaded(settings: &Settings) -> Result<(), ApiError> {
    if settings.load_error.is_some() {
        return Err(ApiError::refused("the configuration has errors; see `dwcp config check`"));
    }
    Ok(())
}
