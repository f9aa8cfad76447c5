//! Recognises FUSE mounts of object stores by their entry in `/proc/self/mountinfo` (proc_pid_mountinfo(5)). Some of
//! them accept random writes into a local cache, but upload the whole file at every `fsync`. A partial file is synced
//! about once a second, so on these mounts it must be assembled in the spool, as if they accepted only sequential
//! writes.
use nix::sys::stat::{major, minor};

/// Whether the file system with this device number is a known object-store mount.
pub(crate) fn is_object_store(device: u64) -> bool {
    let Ok(mounts) = std::fs::read("/proc/self/mountinfo") else { return false };
    lists_object_store(&String::from_utf8_lossy(&mounts), device)
}

fn lists_object_store(mounts: &str, device: u64) -> bool {
    let device = format!("{}:{}", major(device), minor(device));
    let line = mounts.lines().find(|line| line.split(' ').nth(2) == Some(&device));
    // Spaces in paths are escaped, so this separator is unambiguous.
    let Some((_, rest)) = line.and_then(|line| line.split_once(" - ")) else { return false };
    let mut fields = rest.split(' ');
    // A daemon that sets no subtype usually puts its name in the source.
    let name = match fields.next() {
        Some("fuse") => fields.next(),
        kind => kind.and_then(|kind| kind.strip_prefix("fuse.")),
    };
    name.is_some_and(|name| DAEMONS.contains(&name))
}

const DAEMONS: [&str; 6] = ["blobfuse2", "gcsfuse", "geesefs", "goofys", "mountpoint-s3", "s3fs"];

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
        let is_listed = |(major, minor)| lists_object_store(MOUNTS, makedev(major, minor));
        assert_eq!(
            [(8, 1), (0, 50), (0, 51), (0, 5), (0, 9)].map(is_listed),
            [false, true, true, false, false]
        );
    }

    #[test]
    fn a_damaged_table_never_turns_another_mount_into_an_object_store() {
        for at in 0..MOUNTS.len() {
            for damaged in [&MOUNTS[..at], &MOUNTS[at..], &[&MOUNTS[..at], &MOUNTS[at + 1..]].concat()] {
                assert!(!lists_object_store(damaged, makedev(8, 1)), "{damaged}");
            }
        }
    }
}
