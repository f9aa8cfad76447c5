//! Converts file type, mode, owner and mtime between files and entry headers.
mod acl;
pub(crate) mod atime;
pub(crate) mod capabilities;
pub(crate) mod default_acl;
pub(crate) mod dir_metadata;
pub(crate) mod entry_extensions;
pub(crate) mod fake_super;
pub(crate) mod owner_map;
pub(crate) mod owners;
pub(crate) mod refused;
pub(crate) mod xattr;

use std::fmt::Debug;
use std::os::fd::{AsFd, OwnedFd};

use dwcp_abi::wire::{EntryHeader, EntryKind};
use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{
    FchmodatFlags, FileStat, Mode, SFlag, UtimensatFlags, fchmod, fchmodat, fstat, fstatat, futimens,
    utimensat,
};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, fchownat, getegid, getgroups};

use crate::policies::MetadataRules;
use crate::timestamps::{ATIME, mtime};
use refused::UnappliedMetadata;

/// Which of the sender's metadata a receiver preserves.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Policy {
    /// The mode bits that are preserved.
    mode_mask: u32,
    /// Whether the owner is preserved.
    owner: bool,
    /// Whether the group is preserved.
    group: bool,
    /// Whether any group can be set, and not only those of this user.
    any_group: bool,
    /// The umask of this process.
    umask: u32,
    rules: MetadataRules,
}

impl Policy {
    /// The same policy, except that owners stay as they are.
    pub(crate) const fn without_owner(self) -> Self {
        Self { owner: false, ..self }
    }

    /// Reads this process's umask once, so that chmod can be skipped for a file that is created with the wanted mode.
    pub(crate) fn new(special_bits: bool, owner: bool, group: bool) -> Self {
        let mode_mask = if special_bits { 0o7777 } else { 0o1777 };
        Self {
            mode_mask,
            owner,
            group,
            any_group: owner || group && may_chown(),
            umask: dwcp_sys::process::umask(),
            rules: MetadataRules::default(),
        }
    }

    /// The same policy for a receiver that gives files to any group, whatever its capabilities.
    pub(crate) const fn with_any_group(self) -> Self {
        Self { any_group: true, ..self }
    }

    /// The same policy, with these exceptions.
    pub(crate) const fn with_rules(self, rules: MetadataRules) -> Self {
        Self { rules, ..self }
    }

    /// The same policy, with the exceptions and the set-ID bits of another one.
    pub(crate) const fn with_exceptions_of(self, other: Self) -> Self {
        self.with_rules(other.rules).with_set_id_bits(other.mode_mask)
    }

    /// The same policy, which also sets these set-ID bits.
    pub(crate) const fn with_set_id_bits(self, bits: u32) -> Self {
        Self { mode_mask: self.mode_mask | bits, ..self }
    }

    /// The policy for an existing file whose content stays. As in rsync, it may keep the set-ID bits that it has.
    pub(crate) fn for_kept(self, stat: &FileStat) -> Self {
        let keeps_bits = self.rules.keeps_set_id_bits;
        Self { mode_mask: self.mode_mask | if keeps_bits { stat.st_mode & 0o6000 } else { 0 }, ..self }
    }

    pub(crate) const fn umask(self) -> u32 {
        self.umask
    }

    /// Whether an entry gets the sender's mtime.
    pub(crate) fn sets_time(self, header: &EntryHeader) -> bool {
        let is_omitted = match header.kind {
            EntryKind::Directory | EntryKind::DirectoryFinal => self.rules.omits_directory_times,
            EntryKind::Symlink => self.rules.omits_link_times,
            _ => false,
        };
        !is_omitted && !self.rules.omits_times
    }

    /// The mode bits that an entry preserves. A directory's set-ID bits grant no privilege, so rsync's `--perms`
    /// preserves them.
    fn mask(self, header: &EntryHeader) -> u32 {
        let is_directory = matches!(header.kind, EntryKind::Directory | EntryKind::DirectoryFinal);
        let has_all = is_directory && self.rules.sets_all_directory_bits;
        if has_all { 0o7777 } else { self.mode_mask }
    }

    /// The mode that a file with this header gets.
    pub(crate) fn wanted(self, header: &EntryHeader) -> u32 {
        header.mode & self.mask(header)
    }

    /// The mode to create a file with.
    pub(crate) fn creation_mode(self, header: &EntryHeader) -> Mode {
        mode(self.wanted(header) & 0o777)
    }

