//! Maps owners, and the users and groups in ACLs, by name: the sender attaches the names, and the receiver looks up its
//! own IDs. Root is always 0.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Debug;
use std::hash::Hash;

use dwcp_abi::wire::{Attribute, Entry, EntryExtension, EntryHeader, OwnerName, extension_records};
use dwcp_outcome::{CauseKind, Notes};
use nix::sys::stat::FileStat;
use nix::unistd::{Gid, Group, Uid, User};

use super::acl;
use super::acl::{Account, IdKind};
use super::entry_extensions::ExtraList;
use super::owner_map::OwnerMap;
use super::xattr::{ACL_NAMES, attributes_in};
use crate::policies::RecordPolicy;

/// The sender's cache of user and group names.
#[derive(Debug, Default)]
pub(crate) struct OwnerNames {
    users: HashMap<u32, Option<Vec<u8>>>,
    groups: HashMap<u32, Option<Vec<u8>>>,
    has_named_acl: bool,
}

impl OwnerNames {
    /// Appends a file's user and group names to its records, if the job preserves them and they exist.
    pub(crate) fn push(&mut self, stat: &FileStat, records: RecordPolicy, list: &mut ExtraList) {
        if records.user_names
            && stat.st_uid != 0
            && let Some(name) = self.name(Account { kind: IdKind::User, id: stat.st_uid })
        {
            list.push(&EntryExtension::User(OwnerName { name }));
        }
        if records.group_names
            && stat.st_gid != 0
            && let Some(name) = self.name(Account { kind: IdKind::Group, id: stat.st_gid })
        {
            list.push(&EntryExtension::Group(OwnerName { name }));
        }
    }

    /// Appends the names of the accounts in the ACLs among an entry's records. Returns false if they do not fit.
    pub(crate) fn push_for_acls(&mut self, list: &mut ExtraList) -> bool {
        let accounts: BTreeSet<_> = acl_accounts(list.as_bytes()).filter(|account| account.id != 0).collect();
        self.has_named_acl |= !accounts.is_empty();
        accounts.into_iter().all(|account| {
            let value = [&account.id.to_le_bytes(), self.name(account).unwrap_or_default()].concat();
            let name = match account.kind {
                IdKind::User => Attribute::ACL_USER,
                IdKind::Group => Attribute::ACL_GROUP,
            };
            list.push(&EntryExtension::Attribute(Attribute { name, value: &value }))
        })
    }

    /// The note that the manifest of a tree with named ACLs has. Its text must not change.
    pub(crate) fn manifest_note(&self) -> Option<&'static str> {
        self.has_named_acl.then_some(MANIFEST_NOTE)
    }

    fn name(&mut self, account: Account) -> Option<&[u8]> {
        let name = match account.kind {
            IdKind::User => cached(&mut self.users, account.id, |uid| {
                User::from_uid(Uid::from_raw(*uid)).ok()?.map(|user| user.name.into_bytes())
            }),
            IdKind::Group => cached(&mut self.groups, account.id, |gid| {
                Group::from_gid(Gid::from_raw(*gid)).ok()?.map(|group| group.name.into_bytes())
            }),
        };
        name.map(Vec::as_slice)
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
                EntryExtension::User(OwnerName { name }) => user_name = name,
                EntryExtension::Group(OwnerName { name }) => group_name = name,
                EntryExtension::Digest(_)
                | EntryExtension::Attribute(_)
                | EntryExtension::Node(_)
                | EntryExtension::Similar(_)
                | EntryExtension::Allocated(_)
                | EntryExtension::Sparse(_)
                | EntryExtension::FirstName(_)
                | EntryExtension::CopyOf(_)
                | EntryExtension::Content(_)
                | EntryExtension::ExitStatus(_)
                | EntryExtension::AccessTime(_)
                | EntryExtension::Part(_) => {}
            }
        }
        let EntryHeader { uid, gid, .. } = entry.header;
        let uid = self.local_id(Account { kind: IdKind::User, id: uid }, user_name).unwrap_or(uid);
        let gid = self.local_id(Account { kind: IdKind::Group, id: gid }, group_name).unwrap_or(gid);
        EntryHeader { uid, gid, ..entry.header }
    }

    /// An entry's records with local IDs in its ACLs, or `None` if they name no account.
    pub(crate) fn records(&mut self, extra: &[u8], notes: &mut Notes) -> Option<ExtraList> {
        acl_accounts(extra).next()?;
        let names: BTreeMap<_, _> = attributes_in(extra).filter_map(named_account).collect();
        if acl_accounts(extra).any(|account| account.id != 0 && !names.contains_key(&account)) {
            notes.add(CauseKind::Note, NO_NAMES);
        }
        let mut local_id = |account| self.local_id(account, names.get(&account).copied().unwrap_or_default());
        let mut list = ExtraList::default();
        // No record grows, so all of them fit.
        for record in extension_records(extra).map_while(Result::ok) {
            if let EntryExtension::Attribute(Attribute { name, value }) = record
                && ACL_NAMES.contains(&name)
            {
                list.push(&EntryExtension::Attribute(Attribute {
                    name,
                    value: &acl::mapped(value, &mut local_id),
                }));
            } else {
                list.push(&record);
            }
        }
        Some(list)
    }

    /// The ID for an account of the sender, if a map applies or its name is known here.
    fn local_id(&mut self, account: Account, name: &[u8]) -> Option<u32> {
        let name = usable(name).unwrap_or_default().as_bytes();
        match account.kind {
            IdKind::User => self.user_map.map(account.id, name).or_else(|| self.user(name)),
            IdKind::Group => self.group_map.map(account.id, name).or_else(|| self.group(name)),
        }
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

/// The accounts in the ACLs among an entry's records.
pub(crate) fn acl_accounts(extra: &[u8]) -> impl Iterator<Item = Account> {
    let acls = attributes_in(extra).filter(|attribute| ACL_NAMES.contains(&attribute.name));
    acls.flat_map(|attribute| acl::accounts(attribute.value))
}

fn named_account(attribute: Attribute<'_>) -> Option<(Account, &[u8])> {
    let kind = match attribute.name {
        Attribute::ACL_USER => IdKind::User,
        Attribute::ACL_GROUP => IdKind::Group,
        _ => return None,
    };
    let (id, name) = attribute.value.split_first_chunk()?;
    Some((Account { kind, id: u32::from_le_bytes(*id) }, name))
}

/// Validates a name from a peer before it is looked up.
fn usable(name: &[u8]) -> Option<&str> {
    let name = str::from_utf8(name).ok()?;
    let is_usable = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(['\0', ':', '/', '\n']);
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
/// `LOGIN_NAME_MAX` without its NUL. Names from a directory service often exceed the limit of useradd(8).
const NAME_BYTES_MAX: usize = 255;
const MANIFEST_NOTE: &str = "ACLs keep the sender's user and group numbers, which may be other accounts at the receiver: \
    upgrade the receiver to map them by name, or add --numeric-ids";
const NO_NAMES: &str = "ACLs keep the sender's user and group numbers, which may be other accounts at the receiver: \
    upgrade the sender to map them by name, or add --numeric-ids";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_peers_are_bounded_and_root_is_found() {
        let mut ids = OwnerIds::default();
        assert_eq!(ids.user(b"root"), Some(0));
        assert_eq!((ids.user(b"nobody-has-this-name"), ids.users.len()), (None, 2));
        for bad in [&b""[..], b"a:b", b"a/b", b"a\0b", b"\xff", &[b'x'; NAME_BYTES_MAX + 1]] {
            assert_eq!(ids.user(bad), None);
        }
        assert_eq!(ids.users.len(), 2);
    }
}
