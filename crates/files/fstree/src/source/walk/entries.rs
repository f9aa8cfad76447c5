//! Turns the walk's current item into an [`Entry`], and descends into it if it is a directory.
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use dwcp_abi::wire::{ErrorCode, FLAG_MOUNTED, SkipReason};
use dwcp_sys::roots::MountTable;
use nix::dir::Type;
use nix::errno::Errno;
use nix::sys::stat::{FileStat, fstat};

use super::names::{Frame, Scope};
use super::{Item, Walk, list_ahead};
use crate::error::EntryError;
use crate::paths::beneath::Links;
use crate::paths::selection::Naming;
use crate::source::directory::{Directory, Holder};
use crate::source::entry::{Entered, Entry, Name, Origin, Records, Subject, check_path};
use crate::source::examine::original_status;
use crate::source::roots::Source;
use crate::source::source_file;
use crate::storage::mount_point;

impl Walk {
    /// The next entry that is not excluded.
    pub(in crate::source) fn next_entry(&mut self) -> Option<Entry> {
        let subject = match self.next()? {
            Item::Name(kind) => self.name_or_directory(kind),
            Item::Contents(_) if !self.sends_directory() && !self.is_implied() => {
                let path = self.sources.current().map(Source::name).unwrap_or_default();
                return Some(Entry { path, subject: Subject::SkippedContents });
            }
            Item::Contents(directory) => self.read(directory).and_then(|frame| self.enter(frame)),
            Item::Provided(content) => check_path(&self.path).map(|()| Subject::Provided(content)),
            Item::Broken(entry_error) => Err(entry_error),
            Item::Skipped(reason) => Ok(Subject::Skipped(reason)),
            Item::OwnFile => Ok(Subject::OwnFile),
            Item::Invented(mode) => check_path(&self.path).map(|()| Subject::Invented(mode)),
        };
        Some(Entry { path: self.path.clone(), subject: subject.unwrap_or_else(Subject::Broken) })
    }

    /// Finds an offered file again if the walk may have reached it through a symlink.
    pub(in crate::source) fn relocate(&self, mut entry: Entry) -> Entry {
        let copies_links = self.plan.follows_all_links || self.plan.follows_unsafe_links;
        let last = if copies_links { Links::Follow } else { Links::Refuse };
        if self.has_followed
            && let Subject::Name(name) = &mut entry.subject
            && (copies_links || name.holder.open().is_err())
            && let Ok((parent, leaf)) = self.sources.locate(&entry.path, last)
        {
            name.holder = Holder::Open(Directory::new(parent));
            name.followed = Some(leaf);
        }
        entry
    }

    fn name_or_directory(&mut self, kind: Option<Type>) -> Result<Subject, EntryError> {
        if matches!(kind, None | Some(Type::Directory)) {
            check_path(&self.path)?;
        }
        let kind = if kind.is_some() { kind } else { self.file_type()? };
        if kind != Some(Type::Directory) {
            return Ok(self.name(kind));
        }
        if !self.sends_directory() {
            return Ok(Subject::Skipped(SkipReason::Directory));
        }
        if self.plan.only_shows && !self.sends_all_entries() && !self.is_implied() {
            return Ok(self.name(kind));
        }
        let is_whole = self.sends_all_entries();
        let ahead = list_ahead::take_current(&mut self.stack).filter(|Frame { scope, .. }| {
            self.followed.is_none() && scope.is_whole == is_whole && scope.listed == self.place.below
        });
        if let Some(frame) = ahead {
            return self.enter(frame);
        }
        if let Some(stat) = self.served_mount_point() {
            return Ok(self.unopened(stat));
        }
        match source_file::open_directory(self.parent(), self.leaf()) {
            Ok(directory) => self.read(directory).and_then(|frame| self.enter(frame)),
            // Another type has taken the name since it was listed.
            Err(Errno::ELOOP | Errno::ENOTDIR) => {
                self.known_stat = None;
                self.file_type().map(|kind| self.name(kind))
            }
            Err(errno) => Err(self.entry_error(errno)),
        }
    }