    /// The mode to create a directory with. The owner always gets full access.
    pub(crate) fn directory_mode(self, header: &EntryHeader) -> Mode {
        mode(self.wanted(header) & 0o777 | 0o700)
    }

    /// Applies the header's metadata to a file that was created with [`Policy::creation_mode`]. With its status after the
    /// creation, calls that would change nothing are left out.
    pub(crate) fn finish_created(
        self,
        file: &OwnedFd,
        header: &EntryHeader,
        created: Option<&FileStat>,
    ) -> Result<UnappliedMetadata, Errno> {
        let wanted = self.wanted(header);
        let has_owners = |stat: &&FileStat| {
            !self.has_other_owner(header, stat) && (!self.group || stat.st_gid == header.gid)
        };
        match created.filter(has_owners) {
            Some(stat) => Self { owner: false, group: false, ..self }.finish(
                file,
                header,
                stat.st_mode & 0o7777,
                wanted,
            ),
            None => self.finish(file, header, wanted & 0o777 & !self.umask, wanted),
        }
    }

    /// Applies the header's metadata to a file with any other mode.
    pub(crate) fn finish_private(
        self,
        file: &OwnedFd,
        header: &EntryHeader,
    ) -> Result<UnappliedMetadata, Errno> {
        self.finish(file, header, u32::MAX, self.wanted(header))
    }

    /// Applies the header's metadata to a directory whose status is `now`. An inherited set-group-ID bit stays unless
    /// the sender's special bits are preserved.
    pub(crate) fn finish_directory(
        self,
        directory: &OwnedFd,
        header: &EntryHeader,
        now: &FileStat,
    ) -> Result<UnappliedMetadata, Errno> {
        let current = now.st_mode & 0o7777;
        self.finish(directory, header, current, self.wanted(header) | self.inherited(header, current))
    }

    /// As [`Policy::finish_directory`], but makes only the calls that change something. Unlike a file, a directory keeps its
    /// mode through chown(2).
    pub(crate) fn update_directory(
        self,
        directory: &OwnedFd,
        header: &EntryHeader,
        now: &FileStat,
    ) -> Result<UnappliedMetadata, Errno> {
        let current = now.st_mode & 0o7777;
        let needs_chown = self.has_other_owner(header, now) || self.group && now.st_gid != header.gid;
        let chown = |owner, group| fchownat(directory, c"", owner, group, AtFlags::AT_EMPTY_PATH);
        let owner = needs_chown && !self.own(header, chown)?;
        // The set-ID bits were meant for the sender's owner and group.
        let wanted =
            (self.wanted(header) | self.inherited(header, current)) & if owner { 0o1777 } else { 0o7777 };
        let mode = current != wanted && was_refused(change_mode(directory, wanted))?;
        let needs_time =
            self.sets_time(header) && TimeSpec::new(now.st_mtime, now.st_mtime_nsec) != mtime(header);
        let time = needs_time && was_refused(set_mtime(directory, &mtime(header)))?;
        let refused = UnappliedMetadata { owner, mode, time, ..UnappliedMetadata::default() };
        self.differences(refused, &EntryHeader { mode: wanted, ..*header }, || fstat(directory))
    }

    /// The set-group-ID bit of a directory's current mode, unless the sender's mode decides about it.
    fn inherited(self, header: &EntryHeader, current: u32) -> u32 {
        let is_decided = self.mask(header) & 0o2000 != 0 && !self.rules.keeps_modes;
        if is_decided { 0 } else { current & 0o2000 }
    }

    /// Sets owner, mode and time. A call that the file system refuses is not an error; the result says what differs.
    fn finish(
        self,
        file: &OwnedFd,
        header: &EntryHeader,
        current: u32,
        wanted: u32,
    ) -> Result<UnappliedMetadata, Errno> {
        let (mut wanted, mut current, mut refused) = (wanted, current, UnappliedMetadata::default());
        if self.owns() {
            let chown = |owner, group| fchownat(file, c"", owner, group, AtFlags::AT_EMPTY_PATH);
            refused.owner = !self.own(header, chown)?;
            if refused.owner {
                // The file stays ours, so it must not run with our privileges.
                wanted &= 0o1777;
            }
            current = u32::MAX;
        }
        refused.mode = current != wanted && was_refused(change_mode(file, wanted))?;
        refused.time = self.sets_time(header) && was_refused(set_mtime(file, &mtime(header)))?;
        self.differences(refused, &EntryHeader { mode: wanted, ..*header }, || fstat(file))
    }

