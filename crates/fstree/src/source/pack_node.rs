//! Adds a symbolic link or a special file to a pack.
use std::os::unix::ffi::OsStrExt as _;

use dwcp_abi::wire::{
    EntryExtension, EntryHeader, EntryKind, ErrorCode, Node, NodeKind, PackWriter, SkipReason, SyncFlag,
    TEXT_BYTES_MAX, TreeOptions,
};
use nix::dir::Type;
use nix::sys::stat::{FileStat, major, minor};

use super::pack_entry::Visited;
use super::scanner::Scanner;
use crate::error::EntryError;
use crate::metadata::entry_extensions::ExtraList;
use crate::metadata::{fake_super, header, kind_of};

impl Scanner {
    pub(super) fn visit_link(
        &mut self,
        stat: FileStat,
        pack: &mut PackWriter<'_>,
    ) -> Result<Visited, EntryError> {
        if self.walk.flags.has(SyncFlag::NoLinks) {
            return Ok(self.skip(SkipReason::NotRegular, pack));
        }
        self.note_sent(&stat);
        let target = fake_super::link_target(self.walk.parent(), self.walk.leaf())
            .map_err(|errno| self.walk.entry_error(errno))?;
        if target.len() > TEXT_BYTES_MAX {
            let text = format!("the symbolic link's target exceeds the limit of {TEXT_BYTES_MAX} bytes");
            return Err(EntryError::new(ErrorCode::Io, &self.walk.path, &text));
        }
        let header = EntryHeader { flags: self.walk.sole_flag(), ..header(EntryKind::Symlink, &stat) };
        let mut extra = ExtraList::default();
        self.owners.push(&stat, self.tree, &mut extra);
        Ok(self.pack_node(header, &stat, extra, target.as_bytes(), pack))
    }

    /// Packs a pipe, socket or device node without opening it.
    pub(super) fn visit_special(
        &mut self,
        stat: FileStat,
        pack: &mut PackWriter<'_>,
    ) -> Result<Visited, EntryError> {
        let kind = match kind_of(&stat) {
            Some(Type::Fifo) => NodeKind::Fifo,
            Some(Type::Socket) => NodeKind::Socket,
            Some(Type::CharacterDevice) => NodeKind::Character,
            Some(Type::BlockDevice) => NodeKind::Block,
            Some(Type::Directory | Type::File | Type::Symlink) | None => return Err(self.special()),
        };
        let (wanted, major, minor) = match kind {
            NodeKind::Fifo | NodeKind::Socket => (TreeOptions::SPECIALS, 0, 0),
            NodeKind::Character | NodeKind::Block => {
                // Linux device numbers have 12 and 20 bits (makedev(3)).
                (TreeOptions::DEVICES, major(stat.st_rdev) as u32, minor(stat.st_rdev) as u32)
            }
        };
        if !self.tree.has(wanted) && self.walk.flags.has(SyncFlag::Rsync) {
            return Ok(self.skip(SkipReason::NotRegular, pack));
        }
        if !self.tree.has(wanted) {
            return Err(self.special());
        }
        self.note_sent(&stat);
        let mut extra = ExtraList::default();
        extra.push(&EntryExtension::Node(Node { kind, major, minor }));
        self.owners.push(&stat, self.tree, &mut extra);
        let header = EntryHeader { flags: self.walk.sole_flag(), ..header(EntryKind::Special, &stat) };
        Ok(self.pack_node(header, &stat, extra, &[], pack))
    }

    /// Packs a symlink or special file. A later name of one is a complete entry too, so that it passes the same checks
    /// at the receiver, and it also refers to the first name.
    fn pack_node(
        &mut self,
        header: EntryHeader,
        stat: &FileStat,
        mut extra: ExtraList,
        content: &[u8],
        pack: &mut PackWriter<'_>,
    ) -> Visited {
        // The entry itself is still sent.
        self.pending_error = self
            .attributes
            .read_node(self.walk.parent(), self.walk.leaf(), &self.walk.path, stat.st_mode, &mut extra)
            .err();
        let has_names = self.links_nodes && stat.st_nlink > 1 && self.tree.has(TreeOptions::HARD_LINKS);
        let first = if has_names { self.seen.first_name(stat) } else { None };
        if let Some((_, first)) = &first {
            extra.push(&EntryExtension::FirstName(first));
        }
        if pack.append_with(header, &self.walk.path, extra.as_bytes(), content).is_err() {
            return Visited::PackFull;
        }
        if first.is_some() {
            self.seen.pass(stat);
        } else if has_names {
            self.seen.insert(stat, &self.walk.path);
        }
        Visited::Packed(0)
    }

    pub(super) fn special(&self) -> EntryError {
        let text = "not a regular file, directory or symbolic link; it is left out unless --specials or --devices \
            is given";
        EntryError { omitted: true, ..EntryError::new(ErrorCode::Io, &self.walk.path, text) }
    }
}
