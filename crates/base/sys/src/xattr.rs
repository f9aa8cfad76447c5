//! Extended attributes of open files (xattr(7)), with the error type that the rest of this crate uses. POSIX ACLs are
//! stored as two such attributes. Used by the dataplane's tree transfers and by `dwcp doctor`.
//!
//! A descriptor may have `O_PATH`, as that of a symbolic link or a device must. It then needs `/proc`.
use std::ffi::CStr;
use std::os::fd::{AsFd, AsRawFd as _};

use nix::errno::Errno;
use rustix::fs::{
    XattrFlags, fgetxattr, flistxattr, fremovexattr, fsetxattr, getxattr, listxattr, removexattr, setxattr,
};

/// Lists the NUL-terminated names of all attributes that this process may see (flistxattr(2)).
///
/// # Errors
/// The system's error; `ERANGE` if the names do not fit in `buffer`.
pub fn list(file: impl AsFd, buffer: &mut [u8]) -> Result<&[u8], Errno> {
    let result = flistxattr(&file, &mut *buffer);
    let result = or_by_path(result, file, |path| listxattr(path, &mut *buffer));
    filled(result, buffer)
}

/// Reads the value of an attribute (fgetxattr(2)).
///
/// # Errors
/// The system's error; `ENODATA` if the attribute does not exist, `ERANGE` if it does not fit in `buffer`.
pub fn value<'a>(file: impl AsFd, name: &CStr, buffer: &'a mut [u8]) -> Result<&'a [u8], Errno> {
    let result = fgetxattr(&file, name, &mut *buffer);
    let result = or_by_path(result, file, |path| getxattr(path, name, &mut *buffer));
    filled(result, buffer)
}

/// Creates or replaces an attribute (fsetxattr(2)).
///
/// # Errors
/// The system's error; `EOPNOTSUPP` if the file system does not support this kind of attribute.
pub fn set(file: impl AsFd, name: &CStr, value: &[u8]) -> Result<(), Errno> {
    let result = fsetxattr(&file, name, value, XattrFlags::empty());
    or_by_path(result, file, |path| setxattr(path, name, value, XattrFlags::empty())).map_err(errno)
}

/// Removes an attribute (fremovexattr(2)).
///
/// # Errors
/// The system's error; `ENODATA` if the attribute does not exist.
pub fn remove(file: impl AsFd, name: &CStr) -> Result<(), Errno> {
    or_by_path(fremovexattr(&file, name), &file, |path| removexattr(path, name)).map_err(errno)
}

/// Repeats a call that refused an `O_PATH` descriptor. The link in `/proc` leads to that very inode, even if the inode is
/// a symbolic link.
fn or_by_path<T>(
    result: rustix::io::Result<T>,
    file: impl AsFd,
    call: impl FnOnce(&str) -> rustix::io::Result<T>,
) -> rustix::io::Result<T> {
    match result {
        Err(rustix::io::Errno::BADF) => call(&format!("/proc/self/fd/{}", file.as_fd().as_raw_fd())),
        other => other,
    }
}

/// The part of `buffer` that a call filled. With an empty buffer the call only returns a size, so the result is empty.
fn filled(result: rustix::io::Result<usize>, buffer: &[u8]) -> Result<&[u8], Errno> {
    Ok(buffer.get(..result.map_err(errno)?).unwrap_or_default())
}

fn errno(error: rustix::io::Errno) -> Errno {
    Errno::from_raw(error.raw_os_error())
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
