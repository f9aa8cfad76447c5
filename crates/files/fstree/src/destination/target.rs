//! Resolves where a job's entries go: inside the destination, or under the destination's own name.
use std::fmt::Debug;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;
use std::time::SystemTime;

use dwcp_abi::wire::{EntryKind, ErrorCode};
use dwcp_outcome::Cause;
use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, readlinkat};
use nix::sys::stat::{FileStat, Mode, fstat, fstatat, mkdirat};

use super::dir_cache::{Directories, Directory};
use super::kept_links::KeptLinks;
use crate::error::{EntryError, Failure, TreeError, refusal, shortened};
use crate::filters::{DirectoryRules, Filters};
use crate::metadata::{change_mode, kind_of, mode, open_up};
use crate::own_files::{OWN_FILE, OwnFiles};
use crate::paths::beneath;
use crate::paths::beneath::Links;
use crate::paths::export::{Cursor, ExportDirectory};
use crate::paths::temp_name::is_temporary;
use crate::tree_reader::TreeReader;

/// What a destination is relative to.
#[derive(Debug)]
pub enum Root {
    /// An export; nothing outside of its directory is ever touched, and symlinks are followed only inside it.
    Export {
        /// The export's directory.
        directory: ExportDirectory,
        /// Path below it, as the peer wrote it.
        destination: Vec<u8>,
    },
    /// A path of the local operator, in which symlinks are followed.
    Local {
        /// Absolute path.
        destination: Vec<u8>,
    },
    /// The same for a caller who must not touch the node's own files.
    Restricted {
        /// Absolute path.
        destination: Vec<u8>,
        /// Those files.
        own_files: OwnFiles,
    },
}

impl Root {
    /// Whether the destination exists and is not a directory.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if it cannot be used.
    pub fn is_file(self) -> Result<bool, TreeError> {
        let mut directories = Directories::new(1);
        directories.volumes.is_dry_run = true;
        Ok(Destination::find(self, &mut directories)?.is_file())
    }

    /// Creates a reader for the files that a receiver with this tag writes here.
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn reader(&self, tag: [u8; 8]) -> Result<TreeReader, Errno> {
        let export = self.export().map(ExportDirectory::try_clone).transpose()?;
        Ok(TreeReader::of_destination(export, self.destination().to_vec(), tag, self.own_files()))
    }

    /// The path, which starts at the export if there is one.
    #[must_use]
    pub fn destination(&self) -> &[u8] {
        let (Self::Export { destination, .. }
        | Self::Local { destination }
        | Self::Restricted { destination, .. }) = self;
        destination
    }

    /// Another path under the same restrictions.
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn with_destination(&self, destination: Vec<u8>) -> Result<Self, Errno> {
        Ok(match self {
            Self::Export { directory, .. } => Self::Export { directory: directory.try_clone()?, destination },
            Self::Local { .. } => Self::Local { destination },
            Self::Restricted { own_files, .. } => {
                Self::Restricted { destination, own_files: own_files.clone() }
            }
        })
    }

    /// Checks that the entry `name` of this directory may be renamed, with everything in it.
    ///
    /// # Errors
    /// It is one of the node's own files, lies among them, or contains one.
    pub fn check_rename(&self, name: &[u8]) -> Result<(), Cause> {
        let own_files = self.own_files();
        let components = beneath::components(self.destination(), Links::Follow).unwrap_or_default();
        let checked = check_path(self.export(), &components, &own_files).and_then(|directory| {
            let Some(directory) = directory else { return Ok(()) };
            own_files.check_entry(&directory, name)?;
            if own_files.reserves(&directory, name).is_some() { Err(OWN_FILE) } else { Ok(()) }
        });
        checked.map_err(|errno| refusal(errno, "replace it", name))
    }

    pub(crate) fn export(&self) -> Option<&ExportDirectory> {
        match self {
            Self::Export { directory, .. } => Some(directory),
            Self::Local { .. } | Self::Restricted { .. } => None,
        }
    }

    fn own_files(&self) -> OwnFiles {
        match self {
            Self::Export { directory, .. } => directory.own_files().clone(),
            Self::Local { .. } => OwnFiles::default(),
            Self::Restricted { own_files, .. } => own_files.clone(),
        }
    }

