//! Walks a job's sources depth first and yields each name with its location, for the scanner to examine and pack.
//! Excluded names are skipped.
mod entries;
mod list_ahead;
mod listed;
mod names;
mod rules;
mod selecting;
#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::{ErrorCode, SkipReason};
use dwcp_outcome::CauseKind;
use dwcp_sys::roots::MountTable;
use dwcp_sys::roots::memory::LinkCheck;
use nix::dir::Type;
use nix::errno::Errno;
use nix::sys::stat::FileStat;

use super::directory::Directory;
use super::entry::read_error;
use super::roots::{OpenedSource, Source};
use super::source_merge::{Duplicate, Sought, Sources};
use crate::error::EntryError;
use crate::filters::{DirectoryRules, Filters};
use crate::metadata::kind_of;
use crate::own_files::{OWN_FILE, OwnFiles, Reserved};
use crate::paths::regular::is_same;
use crate::paths::selection::{Naming, Place};
use crate::paths::temp_name::{is_temporary, split};
use crate::plan::ScanPlan;
use crate::policies::{RecordPolicy, Sorting, WalkPolicy};
use crate::storage::content::Content;
use crate::storage::mount_point;
use names::{Frame, Settings};

/// The current position in the sources.
#[derive(Debug)]
pub(crate) struct Walk {
    pub(crate) sources: Sources,
    plan: WalkPolicy,
    records: RecordPolicy,
    pub(crate) filters: Arc<Filters>,
    /// The receiver's rules. As in rsync, `--prune-empty-dirs` spares the directories that they protect.
    pub(crate) unpruned: Filters,
    /// All sources of a job have the same ones.
    pub(crate) own_files: OwnFiles,

    depth_max: usize,
    /// Those of the current source.
    settings: Arc<Settings>,
    /// The parent directory of the current source, unless the source's contents are sent.
    top: Option<Arc<Directory>>,
    stack: Vec<Frame>,
    /// The per-directory rules that apply above the current source.
    top_rules: DirectoryRules,
    rival_rules: Option<rules::RivalRules>,
    /// Path of the current item, relative to the destination.
    path: Vec<u8>,
    /// The current item is a directory that an earlier source also has, so their contents are merged.
    is_merged: bool,
    /// Another source has the current path too.
    has_rival: bool,
    /// The number of skipped temporary files of other transfers.
    pub(crate) incomplete: u64,
    /// The first name that a merge file includes, but that a fetch leaves out.
    pub(crate) first_overruled: Option<Vec<u8>>,
    /// It is read when `--one-file-system` first meets a mount point.
    mounts: MountTable,
    /// The listed paths below the previous item, if that is not a directory.
    unreachable: Range<usize>,
    /// The status of the current name, if it was read with its directory.
    known_stat: Option<Result<Box<FileStat>, Errno>>,
    /// The current item's place among the listed paths.
    place: Place,
    /// The directory and name of what the current item refers to, if it is a symlink that is followed.
    followed: Option<(Arc<Directory>, Vec<u8>)>,
    /// The walk has followed a symlink.
    has_followed: bool,
    /// Refuses a followed symlink that leads to a bare mount point.
    pub(crate) link_check: Option<LinkCheck>,
    /// Names and modes that are sent as empty directories before the sources.
    pub(crate) invented: std::vec::IntoIter<(Vec<u8>, u32)>,
}

/// The item at the current path.
#[derive(Debug)]
enum Item {
    /// A name in the current directory, with its type if the directory entry has one.
    Name(Option<Type>),
    /// A directory whose contents go directly into the destination.
    Contents(OwnedFd),
    /// A source that is a provider.
    Provided(Arc<Content>),
    /// An entry that cannot be read.
    Broken(EntryError),
    /// An entry that the job leaves out.
    Skipped(SkipReason),
    /// One of the node's own files or directories.
    OwnFile,
    /// A directory with this mode that no file system has.
    Invented(u32),
}

