//! What a node knows about each release. It is in the state directory, because peers can write beside the release.
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::disk::{RELEASE_RULES_BYTES, ReleaseRecord, ReleaseRules};
use dwcp_sys::fs::remove_if_present;

use super::inventory::Inventory;
use super::layout::Tag;
use super::spares::{self, is_full, replace};
use crate::error::Error;
use crate::holder::ManifestId;
use crate::manifest::{Manifest, remove_state};

/// The directory that has one subdirectory for each order.
#[derive(Debug)]
pub(super) struct Records(pub(super) PathBuf);

/// Paths in a release, each with a leading slash.
pub(super) type Paths = BTreeSet<Vec<u8>>;

impl Records {
    /// Version 0.3.0 has left no records.
    pub(super) fn read(&self, tag: Tag) -> Result<Option<ReleaseRecord>, Error> {
        let bytes = if_present(fs::read(self.directory(tag).join("record")))?;
        Ok(bytes.and_then(|bytes| ReleaseRecord::decode(&bytes).ok()))
    }

    pub(super) fn write(&self, tag: Tag, record: &ReleaseRecord) -> Result<(), Error> {
        let mut bytes = [0; 256];
        let length = record.encode(&mut bytes).expect("a record has a fixed size below that of the buffer");
        self.create(tag)?;
        replace(&self.directory(tag).join("record"), &bytes[..length]).map_err(Error::state)
    }

    /// Returns the header and the order's `filters` field.
    pub(super) fn read_rules(&self, tag: Tag) -> Result<Option<(ReleaseRules, Vec<u8>)>, Error> {
        let bytes = if_present(fs::read(self.rules(tag)))?.unwrap_or_default();
        let parts = bytes.split_at_checked(RELEASE_RULES_BYTES);
        Ok(parts.and_then(|(header, field)| Some((ReleaseRules::decode(header).ok()?, field.to_vec()))))
    }

    /// Stores an order's rules, unless it has some already.
    pub(super) fn write_rules(&self, tag: Tag, header: ReleaseRules, field: &[u8]) -> Result<(), Error> {
        if self.rules(tag).exists() {
            return Ok(());
        }
        let mut bytes = [0; RELEASE_RULES_BYTES];
        header.encode(&mut bytes).expect("the header has a fixed size");
        self.create(tag)?;
        replace(&self.rules(tag), &[&bytes, field].concat()).map_err(Error::state)
    }

    pub(super) fn open_inventory(&self, tag: Tag) -> Result<Option<Inventory>, Error> {
        if_present(Inventory::open(&self.inventory(tag)))
    }

    /// Returns a lock if the order's excluded entries remain to be carried over. The threads of several orders may try that.
    pub(super) fn lock_carrying(&self, tag: Tag) -> Result<Option<File>, Error> {
        let Some(file) = if_present(File::options().write(true).open(self.carrying(tag)))? else {
            return Ok(None);
        };
        file.lock().map_err(Error::state)?;
        Ok(self.carrying(tag).exists().then_some(file))
    }

    /// Returns a lock that shows other orders that this order's receiver is open. The order must have stored its rules.
    pub(super) fn lock_receiving(&self, tag: Tag) -> Result<File, Error> {
        let file = File::open(self.rules(tag)).map_err(Error::state)?;
        file.lock_shared().map_err(Error::state)?;
        Ok(file)
    }

    pub(super) fn is_receiving(&self, tag: Tag) -> bool {
        let file = File::options().write(true).open(self.rules(tag));
        file.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
    }

    pub(super) fn has_manifest(&self, tag: Tag, id: ManifestId) -> bool {
        File::open(self.manifest(tag)).is_ok_and(|file| Manifest::is_in(&file, id))
    }

    pub(super) fn finish_carrying(&self, tag: Tag, carried: &Paths) -> Result<(), Error> {
        write_paths(&self.carried(tag), carried)?;
        fs::remove_file(self.carrying(tag)).map_err(Error::state)
    }

    pub(super) fn create(&self, tag: Tag) -> Result<(), Error> {
        if self.directory(tag).exists() {
            return Ok(());
        }
        DirBuilder::new().recursive(true).mode(0o700).create(self.directory(tag)).map_err(Error::state)?;
        File::open(&self.0).and_then(|directory| directory.sync_all()).map_err(Error::state)
    }

