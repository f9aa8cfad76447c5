//! The mount table of this process (proc_pid_mountinfo(5)), and the stable location of a path according to it.
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;

/// All mounts at one moment.
#[derive(Debug, Default)]
pub struct MountTable(Vec<Mount>);

#[derive(Debug, PartialEq, Eq)]
struct Mount {
    id: u64,
    parent: u64,
    /// The directory, within the mounted file system, that appears at the mount point.
    root: PathBuf,
    point: PathBuf,
    fs_type: Vec<u8>,
    source: Vec<u8>,
}

/// A position in a file system, as [`dwcp_abi::disk::PinnedLocation`] describes it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) fs_type: Vec<u8>,
    pub(super) fs_id: u64,
    pub(super) source: Vec<u8>,
    pub(super) path: PathBuf,
}

impl MountTable {
    /// Reads the table. This touches none of the file systems. The table is empty if `/proc` is not mounted.
    ///
    /// # Errors
    /// The system's error if `/proc` cannot be read.
    pub fn read() -> std::io::Result<Self> {
        match fs::read("/proc/self/mountinfo") {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            text => Ok(Self::parse(&text?)),
        }
    }

    fn parse(text: &[u8]) -> Self {
        Self(text.split(|byte| *byte == b'\n').filter_map(Mount::parse).collect())
    }

    /// The location of a canonical path on the mount with this ID. In a chroot the table may not list the mount; the
    /// path is then used unchanged.
    pub(super) fn locate(&self, mount_id: u64, path: &Path, fs_id: impl FnOnce() -> u64) -> Location {
        let mount = self.0.iter().find(|mount| mount.id == mount_id);
        match mount.and_then(|mount| Some((mount, path.strip_prefix(&mount.point).ok()?))) {
            Some((mount, below)) => Location { path: mount.root.join(below), ..mount.location(fs_id) },
            None => Location { path: path.to_owned(), ..Location::default() },
        }
    }

    /// The mounts below a canonical directory, by their relative mount points. Automatic mounts are omitted: they
    /// expire when idle and return on access.
    pub(super) fn below(&self, directory: &Path) -> impl Iterator<Item = (&Path, Location)> {
        self.0.iter().filter_map(move |mount| {
            let point = mount.point.strip_prefix(directory).ok()?;
            let fs_id = || statvfs(&mount.point).map_or(0, |system| system.filesystem_id());
            (!point.as_os_str().is_empty() && !self.is_automatic(mount))
                .then(|| (point, mount.location(fs_id)))
        })
    }

    fn is_automatic(&self, mount: &Mount) -> bool {
        let parent = self.0.iter().find(|parent| parent.id == mount.parent);
        let is_submount = |parent: &Mount| parent.fs_type == mount.fs_type && mount.is_one_of(SUBMOUNTING);
        parent.is_some_and(|parent| parent.is_one_of(&["autofs", "debugfs"]) || is_submount(parent))
            || mount.point.iter().any(|component| component == ".zfs")
    }
}

impl Mount {
    fn parse(line: &[u8]) -> Option<Self> {
        let number = |field: &[u8]| std::str::from_utf8(field).ok()?.parse().ok();
        let path = |field: &[u8]| PathBuf::from(OsStr::from_bytes(&unescape(field)));
        let mut fields = line.split(|byte| *byte == b' ');
        let (id, parent) = (number(fields.next()?)?, number(fields.next()?)?);
        let (root, point) = (path(fields.nth(1)?), path(fields.next()?));
        let mut fields = fields.skip_while(|field| *field != b"-").skip(1);
        Some(Self {
            id,
            parent,
            root,
            point,
            fs_type: unescape(fields.next()?),
            source: unescape(fields.next()?),
        })
    }

    fn location(&self, fs_id: impl FnOnce() -> u64) -> Location {
        Location {
            fs_type: self.fs_type.clone(),
            fs_id: if self.is_one_of(STABLE_FS_ID) { fs_id() } else { 0 },
            source: if self.source.starts_with(b"/dev/") { Vec::new() } else { self.source.clone() },
            path: self.root.clone(),
        }
    }

