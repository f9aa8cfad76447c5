//! The cluster's owner key and its file. The key signs invitations, removals and changes of attributes. Only its public
//! half is replicated.
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::error::ClusterError;
use crate::signature::{SecretKey, Statement};
use crate::text::from_hex;

/// The secret owner key.
#[derive(Debug, Clone)]
pub struct OwnerKey(pub(crate) SecretKey);

impl OwnerKey {
    /// The public half.
    pub fn public(&self) -> [u8; 32] {
        self.0.public()
    }

    /// Signs `bytes` for one cluster. The `domain` names their purpose.
    /// [`Roster::is_signed_by_owner`](crate::Roster::is_signed_by_owner) verifies the signature.
    pub fn sign(&self, cluster: &[u8; 32], domain: &str, bytes: &[u8]) -> [u8; 64] {
        self.0.sign(&Statement::application(cluster, domain, bytes))
    }

    /// Writes the key to a new file that only its user can read, and makes that file durable.
    pub(crate) fn store(&self, directory: &Path) -> Result<(), ClusterError> {
        let path = file(directory, &self.public());
        let write = || {
            let mut file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(&path)?;
            writeln!(file, "{SECRET_PREFIX}{}", hex::encode(self.0.0))?;
            file.sync_all()?;
            std::fs::File::open(directory)?.sync_all()
        };
        write().map_err(|error| ClusterError::OwnerKeyFile { file: path.display().to_string(), error })
    }

    /// Reads the key with this public half from the state directory.
    pub(crate) fn load(directory: &Path, public: &[u8; 32]) -> Result<Self, ClusterError> {
        let path = file(directory, public);
        match std::fs::read_to_string(&path) {
            Ok(text) => text.parse(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Err(ClusterError::Impossible(
                "this node does not have the cluster's owner key; run the command on the member that has it, or \
                 pass the key with --owner-key FILE"
                    .into(),
            )),
            Err(error) => Err(ClusterError::OwnerKeyFile { file: path.display().to_string(), error }),
        }
    }
}

/// Parses the content of a key file. The key is derived from any other text of at least 32 bytes, so that a secret
/// store can generate it.
impl FromStr for OwnerKey {
    type Err = ClusterError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        // A key that is derived from a public key, a fingerprint or a token would not be secret.
        let is_other_text = ["ed25519:", "sha256:", "dwcp"].iter().any(|prefix| text.starts_with(prefix));
        let seed = match text.strip_prefix(SECRET_PREFIX) {
            Some(digits) => from_hex(digits),
            None if is_other_text || text.len() < DERIVED_BYTES_MIN => None,
            None => Some(blake3::derive_key("dwcp cluster owner key", text.as_bytes())),
        };
        seed.map(|seed| Self(SecretKey(seed))).ok_or_else(|| {
            ClusterError::Impossible(
                "this is not a secret owner key; pass the file that `dwcp cluster init` created, or at least 32 random \
                 bytes"
                    .into(),
            )
        })
    }
}

/// The file name depends on the key, so a new key never overwrites one that another cluster still uses.
pub(crate) fn file(directory: &Path, public: &[u8; 32]) -> PathBuf {
    directory.join(format!("owner-{}.key", hex::encode(&public[..8])))
}

/// Formats a public owner key as `fleet.expect` takes it.
pub fn owner_key_text(public: &[u8; 32]) -> String {
    dwcp_config::OwnerKey(*public).to_string()
}

const DERIVED_BYTES_MIN: usize = 32;
const SECRET_PREFIX: &str = "dwcp-owner-secret-";
