//! The identity of the disk behind a mount: the UUID or serial number that blkid(8) shows, or the share of a network
//! mount. It survives a reboot, and a snapshot has that of its origin.
#![expect(unsafe_code, reason = "ioctls that neither nix nor rustix wraps")]
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

use nix::sys::statvfs::statvfs;

use super::mounts::Mount;

/// A disk or a share.
#[derive(Debug, Clone)]
pub(super) struct Disk {
    pub(super) fs_type: String,
    /// The identifier, reduced so that every way to find it gives the same number. `None` if there is no identifier.
    pub(super) key: Option<u32>,
    /// The identifier for messages.
    pub(super) shown: String,
    /// The directory of the disk that is mounted. It is not part of the identity, because it names a btrfs snapshot.
    pub(super) root: PathBuf,
}

impl Disk {
    /// Identifies a mount. This does not touch a network or FUSE file system, whose server may be gone.
    pub(super) fn of(mount: &Mount) -> Self {
        let fs_type = String::from_utf8_lossy(&mount.fs_type).into_owned();
        let found = if mount.is_one_of(ANONYMOUS) {
            None
        } else if mount.source.starts_with(b"/dev/") {
            of_device(mount)
        } else {
            Some(of_share(&mount.source))
        };
        let (key, shown) = found.map_or((None, String::new()), |(key, shown)| (Some(key), shown));
        Self { fs_type, key, shown, root: mount.root.clone() }
    }

    /// Another driver may mount the same disk, so the types decide only if an identifier is missing.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        match (self.key, other.key) {
            (Some(own), Some(other)) => own == other,
            _ => self.fs_type == other.fs_type,
        }
    }
}

impl std::fmt::Display for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(format!("{} {}", self.fs_type, self.shown.escape_debug()).trim_end())
    }
}

/// The share or the dataset, without the name of a snapshot.
fn of_share(source: &[u8]) -> (u32, String) {
    let source = String::from_utf8_lossy(source);
    // In `user@host:path`, the sign does not start the name of a ZFS snapshot.
    let marks: &[&str] = if source.contains(':') { &["/.snapshot", "/.zfs"] } else { &["@"] };
    let end = marks.iter().filter_map(|mark| source.find(mark)).min().unwrap_or(source.len());
    let share = source[..end].trim_end_matches('/');
    let digest = ring::digest::digest(&ring::digest::SHA256, share.as_bytes());
    (fold(digest.as_ref()), share.to_owned())
}

/// Asks the kernel first, because that needs no privileges and is never out of date.
fn of_device(mount: &Mount) -> Option<(u32, String)> {
    let asked = if mount.is_one_of(&["fuseblk"]) { None } else { from_kernel(mount) };
    if let Some(text) = asked.or_else(|| from_device(mount)).or_else(|| from_udev(mount)) {
        let bytes = hex::decode(text.replace('-', "")).unwrap_or_else(|_| text.clone().into_bytes());
        return Some((fold(&bytes), text));
    }
    // These file systems derive `f_fsid` from their UUID, and its lower half is what `fold` computes.
    if mount.is_one_of(&["ext2", "ext3", "ext4"]) {
        let key = statvfs(&mount.point).ok()?.filesystem_id() as u32;
        return Some((key, format!("with the ID {key:08x}")));
    }
    None
}

/// The exclusive or of every second 32-bit word.
fn fold(identifier: &[u8]) -> u32 {
    let word = |chunk: &[u8]| chunk.iter().take(4).rev().fold(0, |word, byte| word << 8 | u32::from(*byte));
    identifier.chunks(8).map(word).fold(0, |sum, word| sum ^ word)
}

