//! Keeps an invitation from opening the node's own files. A peer that could read them would have the node's identity, and
//! one that could write them would have its configuration.
use std::path::{Component, Path, PathBuf};

use crate::node::Node;

impl Node {
    /// Refuses a directory that contains the node's state, sockets or configuration, or that lies among them. It blocks
    /// on disk.
    pub(crate) fn check_apart_from_own_files(&self, directory: &Path) -> Result<(), String> {
        if directory.components().any(|component| component == Component::ParentDir) {
            return Err("the path must not contain `..`".to_owned());
        }
        let settings = self.settings();
        let runtime = self.files.roots.as_ref().map(|roots| &roots.runtime);
        let mut own = std::iter::once(&self.files.state_dir).chain(runtime).chain(&settings.files);
        own.find(|own| overlaps(directory, own)).map_or(Ok(()), |own| {
            Err(format!(
                "that would open this node's own files ({}); choose another directory",
                own.display()
            ))
        })
    }
}

/// Whether one path is the other or lies below it, as they are written or as they resolve.
pub(crate) fn overlaps(one: &Path, other: &Path) -> bool {
    contains(one, other) || contains(other, one)
}

/// Whether `inner` is `outer` or lies below it, as they are written or as they resolve.
pub(crate) fn contains(outer: &Path, inner: &Path) -> bool {
    inner.starts_with(outer) || resolved(inner).starts_with(resolved(outer))
}

/// Control's sandbox may hide a path that the dataplane sees.
fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}
