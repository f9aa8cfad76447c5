//! Extended attributes and ACLs: reads them from a source file into its entry's records, and applies those to a
//! destination file. ACLs are attributes too; [`super::owners`] maps the users and groups in them.
//!
//! `security.capability` and `trusted.*` are privileged: the kernel and system services trust them, so a receiver sets
//! them only after [`Attributes::allow_privileged`]. Other `security.*` attributes are labels and signatures that are
//! often valid on one host only, so they need [`Attributes::allow_labels`].
//! A note reports everything that is left out.
mod reader;

pub(crate) use reader::AttributeReader;

use super::capabilities::Capability;
use super::fake_super::{self, STATUS_NAME, STORED_ACL_NAMES};
use crate::error::{EntryError, Failures};
use crate::filters::AttributeFilter;
use crate::paths::regular::open_node;
use crate::paths::temp_name::Escaped;
use dwcp_abi::wire::{
    ATTRIBUTE_NAME_BYTES_MAX, Attribute, Entry, EntryExtension, ErrorCode, extension_records,
};
use dwcp_outcome::{Cause, CauseKind, Notes, Side};
use dwcp_sys::xattr;
use nix::errno::Errno;
use nix::sys::stat::{Mode, fchmod, fstat};
use std::ffi::{CStr, CString};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Gives destination files the attributes of their entries. A failure is reported when the job ends; the file stays.
#[derive(Debug, Clone)]
pub(crate) struct Attributes {
    /// The kinds of attributes that are applied: the job requests them, the peer may set them, and this process is able
    /// to set them.
    kinds: Kinds,
    /// The attributes that it excludes are neither set nor removed.
    pub(crate) filter: AttributeFilter,
    allows_privileged: bool,
    allows_labels: bool,
    /// All clones share them.
    omissions: Arc<Mutex<Omissions>>,
}

#[derive(Debug, Default)]
struct Omissions {
    /// The number of files that lack attributes, and the paths and errors of the first ones.
    lacking: u64,
    errors: Vec<(Vec<u8>, Errno)>,
    /// The error of a privileged attribute that the file system refused.
    refused: Option<Errno>,
}

impl Attributes {
    /// Applies `user.*` attributes and ACLs if they are selected.
    pub(crate) fn new(users: bool, acls: bool) -> Self {
        let kinds = Kinds { users, acls, ..Kinds::default() };
        Self {
            kinds,
            filter: AttributeFilter::default(),
            allows_privileged: false,
            allows_labels: false,
            omissions: Arc::default(),
        }
    }

    /// Also applies the privileged attributes that this process has the capabilities for.
    pub(crate) fn allow_privileged(&mut self) {
        self.allows_privileged = true;
        self.kinds.capability = self.kinds.users && Capability::Setfcap.is_held();
        self.kinds.trusted = self.kinds.users && Capability::SysAdmin.is_held();
    }

    /// Applies all of `security.*` and `trusted.*` if this process can, except for `security.capability`.
    pub(crate) fn allow_labels(&mut self) {
        self.allows_labels = true;
        self.kinds.labels = self.kinds.users && Capability::SysAdmin.is_held();
        self.kinds.trusted = self.kinds.labels;
    }

    /// From now on, entries have their attributes in the format of `--fake-super`.
    pub(crate) fn use_fake_super(&mut self) {
        self.kinds.is_fake = true;
    }

    /// Opens a symbolic link or a special file if the sender has listed its attributes.
    pub(crate) fn open_node(&self, parent: impl AsFd, leaf: &[u8], extra: &[u8]) -> Option<OwnedFd> {
        ((self.kinds.users || self.kinds.acls) && Kinds::listed_in(extra).capability)
            .then(|| open_node(parent, leaf).ok())?
    }

    /// Gives a symbolic link or a special file the attributes of its entry.
    pub(crate) fn apply_to_node(&self, parent: impl AsFd, leaf: &[u8], entry: &Entry<'_>) {
        let node = self.open_node(parent, leaf, entry.extra);
        if let Some(node) = node.filter(|node| self.differ(node, entry.extra)) {
            self.apply(node, entry.extra, entry.name);
        }
    }

    /// Whether any attributes are applied.
    pub(crate) fn any(&self) -> bool {
        self.kinds.any()
    }

