//! The way through a job's sources, in the order that the file system gives: which name comes next, and where it is.
//! The scanner packs what it meets. Names that the job leaves out are not met.
use super::earlier::Sources;
use super::failure::Problem;
use super::filters::Filters;
use super::links::{Linked, is_same};
use super::metadata::kind_of;
use super::name::{is_temporary, split};
use super::offers::Offer;
use super::source::{Base, OpenedSource, Source};
use dwcp_abi::wire::{Code, EntryHeader, FLAG_SOLE};
use nix::dir::{Dir, Type};
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, fstatat};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// Where the scan of some sources is.
#[derive(Debug)]
pub(super) struct Walk {
    sources: Sources,
    pub(super) filters: Filters,
    /// There is one source, and it is not a directory's contents.
    one_name: bool,
    /// The operator named the source that is being walked, and no peer.
    is_local: bool,
    /// Holds the source that is being walked, unless its contents are.
    top: Option<OwnedFd>,
    stack: Vec<Frame>,
    /// Path of the current item, relative to the destination.
    pub(super) path: Vec<u8>,
    /// The current item is a directory that an earlier source has brought: its own names join those.
    pub(super) is_merged: bool,
    /// Incomplete files of transfers that were passed by.
    pub(super) incomplete: u64,
    /// A file that is sent because the receiver wants it, while the walk rests.
    again: Option<Again>,
}

/// A directory that is being read.
#[derive(Debug)]
struct Frame {
    directory: Dir,
    path_length: usize,
}

/// Where a file is that was offered.
#[derive(Debug)]
struct Again {
    parent: Option<OwnedFd>,
    linked: Option<Linked>,
    /// What the path was before.
    walked: Vec<u8>,
}

/// What the path stands for.
#[derive(Debug)]
pub(super) enum Item {
    /// A name inside the current directory, and its type where the directory tells.
    Name(Option<Type>),
    /// The destination itself, and the directory whose contents it gets.
    Contents(OwnedFd),
    /// Something that cannot be read.
    Broken(Problem),
    /// What the current file is now that it was sent, though links to it say otherwise.
    Renewed(EntryHeader),
}

impl Walk {
    /// Will go through `sources` one after the other, without what `filters` leave out. Opens nothing yet.
    pub(super) fn new(sources: Vec<Source>, filters: Filters) -> Self {
        Self {
            one_name: sources.len() == 1,
            sources: Sources::new(sources),
            filters,
            is_local: false,
            top: None,
            stack: Vec::new(),
            path: Vec::new(),
            is_merged: false,
            incomplete: 0,
            again: None,
        }
    }

    /// Whether nothing is sent of what is mounted inside a source: nor does an earlier one bring it then.
    pub(super) fn stays_on_file_systems(&mut self, stays: bool) {
        self.sources.stays_on_file_systems = stays;
    }

    /// Puts a file into `path` that was offered and is wanted. The walk rests until [`Walk::next`].
    pub(super) fn turn_to(&mut self, offer: Offer) -> Item {
        let parent = offer.parent();
        let before = std::mem::replace(&mut self.path, offer.path);
        let walked = self.again.take().map_or(before, |again| again.walked);
        let item = match &parent {
            Ok(_) => Item::Name(Some(Type::File)),
            Err(errno) => Item::Broken(Problem::system(*errno, "read it", &self.path)),
        };
        self.again = Some(Again { parent: parent.ok(), linked: offer.linked, walked });
        item
    }