    /// Drops the path below an export, for a peer that must not learn whether it exists.
    pub(crate) fn whole(self) -> Self {
        match self {
            Self::Export { directory, .. } => Self::Export { directory, destination: Vec::new() },
            local @ (Self::Local { .. } | Self::Restricted { .. }) => local,
        }
    }
}

/// A job's destination. If it is a directory or is written like one, all entries go inside it. Otherwise a job's only
/// entry takes the destination's name, and any other entry makes the destination a directory.
#[derive(Debug)]
pub(crate) struct Destination {
    /// None for a path of the local operator.
    export: Option<ExportDirectory>,
    pub(crate) own_files: OwnFiles,
    destination: Vec<u8>,
    is_directory: bool,
    occupant: Occupant,
    inside: Option<Arc<Directory>>,
    /// This job has created the directory.
    is_created: bool,
    /// The job does not create the directory again after it was removed.
    pub(crate) is_irreplaceable: bool,
    /// The destination is a symlink. If the job consists of one symlink, the job replaces the destination instead of
    /// following it.
    is_replaceable_link: bool,
    /// The original mode of an existing directory without full owner permissions. The job may add them temporarily.
    mode_before: Option<u32>,
    /// The directory that holds the destination.
    parent: Option<Arc<Directory>>,
    /// As `mode_before`, for `parent`.
    parent_mode_before: Option<u32>,
}

/// An entry's path and the directory that it is relative to.
#[derive(Debug)]
pub(crate) struct Target<'a> {
    pub(crate) root: Arc<Directory>,
    pub(crate) path: &'a [u8],
}

impl Destination {
    /// Inspects the destination without creating anything.
    pub(crate) fn find(root: Root, directories: &mut Directories) -> Result<Self, TreeError> {
        let own_files = root.own_files();
        directories.volumes.own_files = own_files.clone();
        let (export, destination) = match root {
            Root::Export { directory, destination } => (Some(directory), destination),
            Root::Local { destination } | Root::Restricted { destination, .. } => (None, destination),
        };
        let refuse = |errno| unusable(EntryError::resolving(errno, "use it as destination", &destination));
        let links = if export.is_some() { Links::Refuse } else { Links::Follow };
        let Some(components) = beneath::components(&destination, links) else {
            let text = "a destination below an export may not contain `..`";
            return Err(unusable(EntryError::new(ErrorCode::Forbidden, &destination, text)));
        };
        if components.iter().any(|component| is_temporary(component)) {
            let text = "this name is reserved for incomplete files";
            return Err(unusable(EntryError::new(ErrorCode::Forbidden, &destination, text)));
        }
        check_path(export.as_ref(), &components, &own_files).map_err(refuse)?;
        let names_directory = components.is_empty() || beneath::names_directory(&destination);
        let cursor = || Cursor::new(export.as_ref());
        let last = || {
            let (leaf, parents) = components.split_last().ok_or(Errno::ENOTDIR)?;
            Ok((cursor()?.walk(parents)?, *leaf))
        };
        let (mut inside, mut occupant) = (None, Occupant::Nothing);
        match cursor().and_then(|cursor| cursor.walk(&components)).and_then(|found| open_for_job(&found)) {
            Ok(descriptor) => inside = Some(directories.adopt_resolved(descriptor).map_err(refuse)?),
            Err(Errno::ENOENT) => {}
            // A file or symlink can be replaced if it is the last component.
            Err(errno @ (Errno::ENOTDIR | Errno::ELOOP | Errno::EXDEV)) if !names_directory => {
                let (parent, leaf) = last().map_err(refuse)?;
                let is_outside = errno == Errno::EXDEV;
                occupant = if is_outside { Occupant::LinkOutOfExport } else { Occupant::of(&parent, leaf) };
            }
            Err(errno) => return Err(refuse(errno)),
        }
        let is_replaceable_link = export.is_some()
            && !names_directory
            && last().is_ok_and(|(parent, leaf)| {
                readlinkat(&parent, leaf).is_ok() && own_files.check_entry(&parent, leaf).is_ok()
            });
        Ok(Self {
            export,
            own_files,
            destination,
            is_directory: names_directory || inside.is_some(),
            occupant,
            mode_before: inside.as_deref().and_then(closed_mode),
            inside,
            is_created: false,
            is_irreplaceable: false,
            is_replaceable_link,
            parent: None,
            parent_mode_before: None,
        })
    }

