//! Decides for each entry whether its name at the destination stands for a volume: a block device, or a symbolic link to
//! one. Such an entry is compared with the volume's content, written into it, or refused. Dry runs
//! make the same decisions.
//!
//! `--write-devices` applies this to all entries, and `--inplace` only to a file that is its job's only entry.
use std::fmt::Debug;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;

use dwcp_abi::wire::{Change, Entry, EntryKind, ErrorCode, ItemAction, ItemKind};
use dwcp_sys::directory_path::directory_path;
use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, readlinkat};
use nix::sys::stat::{Mode, fstatat};

use super::Decider;
use super::itemize::{compare_for_report, is_file, item_kind, report_change};
use crate::destination::dir_cache::MkdirPolicy;
use crate::destination::target::IsOnlyEntry;
use crate::error::EntryError;
use crate::metadata::kind_of;
use crate::paths::temp_name::split;
use crate::receive::compare::quick_check::starts_with_content;
use crate::receive::context::Context;
use crate::receive::preview::forecast::Forecast;
use crate::receive::write::in_place::InPlaceFile;
use crate::receive::write::large_files::{OpenedObject, Opening};
use crate::receive::write::special;
use crate::receive::write::write_entry::EntryOutcome;
use crate::receive::write::writer::Writer;
use crate::spill::path_key;
use crate::storage::caches::drop_pages;
use crate::storage::file_system::FileSystem;
use crate::storage::stamp::stat_file;

/// The type that an entry's name leads to at the destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Occupant {
    Volume,
    CharacterDevice,
    DanglingLink,
    /// The name is missing from `/dev`, as that of an inactive volume is.
    MissingDevice,
    /// A regular file in `/dev` has probably taken the place of a volume.
    FileAmongDevices,
    Other,
}

impl Decider {
    /// Handles an entry whose name stands for a volume. Returns `None` if the entry takes the ordinary path.
    pub(super) fn volume_entry(
        &mut self,
        cx: &mut Context,
        writer: &mut Writer,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
    ) -> Result<Option<EntryOutcome>, EntryError> {
        let refuse = |code, text| Err(EntryError::new(code, entry.name, text));
        let writes_devices = cx.plan.update.writes_all_volumes;
        let is_node = matches!(entry.header.kind, EntryKind::Symlink | EntryKind::Special);
        if writes_devices && is_node && !self.received_nodes.insert(path_key(entry.name), []) {
            return refuse(ErrorCode::Busy, "cannot record it, because the state directory is full");
        }
        let occupant = occupant(cx, entry, sole);
        let update = cx.plan.update;
        let is_declined =
            if occupant == Occupant::MissingDevice { !update.creates } else { update.keeps_existing() };
        if is_declined {
            return Ok(None);
        }
        let has_content = item_kind(entry) == ItemKind::File;
        match occupant {
            // The opening entry of the directory has been refused.
            Occupant::Volume | Occupant::CharacterDevice
                if entry.header.kind == EntryKind::DirectoryFinal =>
            {
                Ok(Some(EntryOutcome::Duplicate))
            }
            Occupant::Volume if !is_file(entry) => refuse(ErrorCode::Forbidden, NO_CONTENT),
            Occupant::Volume if !cx.plan.update.may_write_volumes => {
                refuse(ErrorCode::Forbidden, UNPRIVILEGED)
            }
            Occupant::Volume if cx.tree.destination.is_name_of(sole) => {
                self.update_volume(cx, writer, entry, b"").map(Some)
            }
            Occupant::Volume if writes_devices => self.update_volume(cx, writer, entry, entry.name).map(Some),
            Occupant::Volume => refuse(ErrorCode::Forbidden, NOT_NAMED),
            Occupant::CharacterDevice if writes_devices => refuse(ErrorCode::Forbidden, CHARACTER_DEVICE),
            Occupant::DanglingLink if writes_devices && has_content => refuse(ErrorCode::Io, DANGLING_LINK),
            Occupant::MissingDevice if has_content => refuse(ErrorCode::Io, MISSING_DEVICE),
            Occupant::FileAmongDevices if writes_devices && has_content => {
                refuse(ErrorCode::Io, FILE_AMONG_DEVICES)
            }
            Occupant::CharacterDevice
            | Occupant::DanglingLink
            | Occupant::MissingDevice
            | Occupant::FileAmongDevices
            | Occupant::Other => Ok(None),
        }
    }

