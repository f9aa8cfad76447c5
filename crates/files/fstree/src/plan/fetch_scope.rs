//! The entries that a fetch has requested. The peer applies the sources, the listed paths and the filter rules, but it is
//! not trusted, so the receiver applies them again to every entry (compare CVE-2019-6111 in scp and CVE-2022-29154 in
//! rsync). The scope must admit everything that the walk in `crate::source::walk` can send.
use std::fmt::Debug;

use dwcp_abi::wire::{Entry, EntryKind, FLAG_MOUNTED, FLAG_ONLY_ENTRY, SkipReason, SyncFlag};
use dwcp_outcome::Cause;

use super::request::{Request, invalid};
use super::scan;
use crate::filters::{Filters, Side};
use crate::metadata::entry_extensions::first_name;
use crate::paths::beneath::names_directory;
use crate::paths::selection::{Naming, Selection};
use crate::paths::temp_name::split;
use crate::policies::{Depth, WalkPolicy};

/// The entries that may arrive in the destination. The default admits every entry.
#[derive(Debug, Default)]
pub struct FetchScope(Option<Requested>);

/// The source paths of a fetch.
#[derive(Debug, Clone)]
pub enum FetchSources {
    /// Paths at a configured peer. A path that names an export arrives as the export's contents.
    Exported(Vec<Vec<u8>>),
    /// Paths at a temporary node, which has no exports.
    Plain(Vec<Vec<u8>>),
}

/// Whether the destination existed before the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DestinationAge {
    New,
    Existing,
}

/// Why an entry is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The entry is not among the requested paths, or a rule excludes it.
    NotRequested,
    /// The peer treats an absolute source as an export, whose contents would go into an existing destination.
    ExportContents,
}

#[derive(Debug)]
struct Requested {
    /// The requested paths of all sources, relative to the destination.
    paths: Selection,
    /// The rules that the sender must apply.
    filters: Filters,
    walk: WalkPolicy,
    /// A source is an absolute path that may name an export. Only the peer knows whether it does.
    may_be_export: bool,
    /// A listed path asks for the metadata of the source directory.
    has_root_metadata: bool,
    /// The only source is a single name, so its entry may take the destination's name.
    has_one_name: bool,
    /// The peer has put a symbolic link in the destination's place.
    is_destination_link: bool,
    /// The last entry's parent directory and its extent. Consecutive entries usually have the same parent.
    last_parent: Option<(Vec<u8>, Extent)>,
}

/// How much of a path was requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Extent {
    Nothing,
    /// The entry itself, and any listed paths below it.
    Entry,
    /// The entry and all names in it.
    Contents,
}

impl FetchScope {
    /// The scope of a fetch.
    pub(super) fn new(sources: &FetchSources, request: &Request) -> Result<Self, Cause> {
        let sync = &request.sync;
        // A listing does not touch its destination.
        if sync.has(SyncFlag::List) {
            return Ok(Self::default());
        }
        let filters = request.filters(Side::Sender)?.for_fetch(sync);
        let sources = &sources.followed_by(sync.listed_sources());
        let paths = Selection::of_job_and_names(sync, &sources.names()).map_err(invalid)?;
        Ok(Self(Some(Requested { filters, walk: scan::walk(request), ..Requested::new(sources, paths) })))
    }

    /// The scope of these paths in a peer's exports, without rules or lists.
    #[must_use]
    pub fn of(sources: &[Vec<u8>]) -> Self {
        let sources = FetchSources::Exported(sources.to_vec());
        Self(Some(Requested::new(&sources, Selection::of_names(&sources.names()))))
    }

    /// Records that an earlier attempt has put a symbolic link in the destination's place.
    pub fn note_destination_link(&mut self) {
        if let Some(request) = &mut self.0 {
            request.is_destination_link = true;
        }
    }

    /// Whether any source can have an entry with this path.
    #[must_use]
    pub fn covers(&self, path: &[u8]) -> bool {
        let Some(request) = &self.0 else { return true };
        request.directory_extent(path, DestinationAge::New) != Extent::Nothing
    }

    /// Whether the peer may send a file with this path into an existing destination.
    pub(crate) fn requests_file(&self, path: &[u8]) -> bool {
        let Some(request) = &self.0 else { return true };
        let has_siblings =
            request.directory_extent(split(path).0, DestinationAge::Existing) == Extent::Contents;
        (has_siblings || request.is_listed(path)) && !request.filters.exclude(path, || false)
    }

    /// Decides whether the receiver may act on an entry.
    pub(crate) fn admit(&mut self, entry: &Entry<'_>, age: DestinationAge) -> Result<(), Rejection> {
        let Some(request) = &mut self.0 else { return Ok(()) };
        if request.admits(entry, age) {
            Ok(())
        } else if request.may_be_export && entry.name.is_empty() {
            Err(Rejection::ExportContents)
        } else {
            Err(Rejection::NotRequested)
        }
    }
}

impl FetchSources {
    fn followed_by<'a>(&self, further: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut all = self.clone();
        let (Self::Exported(paths) | Self::Plain(paths)) = &mut all;
        paths.extend(further.map(<[u8]>::to_vec));
        all
    }

    fn paths(&self) -> &[Vec<u8>] {
        let (Self::Exported(paths) | Self::Plain(paths)) = self;
        paths
    }

    fn names(&self) -> Vec<&[u8]> {
        self.paths().iter().map(|path| self.arrives_as(path)).collect()
    }

    /// The name under which a source arrives. It is empty if the source's contents arrive.
    fn arrives_as<'a>(&self, path: &'a [u8]) -> &'a [u8] {
        let is_export_name = matches!(self, Self::Exported(_)) && !path.contains(&b'/');
        if is_export_name || names_directory(path) { b"" } else { split(path).1 }
    }
}

