//! Decides which existing files a receiver may compare with pieces or use as baselines, and opens them. The traffic of
//! an order shows which files were reused, so each must be one that the author may know about.
use std::os::fd::OwnedFd;

use dwcp_abi::wire::Entry;
use dwcp_baselines::orders::split_top;
use dwcp_fstree::{Root, TreeReader};
use nix::sys::stat::fstat;

use super::receipt::{Delivered, Receipts};
use crate::error::Error;

/// The previous version of a tree, if it is not at the order's destination.
#[derive(Debug)]
pub struct Base {
    /// The directory or file that corresponds to the order's source.
    pub root: Root,
    /// The author may read it.
    pub may_read: bool,
}

/// The files that a receiver may reuse.
#[derive(Debug)]
pub(super) struct OldFiles {
    /// The author may read the destination.
    may_read: bool,
    base: Option<(TreeReader, bool)>,
    /// Entry names start with the source's name, which the base does not repeat.
    is_named: bool,
    delivered: Delivered,
}

impl OldFiles {
    pub(super) fn new(
        may_read: bool,
        base: Option<Base>,
        is_named: bool,
        receipts: Option<&Receipts>,
    ) -> Result<Self, Error> {
        let needs_receipts = !may_read || base.as_ref().is_some_and(|base| !base.may_read);
        let delivered = match receipts {
            Some(receipts) if needs_receipts => receipts.load(),
            Some(_) | None => Default::default(),
        };
        let base = base.map(|base| base.root.reader([0; 8]).map(|reader| (reader, base.may_read)));
        let base = base.transpose().map_err(|errno| Error::system(errno, "open it", b"the base"))?;
        Ok(Self { may_read, base, is_named, delivered })
    }

    /// Opens a file of the destination, if it may be reused.
    pub(super) fn open(&self, destination: &mut TreeReader, name: &[u8], flags: u8) -> Option<OwnedFd> {
        self.open_if_known(self.may_read, || destination.open(name, flags).ok())
    }

    /// A reader for [`OldFiles::open_in_base`], if there is a base.
    pub(super) fn base_reader(&self) -> Option<TreeReader> {
        self.base.as_ref().map(|(reader, _)| reader.clone())
    }

    /// Opens the base's version of an entry, if it may be reused.
    pub(super) fn open_in_base(&self, base: &mut TreeReader, entry: &Entry<'_>) -> Option<OwnedFd> {
        let (_, may_read) = self.base.as_ref()?;
        self.open_if_known(*may_read, || base.open(self.name_in_base(entry.name), entry.header.flags).ok())
    }

    /// An entry's path below the base. A single file keeps its name, and its flags select the base itself.
    pub(super) fn name_in_base<'a>(&self, name: &'a [u8]) -> &'a [u8] {
        if self.is_named { split_top(name).1.strip_prefix(b"/").unwrap_or(name) } else { name }
    }

    fn open_if_known(&self, may_read: bool, open: impl FnOnce() -> Option<OwnedFd>) -> Option<OwnedFd> {
        if !may_read && self.delivered.is_empty() {
            return None;
        }
        open().filter(|file| may_read || fstat(file).is_ok_and(|status| self.delivered.contains(&status)))
    }
}
