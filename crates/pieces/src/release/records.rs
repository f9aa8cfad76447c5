//! What a node knows about each release. It is in the state directory, because peers can write beside the release.
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::disk::ReleaseRecord;
use dwcp_sys::fs::{Durability, replace};

use super::layout::Tag;
use crate::error::Error;
use crate::manifest::remove_state;

/// The directory that has one subdirectory for each order.
#[derive(Debug)]
pub(super) struct Records(pub(super) PathBuf);

impl Records {
    /// Version 0.3.0 has left no records.
    pub(super) fn read(&self, tag: Tag) -> Result<Option<ReleaseRecord>, Error> {
        match fs::read(self.directory(tag).join("record")) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => Ok(ReleaseRecord::decode(&bytes.map_err(Error::state)?).ok()),
        }
    }

    pub(super) fn write(&self, tag: Tag, record: &ReleaseRecord) -> Result<(), Error> {
        let mut bytes = [0; 256];
        let length = record.encode(&mut bytes).expect("a record has a fixed size below that of the buffer");
        self.create(tag)?;
        replace(&self.directory(tag).join("record"), &bytes[..length], 0o600, Durability::Synced)
            .map_err(Error::state)
    }

    pub(super) fn create(&self, tag: Tag) -> Result<(), Error> {
        if self.directory(tag).exists() {
            return Ok(());
        }
        DirBuilder::new().recursive(true).mode(0o700).create(self.directory(tag)).map_err(Error::state)?;
        File::open(&self.0).and_then(|directory| directory.sync_all()).map_err(Error::state)
    }

    /// Gives the order `to` the inventory and the manifest of the order `from`, and returns a record of the same tree.
    pub(super) fn inherit(&self, from: Tag, to: Tag) -> Result<ReleaseRecord, Error> {
        let ReleaseRecord { digest, metadata, place, .. } = self.read(from)?.unwrap_or_default();
        self.create(to)?;
        for path in [Self::inventory, Self::manifest] {
            match copy_file(&path(self, from), &path(self, to)) {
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