    /// Compares or writes the volume at `path` below the destination, and reports the change.
    fn update_volume(
        &self,
        cx: &mut Context,
        writer: &mut Writer,
        entry: &Entry<'_>,
        path: &[u8],
    ) -> Result<EntryOutcome, EntryError> {
        let header = entry.header;
        // A pack can arrive twice.
        if header.kind == EntryKind::Object && !cx.plan.is_dry_run() {
            if let Some(open) = writer.in_place.0.get(&header.object) {
                return Ok(EntryOutcome::Opened(open.opened()));
            }
            if writer.objects.is_settled(header.object) {
                let opening = Opening::Committed;
                return Ok(EntryOutcome::Opened(OpenedObject {
                    object: header.object,
                    size: header.size,
                    opening,
                }));
            }
        }
        // With a node or link of its own, the sender could choose any device.
        let is_planted = !matches!(self.received_nodes.get(path_key(entry.name)), Ok(None));
        if is_planted || header.kind == EntryKind::Patched || writer.is_open(entry) {
            return Err(EntryError::new(ErrorCode::Forbidden, entry.name, APPEARED));
        }
        if cx.plan.naming.backs_up {
            return Err(EntryError::new(ErrorCode::Forbidden, entry.name, NO_BACKUP));
        }
        if cx.plan.quick_check.reads_content() {
            let volume = open_volume(cx, entry, path, OFlag::O_RDONLY)?;
            if volume.size == header.size && starts_with_content(&volume.device, entry) {
                cx.ledger.report_unchanged(entry, ItemAction::Updated);
                return Ok(writer.keep(cx, entry));
            }
        }
        let outcome = if cx.plan.is_dry_run() {
            writer.placer.count_entry(
                cx,
                entry,
                &Forecast::certain(Some(Change::Replaced)),
                &EntryOutcome::Stored(0),
            );
            EntryOutcome::Stored(0)
        } else if header.kind == EntryKind::Offered {
            EntryOutcome::Wanted(None)
        } else {
            let entry = &Entry { header: cx.ledger.backdate_if_changed(entry, true)?, ..*entry };
            writer.check_open_files(entry)?;
            let open = open_to_write(cx, entry, path)?;
            writer.overwrite(cx, entry, open)?
        };
        report_change(cx, entry, &compare_for_report(cx, entry, None, None), &outcome);
        Ok(outcome)
    }
}

/// Whether the job's only entry is meant for the volume that is its destination.
pub(crate) fn is_destination_volume(cx: &mut Context, entry: &Entry<'_>, sole: IsOnlyEntry) -> bool {
    cx.tree.destination.is_name_of(sole) && occupant(cx, entry, sole) == Occupant::Volume
}

/// Inspects an entry's name without creating anything.
fn occupant(cx: &mut Context, entry: &Entry<'_>, sole: IsOnlyEntry) -> Occupant {
    let is_candidate = cx.plan.update.writes_all_volumes || sole == IsOnlyEntry::Yes && is_file(entry);
    if !cx.plan.update.overwrites() || !is_candidate || entry.name.is_empty() {
        return Occupant::Other;
    }
    let found = if cx.tree.destination.is_name_of(sole) {
        cx.tree.destination.last_component().ok().map(|(parent, leaf)| Occupant::of(parent, leaf))
    } else {
        let (path, leaf) = split(entry.name);
        let root = cx.tree.destination.opened();
        let parent = root.and_then(|root| cx.tree.directories.open(root, path, MkdirPolicy::Refuse).ok());
        parent.map(|parent| {
            // A tree may repeat a node or link that the destination has. The only entry of a job must have content.
            let is_repeated = sole == IsOnlyEntry::No && is_equal_node(&*parent, leaf, entry);
            if is_repeated { Occupant::Other } else { Occupant::of(&*parent, leaf) }
        })
    };
    // The directory of an inactive volume group is missing too.
    let is_among_devices = || cx.tree.destination.nearest_directory().is_some_and(is_in_dev);
    found.unwrap_or_else(|| if is_among_devices() { Occupant::MissingDevice } else { Occupant::Other })
}

fn open_to_write(cx: &Context, entry: &Entry<'_>, path: &[u8]) -> Result<InPlaceFile, EntryError> {
    // With `O_EXCL`, the kernel refuses a device that is mounted.
    let OpenVolume { device, size } = open_volume(cx, entry, path, OFlag::O_RDWR | OFlag::O_EXCL)?;
    if size < entry.header.size {
        let text = format!("its {} bytes do not fit the device, which has {size}", entry.header.size);
        return Err(EntryError::new(ErrorCode::Io, entry.name, &text));
    }
    Ok(InPlaceFile::new(cx, device, entry, None))
}

