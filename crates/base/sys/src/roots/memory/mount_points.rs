//! The paths at which a file system is expected: those where a run has found one, and those in fstab(5).
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::records::{Fact, Memory, as_field, as_path, fact, fields};
use crate::roots::mounts::{Mount, MountTable, unescape};

/// The file with these facts.
pub(super) const FILE: &str = "mounts";

#[derive(Debug, Default)]
pub(super) struct MountPoints {
    expected: BTreeMap<PathBuf, Expectation>,
    /// A mount point, and a root whose runs have entered its file system.
    entered: BTreeSet<(PathBuf, PathBuf)>,
    /// The points that an operator has ever confirmed as ordinary directories.
    confirmed: BTreeSet<PathBuf>,
}

/// Why a path is a mount point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expectation {
    /// A run has found a disk or a share there. It counts even if the directory is gone, as udisks removes it.
    Disk,
    /// A run has found a tmpfs or a bind mount there, as containers make and remove them.
    Transient,
    /// fstab mounts something there at boot.
    Boot,
    /// fstab has the option `noauto`.
    OnDemand,
}

impl MountPoints {
    pub(super) fn read(memory: &Memory, table: &MountTable) -> io::Result<Self> {
        let fstab = match std::fs::read("/etc/fstab") {
            // A container may have none, and a hardened host may hide it.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
                Vec::new()
            }
            fstab => fstab?,
        };
        Ok(Self::new(&fstab, &memory.read(FILE)?, table))
    }

    /// Later facts override earlier ones, and all of them override fstab.
    fn new(fstab: &[u8], facts: &[Fact], table: &MountTable) -> Self {
        let mut points = Self::default();
        for (point, expectation) in fstab.split(|byte| *byte == b'\n').filter_map(fstab_entry) {
            // mount(8) follows symbolic links. A mounted path has none, and resolving it could wait for a dead server.
            let resolved =
                if table.real_mount_at(&point).is_some() { None } else { point.canonicalize().ok() };
            points.expected.insert(resolved.unwrap_or(point), expectation);
        }
        facts.iter().for_each(|fact| points.apply(fact));
        points
    }

    fn apply(&mut self, fact: &Fact) {
        match fields(fact)[..] {
            [b"disk", point] => {
                self.expected.insert(as_path(point).into(), Expectation::Disk);
            }
            [b"transient", point] => {
                self.expected.insert(as_path(point).into(), Expectation::Transient);
            }
            [b"entered", point, root] => {
                self.entered.insert((as_path(point).into(), as_path(root).into()));
            }
            [b"directory", point] => {
                self.expected.remove(as_path(point));
                self.confirmed.insert(as_path(point).into());
                self.entered.retain(|(entered, _)| entered != as_path(point));
            }
            // A later release may add other facts.
            _ => {}
        }
    }

    pub(super) fn at(&self, path: &Path) -> Option<Expectation> {
        self.expected.get(path).copied()
    }

    /// The expected points below a directory.
    pub(super) fn below<'a>(&'a self, directory: &'a Path) -> impl Iterator<Item = (&'a Path, Expectation)> {
        let later = self.expected.range(directory.to_owned()..);
        let inside = later.take_while(move |(point, _)| point.starts_with(directory));
        inside.filter(move |(point, _)| *point != directory).map(|(point, why)| (point.as_path(), *why))
    }

    pub(super) fn was_confirmed(&self, point: &Path) -> bool {
        self.confirmed.contains(point)
    }

    pub(super) fn was_entered(&self, point: &Path, root: &Path) -> bool {
        self.entered.contains(&(point.to_owned(), root.to_owned()))
    }

    /// Remembers a mount that a run uses. `root` is set if the mount lies inside that root. Returns the new facts.
    pub(super) fn learn(&mut self, mount: &Mount, root: Option<&Path>, table: &MountTable) -> Vec<Fact> {
        if is_volatile(&mount.point, &mount.fs_type) || is_passed_into_sandbox(mount, table) {
            return Vec::new();
        }
        let is_bound = table.parent(mount).is_some_and(|parent| parent.device == mount.device);
        // Container engines and AppImages mount at a new path each time, and remove the directory afterwards.
        let name = mount.point.file_name().unwrap_or_default().as_encoded_bytes();
        let is_managed = mount.point.starts_with("/var/lib") || name.starts_with(b".mount_");
        let (expectation, word): (_, &[u8]) = if is_bound || is_managed || mount.is_one_of(&["tmpfs"]) {
            (Expectation::Transient, b"transient")
        } else {
            (Expectation::Disk, b"disk")
        };
        let point = as_field(&mount.point);
        let mut facts = Vec::new();
        if self.at(&mount.point) != Some(expectation) {
            facts.push(fact([word, point]));
        }
        if let Some(root) = root.filter(|root| !self.was_entered(&mount.point, root)) {
            facts.push(fact([b"entered", point, as_field(root)]));
        }
        facts.iter().for_each(|fact| self.apply(fact));
        facts
    }
}

