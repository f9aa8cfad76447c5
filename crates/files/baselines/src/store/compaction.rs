//! Converts old versions to deltas against a newer one, and expands them again on use.
use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::sync::Arc;

use dwcp_abi::wire::{BaselineRef, ContentId};
use dwcp_compression::VersionRecord;

use super::Store;
use crate::delta_file::{pack, unpack};
use crate::metadata::{Note, name};
use crate::{FileBaseline, PreparedBaseline};

impl Store {
    /// Stores a version as a delta against `newest`. Returns false if that is not worthwhile and the version should be
    /// deleted.
    pub(super) fn pack(&self, content: ContentId, newest: ContentId) -> io::Result<bool> {
        let _writing = self.begin_writing();
        let record = |content| self.lock().record(content).cloned().filter(|record| record.parent.is_none());
        let (Some(version), Some(parent)) = (record(content), record(newest)) else {
            // One of them was pruned in the meantime.
            return Ok(true);
        };
        let held = BaselineRef { content: newest, length: parent.stored_bytes };
        let (baseline, map) = match self.open_version(held) {
            Ok(Some(found)) => found,
            // The file may be intact: this process may only be short of a resource.
            Err(error) if !is_damage(&error) => return Err(error),
            Ok(None) | Err(_) => {
                // The older versions are still usable without it.
                tracing::warn!(content = %name(newest), "cannot read a stored baseline; deleting it");
                self.remove(newest);
                return Ok(true);
            }
        };
        let (newest_bytes, length) = (PreparedBaseline::new(baseline, map), version.stored_bytes);
        let file = FileBaseline::new(File::open(self.path(content))?.into(), content, length);
        let note = Note {
            length,
            object: Arc::clone(&version.object),
            parent: Some(newest),
            kept_at: version.kept_at,
        };
        let mut out = BufWriter::new(self.notes.begin(&note)?);
        let packed = pack(&file, &newest_bytes, &mut out).and_then(|done| out.flush().map(|()| done));
        if !matches!(packed, Ok(true)) {
            self.notes.forget_new();
            return packed;
        }
        let out = out.into_inner().map_err(io::IntoInnerError::into_error)?;
        let stored_bytes = out.metadata()?.len();
        let mut versions = self.lock();
        if versions.record(content).is_none() || versions.record(newest).is_none() {
            self.notes.forget_new();
            return Ok(true);
        }
        self.notes.finish(&out, content, version.used_at)?;
        versions.insert(VersionRecord { parent: Some(newest), stored_bytes, ..version });
        // The index is valid only for this file, not for a later expansion of the delta.
        self.maps.forget(content);
        fs::remove_file(self.path(content))?;
        Ok(true)
    }

    /// Expands a version to a full copy. Returns false if the result does not match its content ID.
    pub(super) fn unpack(&self, held: BaselineRef) -> io::Result<bool> {
        let _writing = self.begin_writing();
        let versions = self.lock();
        let (chain, record) = (versions.chain(held.content), versions.record(held.content).cloned());
        drop(versions);
        let Some(record) = record else { return Err(io::ErrorKind::NotFound.into()) };
        if record.parent.is_none() {
            // Another thread has already expanded it.
            return Ok(true);
        }
        let chain = chain.map_err(|error| {
            self.remove_unusable(held.content, &error);
            io::ErrorKind::NotFound
        })?;
        let is_whole = self.expand_chain(&chain, held);
        if !matches!(is_whole, Ok(true)) {
            drop(fs::remove_file(self.new_path()));
            return is_whole;
        }
        self.put(held.content, held.length, record.object, record.kept_at)?;
        Ok(true)
    }

    /// Writes the last version of a delta chain that begins with a full version.
    fn expand_chain(&self, chain: &[ContentId], held: BaselineRef) -> io::Result<bool> {
        let [whole, packed @ ..] = chain else { return Ok(false) };
        let file = File::open(self.path(*whole))?;
        let length = file.metadata()?.len();
        let mut version = FileBaseline::new(file.into(), *whole, length);
        for content in packed {
            let (note, mut delta) = self.notes.read(*content)?;
            if *content == held.content && note.length != held.length {
                return Err(io::ErrorKind::NotFound.into());
            }
            self.ensure_free_space(note.length)?;
            // The previous version is open, so its name can be reused.
            drop(fs::remove_file(self.new_path()));
            let mut out = BufWriter::new(self.create()?);
            if let Err(error) = unpack(&mut delta, note.length, &version, &mut out) {
                tracing::debug!(%error, "cannot expand a stored baseline");
                return Ok(false);
            }
            let file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
            version = FileBaseline::new(file.into(), *content, note.length);
        }
        version.verify()
    }
}

/// Whether an error is caused by the file rather than by this process.
fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
        || error.raw_os_error() == Some(nix::libc::EIO)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dwcp_compression::VersionRules;

    use super::*;
    use crate::store::EVERYTHING;

    #[test]
    fn corrupt_newest_version_is_deleted_and_older_ones_stay() {
        for damaged in [&[0_u8; 50_000][..], b"short"] {
            let space = tempfile::tempdir().unwrap();
            let store = Store::open(space.path()).unwrap();
            let versions = [1_u8, 2, 3].map(|number| {
                let bytes = [number; 50_000];
                let (content, object) = (dwcp_compression::content_id(&bytes), Arc::from(&b"/srv/a"[..]));
                store.create().unwrap().write_all(&bytes).unwrap();
                store.put(content, 50_000, object, Duration::from_secs(number.into())).unwrap();
                content
            });
            fs::write(store.path(versions[2]), damaged).unwrap();
            store.lock().set_rules(VersionRules { chain_max: 1, bytes_max: 120_000, ..EVERYTHING });
            store.enforce_limits();
            assert_eq!(versions.map(|content| store.has_file(content)), [true, true, false]);
        }
    }
}