fn open_volume(
    cx: &Context,
    entry: &Entry<'_>,
    path: &[u8],
    access: OFlag,
) -> Result<OpenVolume, EntryError> {
    let open = || {
        let (parent, leaf) = cx.tree.destination.follow(path)?;
        let device = openat(parent, &leaf[..], access | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())?;
        let stat = stat_file(&device)?;
        if kind_of(&stat) != Some(Type::BlockDevice) {
            return Err(Errno::ENOTBLK);
        }
        // Another host may have changed the content that is about to be compared.
        drop_pages(&device);
        Ok(OpenVolume { device, size: stat.st_size.unsigned_abs() })
    };
    open().map_err(|errno| match errno {
        Errno::EBUSY => EntryError::new(ErrorCode::Io, entry.name, IN_USE),
        Errno::EXDEV => EntryError::new(ErrorCode::Forbidden, entry.name, OUTSIDE_EXPORT),
        errno => EntryError::system(errno, "open the destination device", entry.name),
    })
}

struct OpenVolume {
    device: OwnedFd,
    size: u64,
}

impl Occupant {
    fn of(parent: impl AsFd, leaf: &[u8]) -> Self {
        match fstatat(&parent, leaf, AtFlags::empty()).map(|stat| kind_of(&stat)) {
            Ok(Some(Type::BlockDevice)) => Self::Volume,
            Ok(Some(Type::CharacterDevice)) => Self::CharacterDevice,
            Ok(Some(Type::File)) if is_in_dev(&parent) => Self::FileAmongDevices,
            Err(_) if readlinkat(&parent, leaf).is_ok() => Self::DanglingLink,
            Err(_) if is_in_dev(&parent) => Self::MissingDevice,
            Ok(_) | Err(_) => Self::Other,
        }
    }
}

/// Whether a path is a device, or a symbolic link to one.
pub(crate) fn is_device(root: impl AsFd, path: &[u8]) -> bool {
    matches!(Occupant::of(root, path), Occupant::Volume | Occupant::CharacterDevice)
}

fn is_equal_node(parent: impl AsFd, leaf: &[u8], entry: &Entry<'_>) -> bool {
    if entry.header.kind == EntryKind::Symlink {
        return readlinkat(parent, leaf).is_ok_and(|target| target.as_bytes() == entry.content);
    }
    special::node(entry.extra).filter(|_| entry.header.kind == EntryKind::Special).is_some_and(|node| {
        fstatat(parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW)
            .is_ok_and(|stat| special::matches_node(&stat, node))
    })
}

/// Whether a directory is in `/dev`, or in that of a container or chroot. statfs(2) cannot tell devtmpfs from tmpfs, and
/// containers use the latter, so the name of the mount point decides. `/dev/shm` is another mount.
fn is_in_dev(directory: impl AsFd) -> bool {
    let system = FileSystem::of(&directory);
    system.is_in_memory()
        && directory_path(&directory, None).is_ok_and(|path| {
            let inside = path
                .ancestors()
                .take_while(|path| path.metadata().is_ok_and(|found| found.dev() == system.device));
            inside.last().is_some_and(|mount_point| mount_point.ends_with("dev"))
        })
}

const NO_CONTENT: &str = "the destination is a block device, but the source is a link, a directory or a special file; \
    exclude it, or send its content with --copy-devices or -L, and without -H";
const UNPRIVILEGED: &str =
    "the destination is a block device, which a peer may write only in a `privileged` export";
const NOT_NAMED: &str =
    "the destination directory has a block device of this name; add --write-devices to write into it";
const CHARACTER_DEVICE: &str =
    "the destination is a character device, and only block devices are written; exclude it";
const DANGLING_LINK: &str =
    "the destination is a dangling symbolic link; activate its volume, or remove the link";
const MISSING_DEVICE: &str = "the destination device does not exist; create or activate the volume";
const FILE_AMONG_DEVICES: &str =
    "the destination is a regular file in /dev; remove it, and activate the volume again";
const APPEARED: &str = "a block device has taken its name during the transfer; check the destination";
const NO_BACKUP: &str = "a block device cannot be backed up; omit --backup";
const IN_USE: &str = "the destination device is mounted or in use; release it first";
const OUTSIDE_EXPORT: &str =
    "the destination links to a device outside the export; create its node inside the export";
