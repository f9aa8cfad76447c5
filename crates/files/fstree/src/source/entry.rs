//! An entry on its way through the scanner. The walk creates it, any thread examines it, and the scanner's thread packs
//! it. It owns everything that these steps need, because the walk has moved on by then.
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;

use dwcp_abi::wire::{
    COMPONENT_BYTES_MAX, COMPONENTS_MAX, EntryHeader, EntryKind, ErrorCode, FLAG_ONLY_ENTRY, NAME_BYTES_MAX,
    SkipReason, check_name,
};
use dwcp_outcome::CauseKind;
use dwcp_sys::arena::Slice;
use nix::dir::Type;
use nix::errno::Errno;
use nix::sys::stat::FileStat;

use super::directory::{CountedDescriptor, Directory, Holder};
use super::offers::Offer;
use super::roots::Source;
use super::similar::SimilarFiles;
use crate::error::EntryError;
use crate::metadata::entry_extensions::ExtraList;
use crate::storage::content::Content;

#[derive(Debug)]
pub(super) struct Entry {
    /// Relative to the destination.
    pub(super) path: Vec<u8>,
    pub(super) subject: Subject,
}

#[derive(Debug)]
pub(super) enum Subject {
    Name(Box<Name>),
    Directory(Box<Entered>),
    /// A source that is a provider.
    Provided(Arc<Content>),
    /// An entry that cannot be read.
    Broken(EntryError),
    /// An entry that the job leaves out.
    Skipped(SkipReason),
    /// One of the node's own files or directories.
    OwnFile,
    /// A source directory whose contents the job leaves out. The entry's path is the source's name.
    SkippedContents,
    /// A directory with this mode that no file system has.
    Invented(u32),
    /// The header with which a file was sent, if links to it carry another mtime.
    Renewed(EntryHeader),
}

/// A name that the walk does not enter.
#[derive(Debug)]
pub(super) struct Name {
    pub(super) holder: Holder,
    /// The name in `holder` that the entry refers to, if the entry is a symlink that is followed.
    pub(super) followed: Option<Vec<u8>>,
    pub(super) kind: Option<Type>,
    /// Its status, if the walk has needed that.
    pub(super) stat: Option<Box<FileStat>>,
    pub(super) source_index: usize,
    pub(super) origin: Origin,
    /// The user has listed the name, with `--relative` or `--files-from`.
    pub(super) is_listed: bool,
    /// Another source has the same path, and would be sent if this name were gone.
    pub(super) has_rival: bool,
    /// A small file is offered if it has this size, provided that the receiver replies to offers.
    pub(super) offered_bytes_min: u64,
    pub(super) demand: Demand,
    pub(super) examined: Option<Result<Examined, EntryError>>,
}

#[derive(Debug)]
pub(super) enum Origin {
    /// The name is inside a source.
    Walk,
    /// The name is itself a source.
    Source { source: Box<Source>, is_sole: bool },
    /// The file was offered before.
    Offer(Box<Offer>),
}

/// How much of a file an examination must read. Each value includes the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Demand {
    /// A file with further names is not read, because it may be sent as a hard link.
    Speculative,
    /// The file is read unless that takes so long that it would delay earlier entries.
    FirstName,
    /// The file is the next one in the pack.
    Complete,
    /// The file fits into no pack.
    Object,
}

/// A directory that the walk has entered.
#[derive(Debug)]
pub(super) struct Entered {
    pub(super) directory: Arc<Directory>,
    pub(super) stat: FileStat,
    /// It is the topmost directory of its source.
    pub(super) is_top: bool,
    /// The flags of its closing entry, or `None` if it has none.
    pub(super) closing_flags: Option<u8>,
    /// It only leads to listed paths.
    pub(super) is_implied: bool,
    /// It is the source directory, and a listed path is written as `./PATH`.
    pub(super) is_named_by_dot: bool,
    pub(super) records: Option<Records>,
}

/// An entry's extension records.
#[derive(Debug, Default)]
pub(super) struct Records {
    pub(super) list: ExtraList,
    /// The extended attributes could not be read. The entry itself is still sent.
    pub(super) error: Option<Box<EntryError>>,
}

/// The result of examining a name.
#[derive(Debug)]
pub(super) struct Examined {
    pub(super) stat: FileStat,
    pub(super) records: Records,
    pub(super) body: Body,
}

#[derive(Debug)]
pub(super) enum Body {
    Skipped(SkipReason),
    /// One of the node's own files.
    OwnFile,
    /// A line of `--list-only`.
    Shown,
    /// A symlink with its target, or a special file.
    Node(EntryKind, Vec<u8>),
    /// A block device whose content is sent.
    Device(Payload),
    File(Payload),
}

