//! The top-level names that a fetch has requested. The peer decides what lies below a requested name. Any other name is
//! rejected, because it could overwrite unrelated files in the destination.
use super::beneath::names_directory;
use super::temp_name::split;
use std::collections::HashSet;

/// The names that may arrive in the destination. The default allows any name.
#[derive(Debug, Default)]
pub struct FetchScope(Option<HashSet<Vec<u8>>>);

impl FetchScope {
    /// The names for these source paths. If a source means a directory's contents, the names are unknown and any is
    /// allowed.
    #[must_use]
    pub fn of(sources: &[Vec<u8>]) -> Self {
        Self(sources.iter().map(|path| name(path)).collect())
    }

    /// Like [`Self::of`], for a temporary node, at which no path is the name of an export.
    #[must_use]
    pub fn of_plain_paths(sources: &[Vec<u8>]) -> Self {
        Self(sources.iter().map(|path| (!names_directory(path)).then(|| split(path).1.to_vec())).collect())
    }

    /// Whether an entry with this path may arrive.
    #[must_use]
    pub fn covers(&self, path: &[u8]) -> bool {
        let first = || path.split(|&byte| byte == b'/').next().unwrap_or_default();
        self.0.as_ref().is_none_or(|names| names.contains(first()))
    }
}

/// The name under which a source arrives, if that is certain. An export arrives as its contents, and any absolute path
/// may be an export.
fn name(source: &[u8]) -> Option<Vec<u8>> {
    let (parent, name) = split(source);
    let is_certain = !names_directory(source) && !parent.is_empty() && !source.starts_with(b"/");
    is_certain.then(|| name.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_name_covers_its_subtree_and_contents_allow_any_name() {
        let scope_of = |sources: &[&str]| {
            FetchScope::of(&sources.iter().map(|source| source.as_bytes().to_vec()).collect::<Vec<_>>())
        };
        let two = scope_of(&["data/report", "data/deep/tree"]);
        for path in ["report", "tree", "tree/a/b"] {
            assert!(two.covers(path.as_bytes()), "{path}");
        }
        for path in ["", "deep", "data/report", "reports", "other/report"] {
            assert!(!two.covers(path.as_bytes()), "{path}");
        }
        for any in ["data", "data/", "data/tree/", "data/tree/.", "/srv/tree"] {
            assert!(scope_of(&["data/report", any]).covers(b"other"), "{any}");
        }
        let plain = FetchScope::of_plain_paths(&[b"/srv/tree".to_vec()]);
        assert!(plain.covers(b"tree/a") && !plain.covers(b"other"));
        assert!(FetchScope::of_plain_paths(&[b"/srv/tree/".to_vec()]).covers(b"other"));
        assert!(FetchScope::default().covers(b"other"));
    }
}
