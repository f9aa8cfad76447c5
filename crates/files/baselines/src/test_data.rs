//! Data for unit tests.
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;

use dwcp_fstree::{Content, MemoryProvider};

/// An unnamed file with this content.
pub(crate) fn file_with(content: &[u8]) -> OwnedFd {
    let mut file = tempfile::tempfile().unwrap();
    std::io::Write::write_all(&mut file, content).unwrap();
    file.into()
}

/// A source that has no descriptor.
pub(crate) fn in_memory(bytes: &[u8]) -> Content {
    Content::of_provider(Arc::new(MemoryProvider::new(bytes.to_vec())), b"/memory").unwrap()
}

/// The source at this path.
pub(crate) fn open_source(path: impl AsRef<Path>) -> Content {
    Content::of_file(OwnedFd::from(File::open(path).unwrap())).unwrap()
}
