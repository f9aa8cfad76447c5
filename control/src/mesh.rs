//! Holds the current mesh and stores the membership in the state directory. A restarted control needs it before the
//! cluster has caught up: a runtime configuration without the members would close their lanes.
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use dwcp_config::Config;
use dwcp_sys::fs::{Durability, PRIVATE, replace};

pub(crate) use dwcp_member::mesh::*;

use crate::util::lock;

/// The mesh that is in effect. `Node` serializes changes with those of the configuration.
pub(crate) struct ActiveMesh {
    file: PathBuf,
    mesh: Mutex<Arc<Mesh>>,
}

impl ActiveMesh {
    pub(crate) fn open(state_dir: &Path, config: &Config) -> Self {
        let file = state_dir.join(FILE_NAME);
        // The roster replaces a missing or corrupt file as soon as the member has caught up.
        let stored = std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self { file, mesh: Mutex::new(Arc::new(Mesh::new(config, stored.unwrap_or_default()))) }
    }

    pub(crate) fn current(&self) -> Arc<Mesh> {
        Arc::clone(&lock(&self.mesh))
    }

    pub(crate) fn replace(&self, mesh: Mesh) {
        *lock(&self.mesh) = Arc::new(mesh);
    }

    /// Stores the membership for the next start.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn save(&self, membership: &Membership) -> std::io::Result<()> {
        replace(&self.file, &serde_json::to_vec(membership)?, PRIVATE, Durability::Synced)
    }
}

const FILE_NAME: &str = "members.json";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_peers_from_the_next_start() {
        let (directory, config) = (tempfile::tempdir().unwrap(), Config::default());
        let peers = || ActiveMesh::open(directory.path(), &config).current().config.peers.len();
        let mesh = Mesh::for_test("", &[("here", ""), ("paris", "")]);
        ActiveMesh::open(directory.path(), &config).save(mesh.membership()).unwrap();
        assert_eq!(peers(), 1);
        std::fs::write(directory.path().join(FILE_NAME), "{").unwrap();
        assert_eq!(peers(), 0);
    }
}
