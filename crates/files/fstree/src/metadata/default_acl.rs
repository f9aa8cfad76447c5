//! Reads the permissions that a directory's default ACL allows new entries (acl(5), "Object creation and default
//! ACLs").
use crate::paths::beneath::{Links, open_directory};
use dwcp_sys::xattr;
use std::os::fd::AsFd;

/// The allowed permission bits, or `None` if the directory has no default ACL or cannot be read.
pub(crate) fn permissions(directory: impl AsFd) -> Option<u32> {
    // The descriptor may have `O_PATH`, which fgetxattr(2) rejects.
    let readable = open_directory(directory, b".", Links::Refuse).ok()?;
    let mut buffer = [0; LIST_BYTES_MAX];
    let list = xattr::value(readable, c"system.posix_acl_default", &mut buffer).ok()?;
    // After a version of four bytes, each entry has a tag, permissions and an ID
    // (include/uapi/linux/posix_acl_xattr.h).
    let (entries, _) = list.get(4..)?.as_chunks::<8>();
    let of =
        |tag: u8| entries.iter().find(|entry| entry[..2] == [tag, 0]).map(|entry| u32::from(entry[2] & 7));
    // If the ACL has a mask, the group bits of the mode stand for it.
    let group = of(ACL_MASK).or(of(ACL_GROUP_OBJ))?;
    Some(of(ACL_USER_OBJ)? << 6 | group << 3 | of(ACL_OTHER)?)
}

/// Enough for 1,023 entries.
const LIST_BYTES_MAX: usize = 8 << 10;
const ACL_USER_OBJ: u8 = 0x01;
const ACL_GROUP_OBJ: u8 = 0x04;
const ACL_MASK: u8 = 0x10;
const ACL_OTHER: u8 = 0x20;
