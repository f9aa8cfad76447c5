//! Checks that no peer can replace a hook's program. The configuration's own check compares only the paths as they are
//! spelled. This one resolves the program's path as the kernel does (path_resolution(7)), and blocks on the file system.
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dwcp_config::{Access, Export};

/// An export in which peers can create and replace entries.
#[derive(Debug, Clone)]
pub(crate) struct WritableExport {
    pub(crate) name: String,
    pub(crate) path: PathBuf,
}

pub(crate) fn writable_exports(exports: &[Export]) -> Vec<WritableExport> {
    let writable = exports.iter().filter(|export| export.access != Access::Read || export.pool.is_some());
    writable.map(|export| WritableExport { name: export.name.clone(), path: export.path.clone() }).collect()
}

/// The name of the first export that the resolution of `program` passes through. A symbolic link in an export counts
/// even if its target is outside, because a peer could replace the link.
pub(crate) fn export_on_path<'a>(program: &Path, exports: &'a [WritableExport]) -> Option<&'a str> {
    // Inode numbers also match an export that is itself reached through a symbolic link or a bind mount.
    let identified = |export: &'a WritableExport| Some((identity(&fs::metadata(&export.path).ok()?), export));
    let exports: Vec<_> = exports.iter().filter_map(identified).collect();
    let mut resolved = PathBuf::new();
    let mut remaining = program.to_owned();
    let mut links = 0;
    loop {
        let mut components = remaining.components();
        // The parent has no symbolic links, so the kernel resolves a `..` here as it does when it starts the program.
        let entry = resolved.join(components.next()?);
        remaining = components.as_path().to_owned();
        // If an entry is missing, the program cannot be started, and no peer can create that entry.
        let status = fs::symlink_metadata(&entry).ok()?;
        if let Some((_, export)) = exports.iter().find(|(export, _)| *export == identity(&status)) {
            return Some(&export.name);
        }
        if !status.is_symlink() {
            resolved = entry;
            continue;
        }
        links += 1;
        if links > LINKS_MAX {
            return None;
        }
        remaining = fs::read_link(&entry).ok()?.join(remaining);
    }
}

fn identity(status: &Metadata) -> (u64, u64) {
    (status.dev(), status.ino())
}

/// The kernel's `MAXSYMLINKS`. A program behind more links cannot be started.
const LINKS_MAX: u32 = 40;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn every_link_on_the_way_to_a_program_is_checked() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for name in ["data/bin", "bin"] {
            fs::create_dir_all(path(name)).unwrap();
            fs::write(path(name).join("hook"), "").unwrap();
        }
        for (link, target) in [
            ("alias", path("data")),
            ("bin/to-file", "../data/bin/hook".into()),
            ("bin/to-directory", path("data/bin")),
            ("bin/to-missing", path("data/missing")),
            ("data/out", path("bin/hook")),
            ("bin/in-and-out", path("data/out")),
            ("bin/safe", "./hook".into()),
            ("bin/loop", "loop".into()),
        ] {
            symlink(target, path(link)).unwrap();
        }
        let exports = [WritableExport { name: "data".into(), path: path("alias") }];
        for name in
            ["data/bin/hook", "bin/to-file", "bin/to-directory/hook", "bin/to-missing", "bin/in-and-out"]
        {
            assert_eq!(export_on_path(&path(name), &exports), Some("data"), "{name}");
        }
        for name in ["bin/hook", "bin/safe", "bin/loop", "bin/missing"] {
            assert_eq!(export_on_path(&path(name), &exports), None, "{name}");
        }
    }
}