impl Walk {
    /// Creates a walk over `sources`.
    pub(crate) fn new(sources: Vec<Source>, plan: ScanPlan, depth_max: usize) -> Self {
        let ScanPlan { policies, filters, unpruned, selections, .. } = plan;
        let own_files = sources.first().map(Source::own_files).unwrap_or_default();
        let mut sources = Sources::new(sources, selections, policies.walk.stays_on_file_systems);
        if policies.walk.sorting == Sorting::Complete {
            sources.sort_as_rsync();
        }
        Self {
            sources,
            filters: Arc::new(filters),
            unpruned,
            own_files,
            depth_max,
            settings: Arc::default(),
            top: None,
            stack: Vec::new(),
            top_rules: DirectoryRules::default(),
            rival_rules: None,
            path: Vec::new(),
            is_merged: false,
            has_rival: false,
            incomplete: 0,
            first_overruled: None,
            mounts: MountTable::default(),
            unreachable: 0..0,
            known_stat: None,
            plan: policies.walk,
            records: policies.records,
            place: Place::default(),
            followed: None,
            has_followed: false,
            link_check: None,
            invented: Vec::new().into_iter(),
        }
    }

    /// Advances to the next name that is not excluded.
    fn next(&mut self) -> Option<Item> {
        loop {
            self.followed = None;
            self.known_stat = None;
            self.place = Place::default();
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
            if matches!(item, Item::Name(_))
                && self.own_files.reserves(self.parent(), self.leaf()) == Some(Reserved::Own)
            {
                return Some(self.own_file());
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

    /// The item for a current name that is one of the node's own files. If the user has listed it, the job must not
    /// succeed without it.
    fn own_file(&self) -> Item {
        if self.place.naming != Naming::Found && self.plan.names_listed_paths() {
            return Item::Broken(EntryError::system(OWN_FILE, "read the listed path", &self.path));
        }
        Item::OwnFile
    }

    /// Decides between the current name and the same path in other sources. An entry that loses is reported, unless it
    /// is the very same file as the one that wins.
    fn merge(&mut self, item: Item) -> Option<Item> {
        self.is_merged = false;
        if !matches!(item, Item::Name(_)) || self.sources.all.len() == 1 {
            return Some(item);
        }
        let is_directory = |stat: &FileStat| kind_of(stat) == Some(Type::Directory);
        let is_listed_as_directory = self.is_directory(&item);
        self.sources.note(&self.path, is_listed_as_directory);
        let first = self.first_rival(Sought::Any, 0);
        self.has_rival = first.is_some();
        let Some(first) = first else { return Some(item) };
        // The visit reports a name that cannot be inspected.
        let Ok(stat) = self.stat() else { return Some(item) };
        // Thousands of sources may have this path, but only the first entry and the first directory can win.
        let winner = if is_directory(&first.stat) {
            first
        } else {
            self.first_rival(Sought::Directory, first.source + 1).unwrap_or(first)
        };
        let omitted = |text| {
            if self.plan.skips_silently {
                return Some(Item::Skipped(SkipReason::Unselected));
            }
            Some(Item::Broken(EntryError::new(CauseKind::LeftOut, &self.path, text)))
        };
        if !is_directory(&stat) && is_directory(&winner.stat) {
            return omitted(TYPE_CONFLICT);
        }
        // A directory takes precedence over the other types. Among equals, the earlier source does.
        if is_directory(&stat) != is_directory(&winner.stat) || !winner.is_earlier {
            return Some(item);
        }
        // The earlier source may not have sent the contents of a mount point, or those that it does not list.
        let is_partial = self.sources.stays_on_file_systems || self.sources.has_lists;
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

    /// The first entry that another source sends under the current path, among the sources from the index `start` on.
    fn first_rival(&mut self, sought: Sought, mut start: usize) -> Option<Duplicate> {
        loop {
            let rival = self.sources.next_rival(&self.path, sought, start)?;
            let is_directory = kind_of(&rival.stat) == Some(Type::Directory);
            if self.reaches_in_source(rival.source) && !self.is_excluded_in_source(rival.source, is_directory)
            {
                return Some(rival);
            }
            start = rival.source + 1;
        }
    }

    fn is_excluded(&self, item: &Item) -> bool {
        match item {
            // As in rsync, the rules apply to listed paths but not to the directories on the way to them.
            Item::Name(_) if self.is_implied() => self.leads_only_to_excluded(),
            // rsync reports a missing source even if a rule matches its name.
            Item::Name(_)
                if self.plan.checks_named_paths && self.stack.is_empty() && self.stat().is_err() =>
            {
                false
            }
            Item::Name(_) | Item::Provided(_) => self.excludes_current(|| self.is_directory(item)),
            Item::Contents(_) | Item::Broken(_) | Item::Skipped(_) | Item::OwnFile | Item::Invented(_) => {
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
            self.path.truncate(frame.scope.path.len());
            match frame.next(&mut self.path) {
                Some(Ok(name)) => {
                    if name.is_listed {
                        self.place = frame.scope.place(&self.path);
                    }
                    self.known_stat = name.stat;
                    return Some(Item::Name(name.kind));
                }
                Some(Err(errno)) => {
                    return Some(Item::Broken(EntryError::system(errno, "read the directory", &self.path)));
                }
                None => drop(self.stack.pop()),
            }
        }
        let source = self.sources.begin_next()?;
        Some(self.begin(&source))
    }

    fn begin(&mut self, source: &Source) -> Item {
        self.path.clear();
        self.top = None;
        self.settings = Arc::new(Settings {
            filters: Arc::clone(&self.filters),
            selection: self.sources.selections.get(self.sources.index()).cloned().flatten(),
            plan: self.plan,
            stays_on_file_systems: self.sources.stays_on_file_systems,
            depth_max: self.depth_max,
        });
        if let Some(content) = source.open_provided() {
            self.path = source.name();
            return content.map_or_else(Item::Broken, |content| self.provided(content));
        }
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
                self.top = Some(Directory::new(parent));
                Item::Name(None)
            }
            Err(entry_error)
                if entry_error.cause.code() == ErrorCode::NotFound && self.ignores_missing_source() =>
            {
                self.path = source.name();
                Item::Skipped(SkipReason::Unselected)
            }
            Err(entry_error) => {
                self.path = source.name();
                Item::Broken(entry_error)
            }
        }
    }

    fn provided(&self, content: Content) -> Item {
        // Lists and the merging of sources look names up in directories, and no directory has a provider.
        if self.sources.selection().is_some() || self.sources.may_have_rival(&self.path) {
            let text =
                "is not a file, so it cannot have a list or be merged with other sources; send it alone";
            return Item::Broken(EntryError::new(ErrorCode::Io, &self.path, text));
        }
        Item::Provided(Arc::new(content))
    }

    /// The number of nested directories that are open.
    fn depth(&self) -> usize {
        self.stack.len()
    }

    /// The directory that holds the current name.
    fn parent(&self) -> &Arc<Directory> {
        match (&self.followed, self.stack.last(), &self.top) {
            (Some((parent, _)), ..) | (None, None, Some(parent)) => parent,
            (None, Some(frame), _) => &frame.scope.directory,
            (None, None, None) => unreachable!("a name has a frame or a top that holds it"),
        }
    }

    /// The current name inside [`Walk::parent`].
    fn leaf(&self) -> &[u8] {
        self.followed.as_ref().map_or(split(&self.path).1, |(_, leaf)| leaf)
    }

    fn stat(&self) -> Result<FileStat, Errno> {
        match self.known_stat.as_ref().filter(|_| self.followed.is_none()) {
            Some(known) => known.as_deref().copied().map_err(|errno| *errno),
            None => mount_point::status(self.parent(), self.leaf(), self.sources.stays_on_file_systems),
        }
    }

    /// The type of the current name, for directory entries that have none.
    fn file_type(&self) -> Result<Option<Type>, EntryError> {
        self.stat().map(|stat| kind_of(&stat)).map_err(|errno| self.entry_error(errno))
    }

    /// The source, if the current name is itself one.
    fn source_at_name(&self) -> Option<&Source> {
        self.sources.current().filter(|_| self.stack.is_empty())
    }

    fn entry_error(&self, errno: Errno) -> EntryError {
        read_error(errno, &self.path, self.source_at_name())
    }
}

const DUPLICATE_NAME: &str =
    "left out, because an earlier source has the same name; send it to another directory";
const TYPE_CONFLICT: &str =
    "left out, because another source has a directory of the same name; send it to another directory";
