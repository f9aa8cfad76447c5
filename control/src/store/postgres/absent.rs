//! Replaces the PostgreSQL backend in a build without the feature `postgres`. A configuration that selects it is refused.
use dwcp_config::State;

use super::StoreError;
use super::database::Database;

/// This type has no values, so no code can reach a server.
#[derive(Debug, Clone)]
pub(crate) enum Server {}

impl Server {
    pub(crate) fn new(_state: &State) -> Result<Self, String> {
        Err("this build has no PostgreSQL client; set `state.backend` to `embedded`, or use the programs of \
             `cargo xtask build`"
            .to_owned())
    }

    pub(crate) fn name(&self) -> String {
        match *self {}
    }
}

pub(super) fn open(server: &Server) -> Result<Box<dyn Database>, StoreError> {
    match *server {}
}
