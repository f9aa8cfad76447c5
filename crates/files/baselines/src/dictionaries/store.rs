//! Trained dictionaries on disk, one file each. The name gives the peer, file class and dictionary ID; the mtime is the
//! time of the last training. Used by [`super::trainer`] and at startup.
use std::fs::{self, DirEntry, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dwcp_abi::wire::ContentId;
use dwcp_compression::{DICTIONARY_BYTES_MAX, Dictionary};
use dwcp_sys::fs::{Durability, PRIVATE, replace};

use super::key::{Class, DictionaryKey};

/// The `dictionaries` directory.
#[derive(Debug)]
pub(super) struct Files(PathBuf);

impl Files {
    pub(super) fn open(state: &Path) -> io::Result<Self> {
        let directory = state.join("dictionaries");
        fs::create_dir_all(&directory)?;
        Ok(Self(directory))
    }

    /// Loads all dictionaries, newest first, and deletes invalid files.
    pub(super) fn all(&self) -> io::Result<Vec<(SystemTime, DictionaryKey, Dictionary)>> {
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.0)?.filter_map(Result::ok) {
            match read(&entry) {
                Some(found) => all.push(found),
                None => drop(fs::remove_file(entry.path())),
            }
        }
        all.sort_by_key(|(at, ..)| std::cmp::Reverse(*at));
        Ok(all)
    }

    pub(super) fn keep(&self, kind: DictionaryKey, dictionary: &Dictionary) -> io::Result<()> {
        replace(&self.path(kind, dictionary.id()), dictionary.bytes(), PRIVATE, Durability::Unsynced)
    }

    /// Updates the mtime after training found no better dictionary.
    pub(super) fn renew(&self, kind: DictionaryKey, id: ContentId) -> io::Result<()> {
        File::open(self.path(kind, id))?.set_modified(SystemTime::now())
    }

    pub(super) fn remove(&self, kind: DictionaryKey, id: ContentId) {
        // It may be gone already.
        drop(fs::remove_file(self.path(kind, id)));
    }

    fn path(&self, kind: DictionaryKey, id: ContentId) -> PathBuf {
        self.0.join(file_name(kind, id))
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