    /// The attributes in an entry's records that are applied.
    pub(crate) fn wanted<'a>(&self, extra: &'a [u8]) -> impl Iterator<Item = Attribute<'a>> {
        let kinds = self.kinds_for(extra);
        attributes_in(extra).filter(move |attribute| self.is_selected(kinds, attribute.name))
    }

    fn is_selected(&self, kinds: Kinds, name: &[u8]) -> bool {
        kinds.has(name)
            && (kinds.is_fake && fake_super::is_reserved(name) || !is_filtered(&self.filter, name))
    }

    /// Adds a note if privileged attributes of an entry are, or may be, omitted.
    pub(crate) fn note_omissions(&self, entry: &Entry<'_>, notes: &mut Notes) {
        if !self.kinds.users || self.kinds.is_fake {
            return;
        }
        if !self.kinds.labels && attributes_in(entry.extra).any(|attribute| is_label(attribute.name)) {
            notes.add(CauseKind::XattrsOmitted, LABELS);
        }
        let listed = Kinds::listed_in(entry.extra);
        if listed.capability && !listed.trusted && self.allows_privileged && !self.allows_labels {
            // A job with labels runs with its user's rights. Like rsync, it copies what that user can see.
            notes.add(CauseKind::XattrsOmitted, UNREADABLE);
        }
        let is_omitted = |name| Kinds::PRIVILEGED.has(name) && !self.kinds.has(name);
        if attributes_in(entry.extra).any(|attribute| is_omitted(attribute.name)) {
            notes.add(
                CauseKind::XattrsOmitted,
                if self.allows_privileged { NO_CAPABILITY } else { NOT_PRIVILEGED },
            );
        }
    }

    /// Whether [`Attributes::apply`] would change a file.
    pub(crate) fn differ(&self, file: impl AsFd, extra: &[u8]) -> bool {
        self.differences(&file, extra) != (false, false)
            || self.kinds.is_fake
                && self.differ_in(&file, &list_names(&file).unwrap_or_default(), extra, is_status)
    }

    /// Whether [`Attributes::apply`] would change a file's ACLs, and whether it would change its other attributes.
    pub(crate) fn differences(&self, file: impl AsFd, extra: &[u8]) -> (bool, bool) {
        let acl_names = if self.kinds.is_fake { STORED_ACL_NAMES } else { ACL_NAMES };
        let is_acl = |name: &[u8]| acl_names.contains(&name);
        let is_other = |name: &[u8]| !(is_acl(name) || self.kinds.is_fake && is_status(name));
        let names = list_names(&file).unwrap_or_default();
        (
            self.kinds.acls && self.differ_in(&file, &names, extra, is_acl),
            self.kinds.users && self.differ_in(&file, &names, extra, is_other),
        )
    }

    fn differ_in(
        &self,
        file: impl AsFd,
        names: &[u8],
        extra: &[u8],
        is_compared: impl Fn(&[u8]) -> bool,
    ) -> bool {
        let kinds = self.kinds_for(extra);
        let listed = names_of(names).map(CStr::to_bytes);
        let count = listed.filter(|name| self.is_selected(kinds, name) && is_compared(name)).count();
        let is_present = |wanted: Attribute<'_>| {
            let Ok(name) = CString::new(wanted.name) else { return false };
            xattr::value(&file, &name, &mut vec![0; wanted.value.len() + 1]).is_ok_and(|value| {
                value == wanted.value
                    || kinds.is_fake
                        && STORED_ACL_NAMES.contains(&wanted.name)
                        && fake_super::is_equal_acl(&file, value, wanted.value)
            })
        };
        let wanted = || {
            self.wanted(extra).filter(|wanted| is_compared(wanted.name) && !self.is_redundant(&file, *wanted))
        };
        count != wanted().count() || !wanted().all(is_present)
    }

    fn is_redundant(&self, file: impl AsFd, attribute: Attribute<'_>) -> bool {
        self.kinds.is_fake && fake_super::is_redundant(file, attribute)
    }

    /// Gives a file exactly the attributes of its entry. Must precede chmod, because the mode is part of the ACL.
    pub(crate) fn apply(&self, file: impl AsFd, extra: &[u8], path: &[u8]) {
        if !self.kinds.any() {
            return;
        }
        let kinds = self.kinds_for(extra);
        let ordinary = Kinds { capability: false, trusted: false, labels: false, ..kinds };
        let is_ordinary = |name: &[u8]| self.is_selected(ordinary, name);
        let privileged = Kinds { users: false, acls: false, ..kinds };
        let applied = match apply_all(&file, &is_ordinary, extra) {
            Err(Errno::EACCES) => apply_to_read_only(&file, &is_ordinary, extra),
            applied => applied,
        };
        let is_redundant = self.wanted(extra).any(|wanted| self.is_redundant(&file, wanted));
        let applied =
            applied.and_then(|()| if is_redundant { xattr::remove(&file, STATUS_NAME) } else { Ok(()) });
        if let Err(errno) = applied {
            self.fail(path, errno);
        }
        if (kinds.capability || kinds.trusted || kinds.labels)
            && !kinds.is_fake
            && let Err(errno) = apply_all(&file, &|name| self.is_selected(privileged, name), extra)
        {
            // As in rsync, this is a failure if the user has asked for all attributes.
            if self.allows_labels && applied.is_ok() {
                self.fail(path, errno);
            } else {
                self.omissions().refused = Some(errno);
            }
        }
    }

    fn omissions(&self) -> MutexGuard<'_, Omissions> {
        self.omissions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fail(&self, path: &[u8], errno: Errno) {
        let Omissions { lacking, errors, .. } = &mut *self.omissions();
        *lacking += 1;
        if errors.len() < NAMED_MAX {
            errors.push((path.to_vec(), errno));
        }
    }

    /// Sets `security.capability` again. Must follow chown and the last write, because both remove it.
    pub(crate) fn restore_capability(&self, file: impl AsFd, extra: &[u8]) {
        if self.kinds.capability
            && let Some(wanted) = self.wanted(extra).find(|wanted| wanted.name == CAPABILITY.to_bytes())
            && let Err(errno) = xattr::set(file, CAPABILITY, wanted.value)
        {
            self.omissions().refused = Some(errno);
        }
    }

    /// Adds a note if the file system refused privileged attributes.
    pub(crate) fn note_refusals(&self, notes: &mut Notes) {
        if let Some(errno) = self.omissions().refused {
            let cause = errno.desc();
            let reason =
                format!("security.* or trusted.* attributes were left out: cannot set them: {cause}");
            notes.push(
                Cause::new(CauseKind::XattrsOmitted, reason).with_errno(errno as i32).at(Side::Receiver),
            );
        }
    }

    /// Whether any file lacks attributes.
    pub(crate) fn are_incomplete(&self) -> bool {
        self.omissions().lacking > 0
    }

    /// Whether this file may be one of them. Only the first ones are known by name.
    pub(crate) fn may_lack_some(&self, path: &[u8]) -> bool {
        let Omissions { lacking, errors, .. } = &*self.omissions();
        *lacking > errors.len() as u64 || errors.iter().any(|(failed, _)| failed == path)
    }

    /// Reports the files that lack attributes. A job without rsync's choice of attributes gets one failure for all of them.
    pub(crate) fn report_failures(&self, failures: &mut Failures) {
        let Omissions { lacking, errors, .. } = &mut *self.omissions();
        // Files are written concurrently, so the order of their errors is arbitrary.
        errors.sort_by(|one, other| one.0.cmp(&other.0));
        let Some((first, errno)) = errors.first() else { return };
        let names_each = self.allows_labels || self.kinds.is_fake;
        let action = if self.kinds.is_fake {
            "store its owner and mode in the extended attributes of --fake-super"
        } else {
            "set its extended attributes"
        };
        if names_each {
            for (path, errno) in errors.iter() {
                failures.push(EntryError::system(*errno, action, path).of(path, None));
            }
        }
        let count = *lacking;
        if !names_each || count > errors.len() as u64 {
            let text = format!(
                "{count} entries lack some of their extended attributes; the first: {}: {}",
                Escaped(first),
                errno.desc()
            );
            failures.push(
                EntryError::new(ErrorCode::Io, b"destination", &text).with_errno(*errno as i32).of(b"", None),
            );
        }
    }

    /// Privileged attributes that the sender could not list stay as they are.
    fn kinds_for(&self, extra: &[u8]) -> Kinds {
        let (own, listed) = (self.kinds, Kinds::listed_in(extra));
        Kinds {
            capability: own.capability && listed.capability,
            trusted: own.trusted && listed.trusted,
            labels: own.labels && listed.capability,
            keeps_selinux: own.labels && !attributes_in(extra).any(|attribute| attribute.name == SELINUX),
            ..own
        }
    }
}

