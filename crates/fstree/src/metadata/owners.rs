//! Maps owners by name: the sender attaches user and group names, and the receiver looks up its own IDs. Root is always
//! 0.
use super::entry_extensions::ExtraList;
use super::owner_map::OwnerMap;
use dwcp_abi::wire::{
    Entry, EntryExtension, EntryHeader, OWNER_NAME_BYTES_MAX, OwnerName, TreeOptions, extension_records,
};
use nix::sys::stat::FileStat;
use nix::unistd::{Gid, Group, Uid, User};
use std::collections::HashMap;
use std::hash::Hash;

/// The sender's cache of user and group names.
#[derive(Debug, Default)]
pub(crate) struct OwnerNames {
    users: HashMap<u32, Option<Vec<u8>>>,
    groups: HashMap<u32, Option<Vec<u8>>>,
}

impl OwnerNames {
    /// Appends a file's user and group names to its records, if the job preserves them and they exist.
    pub(crate) fn push(&mut self, stat: &FileStat, tree: TreeOptions, list: &mut ExtraList) {
        if tree.has(TreeOptions::NUMERIC_IDS) {
            return;
        }
        if tree.has(TreeOptions::OWNER)
            && stat.st_uid != 0
            && let Some(name) = cached(&mut self.users, stat.st_uid, |uid| {
                User::from_uid(Uid::from_raw(*uid)).ok()?.map(|user| user.name.into_bytes())
            })
        {
            list.push(&EntryExtension::User(OwnerName { name }));
        }
        if tree.has(TreeOptions::GROUP)
            && stat.st_gid != 0
            && let Some(name) = cached(&mut self.groups, stat.st_gid, |gid| {
                Group::from_gid(Gid::from_raw(*gid)).ok()?.map(|group| group.name.into_bytes())
            })
        {
            list.push(&EntryExtension::Group(OwnerName { name }));
        }
    }
}

/// The receiver's cache of user and group IDs.
#[derive(Debug, Default)]
pub(crate) struct OwnerIds {
    users: HashMap<Vec<u8>, Option<u32>>,
    groups: HashMap<Vec<u8>, Option<u32>>,
    pub(crate) user_map: OwnerMap,
    pub(crate) group_map: OwnerMap,
}

impl OwnerIds {
    /// An entry's header with local IDs. If no map applies and a name is unknown here, the sender's ID stays.
    pub(crate) fn header(&mut self, entry: &Entry<'_>) -> EntryHeader {
        let mut user_name = &[][..];
        let mut group_name = &[][..];
        for extra in extension_records(entry.extra).map_while(Result::ok) {
            match extra {
                EntryExtension::User(OwnerName { name }) if usable(name).is_some() => user_name = name,
                EntryExtension::Group(OwnerName { name }) if usable(name).is_some() => group_name = name,
                EntryExtension::User(_)
                | EntryExtension::Group(_)
                | EntryExtension::Digest(_)
                | EntryExtension::Attribute(_)
                | EntryExtension::Node(_)
                | EntryExtension::Similar(_)
                | EntryExtension::Allocated(_)
                | EntryExtension::Sparse(_)
                | EntryExtension::FirstName(_)
                | EntryExtension::CopyOf(_)
                | EntryExtension::AccessTime(_)
                | EntryExtension::Part(_) => {}
            }
        }
        let EntryHeader { uid, gid, .. } = entry.header;
        let uid = self.user_map.map(uid, user_name).or_else(|| self.user(user_name)).unwrap_or(uid);
        let gid = self.group_map.map(gid, group_name).or_else(|| self.group(group_name)).unwrap_or(gid);
        EntryHeader { uid, gid, ..entry.header }
    }

    pub(crate) fn user(&mut self, name: &[u8]) -> Option<u32> {
        cached(&mut self.users, usable(name)?.as_bytes().to_vec(), |name| {
            Some(User::from_name(usable(name)?).ok()??.uid.as_raw())
        })
        .copied()
    }

    pub(crate) fn group(&mut self, name: &[u8]) -> Option<u32> {
        cached(&mut self.groups, usable(name)?.as_bytes().to_vec(), |name| {
            Some(Group::from_name(usable(name)?).ok()??.gid.as_raw())
        })
        .copied()
    }
}

/// Validates a name from a peer before it is looked up.
fn usable(name: &[u8]) -> Option<&str> {
    let name = str::from_utf8(name).ok()?;
    let is_usable =
        (1..=OWNER_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(['\0', ':', '/', '\n']);
    is_usable.then_some(name)
}

/// Caches a lookup in the user or group database, which may be remote.
fn cached<K: Hash + Eq, V>(
    known: &mut HashMap<K, Option<V>>,
    key: K,
    query: impl FnOnce(&K) -> Option<V>,
) -> Option<&V> {
    if known.len() >= KNOWN_MAX && !known.contains_key(&key) {
        known.clear();
    }
    let lookup = |key: &K| query(key);
    known.entry(key).or_insert_with_key(lookup).as_ref()
}

const KNOWN_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_peers_are_bounded_and_root_is_found() {
        let mut ids = OwnerIds::default();
        assert_eq!(ids.user(b"root"), Some(0));
        assert_eq!((ids.user(b"nobody-has-this-name"), ids.users.len()), (None, 2));
        for bad in [&b""[..], b"a:b", b"a/b", b"a\0b", b"\xff", &[b'x'; OWNER_NAME_BYTES_MAX + 1]] {
            assert_eq!(ids.user(bad), None);
        }
        assert_eq!(ids.users.len(), 2);
    }
}
