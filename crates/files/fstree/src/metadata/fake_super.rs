//! The format of rsync's `--fake-super`, which keeps privileged metadata in `user.rsync.*` attributes. A symbolic link or
//! a special file is stored as a *placeholder*: a regular file that holds the link's target, or nothing.
mod acl;

use std::borrow::Cow;
use std::ffi::{CStr, OsString};
use std::fs::File;
use std::io::Read as _;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt as _;

use dwcp_abi::wire::{Attribute, TEXT_BYTES_MAX};
use dwcp_sys::xattr;
use nix::errno::Errno;
use nix::fcntl::readlinkat;
use nix::libc::{S_IFDIR, S_IFMT, S_IFREG};
use nix::sys::stat::{FileStat, fstat, makedev};

use super::kind_of;
use super::xattr::ACL_NAMES;
use crate::paths::regular::{open_leaf, open_regular};

/// The attribute that holds a [`Status`].
pub(crate) const STATUS_NAME: &CStr = c"user.rsync.%stat";
/// The attributes that replace [`ACL_NAMES`], in the same order.
pub(super) const STORED_ACL_NAMES: [&[u8]; 2] = [b"user.rsync.%aacl", b"user.rsync.%dacl"];
const PREFIX: &[u8] = b"user.rsync.";

/// The status that a file stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Status {
    /// With the file's type.
    pub(crate) mode: u32,
    pub(crate) major: u32,
    pub(crate) minor: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

impl Status {
    /// Parses `MODE MAJOR,MINOR UID:GID`, in which the mode is octal.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let (mode, rest) = str::from_utf8(text).ok()?.split_once(' ')?;
        let (device, owner) = rest.split_once(' ')?;
        let (major, minor) = device.split_once(',')?;
        let (uid, gid) = owner.trim_end_matches(['\n', '\0']).split_once(':')?;
        Some(Self {
            mode: u16::from_str_radix(mode, 8).ok()?.into(),
            major: major.parse().ok()?,
            minor: minor.parse().ok()?,
            uid: uid.parse().ok()?,
            gid: gid.parse().ok()?,
        })
    }

    pub(crate) fn text(self) -> String {
        let Self { mode, major, minor, uid, gid } = self;
        format!("{mode:o} {major},{minor} {uid}:{gid}")
    }

    /// The mode of the real file, which has no special bits and is always accessible to its owner.
    pub(crate) fn real_mode(self) -> u32 {
        self.mode & 0o777 | if self.mode & S_IFMT == S_IFDIR { S_IFDIR | 0o700 } else { S_IFREG | 0o600 }
    }
}

/// Whether an attribute is a status that the file has anyway. Such a status is not stored.
pub(super) fn is_redundant(file: impl AsFd, attribute: Attribute<'_>) -> bool {
    attribute.name == STATUS_NAME.to_bytes()
        && Status::parse(attribute.value).is_some_and(|status| {
            status.mode == status.real_mode()
                && fstat(file).is_ok_and(|real| (real.st_uid, real.st_gid) == (status.uid, status.gid))
        })
}

/// Whether the format gives this name a meaning, so that it is not copied like other attributes.
pub(super) fn is_reserved(name: &[u8]) -> bool {
    name == STATUS_NAME.to_bytes() || STORED_ACL_NAMES.contains(&name)
}

/// The status that an open file or directory stands for. Fails with `EBADMSG` if the attribute is invalid.
pub(crate) fn status_of(file: impl AsFd, real: FileStat) -> Result<FileStat, Errno> {
    let status = match xattr::value(file, STATUS_NAME, &mut [0; 256]) {
        Ok(text) => Status::parse(text).ok_or(Errno::EBADMSG)?,
        Err(Errno::ENODATA | Errno::EOPNOTSUPP) => return Ok(real),
        Err(Errno::ERANGE) => return Err(Errno::EBADMSG),
        Err(errno) => return Err(errno),
    };
    let mut stat = real;
    stat.st_mode = status.mode;
    stat.st_rdev = makedev(status.major.into(), status.minor.into());
    stat.st_uid = status.uid;
    stat.st_gid = status.gid;
    let is_valid = kind_of(&stat).is_some() && status.real_mode() & S_IFMT == real.st_mode & S_IFMT;
    if is_valid { Ok(stat) } else { Err(Errno::EBADMSG) }
}

/// As [`status_of`], for a name at a destination. An invalid status counts as missing, so that the job replaces it.
pub(crate) fn status_at(parent: impl AsFd, leaf: &[u8], real: FileStat) -> FileStat {
    if !matches!(real.st_mode & S_IFMT, S_IFREG | S_IFDIR) {
        return real;
    }
    open_leaf(parent, leaf).and_then(|file| status_of(file, real)).unwrap_or(real)
}