/// A selection of attributes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Kinds {
    users: bool,
    acls: bool,
    capability: bool,
    trusted: bool,
    /// All other `security.*` attributes.
    labels: bool,
    /// The entry has no SELinux label. The destination's own label then stays, because SELinux forbids its removal.
    keeps_selinux: bool,
    /// The attributes of `--fake-super` take the place of the privileged ones and of the ACLs.
    is_fake: bool,
}

impl Kinds {
    const PRIVILEGED: Self = Self {
        users: false,
        acls: false,
        capability: true,
        trusted: true,
        labels: false,
        keeps_selinux: false,
        is_fake: false,
    };

    /// The privileged kinds that an entry's records list completely.
    fn listed_in(extra: &[u8]) -> Self {
        let marker = attributes_in(extra).next().map(|attribute| attribute.name);
        let trusted = marker == Some(Attribute::LISTED_TRUSTED);
        Self {
            capability: trusted || marker == Some(Attribute::LISTED_CAPABILITY),
            trusted,
            ..Self::default()
        }
    }

    fn any(self) -> bool {
        self != Self::default()
    }

    fn has(self, name: &[u8]) -> bool {
        let is_in = |namespace: &[u8]| name.len() > namespace.len() && name.starts_with(namespace);
        if self.is_fake {
            let is_acl = STORED_ACL_NAMES.contains(&name);
            return is_status(name) || if is_acl { self.acls } else { self.users && is_in(b"user.") };
        }
        name.len() <= ATTRIBUTE_NAME_BYTES_MAX
            && (self.users && is_in(b"user.")
                || self.acls && ACL_NAMES.contains(&name)
                || self.capability && name == CAPABILITY.to_bytes()
                || self.labels && is_label(name) && !(self.keeps_selinux && name == SELINUX)
                || self.trusted && is_in(b"trusted."))
    }
}

