//! Walks a job's sources depth first and yields each name with its location, for the scanner to pack. Excluded
//! names are skipped.
mod listed;
mod names;
mod rules;
mod selecting;

use super::offers::Offer;
use super::roots::{Base, OpenedSource, Source};
use super::seen_files::Linked;
use super::selection::{Naming, Place, Selection};
use super::source_merge::Sources;
use crate::error::EntryError;
use crate::filters::{DirectoryRules, Filters};
use crate::metadata::kind_of;
use crate::paths::beneath::Links;
use crate::paths::regular::is_same;
use crate::paths::temp_name::{is_temporary, split};
use dwcp_abi::wire::{EntryHeader, ErrorCode, FLAG_ONLY_ENTRY, SkipReason, SyncFlag, SyncFlags};
use names::{Names, next_name};
use nix::dir::{Dir, Type};
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, fstatat};
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The current position in the sources.
#[derive(Debug)]
pub(crate) struct Walk {
    pub(crate) sources: Sources,
    pub(crate) flags: SyncFlags,
    pub(crate) filters: Filters,
    /// The receiver's rules. As in rsync, `--prune-empty-dirs` spares the directories that they protect.
    pub(crate) unpruned: Filters,
    /// There is one source, and it is not a directory's contents.
    one_name: bool,
    /// The current source was specified by the local operator, not by a peer.
    is_local: bool,
    /// The parent directory of the current source, unless the source's contents are sent.
    top: Option<OwnedFd>,
    stack: Vec<Frame>,
    /// The per-directory rules that apply above the current source.
    top_rules: DirectoryRules,
    /// The rules of the directory that is entered next.
    next_rules: DirectoryRules,
    rival_rules: Option<rules::RivalRules>,
    /// Path of the current item, relative to the destination.
    pub(crate) path: Vec<u8>,
    /// The current item is a directory that an earlier source also has, so their contents are merged.
    pub(crate) is_merged: bool,
    /// The number of skipped temporary files of other transfers.
    pub(crate) incomplete: u64,
    /// The first name that a merge file includes, but that a fetch leaves out.
    pub(crate) first_overruled: Option<Vec<u8>>,
    /// The first directory with a per-directory rule that ends in a blank.
    pub(crate) first_blank_rule: Option<Vec<u8>>,
    /// The listed paths below the previous item, if that is not a directory.
    unreachable: Range<usize>,
    /// Set while the walk is suspended to revisit an offered file.
    again: Option<Rescan>,
    /// The current item's place among the listed paths.
    place: Place,
    /// The directory and name of what the current item refers to, if it is a symlink that is followed.
    followed: Option<(OwnedFd, Vec<u8>)>,
    /// The walk has followed a symlink.
    has_followed: bool,
    /// Names and modes that are sent as empty directories before the sources.
    pub(crate) invented: std::vec::IntoIter<(Vec<u8>, u32)>,
}

/// A directory that is being read.
#[derive(Debug)]
struct Frame {
    directory: Dir,
    names: Names,
    path_length: usize,
    rules: DirectoryRules,
    /// The listed paths below it that remain. They follow the other names.
    listed: Range<usize>,
    /// All its names are sent, and not only the listed ones.
    is_whole: bool,
    has_unread_names: bool,
    device: u64,
}

/// The location of an offered file that is being revisited.
#[derive(Debug)]
struct Rescan {
    parent: Option<OwnedFd>,
    linked: Option<Linked>,
    /// The path at which the walk resumes.
    walked: Vec<u8>,
}

/// The item at the current path.
#[derive(Debug)]
pub(crate) enum Item {
    /// A name in the current directory, with its type if the directory entry has one.
    Name(Option<Type>),
    /// A directory whose contents go directly into the destination.
    Contents(OwnedFd),
    /// An entry that cannot be read.
    Broken(EntryError),
    /// The header with which the current file was sent, if links to it carry another mtime.
    Renewed(EntryHeader),
    /// An entry that the job leaves out.
    Skipped(SkipReason),
    /// A directory with this mode that no file system has.
    Invented(u32),
}