    /// Lets a file replace a symlink that leads out of the export, unless the link's target is a directory or a special
    /// file. The outcome reveals the type of that target, so this must not be called for a write-only peer.
    pub(crate) fn inspect_outside_link(&mut self) {
        if self.occupant == Occupant::LinkOutOfExport
            && let Ok((parent, leaf)) = self.last_component()
        {
            self.occupant = Occupant::of(&parent, leaf);
        }
    }

    /// Refuses an entry that would replace something that the user meant to write to: a pipe, a socket, a device, or a
    /// symlink to one of these or to a directory. An entry that is itself a symlink may replace such a symlink, so that
    /// sending it a second time works.
    pub(crate) fn admit(&mut self, kind: EntryKind, sole: IsOnlyEntry) -> Result<(), TreeError> {
        let is_link = sole == IsOnlyEntry::Yes && kind == EntryKind::Symlink;
        let is_file = sole == IsOnlyEntry::Yes && !matches!(kind, EntryKind::Symlink | EntryKind::Special);
        if is_link && self.is_replaceable_link {
            (self.inside, self.is_directory) = (None, false);
        }
        let is_refused = match self.occupant {
            Occupant::Nothing => false,
            Occupant::Node => is_file || is_link,
            Occupant::LinkToNode => is_file,
            Occupant::LinkOutOfExport if is_link => false,
            Occupant::LinkOutOfExport => {
                return Err(unusable(EntryError::new(
                    ErrorCode::Forbidden,
                    &self.destination,
                    LINK_OUT_OF_EXPORT,
                )));
            }
        };
        if !is_refused {
            return Ok(());
        }
        let text = if self.export.is_some() { NODE_AT_PEER } else { NODE_HERE };
        Err(unusable(EntryError::new(ErrorCode::Forbidden, &self.destination, text)))
    }

