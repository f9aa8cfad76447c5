//! The users and groups in the kernel's form of an ACL (linux/posix_acl_xattr.h). That form has a version of four bytes,
//! and then for each entry a tag and permissions of two bytes each, and an ID of four, all little-endian.

/// The tag of an entry that has an ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IdKind {
    User,
    Group,
}

/// A user or group of one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Account {
    pub(crate) kind: IdKind,
    pub(crate) id: u32,
}

/// The accounts that an ACL names.
pub(super) fn accounts(acl: &[u8]) -> impl Iterator<Item = Account> {
    acl.get(VERSION_BYTES..).unwrap_or_default().as_chunks().0.iter().copied().filter_map(account_of)
}

/// Replaces the IDs for which `local_id` has a result. An invalid ACL stays invalid, and fails when it is applied.
pub(super) fn mapped(acl: &[u8], mut local_id: impl FnMut(Account) -> Option<u32>) -> Vec<u8> {
    let mut acl = acl.to_vec();
    let entries = acl.get_mut(VERSION_BYTES..).unwrap_or_default().as_chunks_mut().0;
    for same_tag in entries.chunk_by_mut(|one: &[u8; ENTRY_BYTES], next| one[..2] == next[..2]) {
        let mut ranked = Vec::new();
        for mut entry in same_tag.iter().copied() {
            let local = account_of(entry).and_then(&mut local_id);
            if let Some(id) = local {
                entry[4..].copy_from_slice(&id.to_le_bytes());
            }
            ranked.push((local.is_none(), entry));
        }
        // setfacl(1) stores the entries in the order of their IDs, and ACLs are compared as bytes. If a user has two
        // entries, the kernel applies the first, so a mapped entry precedes one that has only kept its number.
        ranked.sort_by_key(|(is_unmapped, entry)| (account_of(*entry), *is_unmapped));
        same_tag.iter_mut().zip(ranked).for_each(|(slot, (_, entry))| *slot = entry);
    }
    acl
}

fn account_of(entry: [u8; ENTRY_BYTES]) -> Option<Account> {
    match entry {
        [ACL_USER, 0, _, _, id @ ..] => Some(Account { kind: IdKind::User, id: u32::from_le_bytes(id) }),
        [ACL_GROUP, 0, _, _, id @ ..] => Some(Account { kind: IdKind::Group, id: u32::from_le_bytes(id) }),
        _ => None,
    }
}

const VERSION_BYTES: usize = 4;
const ENTRY_BYTES: usize = 8;
const ACL_USER: u8 = 0x02;
const ACL_GROUP: u8 = 0x08;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_account_of_any_bytes_is_mapped_once(
            acl in prop::collection::vec(prop::sample::select(vec![0, 0, 0, ACL_USER, ACL_GROUP, 0xff]), 0..200),
        ) {
            let local = mapped(&acl, |account| Some(!account.id));
            let mut wanted: Vec<_> = accounts(&acl).map(|account| Account { id: !account.id, ..account }).collect();
            let mut found: Vec<_> = accounts(&local).collect();
            wanted.sort();
            found.sort();
            prop_assert_eq!((found, local.len()), (wanted, acl.len()));
        }
    }
}
