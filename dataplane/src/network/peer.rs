//! The name by which the configuration, the log and control refer to a peer.
use std::sync::Arc;

/// A peer's name, as bytes from control. It is displayed as lossy UTF-8.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PeerName(pub Arc<[u8]>);

impl From<&[u8]> for PeerName {
    fn from(name: &[u8]) -> Self {
        Self(name.into())
    }
}

impl From<&str> for PeerName {
    fn from(name: &str) -> Self {
        name.as_bytes().into()
    }
}

impl std::fmt::Display for PeerName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}
