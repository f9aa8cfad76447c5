//! Takes over the dictionaries that releases up to 0.6.0 have saved, one file each. The name gives the peer, file class
//! and dictionary ID; the mtime is the time of the last training.
use std::fs::{self, DirEntry};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dwcp_abi::wire::ContentId;
use dwcp_compression::{DICTIONARY_BYTES_MAX, Dictionary};

use super::has_expired;
use super::key::{Class, DictionaryKey};

/// The `dictionaries` directory. The default has none.
#[derive(Debug, Default)]
pub(super) struct Saved(Option<PathBuf>);

impl Saved {
    pub(super) fn below(state: &Path) -> Self {
        Self(Some(state.join("dictionaries")))
    }

    /// Loads all valid dictionaries, newest first.
    pub(super) fn load(&self) -> Vec<(SystemTime, DictionaryKey, Dictionary)> {
        let mut all = Vec::from_iter(self.entries().filter_map(|entry| read(&entry)));
        all.sort_by_key(|(at, ..)| std::cmp::Reverse(*at));
        all
    }

    /// Deletes the files that have expired, because they contain fragments of sent files.
    pub(super) fn expire(&self, now: SystemTime) {
        for entry in self.entries() {
            let trained_at = entry.metadata().and_then(|metadata| metadata.modified());
            if trained_at.is_ok_and(|at| has_expired(at, now))
                && let Err(error) = fs::remove_file(entry.path())
            {
                tracing::warn!(%error, "cannot delete a saved dictionary, which contains fragments of sent files");
            }
        }
    }

    fn entries(&self) -> impl Iterator<Item = DirEntry> {
        self.0.iter().filter_map(|directory| fs::read_dir(directory).ok()).flatten().filter_map(Result::ok)
    }
}

fn read(entry: &DirEntry) -> Option<(SystemTime, DictionaryKey, Dictionary)> {
    let (name, metadata) = (entry.file_name(), entry.metadata().ok()?);
    let (peer, rest) = name.to_str()?.split_once('.')?;
    let (class, _) = rest.split_once('.')?;
    let kind = DictionaryKey { peer: peer.parse().ok()?, class: Class::of_extension(class.as_bytes()) };
    if metadata.len() > DICTIONARY_BYTES_MAX as u64 {
        return None;
    }
    let dictionary = Dictionary::new(&fs::read(entry.path()).ok()?).ok()?;
    let is_it = name == *file_name(kind, dictionary.id());
    is_it.then_some((metadata.modified().ok()?, kind, dictionary))
}

fn file_name(kind: DictionaryKey, id: ContentId) -> String {
    format!("{}.{}.{:032x}", kind.peer, kind.class.text(), u128::from_be_bytes(id.0))
}