#[derive(Debug)]
pub(super) enum Payload {
    /// The file needs an examination with this demand.
    Unread(Demand),
    Offered,
    /// A dry run announces the file without having opened it.
    Unopened,
    /// A dry run announces the file.
    Readable,
    Inline(Inline),
    Object(Box<Object>),
}

/// A small file that has been read.
#[derive(Debug)]
pub(super) struct Inline {
    /// The whole entry, as it is sent. It ends with the file's content or with a delta.
    pub(super) encoded: Slice,
    /// The size of the file.
    pub(super) length: usize,
    /// The entry has the content of one version: it is no delta, and is not marked as changed.
    pub(super) is_plain: bool,
    /// Whether it differs from the old version whose signature the receiver has sent.
    pub(super) is_edited: Option<bool>,
    /// The [key](super::duplicates::content_key) of the content, if the job was looking for duplicates.
    pub(super) key: Option<u64>,
}

impl Inline {
    /// The content of a plain entry.
    pub(super) fn content(&self) -> &[u8] {
        &self.encoded[self.encoded.len() - self.length..]
    }
}

/// An open file whose content is sent separately.
#[derive(Debug)]
pub(super) struct Object {
    pub(super) file: Arc<OwnedFd>,
    pub(super) content: Arc<Content>,
    pub(super) is_sparse: bool,
    /// `None` if no catalog has been searched.
    pub(super) similar: Option<SimilarFiles>,
    pub(super) examined_at: Instant,
    pub(super) _counted: CountedDescriptor,
}

impl Entry {
    pub(super) fn is_examined(&self) -> bool {
        if let Subject::Directory(entered) = &self.subject {
            return entered.records.is_some();
        }
        self.name().is_none_or(|name| name.examined.is_some())
    }

    pub(super) fn name(&self) -> Option<&Name> {
        if let Subject::Name(name) = &self.subject { Some(name) } else { None }
    }

    /// The file system that an examination uses.
    pub(super) fn device(&self) -> Option<u64> {
        if let Subject::Directory(entered) = &self.subject {
            return Some(entered.directory.device);
        }
        self.name().map(|name| name.holder.device())
    }

    /// The [address](Holder::address) of the directory that the entry keeps open.
    pub(super) fn directory_address(&self) -> Option<usize> {
        if let Subject::Directory(entered) = &self.subject {
            return Some(Arc::as_ptr(&entered.directory).addr());
        }
        self.name().map(|name| name.holder.address())
    }
}

impl Name {
    pub(super) const fn new(holder: Holder, kind: Option<Type>, origin: Origin) -> Self {
        Self {
            holder,
            followed: None,
            kind,
            stat: None,
            source_index: 0,
            origin,
            is_listed: false,
            has_rival: false,
            offered_bytes_min: u64::MAX,
            demand: Demand::Speculative,
            examined: None,
        }
    }

    /// The result of a successful examination.
    pub(super) fn found(&self) -> Option<&Examined> {
        self.examined.as_ref()?.as_ref().ok()
    }

    pub(super) fn offer(&self) -> Option<&Offer> {
        if let Origin::Offer(offer) = &self.origin { Some(offer) } else { None }
    }

    pub(super) fn source(&self) -> Option<&Source> {
        if let Origin::Source { source, .. } = &self.origin { Some(source) } else { None }
    }

    pub(super) const fn sole_flag(&self) -> u8 {
        if matches!(self.origin, Origin::Source { is_sole: true, .. }) { FLAG_ONLY_ENTRY } else { 0 }
    }
}

/// The error of a system call on an entry. `source` is set if the entry is itself a source.
pub(super) fn read_error(errno: Errno, path: &[u8], source: Option<&Source>) -> EntryError {
    match source {
        // The message has the full path as it was specified.
        Some(source) => source.refused(errno, "read it"),
        // The source no longer has the entry, so the receiver lacks nothing. The name is not deleted there in this job.
        None if errno == Errno::ENOENT => {
            EntryError::new(CauseKind::Vanished, path, "vanished while its directory was read")
        }
        None => EntryError::system(errno, "read it", path),
    }
}

pub(crate) fn changed_error(path: &[u8]) -> EntryError {
    let text = "changed while it was read; send it again when nothing writes to it";
    EntryError::new(ErrorCode::Changed, path, text)
}

/// Fails if the wire cannot carry a path.
pub(super) fn check_path(path: &[u8]) -> Result<(), EntryError> {
    check_name(path).map_err(|_| {
        let text = format!(
            "the path exceeds a limit: {COMPONENTS_MAX} directory levels, {NAME_BYTES_MAX} bytes, or \
             {COMPONENT_BYTES_MAX} bytes per name"
        );
        EntryError::new(ErrorCode::Io, path, &text)
    })
}
