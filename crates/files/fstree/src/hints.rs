//! The fixes that follow the cause in an error message. Those that concern systemd's sandbox and limits appear only in
//! the dataplane daemon, because `dwcp sync` also runs this code without any service.
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;

/// Lets this process's error messages advise changes to the service.
pub fn mention_service() {
    IS_SERVICE.store(true, Ordering::Relaxed);
}

/// The fix for a failed system call, starting with a semicolon; empty if there is none.
#[must_use]
pub fn hint(errno: Errno, path: &[u8]) -> &'static str {
    let for_service = service_hint(errno, path).filter(|_| IS_SERVICE.load(Ordering::Relaxed));
    for_service.unwrap_or_else(|| general_hint(errno))
}

/// A service cannot see some paths that a user's shell can (systemd.exec(5): `PrivateTmp=`, `ProtectHome=`).
fn service_hint(errno: Errno, path: &[u8]) -> Option<&'static str> {
    let is_below = |places: [&[u8]; 2]| places.iter().any(|place| path.starts_with(place));
    Some(match errno {
        Errno::ENOENT if is_below([b"/tmp/", b"/var/tmp/"]) => {
            "; check the path; the service has a private /tmp: share a directory with `sudo dwcp grant [--write] PATH`"
        }
        Errno::ENOENT | Errno::EACCES if is_below([b"/home/", b"/root/"]) => {
            "; check the path; the service has no access to home directories without `sudo dwcp grant [--write] PATH`"
        }
        Errno::EROFS => {
            "; mount it writable, run `sudo dwcp grant --write PATH` on that node, or choose another destination"
        }
        Errno::EACCES => {
            "; give the user that runs dwcp-dataplane permission, for the service with `sudo dwcp grant [--write] PATH`"
        }
        Errno::EMFILE | Errno::ENFILE => "; raise the limit of open files (LimitNOFILE)",
        Errno::ENOMEM => "; free memory on that host, or raise the limit (MemoryMax=)",
        _ => return None,
    })
}

fn general_hint(errno: Errno) -> &'static str {
    match errno {
        Errno::ENOSPC => "; free space or choose another destination",
        Errno::EDQUOT => "; raise the quota or choose another destination",
        Errno::EROFS => "; mount it writable, or choose another destination",
        Errno::EACCES => "; change its permissions, or transfer it as another user",
        // The operation is forbidden even for root, or allowed only for the owner.
        Errno::EPERM => {
            "; it or its directory may be immutable (check with `lsattr`, clear with `chattr -i`), or belong to \
                another user"
        }
        Errno::EISDIR | Errno::ENOTEMPTY | Errno::EEXIST => {
            "; a directory of that name is in the way: remove it or choose another destination"
        }
        Errno::ENOTDIR | Errno::ELOOP => {
            "; a file or link is in the way, and links are not followed: remove it or choose another path"
        }
        Errno::ENAMETOOLONG => "; shorten the name or choose a file system that allows it",
        Errno::EMFILE | Errno::ENFILE => "; raise the limit of open files (`ulimit -n`)",
        Errno::EFBIG => {
            "; raise `ulimit -f` on that host, or choose a file system that allows files of this size"
        }
        Errno::ENOENT => "; check the path, or choose another one",
        Errno::EOPNOTSUPP | Errno::ENOSYS => "; its file system does not support this: choose another one",
        Errno::EIO => "; its disk may be failing: check the kernel log on that host (`dmesg`)",
        Errno::ENOMEM => "; free memory on that host",
        _ => "",
    }
}

static IS_SERVICE: AtomicBool = AtomicBool::new(false);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_service_explains_paths_that_systemd_hides() {
        assert!(service_hint(Errno::ENOENT, b"/tmp/a").unwrap().contains("a private /tmp"));
        assert!(
            service_hint(Errno::EACCES, b"/home/ada/a").unwrap().contains("no access to home directories")
        );
        assert_eq!(service_hint(Errno::ENOENT, b"/srv/a"), None);
        for errno in (1..134).map(Errno::from_raw) {
            let text = hint(errno, b"/tmp/a");
            assert!(!text.contains("service") && !text.contains("dwcp"), "{text}");
        }
    }
}
