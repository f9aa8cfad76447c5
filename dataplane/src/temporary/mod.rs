//! The settings of a temporary node, which `dwcp sync` starts for one run. They are command-line arguments, because
//! they never change and paths may be any bytes. `docs/design/security.md` describes the access rules.
mod partial_tag;

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

pub(crate) use partial_tag::PartialTag;

/// The paths that the peer of a temporary node may use, and the address at which it connects.
#[derive(Debug, Default)]
pub struct Temporary {
    /// Absolute paths that the peer may read.
    pub read: Vec<Vec<u8>>,
    /// Absolute paths that the peer may read and write. They need not exist.
    pub write: Vec<Vec<u8>>,
    /// The address of the inherited listener. Without one, the node accepts no connections.
    pub listen: Option<SocketAddr>,
}

impl Temporary {
    /// Whether `path` is exactly one of the named paths.
    pub(crate) fn names(&self, path: &[u8]) -> bool {
        self.names_for_writing(path) || self.read.iter().any(|named| is_same(named, path))
    }

    /// Whether `path` is exactly one of the writable paths.
    pub(crate) fn names_for_writing(&self, path: &[u8]) -> bool {
        self.write.iter().any(|named| is_same(named, path))
    }
}

/// Compares two paths without regard to repeated slashes and `.` components.
fn is_same(first: &[u8], second: &[u8]) -> bool {
    Path::new(OsStr::from_bytes(first)) == Path::new(OsStr::from_bytes(second))
}