/// The target of a name whose status is that of a symbolic link. It may be a real link or a placeholder.
pub(crate) fn link_target(parent: impl AsFd, leaf: &[u8]) -> Result<OsString, Errno> {
    match readlinkat(&parent, leaf) {
        Err(Errno::EINVAL) => {}
        real => return real,
    }
    let (file, real) = open_regular(parent, leaf).ok_or(Errno::EINVAL)?;
    if kind_of(&status_of(&file, real)?) != Some(nix::dir::Type::Symlink) {
        return Err(Errno::EINVAL);
    }
    let mut target = Vec::new();
    File::from(file).take(TEXT_BYTES_MAX as u64 + 1).read_to_end(&mut target).map_err(|_| Errno::EIO)?;
    if target.is_empty() || target.contains(&0) {
        return Err(Errno::EINVAL);
    }
    Ok(OsString::from_vec(target))
}

/// An attribute in the form in which it is stored.
pub(crate) struct StoredAttribute<'a> {
    pub(crate) name: Cow<'a, [u8]>,
    pub(crate) value: Cow<'a, [u8]>,
}

/// Converts a received attribute. Returns `None` if it is not stored, and fails with `EBADMSG` for an invalid ACL.
pub(crate) fn stored(attribute: Attribute<'_>) -> Result<Option<StoredAttribute<'_>>, Errno> {
    let Attribute { name, value } = attribute;
    if let Some(index) = ACL_NAMES.iter().position(|acl| *acl == name) {
        let value = acl::from_kernel(value).ok_or(Errno::EBADMSG)?;
        return Ok(Some(StoredAttribute { name: STORED_ACL_NAMES[index].into(), value: value.into() }));
    }
    let stored_name = if is_privileged(name) { [PREFIX, name].concat().into() } else { name.into() };
    Ok((!is_reserved(name)).then(|| StoredAttribute { name: stored_name, value: value.into() }))
}

/// The name that a stored attribute stands for. Returns `None` if it is not sent as an attribute.
pub(super) fn original_name(name: &[u8]) -> Option<&[u8]> {
    if let Some(index) = STORED_ACL_NAMES.iter().position(|acl| *acl == name) {
        return Some(ACL_NAMES[index]);
    }
    // A real ACL controls the access to the backup, and is not the original's.
    let is_sent = !is_reserved(name) && !ACL_NAMES.contains(&name);
    is_sent.then(|| name.strip_prefix(PREFIX).filter(|rest| is_privileged(rest)).unwrap_or(name))
}

/// The value that a stored attribute of a file with this mode stands for. Returns `None` for an ACL that adds nothing.
pub(super) fn original_value(stored: Attribute<'_>, mode: u32) -> Result<Option<Cow<'_, [u8]>>, Errno> {
    if !STORED_ACL_NAMES.contains(&stored.name) {
        return Ok(Some(stored.value.into()));
    }
    let value = acl::to_kernel(stored.value, mode).ok_or(Errno::EBADMSG)?;
    let is_mode = stored.name == STORED_ACL_NAMES[0] && value.len() == acl::MINIMAL_BYTES;
    Ok((!is_mode).then(|| value.into()))
}

/// Whether two stored values mean the same. rsync omits the entries of an ACL that follow from the mode.
pub(super) fn is_equal_acl(file: impl AsFd, one: &[u8], other: &[u8]) -> bool {
    let status = fstat(&file).and_then(|real| status_of(&file, real));
    status.is_ok_and(|stat| acl::to_kernel(one, stat.st_mode) == acl::to_kernel(other, stat.st_mode))
}

fn is_privileged(name: &[u8]) -> bool {
    [&b"security."[..], b"trusted."]
        .iter()
        .any(|namespace| name.len() > namespace.len() && name.starts_with(namespace))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn status_has_the_form_of_rsync() {
        let status = Status { mode: 0o60_640, major: 8, minor: 1, uid: 0, gid: 6 };
        assert_eq!(status.text(), "60640 8,1 0:6");
        assert_eq!(Status::parse(b"60640 8,1 0:6"), Some(status));
        for text in ["", "60640 8,1", "60680 8,1 0:6", "7760640 8,1 0:6", "60640 8,1 0:x"] {
            assert_eq!(Status::parse(text.as_bytes()), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_accepted_status_can_be_written_again(text in "[0-8]{0,7} [0-9]{0,11},[0-9]{0,3} [-0-9]{0,3}:[0-9]{0,3}.?") {
            if let Some(status) = Status::parse(text.as_bytes()) {
                prop_assert_eq!(Status::parse(status.text().as_bytes()), Some(status));
            }
        }

        #[test]
        fn any_accepted_acl_can_be_stored_again(
            words in prop::collection::vec(prop_oneof![8 => 0..8_u32, 1 => Just(0x80), 1 => Just(1 << 31), 1 => any::<u32>()], 0..11),
            mode in 0..0o777_u32,
        ) {
            let bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
            drop(acl::from_kernel(&bytes));
            if let Some(kernel) = acl::to_kernel(&bytes, mode) {
                let stored = acl::from_kernel(&kernel).unwrap();
                prop_assert_eq!(acl::to_kernel(&stored, 0), Some(kernel));
            }
        }
    }
}
