//! Converts an ACL between the kernel's attribute (linux/posix_acl_xattr.h) and that of `--fake-super`. Both consist of
//! little-endian 32-bit words.
//!
//! - The kernel has a version, and then for each entry its tag and permissions in one word, and its ID.
//! - rsync has the permissions of the owner, the group, the mask and the others, and then for each named entry its ID and
//!   its permissions.

/// The size of the kernel's form of an ACL that has only the three entries of a mode.
pub(super) const MINIMAL_BYTES: usize = 4 + 3 * 8;

const VERSION: u32 = 2;
const USER: u32 = 0x02;
const GROUP: u32 = 0x08;
const MASK: u32 = 0x10;
/// The tags of the entries without an ID in rsync's order, each with the position of its permissions in a mode.
const UNNAMED: [(u32, u32); 4] = [(0x01, 6), (0x04, 3), (MASK, 3), (0x20, 0)];
/// In rsync's form, these permissions mean that the entry is missing or follows from the mode.
const OMITTED: u32 = 0x80;
/// In rsync's form, this bit of the permissions distinguishes a named user from a named group.
const IS_USER: u32 = 1 << 31;

pub(super) fn from_kernel(value: &[u8]) -> Option<Vec<u8>> {
    let words = words(value)?;
    let (entries, []) = words.strip_prefix(&[VERSION])?.as_chunks() else { return None };
    let mut stored = vec![OMITTED; UNNAMED.len()];
    for &[head, id] in entries {
        let permissions = head >> 16 & 7;
        match head & 0xffff {
            USER => stored.extend([id, permissions | IS_USER]),
            GROUP => stored.extend([id, permissions]),
            tag => stored[UNNAMED.iter().position(|(unnamed, _)| *unnamed == tag)?] = permissions,
        }
    }
    Some(stored.into_iter().flat_map(u32::to_le_bytes).collect())
}

pub(super) fn to_kernel(value: &[u8], mode: u32) -> Option<Vec<u8>> {
    let words = words(value)?;
    let (unnamed, rest) = words.split_at_checked(UNNAMED.len())?;
    let (named, []) = rest.as_chunks() else { return None };
    let mut entries = Vec::new();
    for ((tag, shift), &permissions) in UNNAMED.into_iter().zip(unnamed) {
        match permissions {
            // Only named entries need a mask (acl(5)).
            OMITTED if tag == MASK && named.is_empty() => {}
            OMITTED => entries.push((tag, u32::MAX, mode >> shift & 7)),
            _ => entries.push((tag, u32::MAX, permissions)),
        }
    }
    for &[id, permissions] in named {
        let tag = if permissions & IS_USER == 0 { GROUP } else { USER };
        entries.push((tag, id, permissions & !IS_USER));
    }
    if entries.iter().any(|(.., permissions)| *permissions > 7) {
        return None;
    }
    entries.sort_unstable();
    let words = entries.into_iter().flat_map(|(tag, id, permissions)| [tag | permissions << 16, id]);
    Some(std::iter::once(VERSION).chain(words).flat_map(u32::to_le_bytes).collect())
}

fn words(bytes: &[u8]) -> Option<Vec<u32>> {
    let (words, []) = bytes.as_chunks() else { return None };
    Some(words.iter().copied().map(u32::from_le_bytes).collect())
}