    /// The target of an entry with this name. Creates the destination if necessary.
    pub(crate) fn target<'a>(
        &'a mut self,
        directories: &mut Directories,
        name: &'a [u8],
        sole: IsOnlyEntry,
    ) -> Result<Target<'a>, TreeError> {
        if !self.is_name_of(sole) {
            let root = Arc::clone(self.inside(directories, mode(0o777))?);
            return Ok(Target { root, path: name });
        }
        let root = match &self.parent {
            Some(parent) => Arc::clone(parent),
            None => {
                let components = self.components();
                let parents = components.split_last().map_or(&[][..], |(_, parents)| parents);
                let (parent, _) = self.make(directories, parents, mode(0o777))?;
                self.parent_mode_before = closed_mode(&parent);
                Arc::clone(self.parent.insert(parent))
            }
        };
        let path = self.components().pop().unwrap_or(name);
        // A symbolic link in the path may lead elsewhere than when the job began.
        self.own_files.check_entry(&*root, path).map_err(|errno| {
            unusable(EntryError::system(errno, "use it as destination", &self.destination))
        })?;
        Ok(Target { root, path })
    }

    /// Prefixes the error of a job's only entry with the destination, which may give the entry another name.
    pub(crate) fn named(&self, entry_error: EntryError, sole: IsOnlyEntry) -> EntryError {
        if sole == IsOnlyEntry::No || self.destination.is_empty() {
            return entry_error;
        }
        let context = format!("{}: ", shortened(&self.destination));
        EntryError { cause: entry_error.cause.prefixed(&context), ..entry_error }
    }

    /// As [`Destination::target`], but creates nothing. Returns `None` if the destination does not exist.
    pub(crate) fn existing_target<'a>(
        &'a self,
        directories: &mut Directories,
        name: &'a [u8],
        sole: IsOnlyEntry,
    ) -> Result<Option<Target<'a>>, TreeError> {
        if let Some(inside) = &self.inside {
            return Ok(Some(Target { root: Arc::clone(inside), path: name }));
        }
        if sole == IsOnlyEntry::No || self.is_directory {
            return Ok(None);
        }
        match self.last_component().and_then(|(parent, leaf)| Ok((directories.adopt(parent)?, leaf))) {
            Ok((root, path)) => Ok(Some(Target { root, path })),
            Err(Errno::ENOENT) => Ok(None),
            Err(errno) => {
                Err(unusable(EntryError::resolving(errno, "use it as destination", &self.destination)))
            }
        }
    }

    /// Checks whether the destination was removed. If so, closes it and the directories below it, so that it is created
    /// again, and returns true.
    pub(crate) fn reset_if_removed(&mut self, directories: &mut Directories) -> bool {
        let is_gone = !self.is_irreplaceable && self.inside.as_deref().is_some_and(is_removed);
        if is_gone {
            self.inside = None;
            directories.forget(b"");
        }
        is_gone
    }

    /// Treats the destination as created by an earlier attempt of this job if it was created at or after `since`
    /// (seconds and nanoseconds). This applies only to a symlink or to a directory of this user.
    pub(crate) fn claim_since(&mut self, since: (i64, i64)) {
        self.is_replaceable_link |= self.is_link_since(since);
        if !self.has_name() {
            return;
        }
        let Some(inside) = self.inside.as_ref() else { return };
        let Ok(found) = inside.descriptor.try_clone().and_then(|file| File::from(file).metadata()) else {
            return;
        };
        let born = found.created().ok().and_then(|born| born.duration_since(SystemTime::UNIX_EPOCH).ok());
        let born = born.map(|born| (born.as_secs() as i64, i64::from(born.subsec_nanos())));
        self.is_created =
            born.is_some_and(|born| born >= since) && fstat(&**inside).is_ok_and(|stat| inside.is_own(&stat));
    }

    fn is_link_since(&self, since: (i64, i64)) -> bool {
        let found = self
            .last_component()
            .and_then(|(parent, leaf)| fstatat(&parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW));
        let is_link = |stat: &FileStat| kind_of(stat) == Some(Type::Symlink);
        !beneath::names_directory(&self.destination)
            && found.is_ok_and(|stat| is_link(&stat) && (stat.st_ctime, stat.st_ctime_nsec) >= since)
    }

    /// The destination as a directory. If it is missing, it is created with this mode.
    pub(crate) fn inside(
        &mut self,
        directories: &mut Directories,
        creation_mode: Mode,
    ) -> Result<&Arc<Directory>, TreeError> {
        let inside = match self.inside.take() {
            Some(inside) => inside,
            None => {
                let (inside, is_created) = self.make(directories, &self.components(), creation_mode)?;
                self.is_created = is_created;
                inside
            }
        };
        Ok(self.inside.insert(inside))
    }

    /// Fails unless the directory that holds the destination exists.
    pub(crate) fn check_parent(&self) -> Result<(), TreeError> {
        if self.inside.is_some() || self.last_component().is_ok() {
            return Ok(());
        }
        let text = "its parent directory does not exist; create it, or add --mkpath";
        Err(crate::error::refused(dwcp_outcome::CauseKind::MissingParent, b"destination", text))
    }

    /// The last existing directory on the destination's path, opened with `O_PATH`.
    pub(crate) fn nearest_directory(&self) -> Option<OwnedFd> {
        let components = self.components();
        let open = |length| Cursor::new(self.export.as_ref()).ok()?.walk(&components[..length]).ok();
        (0..=components.len()).rev().find_map(open)
    }

    /// Whether an entry takes the destination's own name.
    pub(crate) fn is_name_of(&self, sole: IsOnlyEntry) -> bool {
        sole == IsOnlyEntry::Yes && !self.is_directory && self.inside.is_none()
    }

    /// The directory and name that a path below the destination leads to, after all symbolic links. The empty path is
    /// the destination itself. `EXDEV` means that a link leaves the export.
    pub(crate) fn follow(&self, path: &[u8]) -> Result<(OwnedFd, Vec<u8>), Errno> {
        let mut components = self.components();
        components.extend(beneath::components(path, Links::Refuse).ok_or(Errno::EINVAL)?);
        let (parent, leaf) = Cursor::new(self.export.as_ref())?.locate(&components, Links::Follow)?;
        self.own_files.check_entry(&parent, &leaf)?;
        Ok((parent, leaf))
    }

    /// Creates the means to follow symbolic links below the destination.
    pub(crate) fn kept_links(&self) -> Result<KeptLinks, TreeError> {
        let export = self.export.as_ref().map(ExportDirectory::try_clone).transpose();
        let export =
            export.map_err(|errno| unusable(EntryError::system(errno, "open it", &self.destination)))?;
        Ok(KeptLinks::new(export, self.destination.clone()))
    }

    /// Reads the merge files of the directories above the destination.
    pub(crate) fn rules_above(&self, filters: &Filters) -> Result<DirectoryRules, EntryError> {
        filters.rules_above(self.export.as_ref(), &self.components(), &self.own_files)
    }

    /// Whether entries go inside the destination, even if there is only one.
    pub(crate) fn is_directory(&self) -> bool {
        self.is_directory
    }

    /// Whether the destination exists and is not a directory.
    pub(crate) fn is_file(&self) -> bool {
        let exists =
            |(parent, leaf): (OwnedFd, &[u8])| fstatat(&parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok();
        !self.is_directory && self.last_component().is_ok_and(exists)
    }

    /// The destination, if it is or has become a directory.
    pub(crate) fn opened(&self) -> Option<&Arc<Directory>> {
        self.inside.as_ref()
    }

    /// Whether this job has created the destination as a directory.
    pub(crate) fn is_created(&self) -> bool {
        self.is_created
    }

    /// Whether the destination differs from the export's own directory, even after symlinks are followed. The metadata
    /// of the export's directory belongs to the operator.
    pub(crate) fn has_name(&self) -> bool {
        let is_export = |(export, inside): (&ExportDirectory, &Arc<Directory>)| export.is(&inside.descriptor);
        !self.components().is_empty()
            && !self.export.as_ref().zip(self.inside.as_ref()).is_some_and(is_export)
    }

    /// Prevents the original mode from being restored, because the destination is about to get a new one.
    pub(crate) fn forget_mode(&mut self) {
        self.mode_before = None;
    }

    fn components(&self) -> Vec<&[u8]> {
        // `find` has rejected `..` in the path of a peer.
        beneath::components(&self.destination, Links::Follow).unwrap_or_default()
    }

    /// Opens the directory that holds the destination, and returns it with the destination's name.
    pub(crate) fn last_component(&self) -> Result<(OwnedFd, &[u8]), Errno> {
        let components = self.components();
        let (leaf, parents) = components.split_last().ok_or(Errno::ENOENT)?;
        let parent = Cursor::new(self.export.as_ref())?.walk(parents)?;
        self.own_files.check_entry(&parent, leaf)?;
        Ok((parent, leaf))
    }

    /// Opens a directory and creates it with this mode if it is missing. Also returns whether it was created.
    fn make(
        &self,
        directories: &mut Directories,
        components: &[&[u8]],
        creation_mode: Mode,
    ) -> Result<(Arc<Directory>, bool), TreeError> {
        Cursor::new(self.export.as_ref())
            .and_then(|cursor| make_all(cursor, directories, components, creation_mode))
            .map_err(|errno| {
                unusable(EntryError::resolving(errno, "create the destination", &self.destination))
            })
    }
}

