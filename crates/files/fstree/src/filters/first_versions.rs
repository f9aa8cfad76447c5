//! Remembers the merge files of a destination as they were when a job first looked at them, because the job may replace
//! or delete them before it has deleted everything else. A journal of [`RuleFileRecord`]s carries them to later attempts.
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::disk::RuleFileRecord;
use dwcp_sys::state_files::{self, Access};

/// The files of one job. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct FirstVersions(Arc<Mutex<Files>>);

#[derive(Debug, Default)]
struct Files {
    /// By a hash of the path; `None` if the file did not exist.
    texts: HashMap<Key, Option<Vec<u8>>>,
    bytes: usize,
    /// The path of the journal, until the first lookup opens it.
    unopened: Option<PathBuf>,
    journal: Option<File>,
    /// The journal has a text that is not durable yet.
    is_dirty: bool,
    /// Why the journal cannot be used. Every lookup then fails, so that the job deletes nothing.
    broken: Option<io::Error>,
}

type Key = [u8; 16];

impl FirstVersions {
    /// Without a journal, the files are remembered only during this attempt.
    pub(crate) fn new(journal: Option<PathBuf>) -> Self {
        Self(Arc::new(Mutex::new(Files { unopened: journal, ..Files::default() })))
    }

    /// The text of the file `name` in a directory below the destination. `read` is called only the first time.
    pub(super) fn get(
        &self,
        directory: &[u8],
        name: &[u8],
        read: impl FnOnce() -> Result<Option<Vec<u8>>, String>,
    ) -> Result<Option<Vec<u8>>, String> {
        let mut files = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        files.with_journal(Files::load)?;
        let mut key = Key::default();
        blake3::Hasher::new().update(directory).update(b"\0").update(name).finalize_xof().fill(&mut key);
        if let Some(known) = files.texts.get(&key) {
            return Ok(known.clone());
        }
        if files.bytes > BYTES_MAX {
            return Err(format!(
                "the destination's rule files exceed {} MiB; send its subdirectories separately",
                BYTES_MAX >> 20
            ));
        }
        let text = read()?;
        files.with_journal(|files| files.append(key, text.as_deref()))?;
        files.insert(key, text.clone());
        Ok(text)
    }

    /// Makes the texts durable. The next lookup reports a failure.
    pub(crate) fn sync(&self) {
        let mut files = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if std::mem::take(&mut files.is_dirty) {
            drop(files.with_journal(|files| files.journal.iter().try_for_each(File::sync_data)));
        }
    }
}

impl Files {
    fn with_journal(&mut self, step: impl FnOnce(&mut Self) -> io::Result<()>) -> Result<(), String> {
        if self.broken.is_none() {
            self.broken = step(self).err();
        }
        let Some(error) = &self.broken else { return Ok(()) };
        Err(format!("cannot keep its first version in the receiver's state directory: {error}"))
    }

    fn load(&mut self) -> io::Result<()> {
        let Some(path) = self.unopened.take() else { return Ok(()) };
        path.parent().into_iter().try_for_each(state_files::create_directory)?;
        let journal = state_files::open(&path, Access::Append)?;
        let bytes = state_files::read_from(&journal, 0, 2 * BYTES_MAX as u64)?;
        let mut rest = &bytes[..];
        while let Some((record, text, after)) = split_record(rest) {
            self.insert(record.key, record.exists.then(|| text.to_vec()));
            rest = after;
        }
        // A crash may have torn the last record.
        journal.set_len((bytes.len() - rest.len()) as u64)?;
        self.journal = Some(journal);
        Ok(())
    }

    fn append(&mut self, key: Key, text: Option<&[u8]>) -> io::Result<()> {
        let Some(journal) = &mut self.journal else { return Ok(()) };
        let content = text.unwrap_or_default();
        let record = RuleFileRecord { key, exists: text.is_some(), text_bytes: content.len() as u32 };
        let mut head = [0; size_of::<RuleFileRecord>()];
        let length = record.encode(&mut head).map_err(io::Error::other)?;
        self.is_dirty |= text.is_some();
        journal.write_all(&[&head[..length], content].concat())
    }

    fn insert(&mut self, key: Key, text: Option<Vec<u8>>) {
        self.bytes += ENTRY_BYTES + text.as_ref().map_or(0, Vec::len);
        self.texts.insert(key, text);
    }
}

/// Returns the first record, its text, and the bytes that follow it.
fn split_record(bytes: &[u8]) -> Option<(RuleFileRecord, &[u8], &[u8])> {
    let mut reader = Reader::new(bytes);
    let record = RuleFileRecord::read(&mut reader).ok()?;
    let (text, after) = reader.rest().split_at_checked(record.text_bytes as usize)?;
    Some((record, text, after))
}

const BYTES_MAX: usize = 256 << 20;
const ENTRY_BYTES: usize = size_of::<(Key, Vec<u8>)>();

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_attempt_gets_every_whole_record_of_a_journal_that_is_cut_anywhere() {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("rules");
        let attempt = |name: &[u8], now: Option<&[u8]>| {
            FirstVersions::new(Some(path.clone())).get(b"d", name, || Ok(now.map(<[u8]>::to_vec))).unwrap()
        };
        attempt(b"absent", None);
        attempt(b"first", Some(b"old"));
        let whole = std::fs::read(&path).unwrap().len();
        attempt(b"torn", Some(b"old"));
        let bytes = std::fs::read(&path).unwrap();
        for length in whole..bytes.len() {
            std::fs::write(&path, &bytes[..length]).unwrap();
            assert_eq!(attempt(b"absent", Some(b"new")), None);
            assert_eq!(attempt(b"first", None).unwrap(), b"old");
            assert_eq!(attempt(b"torn", Some(b"new")).unwrap(), b"new");
            assert_eq!(attempt(b"torn", Some(b"newer")).unwrap(), b"new");
        }
    }
}
