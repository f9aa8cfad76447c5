//! The metadata that an entry asks for after `--chmod`, `--chown`, `--no-perms` and `--modify-window` are applied.
use dwcp_abi::wire::{Entry, EntryHeader, EntryKind, ItemKind, SyncFlag};
use nix::sys::stat::FileStat;

use super::itemize::{is_file, item_kind, kind_of_stat};
use crate::metadata::owners::OwnerIds;
use crate::paths::temp_name::Escaped;
use crate::receive::preview::forecast::Existing;
use crate::receive::receiver::Receiver;
use crate::sync_spec::SyncSpec;

/// The IDs of `--chown`.
#[derive(Debug, Default)]
pub(super) struct Overrides {
    user: Option<u32>,
    group: Option<u32>,
}

impl Overrides {
    pub(super) fn resolve(spec: &SyncSpec) -> Result<Self, String> {
        let resolve = |name: &[u8], what: &str, look_up: fn(&mut OwnerIds, &[u8]) -> Option<u32>| {
            if name.is_empty() {
                return Ok(None);
            }
            let number = str::from_utf8(name).ok().and_then(|text| text.parse().ok());
            let id = number.or_else(|| look_up(&mut OwnerIds::default(), name));
            id.map(Some).ok_or_else(|| format!("--chown: the receiver has no {what} '{}'", Escaped(name)))
        };
        Ok(Self {
            user: resolve(&spec.user, "user", OwnerIds::user)?,
            group: resolve(&spec.group, "group", OwnerIds::group)?,
        })
    }
}

impl Receiver {
    pub(super) fn requested_header(&self, entry: &Entry<'_>, existing: Option<&Existing>) -> EntryHeader {
        let (spec, kind, mut header) = (&self.sync.spec, item_kind(entry), entry.header);
        header.uid = self.sync.overrides.user.unwrap_or(header.uid);
        header.gid = self.sync.overrides.group.unwrap_or(header.gid);
        let existing = existing.filter(|existing| !existing.is_new && kind_of_stat(&existing.stat) == kind);
        let existing = existing.map(|existing| &existing.stat);
        if kind != ItemKind::Symlink {
            header.mode = self.requested_mode(header.mode, kind, existing);
        }
        // The ordinary quick check needs equal times.
        let is_same_size = |stat: &&FileStat| u64::try_from(stat.st_size) == Ok(header.size);
        if let Some(stat) = existing.filter(is_same_size)
            && is_file(entry)
            && header.kind != EntryKind::Patched
            && self.options.skip_unchanged
            && spec
                .is_same_time((header.mtime_s, header.mtime_ns.into()), (stat.st_mtime, stat.st_mtime_nsec))
        {
            (header.mtime_s, header.mtime_ns) = (stat.st_mtime, stat.st_mtime_nsec as u32);
        }
        header
    }

    fn requested_mode(&self, sent: u32, kind: ItemKind, existing: Option<&FileStat>) -> u32 {
        let (spec, umask) = (&self.sync.spec, self.policy.umask());
        let is_directory = kind == ItemKind::Directory;
        let mode = spec.chmod.iter().fold(sent, |mode, change| change.apply(mode, sent, is_directory, umask));
        if !spec.has(SyncFlag::NoPerms) {
            return mode;
        }
        let Some(now) = existing.map(|stat| stat.st_mode & 0o7777) else { return mode & 0o777 & !umask };
        match (spec.has(SyncFlag::Executability) && kind == ItemKind::File, mode & 0o111, now & 0o111) {
            (true, 0, _) => now & !0o111,
            // Each class that may read the file may then execute it.
            (true, _, 0) => now | (now & 0o444) >> 2,
            _ => now,
        }
    }
}
