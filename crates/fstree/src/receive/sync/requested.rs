//! The metadata that an entry asks for after `--chmod`, `--chown`, `--no-perms` and `--modify-window` are applied.
use dwcp_abi::wire::{Entry, EntryHeader, EntryKind, ItemKind, ListRecord, SyncFlag, granted_set_id_bits};
use dwcp_outcome::CauseKind;
use nix::sys::stat::FileStat;

use super::itemize::{is_file, item_kind, kind_of_stat};
use crate::metadata::default_acl;
use crate::metadata::owner_map::OwnerMap;
use crate::paths::temp_name::{Escaped, split};
use crate::receive::preview::forecast::Existing;
use crate::receive::receiver::Receiver;
use crate::sync_spec::SyncSpec;

/// The directory of the previous new entry, and the permissions that its default ACL allows if it has one.
#[derive(Debug, Default)]
pub(super) struct DefaultAclCache(Option<(Vec<u8>, Option<u32>)>);

impl Receiver {
    /// Applies `--usermap`, `--groupmap` and `--chown` from now on.
    pub(super) fn map_owners(&mut self, spec: &SyncSpec) -> Result<(), String> {
        let is_numeric = self.options.numeric_ids;
        let adapt = |map: OwnerMap| if is_numeric { map.without_names() } else { map };
        let ids = &mut self.owner_ids;
        for record in spec.records() {
            if let ListRecord::UserMap(text) = record {
                let map = OwnerMap::parse(text, |name| ids.user(name));
                ids.user_map = adapt(map.map_err(|why| format!("--usermap: {why}"))?);
            } else if let ListRecord::GroupMap(text) = record {
                let map = OwnerMap::parse(text, |name| ids.group(name));
                ids.group_map = adapt(map.map_err(|why| format!("--groupmap: {why}"))?);
            }
        }
        let number = |name| str::from_utf8(name).ok().and_then(|text| text.parse().ok());
        let unknown = |what, name| format!("--chown: the receiver has no {what} '{}'", Escaped(name));
        if !spec.user.is_empty() {
            let id = number(&spec.user).or_else(|| ids.user(&spec.user));
            ids.user_map = OwnerMap::to_one(id.ok_or_else(|| unknown("user", &spec.user))?);
        }
        if !spec.group.is_empty() {
            let id = number(&spec.group).or_else(|| ids.group(&spec.group));
            ids.group_map = OwnerMap::to_one(id.ok_or_else(|| unknown("group", &spec.group))?);
        }
        Ok(())
    }

    /// Lets files get the set-ID bits that `--chmod` adds. The user asks for these bits, whereas the sender's own bits
    /// are kept only together with its owners.
    pub(super) fn allow_chmod_bits(&mut self, spec: &SyncSpec) {
        let bits = granted_set_id_bits(spec.chmod.iter().copied());
        if self.options.grants_special_bits {
            self.policy = self.policy.with_set_id_bits(bits);
        } else if bits != 0 {
            self.note(
                CauseKind::MetadataRefused,
                "--chmod gives files no set-ID bits: the export is not `privileged`",
            );
        }
    }

    pub(crate) fn requested_header(&mut self, entry: &Entry<'_>, existing: Option<&Existing>) -> EntryHeader {
        let kind = item_kind(entry);
        let mut header = entry.header;
        let existing = existing.filter(|existing| !existing.is_new && kind_of_stat(&existing.stat) == kind);
        let existing = existing.map(|existing| &existing.stat);
        if kind != ItemKind::Symlink {
            header.mode = self.requested_mode(header.mode, kind, existing);
            if existing.is_none() && self.sync.spec.has(SyncFlag::NoPerms) {
                header.mode &= self.permissions_of_new(entry.name);
            }
        }
        // The ordinary quick check needs equal times.
        let is_same_size = |stat: &&FileStat| u64::try_from(stat.st_size) == Ok(header.size);
        if let Some(stat) = existing.filter(is_same_size)
            && is_file(entry)
            && header.kind != EntryKind::Patched
            && self.options.skip_unchanged
            && self
                .sync
                .spec
                .is_same_time((header.mtime_s, header.mtime_ns.into()), (stat.st_mtime, stat.st_mtime_nsec))
        {
            (header.mtime_s, header.mtime_ns) = (stat.st_mtime, stat.st_mtime_nsec as u32);
        }
        header
    }

    /// The permissions that a new entry may get without `--perms`. A default ACL replaces the umask (acl(5)).
    pub(super) fn permissions_of_new(&mut self, path: &[u8]) -> u32 {
        let parent = split(path).0;
        let allowed = match &self.sync.default_acl.0 {
            Some((known, allowed)) if known == parent => *allowed,
            Some(_) | None => {
                // A new directory inherits the default ACL, so the nearest existing ancestor has the right one.
                let allowed = match self.open_existing(parent) {
                    Some(directory) => default_acl::permissions(&*directory),
                    None => self.destination.nearest_directory().and_then(default_acl::permissions),
                };
                self.sync.default_acl.0 = Some((parent.to_vec(), allowed));
                allowed
            }
        };
        allowed.unwrap_or(0o777 & !self.policy.umask())
    }

    fn requested_mode(&self, sent: u32, kind: ItemKind, existing: Option<&FileStat>) -> u32 {
        let (spec, umask) = (&self.sync.spec, self.policy.umask());
        let is_directory = kind == ItemKind::Directory;
        let mode = spec.chmod.iter().fold(sent, |mode, change| change.apply(mode, sent, is_directory, umask));
        if !spec.has(SyncFlag::NoPerms) {
            return mode;
        }
        let Some(now) = existing.map(|stat| stat.st_mode & 0o7777) else { return mode };
        match (spec.has(SyncFlag::Executability) && kind == ItemKind::File, mode & 0o111, now & 0o111) {
            (true, 0, _) => now & !0o111,
            // Each class that may read the file may then execute it.
            (true, _, 0) => now | (now & 0o444) >> 2,
            _ => now,
        }
    }
}