/// Whether a sandbox has bound a directory of the host to the same path. It is no mount point outside the sandbox, where the
/// same account may run other jobs.
fn is_passed_into_sandbox(mount: &Mount, table: &MountTable) -> bool {
    let directory = mount.root.strip_prefix("/").ok().filter(|directory| !directory.as_os_str().is_empty());
    directory.is_some_and(|directory| mount.point.ends_with(directory))
        && table.parent(mount).is_some_and(|parent| parent.is_one_of(&["tmpfs", "overlay"]))
}

/// The fact that a path is an ordinary directory, until a run finds a mount there again.
pub(super) fn ordinary_directory(point: &Path) -> Fact {
    fact([b"directory", as_field(point)])
}

fn fstab_entry(line: &[u8]) -> Option<(PathBuf, Expectation)> {
    let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty()).map(unescape);
    let source = fields.next().filter(|source| !source.starts_with(b"#"))?;
    let point: PathBuf = as_path(&fields.next()?).components().collect();
    let (fs_type, options) = (fields.next().unwrap_or_default(), fields.next().unwrap_or_default());
    // A directory that is bound onto itself has the same content without the mount.
    if !point.is_absolute() || point == as_path(&source) || is_volatile(&point, &fs_type) {
        return None;
    }
    let is_on_demand = options.split(|byte| *byte == b',').any(|option| option == b"noauto");
    Some((point, if is_on_demand { Expectation::OnDemand } else { Expectation::Boot }))
}

/// Whether a mount holds no lasting data, or exists only for some processes, as with systemd's `PrivateTmp`. The root
/// directory is never bare, although the table of a chroot may not list it.
pub(super) fn is_volatile(point: &Path, fs_type: &[u8]) -> bool {
    ["/", "/tmp", "/var/tmp", "/dev/shm"].iter().any(|path| point == Path::new(path))
        || point.starts_with("/run") && !point.starts_with("/run/media")
        || VOLATILE_TYPES.split(' ').any(|name| name.as_bytes() == fs_type)
}

const VOLATILE_TYPES: &str = "binfmt_misc bpf cgroup cgroup2 configfs debugfs devpts devtmpfs efivarfs fuse.gvfsd-fuse \
    fuse.lxcfs fuse.portal fuse.snapfuse fusectl hugetlbfs ignore mqueue nfsd nsfs overlay proc pstore rpc_pipefs \
    securityfs selinuxfs squashfs swap sysfs tracefs";

#[cfg(test)]
mod tests {
    use super::*;

    const FSTAB: &[u8] = b"# /dev/sda /old ext4 defaults\r
UUID=1 / ext4 defaults 0 1\r
\t LABEL=a\t/srv/our\\040disk/  xfs nofail\r
/dev/sr0 /srv/cdrom udf,iso9660 user,noauto
/dev/sda2 none swap sw
proc /srv/chroot/proc proc defaults
/srv/same /srv/same none bind
filer:/home /srv-home
";

    fn below_srv(facts: &[Fact]) -> Vec<(String, Expectation)> {
        let points = MountPoints::new(FSTAB, facts, &MountTable::default());
        points.below(Path::new("/srv")).map(|(point, why)| (point.display().to_string(), why)).collect()
    }

    #[test]
    fn fstab_names_the_points_that_hold_data_until_one_is_confirmed_as_a_directory() {
        let disk = ("/srv/our disk".to_owned(), Expectation::Boot);
        assert_eq!(below_srv(&[]), [("/srv/cdrom".to_owned(), Expectation::OnDemand), disk.clone()]);
        let confirmed = ordinary_directory(Path::new("/srv/cdrom"));
        assert_eq!(below_srv(std::slice::from_ref(&confirmed)), std::slice::from_ref(&disk));
        let mounted_again = [confirmed, fact([b"disk", b"/srv/cdrom"])];
        assert_eq!(below_srv(&mounted_again), [("/srv/cdrom".to_owned(), Expectation::Disk), disk]);
    }

    #[test]
    fn a_damaged_fstab_keeps_its_other_entries() {
        for at in 0..FSTAB.len() {
            for byte in [b' ', b'\\', b'\n', b'#', 0, 0xff] {
                let mut damaged = FSTAB.to_vec();
                damaged[at] = byte;
                assert!(!MountPoints::new(&damaged, &[], &MountTable::default()).expected.is_empty());
            }
        }
    }
}