    /// Returns the refused calls that matter: those that left the file different from `wanted`.
    fn differences(
        self,
        refused: UnappliedMetadata,
        wanted: &EntryHeader,
        stat: impl FnOnce() -> Result<FileStat, Errno>,
    ) -> Result<UnappliedMetadata, Errno> {
        if refused == UnappliedMetadata::default() {
            return Ok(refused);
        }
        let now = stat()?;
        let has_other_owner = self.has_other_owner(wanted, &now) || self.has_other_group(wanted, &now);
        Ok(UnappliedMetadata {
            is_refused: refused.mode || refused.time || has_other_owner,
            owner: refused.owner && has_other_owner,
            mode: refused.mode && now.st_mode & 0o7777 != wanted.mode,
            time: refused.time && TimeSpec::new(now.st_mtime, now.st_mtime_nsec) != mtime(wanted),
        })
    }

    /// Whether this process may give a file to this group.
    fn may_give(self, group: u32) -> bool {
        let group = Gid::from_raw(group);
        self.any_group || group == getegid() || getgroups().is_ok_and(|own| own.contains(&group))
    }
}

impl Policy {
    /// Whether both the owner and the group are preserved.
    pub(crate) fn owns_all(self) -> bool {
        self.owner && self.group
    }

    /// Whether the owner or the group is preserved.
    pub(crate) fn owns(self) -> bool {
        self.owner || self.group
    }

    /// Whether an existing entry would get another mode, owner, group or mtime. A symlink's mode is ignored.
    pub(crate) fn would_change(self, header: &EntryHeader, now: &FileStat) -> bool {
        let has_other_time =
            (now.st_mtime, now.st_mtime_nsec) != (header.mtime_s, i64::from(header.mtime_ns));
        header.kind != EntryKind::Symlink && self.has_other_mode(header, now)
            || self.sets_time(header) && has_other_time
            || self.has_other_owner(header, now)
            || self.has_other_group(header, now)
    }

    pub(crate) fn has_other_mode(self, header: &EntryHeader, now: &FileStat) -> bool {
        let current = now.st_mode & 0o7777;
        let inherited =
            if header.kind == EntryKind::DirectoryFinal { self.inherited(header, current) } else { 0 };
        current != self.wanted(header) | inherited
    }

    pub(crate) fn has_other_owner(self, header: &EntryHeader, now: &FileStat) -> bool {
        self.owner && now.st_uid != header.uid
    }

    pub(crate) fn has_other_group(self, header: &EntryHeader, now: &FileStat) -> bool {
        self.group && now.st_gid != header.gid && self.may_give(header.gid)
    }

    /// Sets the metadata of a symlink or special file by its name. A symlink has no mode.
    pub(crate) fn finish_named(
        self,
        directory: impl AsFd,
        name: &[u8],
        header: &EntryHeader,
    ) -> Result<UnappliedMetadata, Errno> {
        let no_follow = AtFlags::AT_SYMLINK_NOFOLLOW;
        let wanted = EntryHeader { mode: self.wanted(header) & 0o1777, ..*header };
        let chown = |owner, group| fchownat(&directory, name, owner, group, no_follow);
        let owner = self.owns() && !self.own(header, chown)?;
        let mode = header.kind != EntryKind::Symlink
            && was_refused(fchmodat(&directory, name, mode(wanted.mode), FchmodatFlags::NoFollowSymlink))?;
        let time = self.sets_time(header)
            && was_refused(utimensat(
                &directory,
                name,
                &ATIME,
                &mtime(header),
                UtimensatFlags::NoFollowSymlink,
            ))?;
        let refused = UnappliedMetadata { owner, mode, time, ..UnappliedMetadata::default() };
        self.differences(refused, &wanted, || fstatat(&directory, name, no_follow))
    }

    /// Sets the owner and group that the job preserves. Returns whether all of that was permitted.
    fn own(
        self,
        header: &EntryHeader,
        change: impl Fn(Option<Uid>, Option<Gid>) -> Result<(), Errno>,
    ) -> Result<bool, Errno> {
        let owner = self.owner.then(|| Uid::from_raw(header.uid));
        let group = self.group.then(|| Gid::from_raw(header.gid));
        // EINVAL: the ID has no mapping in the user namespace or at the NFS server.
        let is_denied = |result| Ok::<_, Errno>(result == Err(Errno::EINVAL) || was_refused(result)?);
        if !is_denied(change(owner, group))? {
            return Ok(true);
        }
        if owner.is_some() && group.is_some() {
            // An unprivileged user may change a file's group to any group that the user belongs to.
            is_denied(change(None, group))?;
        }
        Ok(false)
    }
}

