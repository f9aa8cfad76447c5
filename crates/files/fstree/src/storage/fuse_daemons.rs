//! Recognises the FUSE mounts that need special care by their entry in `/proc/self/mountinfo` (proc_pid_mountinfo(5)).
use nix::sys::stat::{major, minor};

/// What a FUSE daemon stores its files in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backend {
    /// Some such mounts accept random writes into a local cache, but upload the whole file at every `fsync`. A partial
    /// file is synced about once a second, so it must be assembled in the spool.
    ObjectStore,
    /// An object store or a cloud drive behind rclone, which uploads a file only after it has been closed.
    Rclone,
    /// Several disks, of which one is chosen for each file by its free space at the time of the creation.
    Pool,
}

/// The backend of the file system with this device number, if its daemon is known.
pub(crate) fn backend(device: u64) -> Option<Backend> {
    let mounts = std::fs::read("/proc/self/mountinfo").ok()?;
    listed_backend(&String::from_utf8_lossy(&mounts), device)
}

fn listed_backend(mounts: &str, device: u64) -> Option<Backend> {
    let device = format!("{}:{}", major(device), minor(device));
    let line = mounts.lines().find(|line| line.split(' ').nth(2) == Some(&device));
    // Spaces in paths are escaped, so this separator is unambiguous.
    let (_, rest) = line?.split_once(" - ")?;
    let mut fields = rest.split(' ');
    // A daemon that sets no subtype usually puts its name in the source.
    let name = match fields.next() {
        Some("fuse") => fields.next(),
        kind => kind.and_then(|kind| kind.strip_prefix("fuse.")),
    };
    match name? {
        "blobfuse2" | "gcsfuse" | "geesefs" | "goofys" | "mountpoint-s3" | "s3fs" => {
            Some(Backend::ObjectStore)
        }
        "rclone" => Some(Backend::Rclone),
        "mergerfs" | "mhddfs" | "shfs" => Some(Backend::Pool),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::stat::makedev;

    const MOUNTS: &str = "\
        25 1 8:1 / / rw,relatime shared:1 - ext4 s3fs rw\n\
        60 25 0:50 / /mnt/a\\040-\\040b rw shared:30 master:2 - fuse.gcsfuse bucket rw,user_id=0\n\
        61 25 0:51 / /mnt/s3 rw - fuse mountpoint-s3 rw\n\
        62 25 0:5 / /mnt/s3fs rw - fuse.sshfs s3fs rw\n";

    #[test]
    fn mounts_are_recognised_by_subtype_or_source() {
        let is_listed =
            |(major, minor)| listed_backend(MOUNTS, makedev(major, minor)) == Some(Backend::ObjectStore);
        assert_eq!(
            [(8, 1), (0, 50), (0, 51), (0, 5), (0, 9)].map(is_listed),
            [false, true, true, false, false]
        );
    }

    #[test]
    fn a_damaged_table_never_turns_another_mount_into_an_object_store() {
        for at in 0..MOUNTS.len() {
            for damaged in [&MOUNTS[..at], &MOUNTS[at..], &[&MOUNTS[..at], &MOUNTS[at + 1..]].concat()] {
                assert_eq!(listed_backend(damaged, makedev(8, 1)), None, "{damaged}");
            }
        }
    }
}
