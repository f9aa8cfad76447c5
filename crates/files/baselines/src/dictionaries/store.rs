//! Takes over the dictionaries that releases up to 0.6.0 have saved, one file each. The name gives the peer, file class
//! and dictionary ID; the mtime is the time of the last training.
use std::fs::{self, DirEntry};
use std::path::Path;
use std::time::SystemTime;

use dwcp_abi::wire::ContentId;
use dwcp_compression::{DICTIONARY_BYTES_MAX, Dictionary};

use super::key::{Class, DictionaryKey};

/// Loads all valid dictionaries, newest first, and deletes their directory.
pub(super) fn take_saved(state: &Path) -> Vec<(SystemTime, DictionaryKey, Dictionary)> {
    let directory = state.join("dictionaries");
    let Ok(entries) = fs::read_dir(&directory) else { return Vec::new() };
    let mut all = Vec::from_iter(entries.filter_map(|entry| read(&entry.ok()?)));
    all.sort_by_key(|(at, ..)| std::cmp::Reverse(*at));
    if let Err(error) = fs::remove_dir_all(&directory) {
        tracing::warn!(%error, "cannot delete the saved dictionaries, which contain fragments of sent files");
    }
    all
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