/// Whether an error from `chown`, `chmod` or `utimensat` means that the change is not permitted or not supported, as
/// opposed to a failure of the storage.
pub(crate) fn is_refusal(errno: Errno) -> bool {
    matches!(errno, Errno::EPERM | Errno::EACCES | Errno::EOPNOTSUPP | Errno::ENOSYS)
}

fn was_refused(result: Result<(), Errno>) -> Result<bool, Errno> {
    match result {
        Ok(()) => Ok(false),
        Err(errno) if is_refusal(errno) => Ok(true),
        Err(errno) => Err(errno),
    }
}

/// The type of a file, or `None` if it is unknown.
pub(crate) fn kind_of(stat: &FileStat) -> Option<Type> {
    match SFlag::from_bits_truncate(stat.st_mode & SFlag::S_IFMT.bits()) {
        SFlag::S_IFDIR => Some(Type::Directory),
        SFlag::S_IFREG => Some(Type::File),
        SFlag::S_IFLNK => Some(Type::Symlink),
        SFlag::S_IFIFO => Some(Type::Fifo),
        SFlag::S_IFSOCK => Some(Type::Socket),
        SFlag::S_IFCHR => Some(Type::CharacterDevice),
        SFlag::S_IFBLK => Some(Type::BlockDevice),
        _ => None,
    }
}

/// The header of an entry of this kind with a file's metadata.
pub(crate) fn header(kind: EntryKind, stat: &FileStat) -> EntryHeader {
    EntryHeader {
        mode: stat.st_mode & 0o7777,
        uid: stat.st_uid,
        gid: stat.st_gid,
        mtime_ns: u32::try_from(stat.st_mtime_nsec).unwrap_or(0).min(999_999_999),
        mtime_s: stat.st_mtime,
        ..EntryHeader::bare(kind)
    }
}

/// Converts mode bits to a [`Mode`].
pub(crate) fn mode(bits: u32) -> Mode {
    Mode::from_bits_truncate(bits)
}

/// Sets mode bits. Leaves out the set-ID bits if the process may not set them, as under systemd's `RestrictSUIDSGID=`.
pub(crate) fn change_mode(file: impl AsFd, bits: u32) -> Result<(), Errno> {
    let chmod = |bits| match fchmod(&file, mode(bits)) {
        // A directory that was opened with O_PATH.
        Err(Errno::EBADF) => fchmodat(&file, c".", mode(bits), FchmodatFlags::FollowSymlink),
        other => other,
    };
    match chmod(bits) {
        Err(Errno::EPERM) if bits & 0o6000 != 0 => chmod(bits & 0o1777),
        other => other,
    }
}

fn set_mtime(file: &OwnedFd, time: &TimeSpec) -> Result<(), Errno> {
    match futimens(file, &ATIME, time) {
        // A directory that was opened with O_PATH.
        Err(Errno::EBADF) => utimensat(file, c".", &ATIME, time, UtimensatFlags::FollowSymlink),
        other => other,
    }
}

/// Gives the owner of a directory full access after a call in it failed with `EACCES`. Returns that error again if the
/// owner's permissions were not the cause or cannot be changed.
pub(crate) fn open_up(directory: impl AsFd) -> Result<(), Errno> {
    let stat = fstat(directory.as_fd())?;
    if stat.st_mode & 0o700 == 0o700 || was_refused(change_mode(directory, stat.st_mode & 0o7777 | 0o700))? {
        return Err(Errno::EACCES);
    }
    Ok(())
}

/// Whether this process may set a directory's mode and mtime. The test sets the current mtime again, because a chmod
/// could clear the set-group-ID bit.
pub(crate) fn may_finish(directory: &OwnedFd) -> bool {
    let tried = fstat(directory)
        .and_then(|now| set_mtime(directory, &TimeSpec::new(now.st_mtime, now.st_mtime_nsec)));
    !matches!(tried, Err(Errno::EPERM | Errno::EACCES))
}

/// Whether this process has `CAP_CHOWN` (bit 0; see capabilities(7)). True if unknown, so that the chown itself
/// decides.
pub(crate) fn may_chown() -> bool {
    dwcp_sys::process::effective_capabilities().map_or(true, |held| held & 1 == 1)
}