    /// Puts the next name that is not left out into `path`.
    pub(super) fn next(&mut self) -> Option<Item> {
        if let Some(again) = self.again.take() {
            self.path = again.walked;
        }
        loop {
            let item = self.next_found()?;
            if self.is_excluded(&item) {
                continue;
            }
            // One that was named is for the receiver to refuse.
            if matches!(item, Item::Name(_)) && !self.stack.is_empty() && is_temporary(self.leaf()) {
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
        rivals.retain(|rival| !self.filters.exclude(&self.path, || is_directory(&rival.stat)));
        if rivals.is_empty() {
            return Some(item);
        }
        // The visit reports a name that cannot be inspected.
        let Ok(stat) = self.stat() else { return Some(item) };
        let left_out =
            |text| Some(Item::Broken(Problem { left_out: true, ..Problem::new(Code::Io, &self.path, text) }));
        let directory = rivals.iter().find(|rival| is_directory(&rival.stat));
        if !is_directory(&stat) && directory.is_some() {
            return left_out(TYPE_CONFLICT);
        }
        let winner = if is_directory(&stat) { directory } else { rivals.first() };
        let Some(winner) = winner.filter(|winner| winner.is_earlier) else { return Some(item) };
        // If the directory is a mount point inside the earlier source, its contents may not have been sent.
        let is_whole = !(self.sources.stays_on_file_systems && is_directory(&stat));
        if is_same(&winner.stat, &stat) && is_whole {
            return None;
        }
        if !is_directory(&stat) {
            return left_out(BROUGHT_BEFORE);
        }
        self.is_merged = true;
        Some(item)
    }

    fn is_excluded(&self, item: &Item) -> bool {
        match item {
            Item::Name(kind) => self.filters.exclude(&self.path, || {
                // What cannot be looked at is no directory here; its visit tells of the trouble.
                kind.or_else(|| self.look().ok().flatten()) == Some(Type::Directory)
            }),
            Item::Contents(_) | Item::Broken(_) | Item::Renewed(_) => false,
        }
    }

    /// From the innermost directory that has a further name, or from the next source.
    fn next_found(&mut self) -> Option<Item> {
        while let Some(frame) = self.stack.last_mut() {
            self.path.truncate(frame.path_length);
            match next_name(&mut frame.directory) {
                None => {
                    self.stack.pop();
                }
                Some(Ok(entry)) => {
                    let name = entry.file_name().to_bytes();
                    if matches!(name, b"." | b"..") {
                        continue;
                    }
                    if !self.path.is_empty() {
                        self.path.push(b'/');
                    }
                    self.path.extend_from_slice(name);
                    return Some(Item::Name(entry.file_type()));
                }
                Some(Err(errno)) => {
                    self.stack.pop();
                    return Some(Item::Broken(Problem::system(errno, "read the directory", &self.path)));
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
        match source.open() {
            Ok(OpenedSource::Contents(directory)) => Item::Contents(directory),
            Ok(OpenedSource::Entry(parent, name)) => {
                self.path = name;
                self.top = Some(parent);
                Item::Name(None)
            }
            Err(problem) => {
                self.path = source.name();
                Item::Broken(problem)
            }
        }
    }

    /// Goes on inside the current directory.
    pub(super) fn enter(&mut self, directory: OwnedFd) -> Result<(), Problem> {
        let directory = Dir::from_fd(directory).map_err(|errno| self.problem(errno))?;
        self.stack.push(Frame { directory, path_length: self.path.len() });
        Ok(())
    }

    /// Directories that are being read, inside each other.
    pub(super) fn depth(&self) -> usize {
        self.stack.len()
    }

    /// Whether the current file was offered before.
    pub(super) fn was_offered(&self) -> bool {
        self.again.is_some()
    }

    /// What the current file was when it was offered, if it has other names.
    pub(super) fn linked(&self) -> Option<Linked> {
        self.again.as_ref().and_then(|again| again.linked)
    }

    /// Whether a path that was sent still is a name of this file.
    pub(super) fn leads_to(&self, path: &[u8], file: &FileStat) -> bool {
        self.sources.has(path, file)
    }

    /// The directory that holds the current name.
    pub(super) fn parent(&self) -> BorrowedFd<'_> {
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
    pub(super) fn leaf(&self) -> &[u8] {
        split(&self.path).1
    }

    /// Whether the current name is what the operator named, and not something inside it.
    pub(super) fn is_named(&self) -> bool {
        self.is_local && self.stack.is_empty()
    }

    pub(super) fn sole_flag(&self) -> u8 {
        if self.one_name && self.stack.is_empty() && self.again.is_none() { FLAG_SOLE } else { 0 }
    }

    pub(super) fn stat(&self) -> Result<FileStat, Problem> {
        fstatat(self.parent(), self.leaf(), AtFlags::AT_SYMLINK_NOFOLLOW).map_err(|errno| self.problem(errno))
    }

    /// The type of the current name, where the directory does not tell it.
    pub(super) fn look(&self) -> Result<Option<Type>, Problem> {
        self.stat().map(|stat| kind_of(&stat))
    }

    pub(super) fn problem(&self, errno: Errno) -> Problem {
        let is_source = self.stack.is_empty() && self.again.is_none();
        if errno == Errno::ENOENT && !is_source {
            // The source does not have it any more: nothing is missing at the receiver, where the name stays this time.
            let problem = Problem::new(Code::Changed, &self.path, "vanished while its directory was read");
            return Problem { left_out: true, ..problem };
        }
        // As it was written, and not only its last name.
        match self.sources.current().filter(|_| is_source) {
            Some(source) => source.refused(errno, "read it"),
            None => Problem::system(errno, "read it", &self.path),
        }
    }
}

fn next_name(directory: &mut Dir) -> Option<Result<nix::dir::Entry, Errno>> {
    let mut names = directory.iter();
    let next = names.next();
    // Dropped, the iterator would start the directory again from its first name.
    std::mem::forget(names);
    next
}

const BROUGHT_BEFORE: &str =
    "left out, because an earlier source brings the same name; send it to another directory";
const TYPE_CONFLICT: &str =
    "left out, because another source has a directory of the same name; send it to another directory";