impl Walk {
    /// Creates a walk over `sources`, in order, that skips what `filters` exclude. It opens nothing yet.
    pub(crate) fn new(sources: Vec<Source>, filters: Filters) -> Self {
        Self {
            one_name: sources.len() == 1,
            sources: Sources::new(sources),
            filters,
            unpruned: Filters::default(),
            is_local: false,
            top: None,
            stack: Vec::new(),
            top_rules: DirectoryRules::default(),
            next_rules: DirectoryRules::default(),
            rival_rules: None,
            path: Vec::new(),
            is_merged: false,
            incomplete: 0,
            first_overruled: None,
            first_blank_rule: None,
            unreachable: 0..0,
            again: None,
            flags: SyncFlags::NONE,
            place: Place::default(),
            followed: None,
            has_followed: false,
            invented: Vec::new().into_iter(),
        }
    }

    /// Sets whether file systems mounted inside a source are skipped. Their names then do not conflict with later
    /// sources.
    pub(crate) fn stays_on_file_systems(&mut self, stays: bool) {
        self.sources.stays_on_file_systems = stays;
    }

    /// Makes an offered file the current item. The walk is suspended until [`Walk::next`].
    pub(crate) fn revisit(&mut self, offer: Offer) -> Item {
        let mut parent = offer.parent();
        self.followed = None;
        let copies_links = self.flags.has_any(&[SyncFlag::CopyLinks, SyncFlag::CopyUnsafeLinks]);
        let last = if copies_links { Links::Follow } else { Links::Refuse };
        if self.has_followed && (parent.is_err() || last == Links::Follow) {
            self.followed = self.sources.locate(&offer.path, last).ok();
            parent = self
                .followed
                .as_ref()
                .map_or(parent, |(parent, _)| parent.try_clone().map_err(|_| Errno::EMFILE));
        }
        let before = std::mem::replace(&mut self.path, offer.path);
        let walked = self.again.take().map_or(before, |again| again.walked);
        let item = match &parent {
            Ok(_) => Item::Name(Some(Type::File)),
            Err(errno) => Item::Broken(EntryError::system(*errno, "read it", &self.path)),
        };
        self.again = Some(Rescan { parent: parent.ok(), linked: offer.linked, walked });
        item
    }

    /// Advances to the next name that is not excluded.
    pub(crate) fn next(&mut self) -> Option<Item> {
        if let Some(again) = self.again.take() {
            self.path = again.walked;
        }
        loop {
            (self.followed, self.place) = (None, Place::default());
            let item = self.next_found()?;
            let item = self.classify(item);
            if self.is_excluded(&item) {
                if self.overrules_merge_file(&item) {
                    // The receiver keeps the copy of a skipped name, even with `--delete-excluded`.
                    self.first_overruled.get_or_insert_with(|| self.path.clone());
                    return Some(Item::Skipped(SkipReason::Unselected));
                }
                continue;
            }
            if self.is_pruned(&item) {
                continue;
            }
            // A temporary name that is itself a source is sent, and the receiver refuses it.
            if matches!(item, Item::Name(_)) && !self.stack.is_empty() && is_temporary(split(&self.path).1) {
                self.incomplete += 1;
            } else if let Some(item) = self.merge(item) {
                return Some(item);
            }
        }
    }

    /// Decides between the current name and the same path in other sources. An entry that loses is reported, unless it
    /// is the very same file as the one that wins.
    fn merge(&mut self, item: Item) -> Option<Item> {
        self.is_merged = false;
        if !matches!(item, Item::Name(_)) {
            return Some(item);
        }
        let is_directory = |stat: &FileStat| kind_of(stat) == Some(Type::Directory);
        let mut rivals = self.sources.rivals(&self.path);
        rivals.retain(|rival| self.reaches_in_source(rival.source));
        rivals.retain(|rival| !self.is_excluded_in_source(rival.source, is_directory(&rival.stat)));
        if rivals.is_empty() {
            return Some(item);
        }
        // The visit reports a name that cannot be inspected.
        let Ok(stat) = self.stat() else { return Some(item) };
        let omitted = |text| {
            if self.flags.has(SyncFlag::Rsync) {
                return Some(Item::Skipped(SkipReason::Unselected));
            }
            Some(Item::Broken(EntryError {
                omitted: true,
                ..EntryError::new(ErrorCode::Io, &self.path, text)
            }))
        };
        let directory = rivals.iter().find(|rival| is_directory(&rival.stat));
        if !is_directory(&stat) && directory.is_some() {
            return omitted(TYPE_CONFLICT);
        }
        let winner = if is_directory(&stat) { directory } else { rivals.first() };
        let Some(winner) = winner.filter(|winner| winner.is_earlier) else { return Some(item) };
        // The earlier source may not have sent the contents of a mount point, or those that it does not list.
        let is_partial =
            self.sources.stays_on_file_systems || !self.sources.selections.iter().all(Option::is_none);
        let is_whole = !(is_partial && is_directory(&stat));
        if is_same(&winner.stat, &stat) && is_whole {
            return None;
        }
        if !is_directory(&stat) {
            return omitted(DUPLICATE_NAME);
        }
        self.is_merged = true;
        Some(item)
    }

