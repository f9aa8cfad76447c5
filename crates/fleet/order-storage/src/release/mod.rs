//! A release: a tree that is built beside the current one, and then takes its name in one step.
//! `docs/design/releases.md` has the design.
mod adopt;
mod batch;
mod build;
mod carry;
mod edits;
mod exclusions;
mod graft;
mod inspect;
mod inventory;
mod layout;
mod locate;
mod prune;
mod records;
mod replaced;
mod slots;
mod spares;
mod switch;
mod walk;

use std::ffi::OsStr;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, OnceLock};

use dwcp_abi::wire::{ErrorCode, check_name};
use dwcp_fstree::{Root, remove_entry};
use nix::errno::Errno;
use nix::fcntl::{OFlag, RenameFlags, openat, renameat2};
use nix::sys::stat::Mode;

pub use inspect::Inspection;
pub use inventory::Depth;
pub use switch::{SwitchSpec, Switched};

use self::layout::{Layout, Tag, tag_of};
use self::locate::Located;
use self::records::Records;
use self::replaced::SavedNames;
use self::slots::Slots;
use crate::error::Error;
use crate::lock;

/// The parameters of a [`Release`].
#[derive(Debug)]
pub struct ReleaseSpec<'a> {
    /// The directory that holds the release.
    pub directory: Root,
    /// That directory's absolute path.
    pub path: &'a [u8],
    /// The release's name there.
    pub name: &'a [u8],
    /// The order's source path.
    pub source_path: &'a [u8],
    /// The order's key.
    pub order: [u8; 16],
    /// The node's private directory for the records of releases.
    pub records: PathBuf,
    /// If the order is a rollback, the digest of the release that it restores.
    pub restores: Option<[u8; 32]>,
}

/// One order's release.
#[derive(Debug)]
pub struct Release {
    layout: Layout,
    /// The absolute path of the directory that holds the release.
    path: PathBuf,
    records: Records,
    tag: Tag,
    /// The source arrives under its name, so the tree is an entry in the hidden directory.
    is_named: bool,
    /// A hash of the release's absolute path.
    place: [u8; 32],
    restores: Option<[u8; 32]>,
    is_repair: bool,
    /// The last result of [`Release::reader`].
    located: Mutex<Option<Located>>,
    /// Set while a receiver is open; see [`Records::lock_receiving`].
    receiving: OnceLock<File>,
    /// Set if a receiver works in the current tree.
    saved: OnceLock<SavedNames>,
}

impl Release {
    /// Describes a release, without touching the disk.
    ///
    /// # Errors
    /// Its name is not a file name.
    pub fn new(spec: ReleaseSpec<'_>) -> Result<Self, Error> {
        if check_name(spec.name).is_err() || spec.name.contains(&b'/') {
            return Err(Error::new(ErrorCode::Protocol, "the name of a release must be a file name"));
        }
        Ok(Self {
            layout: Layout { directory: spec.directory, name: spec.name.to_vec() },
            path: OsStr::from_bytes(spec.path).into(),
            records: Records(spec.records),
            tag: tag_of(spec.order),
            is_named: has_name(spec.source_path),
            place: blake3::hash(&[spec.path, spec.name].join(&b'/')).into(),
            restores: spec.restores,
            is_repair: false,
            located: Mutex::default(),
            receiving: OnceLock::new(),
            saved: OnceLock::new(),
        })
    }

    /// Sets whether an operator has asked for a repair. Only then does a receiver move added entries out of the current tree.
    #[must_use]
    pub fn repairing(self, is_repair: bool) -> Self {
        Self { is_repair, ..self }
    }

    /// Tests with two empty files whether releases can be switched in `directory`, which need not exist yet.
    ///
    /// # Errors
    /// Its file system cannot exchange two names. If the test cannot run, the order itself reports the reason.
    pub fn probe(directory: &Root) -> Result<(), Error> {
        let Some(parent) = directory.reader([0; 8]).ok().and_then(|reader| reader.nearest_directory()) else {
            return Ok(());
        };
        let tag = RandomState::new().hash_one(());
        // Scans skip temporary names, and receivers remove them if a crash leaves them.
        let names = [0, 1].map(|number| format!(".dwcp.{tag:016x}.{number}.part"));
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        let created = names
            .iter()
            .try_for_each(|name| openat(&parent, &name[..], flags, Mode::S_IRUSR | Mode::S_IWUSR).map(drop));
        let exchanged = created.map(|()| {
            renameat2(&parent, &names[0][..], &parent, &names[1][..], RenameFlags::RENAME_EXCHANGE)
        });
        for name in &names {
            if let Err(errno) = remove_entry(&parent, name.as_bytes()) {
                tracing::debug!(%errno, "cannot remove the file of a probe");
            }
        }
        if matches!(exchanged, Ok(Err(Errno::EINVAL | Errno::EOPNOTSUPP | Errno::ENOSYS))) {
            return Err(Error::new(
                ErrorCode::Io,
                "the destination's file system cannot exchange two names; order it without --atomic",
            ));
        }
        Ok(())
    }

    /// Serialises the renames at one release's path. A site's return from a failed release belongs to no order, so it can
    /// run while another order starts or ends.
    fn lock_place(&self) -> MutexGuard<'static, ()> {
        static LOCKS: [Mutex<()>; 256] = [const { Mutex::new(()) }; 256];
        lock(&LOCKS[usize::from(self.place[0])])
    }

    fn open(&self) -> Result<OwnedFd, Error> {
        self.layout.open().map_err(|errno| self.layout.failure(errno))
    }

    fn slots(&self, parent: &OwnedFd) -> Result<Slots, Error> {
        Slots::read(self, parent)
    }
}

/// Whether an order's source arrives under its name, as opposed to its contents. A path without a slash is an export.
pub(crate) fn has_name(source_path: &[u8]) -> bool {
    source_path.contains(&b'/') && !source_path.ends_with(b"/") && !source_path.ends_with(b"/.")
}
