//! ACLs, and a far end on which the same accounts have other numbers.
use std::ffi::CStr;
use std::fs::{self, File};
use std::path::Path;

use dwcp_transfersim::Rng;

/// The name of the remote shell whose far end has the other accounts.
pub(crate) const SHELL: &str = "shell-with-other-accounts";
const ACCESS: &CStr = c"system.posix_acl_access";
const DEFAULT: &CStr = c"system.posix_acl_default";

/// Writes that shell, and copies of this host's account files in which the IDs 1 and 2 are swapped.
pub(crate) fn install(programs: &Path) {
    for name in ["passwd", "group"] {
        let swapped = |line: &str| {
            let fields = line.split(':').enumerate().map(|field| match field {
                (2, "1") => "2",
                (2, "2") => "1",
                (_, text) => text,
            });
            fields.collect::<Vec<_>>().join(":") + "\n"
        };
        let own = fs::read_to_string(Path::new("/etc").join(name)).unwrap();
        fs::write(programs.join(name), own.lines().map(swapped).collect::<String>()).unwrap();
    }
    let script = r#"#!/bin/sh
        shift; files=${0%/*}
        exec unshare --mount sh -ec "mount --bind $files/passwd /etc/passwd; mount --bind $files/group /etc/group; $*""#;
    fs::write(programs.join(SHELL), script).unwrap();
}

/// An ACL with two named users and a named group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Acl {
    reader: u32,
    writer: u32,
    group: u32,
    is_default: bool,
}

impl Acl {
    pub(crate) fn generate(rng: &mut Rng) -> Self {
        Self {
            reader: rng.pick(&[0, 1]),
            writer: rng.pick(&[2, 4321]),
            group: rng.pick(&[1, 2, 4322]),
            is_default: rng.chance(500),
        }
    }

    /// The caller then sets the mode, which overwrites the entries of the owner, the mask and the others.
    pub(crate) fn write(self, path: &Path) {
        // The tag, the permissions and the ID of each entry (linux/posix_acl_xattr.h).
        let entries = [
            (1, 7, 0),
            (2, 4, self.reader),
            (2, 2, self.writer),
            (4, 4, 0),
            (8, 5, self.group),
            (16, 7, 0),
            (32, 5, 0),
        ];
        let words = entries.into_iter().flat_map(|(tag, permissions, id)| [tag | permissions << 16, id]);
        let value: Vec<u8> = std::iter::once(2).chain(words).flat_map(u32::to_le_bytes).collect();
        let name = if self.is_default && path.is_dir() { DEFAULT } else { ACCESS };
        let set = dwcp_sys::xattr::set(File::open(path).unwrap(), name, &value);
        assert!(matches!(set, Ok(()) | Err(nix::errno::Errno::EOPNOTSUPP)), "{set:?}");
    }
}

/// The two ACLs of a file or directory, with each entry as its tag, ID and permissions.
pub(crate) fn describe_acls(path: &Path) -> String {
    let describe = |name| {
        let mut buffer = [0; 256];
        let value = dwcp_sys::xattr::value(File::open(path).unwrap(), name, &mut buffer).unwrap_or_default();
        let entries = value.get(4..).unwrap_or_default().as_chunks::<8>().0.iter();
        let mut entries: Vec<_> = entries
            .map(|&[tag, _, permissions, _, id @ ..]| (tag, i32::from_le_bytes(id), permissions))
            .collect();
        // A map can give two entries one ID, and their order is then arbitrary.
        entries.sort_unstable();
        entries
    };
    format!("{:?}", [ACCESS, DEFAULT].map(describe))
}
