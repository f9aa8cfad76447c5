//! Decides what the author of an order may do at this node. An author has the rights that it would have with `send` and
//! `fetch`, so the rules follow those of the dataplane's runtime configuration.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use dwcp_config::{Access, MemberSelector};
use dwcp_outcome::text::clean;

use crate::mesh::{Member, Mesh, covering};

/// What an order does with a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Read,
    Write,
}

/// A path that the author may use, and the author's rights there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Grant {
    /// The directory of the export that confines the path. `None` if this node is the author and the path is absolute.
    pub(crate) root: Option<PathBuf>,
    /// The path below `root`, or the absolute path, with its trailing slash.
    pub(crate) path: Vec<u8>,
    /// Whether the author may read there. Without that right, existing files must not be compared or served.
    pub(crate) may_read: bool,
    pub(crate) privileged: bool,
    /// The `within` of each export that overlaps `root`, or else the path, by the export's name.
    pub(crate) within: Vec<(String, MemberSelector)>,
}

/// Why an author may not use a path. The text is shown at the author's node, and names the fix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refusal(pub(crate) String);

/// Resolves `export/path` or an absolute path for an author.
///
/// # Errors
/// The author is not a member or lacks the right, or no export covers the path.
pub(crate) fn resolve(
    mesh: &Mesh,
    author: &[u8; 32],
    path: &[u8],
    operation: Operation,
) -> Result<Grant, Refusal> {
    let (Some(local), Some(author)) = (mesh.local(), mesh.member(author)) else {
        return Err(Refusal("the order's author is not a member of this node's cluster".into()));
    };
    let node = &local.name;
    let refuse = |reason: String| Err(Refusal(format!("{node}:{}: {reason}", clean(path))));
    let covering = covering(mesh, path);
    if let Some((pool, _)) = covering.filter(|(export, _)| export.pool.is_some()) {
        return refuse(format!(
            "the export {} is a pool; use `dwcp store` and `dwcp fetch @NAME`",
            pool.name
        ));
    }
    // An operator of this node can use any local path with `send` and `fetch`, and preserve owners there.
    let is_own = author.fingerprint == local.fingerprint;
    if is_own && path.starts_with(b"/") {
        let within = confinements(mesh, Path::new(OsStr::from_bytes(path)));
        return Ok(Grant { root: None, path: path.to_vec(), may_read: true, privileged: true, within });
    }
    let (verb, denied) = match operation {
        Operation::Read => ("read", Access::Write),
        Operation::Write => ("write", Access::Read),
    };
    // The refusal does not reveal the export's directory or its other users.
    let command = |name: &str, access: &str| {
        format!("`dwcp exports add {name} DIRECTORY --access {access} --members {}`", author.name)
    };
    let Some((export, relative)) = covering else {
        let first = path.split(|&byte| byte == b'/').next().and_then(|name| std::str::from_utf8(name).ok());
        let name = first.filter(|name| dwcp_config::is_selector_word(name)).unwrap_or("NAME");
        let command = command(name, verb);
        return refuse(format!(
            "no export covers it; run {command} on {node}, with --create for a new directory"
        ));
    };
    let is_listed = mesh.rights_to(export, &author.fingerprint).next().is_some();
    if !is_own && (!is_listed || export.access == denied) {
        let access = if export.access == denied { "read-write" } else { export.access.as_str() };
        return refuse(format!(
            "{} may not {verb} the export {}; run {} on {node}, adding the export's other members",
            author.name,
            export.name,
            command(&export.name, access)
        ));
    }
    if !is_own && matches!(operation, Operation::Write) && export.append_only.is_some() {
        return refuse(format!(
            "the export {} is append-only, and accepts only `dwcp send --retain`",
            export.name
        ));
    }
    if relative.split(|&byte| byte == b'/').any(|name| name == b"..") {
        return refuse("the path of an order must not contain `..`".into());
    }
    let relative = &relative[relative.iter().take_while(|&&byte| byte == b'/').count()..];
    Ok(Grant {
        root: Some(export.path.clone()),
        path: relative.to_vec(),
        may_read: is_own || export.access != Access::Write,
        privileged: export.privileged,
        // A symlink can lead from any path in the export to any other.
        within: confinements(mesh, &export.path),
    })
}

impl Grant {
    /// Checks that the data at this path may go to `receiver`.
    ///
    /// # Errors
    /// An export's `within` excludes the receiver.
    pub(crate) fn check_within(&self, receiver: &Member) -> Result<(), Refusal> {
        let Some((export, within)) = self.within.iter().find(|(_, within)| !receiver.matches(within)) else {
            return Ok(());
        };
        Err(Refusal(format!(
            "the export {export} confines its data to `{within}`, which excludes {}; choose other receivers, or \
             change `--within` with `dwcp exports add` on the source",
            receiver.name
        )))
    }

