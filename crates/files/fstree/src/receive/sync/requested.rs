//! The metadata that an entry asks for after `--chmod`, `--chown`, `--no-perms` and `--modify-window` are applied.
use std::fmt::Debug;

use dwcp_abi::wire::{Entry, EntryHeader, ItemKind};
use nix::sys::stat::FileStat;

use super::Decider;
use super::itemize::{is_file, item_kind, kind_of_stat};
use crate::metadata::default_acl;
use crate::metadata::owner_map::OwnerMap;
use crate::metadata::owners::OwnerIds;
use crate::paths::temp_name::{Escaped, split};
use crate::plan::OwnerChoices;
use crate::policies::MetadataPolicy;
use crate::receive::compare::quick_check::with_equal_time;
use crate::receive::context::Context;
use crate::receive::tree::Existing;

/// The directory of the previous new entry, and the permissions that its default ACL allows if it has one.
#[derive(Debug, Default)]
pub(super) struct DefaultAclCache(Option<(Vec<u8>, Option<u32>)>);

impl Decider {
    pub(crate) fn requested_header(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        existing: Option<&Existing>,
    ) -> EntryHeader {
        let kind = item_kind(entry);
        let mut header = entry.header;
        let existing = existing.filter(|existing| !existing.is_new && kind_of_stat(&existing.stat) == kind);
        if kind != ItemKind::Symlink {
            header.mode = self.requested_mode(cx, header.mode, kind, existing.map(|existing| &existing.stat));
            if existing.is_none() && cx.plan.metadata.rules.keeps_modes {
                header.mode &= self.permissions_of_new(cx, entry.name);
            }
        }
        match existing {
            Some(existing) if is_file(entry) && cx.plan.quick_check.uses_status() => {
                with_equal_time(&cx.plan, existing, &Entry { header, ..*entry })
            }
            Some(_) | None => header,
        }
    }

    /// The permissions that a new entry may get without `--perms`. A default ACL replaces the umask (acl(5)).
    pub(super) fn permissions_of_new(&mut self, cx: &mut Context, path: &[u8]) -> u32 {
        let parent = split(path).0;
        let allowed = match &self.default_acl.0 {
            Some((known, allowed)) if known == parent => *allowed,
            Some(_) | None => {
                // A new directory inherits the default ACL, so the nearest existing ancestor has the right one.
                let allowed = match cx.tree.open_existing(parent) {
                    Some(directory) => default_acl::permissions(&*directory),
                    None => cx.tree.destination.nearest_directory().and_then(default_acl::permissions),
                };
                self.default_acl.0 = Some((parent.to_vec(), allowed));
                allowed
            }
        };
        allowed.unwrap_or(0o777 & !cx.policy.umask())
    }

    fn requested_mode(&self, cx: &Context, sent: u32, kind: ItemKind, existing: Option<&FileStat>) -> u32 {
        let umask = cx.policy.umask();
        let is_directory = kind == ItemKind::Directory;
        let mode = self.chmod.iter().fold(sent, |mode, change| change.apply(mode, sent, is_directory, umask));
        if !cx.plan.metadata.rules.keeps_modes {
            return mode;
        }
        let Some(now) = existing.map(|stat| stat.st_mode & 0o7777) else { return mode };
        match (cx.plan.metadata.executability && kind == ItemKind::File, mode & 0o111, now & 0o111) {
            (true, 0, _) => now & !0o111,
            // Each class that may read the file may then execute it.
            (true, _, 0) => now | (now & 0o444) >> 2,
            _ => now,
        }
    }
}

/// The mapping of IDs with `--usermap`, `--groupmap` and `--chown`.
pub(super) fn owner_ids(choices: &OwnerChoices, metadata: MetadataPolicy) -> Result<OwnerIds, String> {
    let adapt = |map: OwnerMap| if metadata.numeric_ids { map.without_names() } else { map };
    let mut ids = OwnerIds::default();
    if let Some(text) = &choices.user_map {
        let map = OwnerMap::parse(text, |name| ids.user(name));
        ids.user_map = adapt(map.map_err(|why| format!("--usermap: {why}"))?);
    }
    if let Some(text) = &choices.group_map {
        let map = OwnerMap::parse(text, |name| ids.group(name));
        ids.group_map = adapt(map.map_err(|why| format!("--groupmap: {why}"))?);
    }
    let number = |name| str::from_utf8(name).ok().and_then(|text| text.parse().ok());
    let unknown = |what, name| format!("--chown: the receiver has no {what} '{}'", Escaped(name));
    if !choices.user.is_empty() {
        let id = number(&choices.user).or_else(|| ids.user(&choices.user));
        ids.user_map = OwnerMap::to_one(id.ok_or_else(|| unknown("user", &choices.user))?);
    }
    if !choices.group.is_empty() {
        let id = number(&choices.group).or_else(|| ids.group(&choices.group));
        ids.group_map = OwnerMap::to_one(id.ok_or_else(|| unknown("group", &choices.group))?);
    }
    Ok(ids)
}