impl Requested {
    fn new(sources: &FetchSources, requested: Selection) -> Self {
        let paths = sources.paths();
        let is_name = |path: &Vec<u8>| !sources.arrives_as(path).is_empty();
        let has_absolute_name = paths.iter().any(|path| path.starts_with(b"/") && is_name(path));
        Self {
            has_root_metadata: requested.names_root(),
            paths: requested,
            filters: Filters::default(),
            walk: WalkPolicy::default(),
            may_be_export: has_absolute_name && matches!(sources, FetchSources::Exported(_)),
            has_one_name: matches!(paths, [path] if is_name(path)),
            is_destination_link: false,
            last_parent: None,
        }
    }

    fn admits(&mut self, entry: &Entry<'_>, age: DestinationAge) -> bool {
        let kind = entry.header.kind;
        if kind == EntryKind::Failed {
            // A failure changes nothing, but the notice of a missing path deletes that path.
            let deletes = entry.header.mode == SkipReason::Missing as u32;
            return !deletes || self.is_listed(entry.name);
        }
        let is_only_entry = entry.header.flags & FLAG_ONLY_ENTRY != 0;
        let is_only_link = is_only_entry && kind == EntryKind::Symlink;
        // The receiver follows a link that is its destination, so any further entry would land at the link's target.
        if self.is_destination_link && !is_only_link {
            return false;
        }
        if is_only_entry && !self.has_one_name {
            return false;
        }
        // The entry without a name sets the destination's metadata, and lets `--delete` clean the destination.
        if entry.name.is_empty() {
            // If the destination only leads to listed paths, the receiver does not clean it.
            return self.has_root_metadata || self.directory_extent(b"", age) != Extent::Nothing;
        }
        let is_admitted = match kind {
            // Without this flag, `--delete` removes every name in the directory that has not arrived.
            EntryKind::DirectoryFinal if entry.header.flags & FLAG_MOUNTED == 0 => {
                self.directory_extent(entry.name, age) == Extent::Contents
            }
            EntryKind::Directory | EntryKind::DirectoryFinal => {
                let parent = self.parent_extent(entry.name, age);
                self.child_extent(parent, entry.name) != Extent::Nothing
            }
            // A link to a file outside the scope would let the peer read or change that file under the new name.
            EntryKind::HardLink => self.admits_file(entry.name, age) && self.admits_file(entry.content, age),
            EntryKind::Symlink => !self.walk.skips_links && self.admits_file(entry.name, age),
            EntryKind::InlineFile
            | EntryKind::Patched
            | EntryKind::Offered
            | EntryKind::Object
            | EntryKind::Special
            | EntryKind::StreamEnd
            | EntryKind::Failed => self.admits_file(entry.name, age),
        };
        let is_admitted = is_admitted && first_name(entry).is_none_or(|first| self.admits_file(first, age));
        self.is_destination_link |= is_admitted && is_only_link;
        is_admitted
    }

    /// Whether an entry other than a directory may have this path.
    fn admits_file(&mut self, path: &[u8], age: DestinationAge) -> bool {
        let is_requested = match self.parent_extent(path, age) {
            Extent::Contents => true,
            Extent::Entry | Extent::Nothing => self.is_listed(path),
        };
        is_requested && !self.filters.exclude(path, || false)
    }

    fn is_listed(&self, path: &[u8]) -> bool {
        self.paths.lists(path)
    }

    fn parent_extent(&mut self, path: &[u8], age: DestinationAge) -> Extent {
        let parent = split(path).0;
        if let Some((known, extent)) = &self.last_parent
            && known == parent
        {
            return *extent;
        }
        let extent = self.directory_extent(parent, age);
        self.last_parent = Some((parent.to_vec(), extent));
        extent
    }

    /// Descends from the destination to a directory, because an excluded directory hides everything below it.
    fn directory_extent(&self, path: &[u8], age: DestinationAge) -> Extent {
        // The contents of an export cannot replace or delete anything in a destination that the job creates.
        let takes_export = self.may_be_export && age == DestinationAge::New;
        let root = match takes_export || self.is_listed(b"") {
            true => self.requested_extent(Naming::Contents),
            false => Extent::Nothing,
        };
        let ends = (1..=path.len()).filter(|end| matches!(path.get(*end), None | Some(b'/')));
        ends.fold(root, |parent, end| self.child_extent(parent, &path[..end]))
    }

    /// The extent of a directory whose parent has the extent `parent`.
    fn child_extent(&self, parent: Extent, path: &[u8]) -> Extent {
        let place = self.paths.place(path);
        let is_listed = matches!(place.naming, Naming::Listed | Naming::Contents);
        let is_requested = is_listed || parent == Extent::Contents;
        if is_requested && !self.filters.exclude(path, || true) {
            self.requested_extent(place.naming)
        } else if place.below.is_empty() {
            Extent::Nothing
        } else {
            // As in rsync, the rules do not apply to the directories on the way to a listed path.
            Extent::Entry
        }
    }

    /// The extent of a requested directory, which depends on `--recursive` and `--dirs`.
    fn requested_extent(&self, naming: Naming) -> Extent {
        let is_recursive = self.walk.is_recursive();
        let has_one_level = naming == Naming::Contents && self.walk.depth == Depth::OneLevel;
        if is_recursive || has_one_level { Extent::Contents } else { Extent::Entry }
    }
}
