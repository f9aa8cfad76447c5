//! Reads the names of one directory in batches: first those that the directory shows, and then the listed ones. Their
//! order decides which name of a file with hard links is transferred, and which ones are linked.
use std::collections::VecDeque;
use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use nix::dir::Type;
use nix::errno::Errno;
use nix::sys::stat::FileStat;
use rustix::fs::{FileType, RawDir};

use crate::filters::{DirectoryRules, Filters, Parent};
use crate::metadata::kind_of;
use crate::paths::selection::{Naming, Place, Selection};
use crate::paths::temp_name::{is_temporary, split};
use crate::policies::{Sorting, WalkPolicy};
use crate::source::directory::Directory;
use crate::storage::mount_point;
use crate::window::{Operation, Task};

/// The settings for all directories of one source.
#[derive(Debug, Default)]
pub(super) struct Settings {
    pub(super) filters: Arc<Filters>,
    pub(super) selection: Option<Arc<Selection>>,
    pub(super) plan: WalkPolicy,
    pub(super) stays_on_file_systems: bool,
    pub(super) depth_max: usize,
}

/// An open directory, and the part of it that is sent.
#[derive(Debug)]
pub(super) struct Scope {
    pub(super) settings: Arc<Settings>,
    pub(super) directory: Arc<Directory>,
    /// Its status before it was read.
    pub(super) stat: FileStat,
    pub(super) path: Vec<u8>,
    /// The number of directories above it in its source.
    pub(super) depth: usize,
    pub(super) rules: DirectoryRules,
    /// The listed paths below it.
    pub(super) listed: Range<usize>,
    /// All its names are sent, and not only the listed ones.
    pub(super) is_whole: bool,
}

/// A directory that is being read.
#[derive(Debug)]
pub(super) struct Frame {
    pub(super) scope: Arc<Scope>,
    pub(super) batch: Batch,
    next_batch: Option<Task<Batch>>,
    /// The current name is the first of the batch's subdirectories.
    is_at_subdirectory: bool,
}

#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The bytes of all names.
    text: Vec<u8>,
    pub(super) names: VecDeque<DirEntry>,
    /// The names that the walk will probably enter, in the same order.
    pub(super) subdirectories: VecDeque<Subdirectory>,
    /// The error that follows the names.
    error: Option<Errno>,
    rest: Option<Position>,
}

#[derive(Debug)]
pub(super) struct DirEntry {
    text: Range<u32>,
    pub(super) kind: Option<Type>,
    pub(super) stat: Option<Result<Box<FileStat>, Errno>>,
    pub(super) is_listed: bool,
    is_subdirectory: bool,
}

#[derive(Debug)]
pub(super) enum Subdirectory {
    /// It has this path, and has not been opened.
    Pending(Vec<u8>),
    Read(Box<Frame>),
    /// The walk opens it itself.
    Unavailable,
}

/// The start of a batch.
#[derive(Debug)]
enum Position {
    /// The offset of the descriptor.
    Directory,
    Listed(Range<usize>),
}

impl Frame {
    /// Reads the first batch.
    pub(super) fn read(scope: Scope) -> Self {
        let start = if scope.is_whole { Position::Directory } else { Position::Listed(scope.listed.clone()) };
        let batch = Batch::read(&scope, start);
        Self { scope: Arc::new(scope), batch, next_batch: None, is_at_subdirectory: false }
    }

    /// Advances to the next name, and appends it to `path`, which is the directory's.
    pub(super) fn next(&mut self, path: &mut Vec<u8>) -> Option<Result<DirEntry, Errno>> {
        if std::mem::take(&mut self.is_at_subdirectory) {
            self.batch.subdirectories.pop_front();
        }
        loop {
            if let Some(position) = self.batch.rest.take() {
                let scope = Arc::clone(&self.scope);
                let read = move || Batch::read(&scope, position);
                self.next_batch = Some(self.scope.directory.window.spawn(Operation::Batch, read));
            }
            if let Some(name) = self.batch.names.pop_front() {
                self.is_at_subdirectory = name.is_subdirectory;
                push_component(path, name.bytes(&self.batch.text));
                return Some(Ok(name));
            }
            if let Some(errno) = self.batch.error.take() {
                return Some(Err(errno));
            }
            self.batch = self.next_batch.take()?.wait();
        }
    }