    fn is_excluded(&self, item: &Item) -> bool {
        match item {
            // As in rsync, the rules apply to listed paths but not to the directories on the way to them.
            Item::Name(_) if self.is_implied() => self.leads_only_to_excluded(),
            // rsync reports a missing source even if a rule matches its name.
            Item::Name(_)
                if self.flags.has(SyncFlag::Rsync) && self.stack.is_empty() && self.stat().is_err() =>
            {
                false
            }
            Item::Name(_) => self.excludes_current(|| self.is_directory(item)),
            Item::Contents(_) | Item::Broken(_) | Item::Renewed(_) | Item::Skipped(_) | Item::Invented(_) => {
                false
            }
        }
    }

    /// An entry that cannot be inspected counts as a non-directory. Its visit reports the error.
    fn is_directory(&self, item: &Item) -> bool {
        let Item::Name(kind) = item else { return false };
        kind.or_else(|| self.file_type().ok().flatten()) == Some(Type::Directory)
    }

    /// The next name from the innermost unfinished directory, or else from the next source.
    fn next_found(&mut self) -> Option<Item> {
        if let Some((name, mode)) = self.invented.next() {
            self.path = name;
            return Some(Item::Invented(mode));
        }
        if let Some(item) = self.next_unreachable() {
            return Some(item);
        }
        while let Some(frame) = self.stack.last_mut() {
            self.path.truncate(frame.path_length);
            if !frame.has_unread_names {
                let child = self
                    .sources
                    .selection()
                    .and_then(|selection| selection.next_child(&mut frame.listed, frame.path_length));
                let Some((path, place)) = child else {
                    self.stack.pop();
                    continue;
                };
                (self.path, self.place) = (path.to_vec(), place);
                return Some(Item::Name(None));
            }
            match frame.names.next(&mut frame.directory) {
                None => frame.has_unread_names = false,
                Some(Ok(entry)) => {
                    let name = entry.file_name().to_bytes();
                    if matches!(name, b"." | b"..") {
                        continue;
                    }
                    if !self.path.is_empty() {
                        self.path.push(b'/');
                    }
                    self.path.extend_from_slice(name);
                    let is_listed =
                        |selection: &Selection| selection.place(&self.path).naming != Naming::Found;
                    if !frame.listed.is_empty() && self.sources.selection().is_some_and(is_listed) {
                        // It is visited with the listed names, among which may be some that the directory does not show.
                        continue;
                    }
                    return Some(Item::Name(entry.file_type()));
                }
                Some(Err(errno)) => {
                    frame.has_unread_names = false;
                    return Some(Item::Broken(EntryError::system(errno, "read the directory", &self.path)));
                }
            }
        }
        let source = self.sources.begin_next()?;
        Some(self.begin(&source))
    }

    fn begin(&mut self, source: &Source) -> Item {
        self.path.clear();
        self.top = None;
        self.is_local = matches!(source.base, Base::Local);
        let opened = source.open().and_then(|opened| {
            self.top_rules = self.rules_above(source, &opened)?;
            Ok(opened)
        });
        match opened {
            Ok(OpenedSource::Contents(directory)) => {
                let whole = Place { naming: Naming::Contents, below: 0..0 };
                self.place = self.sources.selection().map_or(whole, |selection| selection.place(b""));
                Item::Contents(directory)
            }
            Ok(OpenedSource::Entry(..)) if self.sources.selection().is_some() => {
                self.path = source.name();
                Item::Broken(EntryError::new(
                    ErrorCode::Io,
                    source.shown(),
                    "a source with a list must end with a slash",
                ))
            }
            Ok(OpenedSource::Entry(parent, name)) => {
                self.path = name;
                self.top = Some(parent);
                Item::Name(None)
            }
            Err(entry_error) if entry_error.code == ErrorCode::NotFound && self.ignores_missing_source() => {
                self.path = source.name();
                Item::Skipped(SkipReason::Unselected)
            }
            Err(entry_error) => {
                self.path = source.name();
                Item::Broken(entry_error)
            }
        }
    }

