//! The mount table of this process (proc_pid_mountinfo(5)), and the stable location of a path according to it.
use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;

/// All mounts at one moment.
#[derive(Debug, Default)]
pub struct MountTable {
    mounts: Vec<Mount>,
    /// The index of each mount, by its ID.
    indices: HashMap<u64, usize>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mount {
    pub(super) id: u64,
    parent: u64,
    /// The device number, as `MAJOR:MINOR`.
    pub(super) device: String,
    /// The directory, within the mounted file system, that appears at the mount point.
    pub(super) root: PathBuf,
    pub(super) point: PathBuf,
    pub(super) fs_type: Vec<u8>,
    pub(super) source: Vec<u8>,
}

/// A position in a file system, as [`dwcp_abi::disk::PinnedLocation`] describes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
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
        let mounts = Vec::from_iter(text.split(|byte| *byte == b'\n').filter_map(Mount::parse));
        let indices = mounts.iter().enumerate().map(|(index, mount)| (mount.id, index)).collect();
        Self { mounts, indices }
    }

    fn mount(&self, id: u64) -> Option<&Mount> {
        self.indices.get(&id).map(|index| &self.mounts[*index])
    }

    /// The root of a mount namespace is its own parent, or has one that the table does not list.
    pub(super) fn parent(&self, mount: &Mount) -> Option<&Mount> {
        self.mount(mount.parent).filter(|parent| parent.id != mount.id)
    }

    /// Whether the mount with this ID answers without a server or a daemon. `None` if the table lacks it.
    #[must_use]
    pub fn is_local(&self, id: u64) -> Option<bool> {
        self.mount(id).map(|mount| !mount.device.starts_with("0:") || mount.is_one_of(LOCAL_WITHOUT_DEVICE))
    }

    /// The mount point and the ID of the file system that holds a canonical path. An automount that has expired does not
    /// count.
    #[must_use]
    pub fn holder_of(&self, path: &Path) -> Option<(&Path, u64)> {
        let covering = self.mounts.iter().filter(|mount| path.starts_with(&mount.point));
        let real = covering.filter(|mount| !mount.is_one_of(&["autofs"]) && !self.is_self_bind(mount));
        // Of several mounts at one point, this takes the last one, which hides the others.
        real.max_by_key(|mount| mount.point.as_os_str().len()).map(|mount| (mount.point.as_path(), mount.id))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.mounts.is_empty()
    }

    /// The topmost mount at a point, unless it only binds the directory onto itself.
    pub(super) fn real_mount_at(&self, point: &Path) -> Option<&Mount> {
        self.mounts.iter().rfind(|mount| mount.point == point && !self.is_self_bind(mount))
    }

    /// The mount with this ID, or the one below it if it only binds a directory onto itself.
    pub(super) fn real_mount(&self, id: u64) -> Option<&Mount> {
        self.ancestors(self.mount(id)?).find(|mount| !self.is_self_bind(mount))
    }

    /// The mount itself, or the one that makes it on access.
    pub(super) fn lasting_mount<'a>(&'a self, mount: &'a Mount) -> &'a Mount {
        self.ancestors(mount).find(|mount| !self.is_automatic(mount)).unwrap_or(mount)
    }

    /// The topmost mount at each point below a canonical directory, without directories that are bound onto themselves.
    pub(super) fn real_mounts_below(&self, directory: &Path) -> BTreeMap<&Path, &Mount> {
        let below = self.mounts.iter().filter(|mount| mount.point.starts_with(directory));
        let real = below.filter(|mount| mount.point != directory && !self.is_self_bind(mount));
        // A later mount at the same point hides the earlier one, and replaces it in the map.
        let mut topmost = BTreeMap::new();
        topmost.extend(real.map(|mount| (mount.point.as_path(), mount)));
        topmost
    }

    fn ancestors<'a>(&'a self, mount: &'a Mount) -> impl Iterator<Item = &'a Mount> {
        // The table is not read atomically, so it could contain a cycle.
        std::iter::successors(Some(mount), |mount| self.parent(mount)).take(self.mounts.len())
    }

    /// systemd binds each of a service's `ReadWritePaths` onto itself, whether or not a disk is mounted there.
    fn is_self_bind(&self, mount: &Mount) -> bool {
        self.parent(mount).is_some_and(|parent| {
            let below = mount.point.strip_prefix(&parent.point);
            parent.device == mount.device && below.is_ok_and(|below| parent.root.join(below) == mount.root)
        })
    }

    /// The location of a canonical path on the mount with this ID. In a chroot the table may not list the mount; the
    /// path is then used unchanged.
    pub(super) fn locate(&self, mount_id: u64, path: &Path, fs_id: impl FnOnce() -> u64) -> Location {
        let mount = self.mount(mount_id);
        match mount.and_then(|mount| Some((mount, path.strip_prefix(&mount.point).ok()?))) {
            Some((mount, below)) => Location { path: mount.root.join(below), ..mount.location(fs_id) },
            None => Location { path: path.to_owned(), ..Location::default() },
        }
    }

    /// The mounts below a canonical directory, by their relative mount points. Automatic mounts are omitted: they
    /// expire when idle and return on access.
    pub(super) fn below(&self, directory: &Path) -> impl Iterator<Item = (&Path, Location)> {
        self.mounts.iter().filter_map(move |mount| {
            let point = mount.point.strip_prefix(directory).ok()?;
            let fs_id = || statvfs(&mount.point).map_or(0, |system| system.filesystem_id());
            (!point.as_os_str().is_empty() && !self.is_automatic(mount))
                .then(|| (point, mount.location(fs_id)))
        })
    }

    pub(super) fn is_automatic(&self, mount: &Mount) -> bool {
        let parent = self.parent(mount);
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
        let device = String::from_utf8_lossy(fields.next()?).into_owned();
        let (root, point) = (path(fields.next()?), path(fields.next()?));
        let mut fields = fields.skip_while(|field| *field != b"-").skip(1);
        Some(Self {
            id,
            parent,
            device,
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

    pub(super) fn is_one_of(&self, types: &[&str]) -> bool {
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
pub(super) fn unescape(mut field: &[u8]) -> Vec<u8> {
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
const LOCAL_WITHOUT_DEVICE: &[&str] =
    &["btrfs", "zfs", "bcachefs", "overlay", "tmpfs", "ramfs", "devtmpfs", "proc", "sysfs"];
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
    fn a_directory_that_is_bound_onto_itself_is_no_mount_point() {
        let table = MountTable::parse(TABLE);
        let point = |id| table.real_mount(id).unwrap().point.to_str().unwrap();
        assert_eq!([point(21), point(22), point(25)], ["/", "/srv/our disk", "/tmp"]);
        let below = table.real_mounts_below(Path::new("/"));
        assert_eq!(Vec::from_iter(below.values().map(|mount| mount.id)), [24, 22, 25]);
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
            assert!(MountTable::parse(&TABLE[..at]).mounts.len() <= 6);
            for byte in [b' ', b'\\', b'\n', b'-', 0xff] {
                let mut damaged = TABLE.to_vec();
                damaged[at] = byte;
                assert!(MountTable::parse(&damaged).mounts.len() >= 4);
            }
        }
        for byte in 0..=u8::MAX {
            assert_eq!(unescape(format!("a\\{byte:03o}b").as_bytes()), [b'a', byte, b'b']);
        }
    }
}