/// The special entry that has the destination's name, if the destination is not an open directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Occupant {
    Nothing,
    /// A pipe, a socket or a device.
    Node,
    /// A symlink to one of those, or to a process's open file, like `/dev/stdout`.
    LinkToNode,
    /// A symlink that leads out of the export, to a directory or to a target that has not been inspected.
    LinkOutOfExport,
}

impl Occupant {
    fn of(parent: &OwnedFd, leaf: &[u8]) -> Self {
        let target = readlinkat(parent, leaf);
        match fstatat(parent, leaf, AtFlags::empty()).ok().as_ref().and_then(kind_of) {
            Some(Type::Directory) => Self::LinkOutOfExport,
            _ if target.as_ref().is_ok_and(|target| target.as_bytes().starts_with(b"/proc/")) => {
                Self::LinkToNode
            }
            Some(Type::File) | None => Self::Nothing,
            Some(_) if target.is_ok() => Self::LinkToNode,
            Some(_) => Self::Node,
        }
    }
}

/// Whether an entry is the only one of its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IsOnlyEntry {
    Yes,
    No,
}

/// Refuses a path that leads to the node's own files, or would once its missing part was created. Returns the directory
/// at its end, if there are own files and the directory exists.
fn check_path(
    export: Option<&ExportDirectory>,
    components: &[&[u8]],
    own_files: &OwnFiles,
) -> Result<Option<OwnedFd>, Errno> {
    if own_files.is_empty() {
        return Ok(None);
    }
    let mut cursor = Cursor::new(export)?;
    for component in components {
        match cursor.enter(component) {
            Ok(()) => {}
            // A later attempt could succeed, and would then use a path that was not checked.
            Err(errno @ (Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM)) => return Err(errno),
            Err(_) => return own_files.check_entry(cursor.directory(), component).map(|()| None),
        }
    }
    own_files.check_directory(cursor.directory())?;
    cursor.walk(&[]).map(Some)
}