    /// Checks that the data at this path may go to every member that the selector of `--flag` can ever match.
    ///
    /// # Errors
    /// The selector is not as narrow as an export's `within`.
    pub(crate) fn check_selector(
        &self,
        mesh: &Mesh,
        flag: &str,
        selector: &MemberSelector,
    ) -> Result<(), Refusal> {
        let implies = |within: &MemberSelector| match (selector, within) {
            (_, MemberSelector::All) => true,
            (MemberSelector::Terms(terms), MemberSelector::Terms(required)) => {
                required.iter().all(|term| terms.contains(term))
            }
            (MemberSelector::Names(names), _) => {
                names.iter().all(|name| mesh.member_named(name).is_some_and(|member| member.matches(within)))
            }
            (MemberSelector::All | MemberSelector::Terms(_), _) => false,
        };
        let Some((export, within)) = self.within.iter().find(|entry| !implies(&entry.1)) else {
            return Ok(());
        };
        Err(Refusal(format!(
            "the export {export} confines its data to `{within}`; use `--{flag} {within}` or a narrower selector"
        )))
    }
}

fn confinements(mesh: &Mesh, path: &Path) -> Vec<(String, MemberSelector)> {
    mesh.confinements(path).map(|(export, within)| (export.to_owned(), within.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::Operation::{Read, Write};
    use super::*;

    const HERE: [u8; 32] = [0; 32];
    const PARIS: [u8; 32] = [1; 32];
    const LIMA: [u8; 32] = [2; 32];
    const OSLO: [u8; 32] = [3; 32];

    fn mesh() -> Mesh {
        let yaml = "
peers: [{name: o, identity: FINGERPRINT_3}, {name: lima, identity: FINGERPRINT_9}]
exports:
  - {name: open, path: /open, access: read-write}
  - {name: named, path: /named, peers: [lima]}
  - {name: drop, path: /srv/drop/, access: write, members: region=eu, privileged: true}
  - {name: data, path: /data, members: all}
  - {name: eu, path: /data/eu, members: all, within: region=eu}
  - {name: closed, path: /data/closed, peers: []}
  - {name: pool, path: /pool, pool: 1GB, members: all}
";
        Mesh::for_test(yaml, &[("here", "eu"), ("paris", "eu"), ("lima", "sa"), ("oslo", "no")])
    }

    fn refusal(author: [u8; 32], path: &str, operation: Operation) -> String {
        resolve(&mesh(), &author, path.as_bytes(), operation).unwrap_err().0
    }

    fn grant(author: [u8; 32], path: &str, operation: Operation) -> Grant {
        resolve(&mesh(), &author, path.as_bytes(), operation).unwrap()
    }

    #[test]
    fn membership_alone_grants_nothing() {
        assert_eq!(
            refusal(PARIS, "open/x", Read),
            "here:open/x: paris may not read the export open; run `dwcp exports add open DIRECTORY --access \
             read-write --members paris` on here, adding the export's other members"
        );
        assert!(refusal(LIMA, "named/x", Read).contains("may not"), "the configured peer is another node");
        assert!(refusal([9; 32], "open/x", Read).contains("not a member"));
        assert!(grant(OSLO, "open/x", Write).may_read, "this member is also a configured peer");
    }

    #[test]
    fn an_author_has_the_access_of_the_most_specific_export() {
        let drop = grant(PARIS, "/srv/drop//a/", Write);
        assert_eq!((drop.root, &drop.path[..]), (Some("/srv/drop/".into()), &b"a/"[..]));
        assert!(drop.privileged && !drop.may_read);
        assert!(refusal(PARIS, "drop/a", Read).contains("--access read-write"));
        assert!(refusal(LIMA, "drop/a", Write).contains("--access write --members lima"));
        assert!(refusal(PARIS, "data/a", Write).contains("may not write"));
        assert!(refusal(PARIS, "/data/closed/a", Read).contains("the export closed"));
    }

    #[test]
    fn no_path_leaves_its_export() {
        for path in ["/etc/passwd", "/database", "database/x", ""] {
            assert!(refusal(PARIS, path, Read).contains("no export covers it"), "{path}");
        }
        assert!(refusal(PARIS, "data/../etc", Read).contains("`..`"));
        assert_eq!(grant(PARIS, "data//etc", Read).path, b"etc");
        assert!(!refusal(PARIS, "\x1b[2J/x", Read).contains('\x1b'));
    }

    #[test]
    fn this_node_may_use_any_path_outside_its_pool() {
        assert_eq!(grant(HERE, "/etc/../x", Write).root, None);
        assert!(grant(HERE, "drop/x", Read).may_read);
        for author in [HERE, PARIS] {
            for path in ["pool/x", "/pool"] {
                assert!(refusal(author, path, Read).contains("is a pool"), "{path}");
            }
        }
    }

    #[test]
    fn within_applies_through_enclosing_exports_and_local_paths() {
        let mesh = mesh();
        let reaches = |author, path, receiver| {
            grant(author, path, Read).check_within(mesh.member(&receiver).unwrap()).is_ok()
        };
        for (author, path) in [(LIMA, "eu/x"), (PARIS, "data/eu/x"), (PARIS, "data"), (HERE, "/data/eu")] {
            assert!(reaches(author, path, PARIS) && !reaches(author, path, LIMA), "{path}");
        }
        assert!(!reaches(PARIS, "data/link", LIMA) && reaches(OSLO, "open/x", LIMA));
    }
}