    fn is_one_of(&self, types: &[&str]) -> bool {
        types.iter().any(|name| name.as_bytes() == self.fs_type)
    }
}

impl Location {
    /// Whether a directory keeps its inode number and birth time across a remount. FAT, SMB and FUSE may invent inode
    /// numbers, and overlayfs changes both when it copies a directory up.
    pub(super) fn has_stable_inodes(&self) -> bool {
        STABLE_INODES.iter().any(|name| name.as_bytes() == self.fs_type)
    }
}

/// Undoes the kernel's octal escapes, such as `\040` for a space.
fn unescape(mut field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(field.len());
    loop {
        field = match field {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                bytes.push((high - b'0') << 6 | (middle - b'0') << 3 | (low - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
            [] => return bytes,
        };
    }
}

/// File systems that derive `f_fsid` from their UUID alone. XFS and many others use the device number.
const STABLE_FS_ID: &[&str] = &["ext2", "ext3", "ext4", "tmpfs"];
const STABLE_INODES: &[&str] =
    &["ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "tmpfs", "nfs", "nfs4", "ceph"];
/// File systems whose client mounts the server's nested volumes on access.
const SUBMOUNTING: &[&str] = &["nfs", "nfs4", "cifs", "smb3", "virtiofs"];

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &[u8] = b"20 1 8:1 / / rw shared:1 - xfs /dev/sda1 rw
21 20 8:1 /srv /srv rw shared:1 master:2 - xfs /dev/sda1 rw
22 21 8:17 / /srv/our\\040disk rw - xfs /dev/sdb1 rw
23 21 0:40 / /srv/net rw - autofs systemd-1 rw
24 23 0:41 / /srv/net rw - nfs4 filer:/home rw
25 20 8:1 /tmp/systemd-private/tmp /tmp rw - xfs /dev/sda1 rw
";

    #[test]
    fn a_location_ignores_self_binds_and_device_names() {
        let table = MountTable::parse(TABLE);
        let locate = |mount, path: &str| table.locate(mount, Path::new(path), || 7);
        assert_eq!(locate(20, "/srv/a"), locate(21, "/srv/a"));
        assert_ne!(locate(22, "/srv/our disk/a"), locate(21, "/srv/our disk/a"), "unmounted");
        assert_ne!(locate(25, "/tmp/a"), locate(20, "/tmp/a"), "a private /tmp");
        assert_eq!(locate(24, "/srv/net").source, b"filer:/home");
        let rebooted = MountTable::parse(b"90 80 8:33 / /srv/our\\040disk rw - xfs /dev/sdc1 rw");
        assert_eq!(rebooted.locate(90, Path::new("/srv/our disk/a"), || 8), locate(22, "/srv/our disk/a"));
    }

    #[test]
    fn automatic_mounts_are_not_listed() {
        let table = MountTable::parse(TABLE);
        let below: Vec<_> = table.below(Path::new("/srv")).map(|(point, at)| (point, at.fs_type)).collect();
        assert_eq!(below, [(Path::new("our disk"), b"xfs".to_vec()), (Path::new("net"), b"autofs".to_vec())]);
    }

    #[test]
    fn damaged_tables_never_panic_and_every_escape_is_undone() {
        for at in 0..TABLE.len() {
            assert!(MountTable::parse(&TABLE[..at]).0.len() <= 6);
            for byte in [b' ', b'\\', b'\n', b'-', 0xff] {
                let mut damaged = TABLE.to_vec();
                damaged[at] = byte;
                assert!(MountTable::parse(&damaged).0.len() >= 4);
            }
        }
        for byte in 0..=u8::MAX {
            assert_eq!(unescape(format!("a\\{byte:03o}b").as_bytes()), [b'a', byte, b'b']);
        }
    }
}
