//! Decides whether a name at the source stands for a volume: a block device whose content is sent or compared.
use dwcp_abi::wire::{EntryExtension, ErrorCode, Node, NodeKind};
use nix::dir::Type;
use nix::fcntl::AtFlags;
use nix::sys::stat::fstatat;

use super::{Examination, Examiner};
use crate::error::EntryError;
use crate::metadata::kind_of;
use crate::paths::unsafe_link::is_unsafe_at;
use crate::source::entry::{Body, Examined, Records};
use crate::source::source_file;
use crate::storage::stamp::stat_file;

impl Examination<'_> {
    /// Whether a block device or a symbolic link stands for a volume's content, and not for itself.
    pub(super) fn is_volume(&self) -> bool {
        let Examiner { plan, may_read_volumes, .. } = *self.examiner;
        let copies = plan.content.reads_all_volumes;
        let writes = plan.content.writes_volumes;
        let is_source = self.name.source().is_some();
        let is_candidate = if is_source {
            copies || writes || may_read_volumes && plan.content.reads_named_volumes
        } else if self.name.kind == Some(Type::BlockDevice) {
            copies
        } else {
            // A volume group holds links such as `../dm-3`. If a link stays in the tree, the job sends its node anyway.
            copies && writes && (self.name.is_listed || is_unsafe_at(self.parent, self.leaf, self.path))
        };
        is_candidate
            && match fstatat(self.parent, self.leaf, AtFlags::empty()) {
                Ok(target) => kind_of(&target) == Some(Type::BlockDevice),
                // The link of an inactive volume must fail, and not be skipped.
                Err(_) => is_source && copies && writes && may_read_volumes,
            }
    }

    /// Examines a block device whose content is sent as a regular file.
    pub(super) fn volume(&self) -> Result<Examined, EntryError> {
        if !self.examiner.may_read_volumes {
            return Err(EntryError::new(ErrorCode::Forbidden, self.path, IN_EXPORT));
        }
        let copies_devices = self.examiner.plan.content.reads_all_volumes;
        if self.examiner.plan.content.is_skipped_by_time && !copies_devices {
            let text = "the modification time of a device does not show whether its content has changed: use \
                --copy-devices, or --checksum instead of --skip-unchanged";
            return Err(EntryError::new(ErrorCode::Io, self.path, text));
        }
        let file = source_file::open_device(self.parent, self.leaf).map_err(|errno| self.error(errno))?;
        let stat = stat_file(&file).map_err(|errno| self.error(errno))?;
        if kind_of(&stat) != Some(Type::BlockDevice) {
            return Err(self.changed());
        }
        if stat.st_size == 0 {
            return Err(EntryError::new(ErrorCode::Io, self.path, "the device is empty, or has no medium"));
        }
        let mut records = Records::default();
        if copies_devices {
            // The record exempts the entry from the quick check.
            records.list.push(&EntryExtension::Node(Node { kind: NodeKind::Block, major: 0, minor: 0 }));
        }
        let content = self.announce(file, &stat, &mut records.list)?;
        Ok(Examined { stat, records, body: Body::Device(content) })
    }
}

const IN_EXPORT: &str =
    "a service does not read a block device for a peer; send it from its own host, or use ssh";
