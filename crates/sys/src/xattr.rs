//! Extended attributes of open files (xattr(7)), which nix does not wrap. POSIX ACLs are stored as two such attributes.
//! Used by the dataplane's tree transfers and by `dwcp doctor`.
#![expect(unsafe_code, reason = "system calls that nix does not wrap")]
use std::ffi::CStr;
use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;
use nix::sys::statfs::fstatfs;

/// Lists the NUL-terminated names of all attributes that this process may see (flistxattr(2)).
///
/// # Errors
/// The system's error; `ERANGE` if the names do not fit in `buffer`.
pub fn list(file: impl AsFd, buffer: &mut [u8]) -> Result<&[u8], Errno> {
    let (descriptor, length) = (file.as_fd().as_raw_fd(), buffer.len());
    // SAFETY: `buffer` is writable for `length` bytes during the call, and `file` keeps the descriptor open.
    let result = unsafe { libc::flistxattr(descriptor, buffer.as_mut_ptr().cast(), length) };
    filled(result, buffer)
}

/// Reads the value of an attribute (fgetxattr(2)).
///
/// # Errors
/// The system's error; `ENODATA` if the attribute does not exist, `ERANGE` if it does not fit in `buffer`.
pub fn value<'a>(file: impl AsFd, name: &CStr, buffer: &'a mut [u8]) -> Result<&'a [u8], Errno> {
    let (descriptor, length) = (file.as_fd().as_raw_fd(), buffer.len());
    // SAFETY: `name` is NUL-terminated, `buffer` is writable for `length` bytes during the call, and `file` keeps the
    // descriptor open.
    let result = unsafe { libc::fgetxattr(descriptor, name.as_ptr(), buffer.as_mut_ptr().cast(), length) };
    filled(result, buffer)
}

/// Creates or replaces an attribute (fsetxattr(2)).
///
/// # Errors
/// The system's error; `EOPNOTSUPP` if the file system does not support this kind of attribute.
pub fn set(file: impl AsFd, name: &CStr, value: &[u8]) -> Result<(), Errno> {
    let descriptor = file.as_fd().as_raw_fd();
    // SAFETY: `name` ends with a NUL, `value` is readable for its length during the call, and the descriptor is open as
    // long as `file` is.
    let result = unsafe { libc::fsetxattr(descriptor, name.as_ptr(), value.as_ptr().cast(), value.len(), 0) };
    Errno::result(result).map(drop)
}

/// Removes an attribute (fremovexattr(2)).
///
/// # Errors
/// The system's error; `ENODATA` if the attribute does not exist.
pub fn remove(file: impl AsFd, name: &CStr) -> Result<(), Errno> {
    let descriptor = file.as_fd().as_raw_fd();
    // SAFETY: `name` ends with a NUL, and the descriptor is open as long as `file` is.
    let result = unsafe { libc::fremovexattr(descriptor, name.as_ptr()) };
    Errno::result(result).map(drop)
}

/// Whether a directory is case-insensitive, judging by its file system type and its inode flags (ioctl_iflags(2)).
#[must_use]
pub fn folds_case(directory: impl AsFd) -> bool {
    if fstatfs(&directory).is_ok_and(|system| CASELESS.contains(&system.filesystem_type().0)) {
        return true;
    }
    let mut flags: libc::c_long = 0;
    // SAFETY: the kernel writes an int into `flags`, which is at least as long and lives through the call; the
    // descriptor is open as long as `directory` is.
    let result = unsafe { libc::ioctl(directory.as_fd().as_raw_fd(), libc::FS_IOC_GETFLAGS, &raw mut flags) };
    result == 0 && flags & FS_CASEFOLD_FL != 0
}

/// Magic numbers of vfat, exfat, both NTFS drivers, HFS+ and both SMB versions, from include/uapi/linux/magic.h and the
/// file systems' sources.
const CASELESS: [libc::__fsword_t; 7] =
    [0x4d44, 0x2011_bab0, 0x5346_544e, 0x7366_746e, 0x482b, 0xff53_4d42, 0xfe53_4d42];
/// include/uapi/linux/fs.h.
const FS_CASEFOLD_FL: libc::c_long = 0x4000_0000;

/// The part of `buffer` that a call filled. With an empty buffer the call only returns a size, so the result is empty.
fn filled(result: isize, buffer: &mut [u8]) -> Result<&[u8], Errno> {
    let length = usize::try_from(Errno::result(result)?).unwrap_or(0);
    Ok(buffer.get(..length).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_round_trip_if_supported() {
        let file = tempfile::tempfile().unwrap();
        let (name, mut buffer) = (c"user.dwcp", [0; 64]);
        match set(&file, name, b"value") {
            Err(Errno::EOPNOTSUPP) => return,
            other => other.unwrap(),
        }
        assert_eq!(value(&file, name, &mut buffer), Ok(&b"value"[..]));
        let listed = list(&file, &mut buffer).unwrap();
        assert!(listed.split(|byte| *byte == 0).any(|listed| listed == name.to_bytes()), "{listed:?}");
        assert_eq!(value(&file, name, &mut [0; 2]), Err(Errno::ERANGE));
        assert_eq!(list(&file, &mut [0; 2]), Err(Errno::ERANGE));
        remove(&file, name).unwrap();
        assert_eq!(value(&file, name, &mut buffer), Err(Errno::ENODATA));
    }
}