/// ACLs are stored as attributes, but as in rsync, no rule applies to them.
fn is_filtered(filter: &AttributeFilter, name: &[u8]) -> bool {
    !ACL_NAMES.contains(&name) && filter.excludes(name)
}

fn is_label(name: &[u8]) -> bool {
    name.strip_prefix(b"security.").is_some_and(|rest| !matches!(rest, b"" | b"capability"))
}

fn is_status(name: &[u8]) -> bool {
    name == STATUS_NAME.to_bytes()
}

pub(crate) fn attributes_in(extra: &[u8]) -> impl Iterator<Item = Attribute<'_>> {
    extension_records(extra).map_while(Result::ok).filter_map(|extra| match extra {
        EntryExtension::Attribute(attribute) => Some(attribute),
        EntryExtension::Digest(_)
        | EntryExtension::User(_)
        | EntryExtension::Group(_)
        | EntryExtension::Node(_)
        | EntryExtension::Similar(_)
        | EntryExtension::Allocated(_)
        | EntryExtension::Sparse(_)
        | EntryExtension::FirstName(_)
        | EntryExtension::CopyOf(_)
        | EntryExtension::Content(_)
        | EntryExtension::ExitStatus(_)
        | EntryExtension::AccessTime(_)
        | EntryExtension::Part(_) => None,
    })
}

fn list_names(file: impl AsFd) -> Result<Vec<u8>, Errno> {
    read_up_to(NAMES_BYTES_MAX, |buffer| xattr::list(&file, buffer).map(<[u8]>::len))
}

