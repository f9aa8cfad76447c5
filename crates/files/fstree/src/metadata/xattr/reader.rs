//! The sender's side of extended attributes and ACLs.
use std::fmt::Debug;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dwcp_abi::codec::SHORT_BYTES_MAX;
use dwcp_abi::wire::{Attribute, EntryExtension, ErrorCode};
use dwcp_sys::xattr;
use nix::errno::Errno;
use nix::libc::{S_IFLNK, S_IFMT};

use super::{Kinds, LABELS, is_filtered, list_names, names_of, read_up_to};
use crate::error::EntryError;
use crate::filters::AttributeFilter;
use crate::metadata::capabilities::Capability;
use crate::metadata::entry_extensions::ExtraList;
use crate::metadata::fake_super;
use crate::paths::regular::open_node;
use crate::policies::RecordPolicy;

/// Reads the attributes of a job's source files.
#[derive(Debug, Clone)]
pub(crate) struct AttributeReader {
    kinds: Kinds,
    filter: AttributeFilter,
    may_send_trusted: bool,
    findings: Arc<Findings>,
    /// The attributes are in the format of `--fake-super`.
    is_fake: bool,
}

/// The reasons for notes, which all clones of a reader share. Relaxed is enough, because they guard no data.
#[derive(Debug, Default)]
struct Findings {
    has_sent_privileged: AtomicBool,
    has_skipped_labels: AtomicBool,
    has_skipped_nodes: AtomicBool,
}

impl AttributeReader {
    /// Reads nothing until [`AttributeReader::select`] is called.
    pub(crate) fn new(may_send_trusted: bool, filter: AttributeFilter) -> Self {
        Self { kinds: Kinds::default(), filter, may_send_trusted, findings: Arc::default(), is_fake: false }
    }

    /// Selects the attributes that the job sends.
    pub(crate) fn select(&mut self, records: RecordPolicy) {
        let RecordPolicy { xattrs: users, acls, labels, .. } = records;
        self.is_fake = records.reads_fake_status;
        let trusted = users && (self.is_fake || self.may_send_trusted && Capability::SysAdmin.is_held());
        self.kinds = Kinds { users, acls, labels, capability: users, trusted, ..Kinds::default() };
    }

    /// As [`AttributeReader::read`], for a symbolic link or a special file.
    pub(crate) fn read_node(
        &self,
        parent: impl AsFd,
        leaf: &[u8],
        path: &[u8],
        mode: u32,
        list: &mut ExtraList,
    ) -> Result<(), EntryError> {
        let may_have_acl = self.kinds.acls && mode & S_IFMT != S_IFLNK;
        if !self.kinds.labels && !may_have_acl {
            return Ok(());
        }
        // A name that has just vanished is sent as it was seen.
        let Ok(node) = open_node(parent, leaf) else { return Ok(()) };
        if xattr::list(&node, &mut []) == Err(Errno::ENOENT) {
            self.findings.has_skipped_nodes.store(true, Ordering::Relaxed);
            return Ok(());
        }
        if self.kinds.labels {
            return self.read(node, path, mode, list);
        }
        // The marker of `capability` tells the receiver that a missing ACL is missing at the source.
        let kinds = Kinds { acls: true, capability: true, ..Kinds::default() };
        Self { kinds, ..self.clone() }.read(node, path, mode, list)
    }

    /// Appends the attributes of a file to its records.
    ///
    /// # Errors
    /// The attributes are too large or unreadable. None of them is appended then.
    pub(crate) fn read(
        &self,
        file: impl AsFd,
        path: &[u8],
        mode: u32,
        list: &mut ExtraList,
    ) -> Result<(), EntryError> {
        if !self.kinds.any() {
            return Ok(());
        }
        let start = list.len();
        let Err(errno) = self.read_all(file, mode, list) else { return Ok(()) };
        list.truncate(start);
        Err(match errno {
            Errno::ERANGE => Self::too_large(path),
            errno => EntryError::system(errno, "read its extended attributes", path),
        })
    }

    /// The error of a file whose attributes do not fit into its entry.
    pub(crate) fn too_large(path: &[u8]) -> EntryError {
        EntryError::new(ErrorCode::Io, path, TOO_LARGE)
    }

    /// Whether any attributes are read.
    pub(crate) fn any(&self) -> bool {
        self.kinds.any()
    }

    /// The note that the manifest of a tree with privileged attributes has. Its text must not change.
    pub(crate) fn manifest_note(&self) -> Option<&'static str> {
        self.findings.has_sent_privileged.load(Ordering::Relaxed).then_some(MANIFEST_NOTE)
    }

    /// The note about attributes that were not sent.
    pub(crate) fn note(&self) -> Option<&'static str> {
        self.findings.has_skipped_labels.load(Ordering::Relaxed).then_some(LABELS).or(self
            .findings
            .has_skipped_nodes
            .load(Ordering::Relaxed)
            .then_some(NO_PROC))
    }

    fn read_all(&self, file: impl AsFd, mode: u32, list: &mut ExtraList) -> Result<(), Errno> {
        if self.kinds.capability {
            let name =
                if self.kinds.trusted { Attribute::LISTED_TRUSTED } else { Attribute::LISTED_CAPABILITY };
            list.push(&EntryExtension::Attribute(Attribute { name, value: b"" }));
        }
        let listed = &match list_names(&file) {
            Err(Errno::EOPNOTSUPP) => return Ok(()),
            other => other?,
        };
        for name in names_of(listed) {
            let stored_name = name.to_bytes();
            let original_name =
                if self.is_fake { fake_super::original_name(stored_name) } else { Some(stored_name) };
            let Some(bytes) = original_name.filter(|name| !is_filtered(&self.filter, name)) else { continue };
            // A real privileged attribute belongs to the backup's host, and the peer may have no right to read it.
            if self.is_fake
                && !stored_name.starts_with(b"user.")
                && (!self.may_send_trusted
                    || names_of(listed).any(|other| {
                        other != name && fake_super::original_name(other.to_bytes()) == Some(bytes)
                    }))
            {
                continue;
            }
            if !self.kinds.has(bytes) {
                if self.kinds.users && bytes.starts_with(b"security.") {
                    self.findings.has_skipped_labels.store(true, Ordering::Relaxed);
                }
                continue;
            }
            let read = |buffer: &mut [u8]| xattr::value(&file, name, buffer).map(<[u8]>::len);
            let value = &match read_up_to(SHORT_BYTES_MAX, read) {
                Err(Errno::ENODATA | Errno::EOPNOTSUPP) => continue,
                other => other?,
            };
            let value = if self.is_fake {
                fake_super::original_value(Attribute { name: stored_name, value }, mode)?
            } else {
                Some(value[..].into())
            };
            let Some(value) = value.as_deref() else { continue };
            if !list.push(&EntryExtension::Attribute(Attribute { name: bytes, value })) {
                return Err(Errno::ERANGE);
            }
            if Kinds::PRIVILEGED.has(bytes) {
                self.findings.has_sent_privileged.store(true, Ordering::Relaxed);
            }
        }
        Ok(())
    }
}

const TOO_LARGE: &str = "its extended attributes are not sent: one is larger than 16 KiB, or they are larger than \
    64 KiB together";
const MANIFEST_NOTE: &str =
    "security.capability or trusted.* attributes were left out: upgrade the receiver to keep them";
const NO_PROC: &str =
    "the attributes of symbolic links and special files were left out: the sender has no /proc";