fn from_kernel(mount: &Mount) -> Option<String> {
    let directory = File::options().read(true).custom_flags(libc::O_DIRECTORY).open(&mount.point).ok()?;
    let (request, start) = match &mount.fs_type[..] {
        b"btrfs" => (BTRFS_IOC_FS_INFO, 16),
        b"xfs" => (XFS_IOC_FSGEOMETRY_V1, 64),
        _ => (FS_IOC_GETFSUUID, 1),
    };
    let mut answer = [0_u8; ANSWER_BYTES_MAX];
    // SAFETY: each request accesses at most the size in its number, which the buffer has, and contains no pointer.
    let result = unsafe { libc::ioctl(directory.as_raw_fd(), request as _, answer.as_mut_ptr()) };
    // The general request starts its answer with the length. A shorter identifier has no fixed byte order.
    let is_uuid = request != FS_IOC_GETFSUUID || answer[0] == 16;
    (result == 0 && is_uuid).then(|| uuid(&answer[start..start + 16]))
}

/// Reads the serial number in the boot sector of exFAT, NTFS or FAT. It needs access to the device.
fn from_device(mount: &Mount) -> Option<String> {
    let path = OsStr::from_bytes(&mount.source);
    if !fs::metadata(path).ok()?.file_type().is_block_device() {
        return None;
    }
    let mut sector = [0; 512];
    File::open(path).ok()?.read_exact_at(&mut sector, 0).ok()?;
    serial_number(&sector)
}

fn serial_number(sector: &[u8; 512]) -> Option<String> {
    let layout = BOOT_SECTORS.iter().find(|layout| sector[layout.magic_at..].starts_with(layout.magic))?;
    let mut text = hex::encode_upper(Vec::from_iter(sector[layout.serial.clone()].iter().rev().copied()));
    if layout.serial.len() == 4 {
        text.insert(4, '-');
    }
    Some(text)
}

/// Reads udev's database, which a service without access to devices can do too.
fn from_udev(mount: &Mount) -> Option<String> {
    let record = fs::read_to_string(format!("/run/udev/data/b{}", mount.device)).ok()?;
    record.lines().find_map(|line| line.strip_prefix("E:ID_FS_UUID=")).map(str::to_owned)
}

fn uuid(bytes: &[u8]) -> String {
    [0..4, 4..6, 6..8, 8..10, 10..16].map(|group| hex::encode(&bytes[group])).join("-")
}

struct BootSector {
    magic: &'static [u8],
    magic_at: usize,
    serial: std::ops::Range<usize>,
}

const BOOT_SECTORS: [BootSector; 4] = [
    BootSector { magic: b"EXFAT   ", magic_at: 3, serial: 100..104 },
    BootSector { magic: b"NTFS    ", magic_at: 3, serial: 72..80 },
    BootSector { magic: b"FAT32   ", magic_at: 82, serial: 67..71 },
    BootSector { magic: b"FAT1", magic_at: 54, serial: 39..43 },
];

/// These file systems are new after each boot, or in each container.
const ANONYMOUS: &[&str] = &["tmpfs", "ramfs", "rootfs", "overlay", "fuse.fuse-overlayfs"];
/// Since Linux 6.10.
const FS_IOC_GETFSUUID: u32 = 0x8011_1500;
const BTRFS_IOC_FS_INFO: u32 = 0x8400_941f;
const XFS_IOC_FSGEOMETRY_V1: u32 = 0x8070_5864;
const ANSWER_BYTES_MAX: usize = 0x400;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_of_a_share_is_the_same_disk() {
        assert_eq!(of_share(b"tank/home@monday"), of_share(b"tank/home"));
        assert_eq!(of_share(b"filer:/home/.snapshot/nightly.0"), of_share(b"filer:/home/"));
        assert_ne!(of_share(b"ann@paris:/home").0, of_share(b"ann@rome:/home").0);
    }

    #[test]
    fn a_serial_number_is_shown_as_by_blkid() {
        let mut sector = [0; 512];
        assert_eq!(serial_number(&sector), None);
        sector[3..11].copy_from_slice(b"EXFAT   ");
        sector[100..104].copy_from_slice(&0x12ab_34cd_u32.to_le_bytes());
        assert_eq!(serial_number(&sector).as_deref(), Some("12AB-34CD"));
    }
}
