//! The key that selects a dictionary for small files: the peer and the file name extension.
use dwcp_abi::wire::{EntryKind, Pack, PackBody, open_pack};

use dwcp_sys::identity::Fingerprint;

/// One class of small files sent to one peer. Peers never share a dictionary, because it contains fragments of its
/// training data. For the same reason the peer is identified by its certificate: its name may be reassigned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct DictionaryKey {
    pub(super) peer: Fingerprint,
    pub(super) class: Class,
}

/// The lowercase letters and digits of an extension, padded with zeros. All zeros means no extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct Class([u8; CLASS_BYTES]);

/// Longer extensions are truncated.
const CLASS_BYTES: usize = 8;
/// How many entries are examined to find a pack's first file, which may follow directories.
const ENTRIES_EXAMINED_MAX: usize = 32;

impl Class {
    /// The class of a pack's first file, or `None` if it has no file.
    pub(super) fn of_pack(pack: &[u8]) -> Option<Self> {
        let entries = PackBody::split(open_pack(pack).ok()?.1).ok()?.entries;
        let mut entries = Pack::new(entries).map_while(Result::ok).take(ENTRIES_EXAMINED_MAX);
        let file = entries.find(|entry| entry.header.kind == EntryKind::InlineFile)?;
        Some(Self::of_path(file.name))
    }

    /// Numbers and dates are not extensions, so `access.log.1` has the class `log`.
    fn of_path(path: &[u8]) -> Self {
        let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let extensions = name.split(|byte| *byte == b'.').skip(1);
        let named = extensions.filter(|part| part.iter().any(u8::is_ascii_alphabetic));
        Self::of_extension(named.last().unwrap_or_default())
    }

    pub(super) fn of_extension(extension: &[u8]) -> Self {
        let mut class = [0; CLASS_BYTES];
        let letters = extension.iter().filter(|byte| byte.is_ascii_alphanumeric());
        for (place, letter) in class.iter_mut().zip(letters) {
            *place = letter.to_ascii_lowercase();
        }
        Self(class)
    }

    /// The class as it appears in a dictionary's file name.
    pub(super) fn text(self) -> String {
        self.0.iter().take_while(|byte| **byte != 0).map(|byte| char::from(*byte)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_classified_by_extension() {
        for (path, class) in [
            ("a/report.JSON", "json"),
            ("access.log.1", "log"),
            ("access.log.2026-01-31", "log"),
            ("v1.d/hosts", ""),
            ("README", ""),
            ("x.configuration", "configur"),
        ] {
            assert_eq!(Class::of_path(path.as_bytes()).text(), class, "{path}");
        }
    }
}