    /// Descends into the current directory, after [`Walk::read_rules`].
    pub(crate) fn enter(&mut self, directory: OwnedFd, device: u64) -> Result<(), EntryError> {
        let directory = Dir::from_fd(directory).map_err(|errno| self.entry_error(errno))?;
        let listed = self.place.below.clone();
        let is_whole = self.sends_all_entries();
        let rules = std::mem::take(&mut self.next_rules);
        self.stack.push(Frame {
            directory,
            names: if self.flags.has(SyncFlag::Rsync) { Names::Sorted(Vec::new()) } else { Names::Unsorted },
            path_length: self.path.len(),
            rules,
            listed,
            is_whole,
            has_unread_names: is_whole,
            device,
        });
        Ok(())
    }

    /// The number of nested directories that are open.
    pub(crate) fn depth(&self) -> usize {
        self.stack.len()
    }

    /// Whether the current file was offered before.
    pub(crate) fn was_offered(&self) -> bool {
        self.again.is_some()
    }

    /// The current file's identity and mtime when it was offered, if it has other names.
    pub(crate) fn linked(&self) -> Option<Linked> {
        self.again.as_ref().and_then(|again| again.linked)
    }

    /// Whether a sent path still refers to this file.
    pub(crate) fn leads_to(&self, path: &[u8], file: &FileStat) -> bool {
        self.sources.has(path, file)
    }

    /// The directory that holds the current name.
    pub(crate) fn parent(&self) -> BorrowedFd<'_> {
        if let Some((parent, _)) = &self.followed {
            return parent.as_fd();
        }
        if let Some(parent) = self.again.as_ref().and_then(|again| again.parent.as_ref()) {
            return parent.as_fd();
        }
        match (self.stack.last(), &self.top) {
            (Some(frame), _) => frame.directory.as_fd(),
            (None, Some(top)) => top.as_fd(),
            (None, None) => unreachable!("a name has a frame or a top that holds it"),
        }
    }

    /// The current name inside [`Walk::parent`].
    pub(crate) fn leaf(&self) -> &[u8] {
        self.followed.as_ref().map_or(split(&self.path).1, |(_, leaf)| leaf)
    }

    /// Whether the current name is a symlink that is followed.
    pub(crate) fn is_followed(&self) -> bool {
        self.followed.is_some()
    }

    /// Whether the current name is itself a source of the local operator.
    pub(crate) fn is_named(&self) -> bool {
        self.is_local && self.stack.is_empty()
    }

    pub(crate) fn sole_flag(&self) -> u8 {
        if self.one_name && self.stack.is_empty() && self.again.is_none() { FLAG_ONLY_ENTRY } else { 0 }
    }

    pub(crate) fn stat(&self) -> Result<FileStat, EntryError> {
        fstatat(self.parent(), self.leaf(), AtFlags::AT_SYMLINK_NOFOLLOW)
            .map_err(|errno| self.entry_error(errno))
    }

    /// The type of the current name, for directory entries that have none.
    pub(crate) fn file_type(&self) -> Result<Option<Type>, EntryError> {
        self.stat().map(|stat| kind_of(&stat))
    }

    pub(crate) fn entry_error(&self, errno: Errno) -> EntryError {
        let is_source = self.stack.is_empty() && self.again.is_none();
        if errno == Errno::ENOENT && !is_source {
            // The source no longer has the entry, so the receiver lacks nothing. The name is not deleted there in this
            // job.
            let entry_error =
                EntryError::new(ErrorCode::Changed, &self.path, "vanished while its directory was read");
            return EntryError { omitted: true, ..entry_error };
        }
        // For a source, report the full path as it was specified.
        match self.sources.current().filter(|_| is_source) {
            Some(source) => source.refused(errno, "read it"),
            None => EntryError::system(errno, "read it", &self.path),
        }
    }
}

const DUPLICATE_NAME: &str =
    "left out, because an earlier source has the same name; send it to another directory";
const TYPE_CONFLICT: &str =
    "left out, because another source has a directory of the same name; send it to another directory";