    /// Reserves the space with which the order's switch can end, and be undone, on a full disk.
    pub(super) fn reserve(&self, tag: Tag) -> Result<(), Error> {
        spares::allocate(&self.directory(tag), spares::FOR_SWITCH).map_err(Error::state)?;
        let directory = self.return_reserve(tag);
        DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(Error::state)?;
        spares::allocate(&directory, spares::FOR_RETURN).map_err(Error::state)
    }

    /// Gives the revert `to` the space that the order `reverted` has reserved. Versions up to 0.5.0 have reserved none.
    pub(super) fn take_reserve(&self, reverted: Tag, to: Tag) -> Result<(), Error> {
        if_present(spares::hand_over(&self.return_reserve(reverted), &self.directory(to))).map(drop)
    }

    /// Gives the order `to` the inventory and the manifest of the order `from`, and returns a record of the same tree.
    pub(super) fn inherit(&self, from: Tag, to: Tag) -> Result<ReleaseRecord, Error> {
        let ReleaseRecord { digest, metadata, place, .. } = self.read(from)?.unwrap_or_default();
        self.create(to)?;
        // A revert has no rules of its own.
        if let Some((header, field)) = self.read_rules(from)? {
            self.write_rules(to, header, &field)?;
        }
        // Several orders may have delivered the same tree, and an order that runs again accepts only its own manifest.
        let keeps_manifest =
            self.read(to)?.is_some_and(|own| own.digest == digest) && self.manifest(to).exists();
        for path in [Self::inventory, Self::manifest] {
            if keeps_manifest && path(self, to) == self.manifest(to) {
                continue;
            }
            match copy_or_link(&path(self, from), &path(self, to)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(Error::state(error)),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(ReleaseRecord { digest, metadata, place, ..ReleaseRecord::default() })
    }

    pub(super) fn remove(&self, tag: Tag) {
        remove_state(&self.directory(tag));
    }

    pub(super) fn inventory(&self, tag: Tag) -> PathBuf {
        self.directory(tag).join("inventory")
    }

    pub(super) fn manifest(&self, tag: Tag) -> PathBuf {
        self.directory(tag).join("manifest")
    }

    /// The paths that belong to the site, in addition to those that the order's rules exclude.
    pub(super) fn carried(&self, tag: Tag) -> PathBuf {
        self.directory(tag).join("carried")
    }

    /// The same list during the order's switch.
    pub(super) fn carrying(&self, tag: Tag) -> PathBuf {
        self.directory(tag).join("carrying")
    }

    fn return_reserve(&self, tag: Tag) -> PathBuf {
        self.directory(tag).join("return")
    }

    fn rules(&self, tag: Tag) -> PathBuf {
        self.directory(tag).join("rules")
    }

    fn directory(&self, tag: Tag) -> PathBuf {
        self.0.join(format!("{tag:016x}"))
    }
}

/// Replaces `to` with a complete copy of `from`.
pub(super) fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let temporary = to.with_extension("new");
    fs::copy(from, &temporary)?;
    File::open(&temporary)?.sync_data()?;
    fs::rename(temporary, to)
}

/// On a full disk, two orders share the file. Only an inventory's stamps change in place, and they hold for both orders.
fn copy_or_link(from: &Path, to: &Path) -> io::Result<()> {
    match copy_file(from, to) {
        Err(error) if is_full(&error) => remove_if_present(&to.with_extension("new"))?,
        result => return result,
    }
    // If a crash left the link under the name of a copy, the next copy would truncate the shared file.
    let temporary = to.with_extension("link");
    remove_if_present(&temporary)?;
    fs::hard_link(from, &temporary)?;
    fs::rename(temporary, to)
}

/// Reads a list in which a NUL ends each path. A missing list is empty.
pub(super) fn read_paths(list: &Path) -> Result<Paths, Error> {
    let bytes = if_present(fs::read(list))?.unwrap_or_default();
    Ok(bytes.split(|byte| *byte == 0).filter(|path| !path.is_empty()).map(<[u8]>::to_vec).collect())
}

pub(super) fn write_paths(list: &Path, paths: &Paths) -> Result<(), Error> {
    let bytes: Vec<u8> = paths.iter().flat_map(|path| path.iter().copied().chain([0])).collect();
    replace(list, &bytes).map_err(Error::state)
}

fn if_present<T>(result: io::Result<T>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(Error::state),
    }
}