/// Reads names or a value of at most `bytes_max` bytes. The kernel allocates and clears as much memory as the buffer has,
/// so a short buffer is tried first.
fn read_up_to(bytes_max: usize, read: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<u8>, Errno> {
    let read_into = |mut buffer: Vec<u8>| {
        let length = read(&mut buffer)?;
        buffer.truncate(length);
        Ok(buffer)
    };
    match read_into(vec![0; USUAL_BYTES_MAX]) {
        Err(Errno::ERANGE) => read_into(vec![0; bytes_max]),
        result => result,
    }
}

fn apply_all(file: impl AsFd, is_selected: &dyn Fn(&[u8]) -> bool, extra: &[u8]) -> Result<(), Errno> {
    let wanted = || attributes_in(extra).filter(move |attribute| is_selected(attribute.name));
    match list_names(&file) {
        Ok(listed) => {
            for name in names_of(&listed).filter(|name| is_selected(name.to_bytes())) {
                if !wanted().any(|attribute| attribute.name == name.to_bytes()) {
                    ignore_none(xattr::remove(&file, name))?;
                }
            }
        }
        Err(Errno::EOPNOTSUPP) if wanted().next().is_none() => return Ok(()),
        Err(errno) => return Err(errno),
    }
    for Attribute { name, value } in wanted() {
        let name = CString::new(name).map_err(|_| Errno::EINVAL)?;
        xattr::set(&file, &name, value)?;
    }
    Ok(())
}

/// Even the owner needs write permission to change `user.*` attributes, so the file has it meanwhile.
fn apply_to_read_only(
    file: impl AsFd,
    is_selected: &dyn Fn(&[u8]) -> bool,
    extra: &[u8],
) -> Result<(), Errno> {
    let mode = Mode::from_bits_truncate(fstat(&file)?.st_mode);
    fchmod(&file, mode | Mode::S_IWUSR).map_err(|_| Errno::EACCES)?;
    let applied = apply_all(&file, &|name| is_selected(name) && !ACL_NAMES.contains(&name), extra);
    fchmod(&file, mode).and(applied)?;
    apply_all(&file, &|name| is_selected(name) && ACL_NAMES.contains(&name), extra)
}

fn ignore_none(removed: Result<(), Errno>) -> Result<(), Errno> {
    match removed {
        Err(Errno::ENODATA) => Ok(()),
        other => other,
    }
}

/// Iterates over a list of NUL-terminated names.
fn names_of(list: &[u8]) -> impl Iterator<Item = &CStr> {
    list.split_inclusive(|byte| *byte == 0).filter_map(|name| CStr::from_bytes_with_nul(name).ok())
}

const CAPABILITY: &CStr = c"security.capability";
/// linux/posix_acl_xattr.h.
pub(super) const ACL_NAMES: [&[u8]; 2] = [b"system.posix_acl_access", b"system.posix_acl_default"];
/// linux/limits.h, `XATTR_LIST_MAX`.
const NAMES_BYTES_MAX: usize = 64 * 1024;
const USUAL_BYTES_MAX: usize = 512;
const NOT_PRIVILEGED: &str = "security.capability or trusted.* attributes were left out: a send needs a `privileged` \
    export, a fetch needs --owner";
const NO_CAPABILITY: &str = "security.capability or trusted.* attributes were left out: the receiving process \
    needs CAP_SETFCAP for the first and CAP_SYS_ADMIN for the second";
const UNREADABLE: &str = "any trusted.* attributes were left out: the sending process needs CAP_SYS_ADMIN to \
    read them, and a fetch needs a `privileged` export";
const NAMED_MAX: usize = 10_000;
const SELINUX: &[u8] = b"security.selinux";
const LABELS: &str =
    "security.* attributes other than security.capability, such as SELinux labels, were left out";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_values_beyond_the_usual_size_are_read_in_full() {
        let stored = |length: usize| {
            move |buffer: &mut [u8]| {
                buffer.get_mut(..length).map(|part| part.fill(7)).map(|()| length).ok_or(Errno::ERANGE)
            }
        };
        for length in [0, USUAL_BYTES_MAX, USUAL_BYTES_MAX + 1, 4000] {
            assert_eq!(read_up_to(4000, stored(length)), Ok(vec![7; length]));
        }
        assert_eq!(read_up_to(4000, stored(4001)), Err(Errno::ERANGE));
    }

    #[test]
    fn each_kind_selects_only_its_own_names() {
        let ordinary = Kinds { users: true, acls: true, ..Kinds::default() };
        for name in ["security.capability", "trusted.overlay.opaque"] {
            assert!(!ordinary.has(name.as_bytes()) && Kinds::PRIVILEGED.has(name.as_bytes()), "{name}");
        }
        for name in ["security.selinux", "security.", "trusted.", "system.other", "user.", ""] {
            assert!(!ordinary.has(name.as_bytes()) && !Kinds::PRIVILEGED.has(name.as_bytes()), "{name}");
        }
        assert!(ordinary.has(b"user.a") && ordinary.has(b"system.posix_acl_access"));
        assert!(!Kinds { users: false, ..ordinary }.has(b"user.a"));
        assert!(!Kinds { acls: false, ..ordinary }.has(b"system.posix_acl_default"));
        assert!(!ordinary.has(&[b"user.".as_slice(), &[b'x'; 255]].concat()));
    }
}