    /// The status of the current directory if `--one-file-system` stops there, and its server could be dead or hung.
    fn served_mount_point(&mut self) -> Option<FileStat> {
        if !self.sources.stays_on_file_systems || !self.place.below.is_empty() {
            return None;
        }
        let (mount_id, stat) = mount_point::find(self.parent(), self.leaf())?;
        if !self.is_unnamed_mount_point(stat.st_dev) {
            return None;
        }
        // The mount may be newer than the table.
        if self.mounts.is_local(mount_id).is_none() {
            self.mounts = MountTable::read().unwrap_or_default();
        }
        (self.mounts.is_local(mount_id) != Some(true)).then_some(stat)
    }

    /// An empty directory that stands for a mount point. It has no extended attributes, because only the server has them.
    fn unopened(&self, stat: FileStat) -> Subject {
        Subject::Directory(Box::new(Entered {
            // An entry that has its records reads nothing from this descriptor.
            directory: Arc::clone(self.parent()),
            stat,
            is_top: false,
            closing_flags: (!self.is_merged).then_some(FLAG_MOUNTED),
            is_implied: true,
            is_named_by_dot: false,
            records: Some(Records::default()),
        }))
    }

    fn name(&mut self, kind: Option<Type>) -> Subject {
        let origin = self.source_at_name().map_or(Origin::Walk, |source| Origin::Source {
            source: Box::new(source.clone()),
            is_sole: self.sources.all.len() == 1,
        });
        let mut name = Box::new(Name::new(Holder::Open(Arc::clone(self.parent())), kind, origin));
        name.source_index = self.sources.index();
        name.has_rival = self.has_rival;
        name.is_listed = self.place.naming == Naming::Listed && self.plan.names_listed_paths();
        name.followed = self.followed.take().map(|(_, leaf)| leaf);
        let known_stat = self.known_stat.take().and_then(Result::ok);
        name.stat = if name.followed.is_none() { known_stat } else { None };
        Subject::Name(name)
    }

    /// Reads the current directory. If its merge files cannot be read, it gets no entry, so the receiver deletes
    /// nothing in it.
    fn read(&mut self, descriptor: OwnedFd) -> Result<Frame, EntryError> {
        if self.depth() >= self.depth_max {
            let text = format!("directories are nested deeper than the limit of {} levels", self.depth_max);
            return Err(EntryError::new(ErrorCode::Io, &self.path, &text));
        }
        let stat = fstat(&descriptor).map_err(|errno| self.entry_error(errno))?;
        if self.followed.is_some()
            && let Some(check) = self.link_check.as_mut()
        {
            // The receiver must not take this for an idle mount point, so the kind is a general one.
            check
                .check(descriptor.as_fd())
                .map_err(|text| EntryError::new(ErrorCode::Forbidden, &self.path, &text))?;
        }
        let files = self.merge_files(self.sources.index(), &self.path);
        let rules = self.filters.enter(self.rules(), &descriptor, &self.path, files)?;
        self.stop_at_mount_point(stat.st_dev);
        Ok(Frame::read(Scope {
            settings: Arc::clone(&self.settings),
            directory: Directory::with_device(descriptor, stat.st_dev),
            stat,
            path: self.path.clone(),
            depth: self.depth(),
            rules,
            listed: self.place.below.clone(),
            is_whole: self.sends_all_entries(),
        }))
    }

    fn enter(&mut self, frame: Frame) -> Result<Subject, EntryError> {
        let scope = &frame.scope;
        // A bind mount shows an own directory under a name that is not reserved.
        if self.own_files.contains(&scope.stat) {
            return Ok(Subject::OwnFile);
        }
        let stat = original_status(self.records, &scope.directory, scope.stat, &self.path)?;
        // If several sources contain the same directory, it gets its metadata from the first source.
        let is_closed = !self.path.is_empty() && !self.is_merged;
        let entered = Entered {
            directory: Arc::clone(&scope.directory),
            stat,
            is_top: self.stack.is_empty(),
            closing_flags: is_closed.then_some(if scope.is_whole { 0 } else { FLAG_MOUNTED }),
            is_implied: self.is_implied(),
            is_named_by_dot: self.path.is_empty() && self.is_root_named(),
            records: None,
        };
        self.stack.push(frame);
        Ok(Subject::Directory(Box::new(entered)))
    }
}