/// Reopens an `O_PATH` descriptor of a directory for reading. A drop box stays `O_PATH`.
fn open_for_job(directory: &OwnedFd) -> Result<OwnedFd, Errno> {
    match beneath::open_directory(directory, b".", Links::Refuse) {
        Err(Errno::EACCES) => beneath::open_drop_box(directory, b"."),
        other => other,
    }
}

/// Opens a directory and creates missing ones as `mkdir -p` does, the last with the mode `last`. Also returns whether
/// the last one was created.
fn make_all(
    mut cursor: Cursor<'_>,
    directories: &mut Directories,
    components: &[&[u8]],
    last: Mode,
) -> Result<(Arc<Directory>, bool), Errno> {
    let mut is_created = false;
    for (index, component) in components.iter().enumerate() {
        is_created = false;
        match cursor.enter(component) {
            Err(Errno::ENOENT) => {
                directories.volumes.own_files.check_entry(cursor.directory(), component)?;
                let parent = directories.adopt(open_for_job(cursor.directory())?)?;
                let creation_mode = if index + 1 == components.len() { last } else { mode(0o777) };
                is_created = make_directory(&parent, component, creation_mode)?;
                directories.volumes.mark_directory(&parent);
                cursor.enter(component)?;
            }
            other => other?,
        }
    }
    Ok((directories.adopt_resolved(open_for_job(cursor.directory())?)?, is_created))
}

/// Creates a directory, also in a read-only directory of this user. Returns false if the name exists already.
fn make_directory(parent: &Directory, name: &[u8], creation_mode: Mode) -> Result<bool, Errno> {
    let mut made = mkdirat(parent, name, creation_mode);
    if made == Err(Errno::EACCES) {
        let before = closed_mode(parent);
        made = open_up(parent).and_then(|()| mkdirat(parent, name, creation_mode));
        restore_mode(parent, before);
    }
    match made {
        Ok(()) => Ok(true),
        Err(Errno::EEXIST) => Ok(false),
        Err(errno) => Err(errno),
    }
}

/// Whether an open directory has been removed.
fn is_removed(directory: &Directory) -> bool {
    fstat(directory).is_ok_and(|stat| stat.st_nlink == 0)
}

impl Drop for Destination {
    fn drop(&mut self) {
        for (directory, before) in [(&self.inside, self.mode_before), (&self.parent, self.parent_mode_before)]
        {
            if let Some(directory) = directory {
                restore_mode(directory, before);
            }
        }
    }
}

/// Undoes [`open_up`] on a directory for which [`closed_mode`] returned `before`.
fn restore_mode(directory: &Directory, before: Option<u32>) {
    if let Some(before) = before
        && fstat(directory).is_ok_and(|now| now.st_mode & 0o7777 == before | 0o700)
        && let Err(errno) = change_mode(directory, before)
    {
        tracing::debug!(%errno, "cannot restore the mode of a read-only directory");
    }
}

/// The mode of a directory, if its owner lacks any permission.
fn closed_mode(directory: &Directory) -> Option<u32> {
    let mode = fstat(directory).ok()?.st_mode & 0o7777;
    (mode & 0o700 != 0o700).then_some(mode)
}

fn unusable(entry_error: EntryError) -> TreeError {
    TreeError::Destination(Failure::new(entry_error.cause, b"", None))
}

const LINK_OUT_OF_EXPORT: &str = "cannot be the destination: it is a symbolic link that leads out of the export; \
    export its target, or remove the link";
const NODE_HERE: &str = "is a pipe, a socket or a device, which a file would replace: to write to it, use --inplace for a \
    block device, or else `dwcp fetch PEER:SRC - > DEST`";
const NODE_AT_PEER: &str = "is a pipe, a socket or a device, which a file would replace: choose another name, \
    or use --inplace for a block device in a privileged export";