    pub(super) fn current_subdirectory(&mut self) -> Option<&mut Subdirectory> {
        if self.is_at_subdirectory { self.batch.subdirectories.front_mut() } else { None }
    }
}

impl Subdirectory {
    /// Whether a name that has been read in it, or below it, is neither excluded nor a directory.
    pub(super) fn shows_files(&self) -> bool {
        let Self::Read(frame) = self else { return false };
        let Frame { scope, batch, .. } = &**frame;
        let is_sent = |name: &DirEntry| {
            name.kind.is_some_and(|kind| {
                kind != Type::Directory && !scope.excludes(&scope.path_of(name.bytes(&batch.text)), kind)
            })
        };
        batch.names.iter().any(is_sent) || batch.subdirectories.iter().any(Self::shows_files)
    }
}

impl Batch {
    fn read(scope: &Scope, start: Position) -> Self {
        let mut batch = Self::default();
        match start {
            Position::Directory => batch.read_directory(scope),
            Position::Listed(listed) => batch.read_list(scope, listed),
        }
        if scope.settings.plan.sorting == Sorting::Complete {
            // The order must hold for the whole directory, so all of its names form one batch.
            let listed = batch.rest.take_if(|rest| matches!(rest, Position::Listed(_)));
            if let Some(Position::Listed(listed)) = listed {
                batch.read_list(scope, listed);
            }
            batch.sort_as_rsync();
        }
        for name in batch.names.iter_mut().filter(|name| name.kind == Some(Type::Directory)) {
            let leaf = name.bytes(&batch.text);
            let path = scope.path_of(leaf);
            name.is_subdirectory = !is_temporary(leaf) && !scope.excludes(&path, Type::Directory);
            batch.subdirectories.extend(name.is_subdirectory.then_some(Subdirectory::Pending(path)));
        }
        batch
    }

    fn read_directory(&mut self, scope: &Scope) {
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        let mut reader = RawDir::new(&scope.directory, buffer.spare_capacity_mut());
        self.rest = (!scope.listed.is_empty()).then(|| Position::Listed(scope.listed.clone()));
        let mut call_start = 0;
        while let Some(read) = reader.next() {
            let entry = match read.map_err(|errno| Errno::from_raw(errno.raw_os_error())) {
                Ok(entry) => entry,
                Err(Errno::EINTR) => continue,
                // As in readdir(3), a directory that has been removed has no more names.
                Err(Errno::ENOENT) => break,
                Err(errno) => {
                    self.error = Some(errno);
                    break;
                }
            };
            let leaf = entry.file_name().to_bytes();
            // Such a name is visited with the listed names, among which may be some that the directory does not show.
            let is_listed =
                !scope.listed.is_empty() && scope.place(&scope.path_of(leaf)).naming != Naming::Found;
            if !is_listed && !matches!(leaf, b"." | b"..") {
                self.push(leaf).kind = type_of(entry.file_type());
            }
            if !reader.is_buffer_empty() {
                continue;
            }
            // NFS and FUSE keep returning attributes with a listing only while the reader uses them.
            if self.names.len() - call_start >= FULL_BUFFER_NAMES_MIN && scope.directory.system.has_server() {
                self.stat_names(scope, |index, _| (call_start..call_start + USED_NAMES).contains(&index));
            }
            call_start = self.names.len();
            if self.names.len() >= scope.batch_names() {
                self.rest = Some(Position::Directory);
                break;
            }
        }
        self.stat_names(scope, |_, name| name.kind.is_none());
        if scope.settings.plan.sorting == Sorting::InBatches {
            self.sort_as_rsync();
        }
    }

    /// Sorts by bytes, with directories last and as if their names ended with a slash (`f_name_cmp` in rsync).
    fn sort_as_rsync(&mut self) {
        let text = &self.text;
        let is_directory = |name: &DirEntry| name.kind == Some(Type::Directory);
        let with_slash = |name: &DirEntry| name.bytes(text).iter().chain(b"/");
        self.names.make_contiguous().sort_unstable_by(|one, other| {
            match (is_directory(one), is_directory(other)) {
                (false, false) => one.bytes(text).cmp(other.bytes(text)),
                (true, true) => with_slash(one).cmp(with_slash(other)),
                (first, second) => first.cmp(&second),
            }
        });
    }

