//! `--fake-super` at the receiver. An entry is compared with what the destination's files stand for, which is their
//! *apparent* status. It is then converted into a regular file or directory with attributes in
//! [rsync's format](crate::metadata::fake_super), and takes the ordinary path.
use std::fmt::Debug;
use std::os::fd::AsFd;

use dwcp_abi::wire::{
    Attribute, Entry, EntryExtension, EntryHeader, EntryKind, ErrorCode, extension_records,
};
use nix::errno::Errno;
use nix::libc::{S_IFDIR, S_IFLNK, S_IFREG};
use nix::sys::stat::FileStat;
use nix::unistd::{getegid, geteuid};

use super::Decider;
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, TreeError};
use crate::metadata::entry_extensions::ExtraList;
use crate::metadata::fake_super::{STATUS_NAME, Status};
use crate::metadata::xattr::attributes_in;
use crate::metadata::{Policy, fake_super};
use crate::policies::MetadataPolicy;
use crate::receive::context::Context;
use crate::receive::deletion::deleting::Deletion;
use crate::receive::tree::Existing;
use crate::receive::write::special;
use crate::receive::write::write_entry::EntryOutcome;
use crate::receive::write::writer::Writer;

/// The metadata that the attributes preserve.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FakeSuper {
    policy: Policy,
    owner: bool,
    group: bool,
}

/// An entry as it is written.
pub(super) struct StoredEntry {
    header: EntryHeader,
    extra: ExtraList,
}

impl FakeSuper {
    /// Returns `None` unless the job fakes its privileged metadata.
    pub(crate) fn new(metadata: MetadataPolicy) -> Option<Self> {
        let MetadataPolicy { owner, group, set_id_bits, is_faked, .. } = metadata;
        is_faked.then(|| Self {
            policy: Policy::new(set_id_bits, owner, group).with_any_group(),
            owner,
            group,
        })
    }
}

impl StoredEntry {
    pub(super) fn entry<'a>(&'a self, original: &Entry<'a>) -> Entry<'a> {
        Entry { header: self.header, extra: self.extra.as_bytes(), ..*original }
    }
}

impl Context {
    /// The policy by which an entry is compared with an apparent status.
    pub(crate) fn apparent_policy(&self) -> Policy {
        self.fake_super.map_or(self.policy, |fake| fake.policy.with_exceptions_of(self.policy))
    }

    /// The status that a name stands for. Without `--fake-super`, that is its real one.
    pub(crate) fn apparent_status(&self, parent: impl AsFd, leaf: &[u8], real: FileStat) -> FileStat {
        if self.fake_super.is_some() { fake_super::status_at(parent, leaf, real) } else { real }
    }

    pub(super) fn apparent(&self, existing: Existing) -> Existing {
        Existing { stat: self.apparent_status(&*existing.parent, existing.leaf(), existing.stat), ..existing }
    }

    /// The header that a converted entry stands for.
    pub(super) fn apparent_header(&self, header: EntryHeader, extra: &[u8]) -> EntryHeader {
        let attribute = attributes_in(extra).find(|attribute| attribute.name == STATUS_NAME.to_bytes());
        let status = self.fake_super.and(attribute).and_then(|attribute| Status::parse(attribute.value));
        EntryHeader { mode: status.map_or(header.mode, |status| status.mode & 0o7777), ..header }
    }
}

impl Decider {
    /// Handles an entry with its attributes under the names that they have at the destination.
    pub(crate) fn fake_super_entry(
        &mut self,
        cx: &mut Context,
        writer: &mut Writer,
        deletion: &mut Deletion,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<Result<EntryOutcome, EntryError>, TreeError> {
        cx.attributes.use_fake_super();
        match stored_attributes(entry.extra) {
            Ok(extra) => {
                self.sync_entry(cx, writer, deletion, &Entry { extra: extra.as_bytes(), ..*entry }, sole)
            }
            Err(errno) => {
                Ok(Err(EntryError::system(errno, "convert its attributes for --fake-super", entry.name)))
            }
        }
    }
}

/// Moves an entry's type, owner and mode into an attribute. Returns `None` if the entry is written as it is.
pub(super) fn stored_entry(
    cx: &Context,
    entry: &Entry<'_>,
    existing: Option<&Existing>,
) -> Result<Option<StoredEntry>, EntryError> {
    let Some(fake) = cx.fake_super else { return Ok(None) };
    let mut header = entry.header;
    let current = existing.map(|existing| &existing.stat);
    let mut status = Status {
        mode: cx.apparent_policy().wanted(&header),
        major: 0,
        minor: 0,
        uid: if fake.owner {
            header.uid
        } else {
            current.map_or_else(|| geteuid().as_raw(), |stat| stat.st_uid)
        },
        gid: if fake.group {
            header.gid
        } else {
            current.map_or_else(|| getegid().as_raw(), |stat| stat.st_gid)
        },
    };
    status.mode |= match header.kind {
        EntryKind::HardLink | EntryKind::Failed | EntryKind::StreamEnd => return Ok(None),
        EntryKind::Directory | EntryKind::DirectoryFinal => S_IFDIR,
        EntryKind::InlineFile | EntryKind::Patched | EntryKind::Offered | EntryKind::Object => S_IFREG,
        EntryKind::Symlink if cx.plan.metadata.keeps_real_symlinks => return Ok(None),
        EntryKind::Symlink => S_IFLNK,
        EntryKind::Special => {
            let node = special::admit(&cx.plan, entry)?;
            status.major = node.major;
            status.minor = node.minor;
            special::kind(node).bits()
        }
    };
    header.mode = status.real_mode() & 0o777;
    if header.kind == EntryKind::Symlink {
        // With the mode of a link, any user could change the target that is restored.
        header.mode &= 0o755;
    }
    if matches!(header.kind, EntryKind::Symlink | EntryKind::Special) {
        header.kind = EntryKind::InlineFile;
        header.size = entry.content.len() as u64;
    }
    let text = status.text();
    let attribute =
        EntryExtension::Attribute(Attribute { name: STATUS_NAME.to_bytes(), value: text.as_bytes() });
    let mut extra = ExtraList::default();
    if !extension_records(entry.extra)
        .map_while(Result::ok)
        .chain([attribute])
        .all(|record| extra.push(&record))
    {
        return Err(EntryError::new(
            ErrorCode::Io,
            entry.name,
            "with --fake-super, its extended attributes exceed 64 KiB",
        ));
    }
    Ok(Some(StoredEntry { header, extra }))
}

fn stored_attributes(extra: &[u8]) -> Result<ExtraList, Errno> {
    let mut list = ExtraList::default();
    for record in extension_records(extra).map_while(Result::ok) {
        let fits = if let EntryExtension::Attribute(attribute) = record {
            fake_super::stored(attribute)?.is_none_or(|stored| {
                list.push(&EntryExtension::Attribute(Attribute { name: &stored.name, value: &stored.value }))
            })
        } else {
            list.push(&record)
        };
        if !fits {
            return Err(Errno::EOVERFLOW);
        }
    }
    Ok(list)
}