    fn read_list(&mut self, scope: &Scope, mut listed: Range<usize>) {
        let Some(selection) = &scope.settings.selection else { return };
        while self.names.len() < scope.batch_names()
            && let Some(path) = selection.next_child(&mut listed, scope.path.len())
        {
            self.push(split(&path).1).is_listed = true;
        }
        self.rest = (!listed.is_empty()).then_some(Position::Listed(listed));
        self.stat_names(scope, |_, _| true);
    }

    fn push(&mut self, leaf: &[u8]) -> &mut DirEntry {
        let start = self.text.len() as u32;
        self.text.extend_from_slice(leaf);
        let text = start..self.text.len() as u32;
        let index = self.names.len();
        self.names.push_back(DirEntry {
            text,
            kind: None,
            stat: None,
            is_listed: false,
            is_subdirectory: false,
        });
        &mut self.names[index]
    }

    /// Reads the status of the selected names concurrently. An excluded name is not touched, because it may be a
    /// stalled mount.
    fn stat_names(&mut self, scope: &Scope, select: impl Fn(usize, &DirEntry) -> bool) {
        let text = &self.text;
        let is_excluded = |name: &DirEntry| {
            let kind = name.kind.unwrap_or(Type::Directory);
            !scope.settings.filters.is_empty() && scope.excludes(&scope.path_of(name.bytes(text)), kind)
        };
        let names = self.names.iter_mut().enumerate();
        let names =
            names.filter(|(index, name)| select(*index, name) && name.stat.is_none() && !is_excluded(name));
        let names: Vec<_> = names.map(|(_, name)| name).collect();
        if names.is_empty() {
            return;
        }
        scope.directory.window.map(Operation::Examine, names, |name| {
            let spares_mounts =
                scope.settings.stays_on_file_systems && matches!(name.kind, None | Some(Type::Directory));
            let stat = mount_point::status(&scope.directory, name.bytes(text), spares_mounts);
            name.kind = stat.as_ref().map_or(name.kind, kind_of);
            name.stat = Some(stat.map(Box::new));
        });
    }
}

impl DirEntry {
    fn bytes<'a>(&self, text: &'a [u8]) -> &'a [u8] {
        &text[self.text.start as usize..self.text.end as usize]
    }
}

impl Scope {
    /// The place of a name in this directory among the listed paths.
    pub(super) fn place(&self, path: &[u8]) -> Place {
        let selection = if self.listed.is_empty() { None } else { self.settings.selection.as_ref() };
        selection.map(|selection| selection.place(path)).unwrap_or_default()
    }

    fn batch_names(&self) -> usize {
        if self.settings.plan.sorting == Sorting::Complete { ORDERED_BATCH_NAMES } else { BATCH_NAMES }
    }

    fn path_of(&self, leaf: &[u8]) -> Vec<u8> {
        let mut path = Vec::with_capacity(self.path.len() + 1 + leaf.len());
        path.extend_from_slice(&self.path);
        push_component(&mut path, leaf);
        path
    }

    fn excludes(&self, path: &[u8], kind: Type) -> bool {
        self.settings.filters.exclude_in(&self.rules, path, Parent::Kept, || kind == Type::Directory)
    }
}

fn push_component(path: &mut Vec<u8>, leaf: &[u8]) {
    if !path.is_empty() {
        path.push(b'/');
    }
    path.extend_from_slice(leaf);
}

const fn type_of(kind: FileType) -> Option<Type> {
    Some(match kind {
        FileType::RegularFile => Type::File,
        FileType::Directory => Type::Directory,
        FileType::Symlink => Type::Symlink,
        FileType::Fifo => Type::Fifo,
        FileType::Socket => Type::Socket,
        FileType::CharacterDevice => Type::CharacterDevice,
        FileType::BlockDevice => Type::BlockDevice,
        FileType::Unknown => return None,
    })
}

/// A batch ends with the call that reaches this number. A larger directory is sorted only within each batch.
const BATCH_NAMES: usize = 4096;
/// The same with `--in-order`. Even the longest names then have offsets that fit 32 bits.
const ORDERED_BATCH_NAMES: usize = 10_000_000;
const BUFFER_BYTES: usize = 32 << 10;
/// A call that returns fewer names has not filled the buffer.
const FULL_BUFFER_NAMES_MIN: usize = 100;
/// Twice `NFS_READDIR_CACHE_USAGE_THRESHOLD` (fs/nfs/dir.c).
const USED_NAMES: usize = 16;
