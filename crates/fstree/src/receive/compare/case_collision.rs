//! Detects names that differ only in case. On a case-insensitive file system the second would silently replace the
//! first. The receiver uses this only for such file systems.
use std::collections::HashMap;

use crate::error::EntryError;
use crate::paths::temp_name::Escaped;
use dwcp_abi::wire::ErrorCode;

/// The received paths, keyed by their case-folded form.
#[derive(Debug, Default)]
pub(crate) struct CaseCollisions {
    known: HashMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
}

impl CaseCollisions {
    /// Records a path, which may be a duplicate.
    ///
    /// # Errors
    /// A different path with the same folded form was received. The message names both.
    pub(crate) fn take(&mut self, path: &[u8]) -> Result<(), EntryError> {
        let folded = path.split(|byte| *byte == b'/').map(fold).collect::<Vec<_>>().join(&b'/');
        match self.known.get(&folded) {
            Some(first) if first == path => Ok(()),
            Some(first) => {
                let text = format!(
                    "on this file system it is the same name as {}, which stays: rename one of them at the source",
                    Escaped(first)
                );
                Err(EntryError::new(ErrorCode::Io, path, &text))
            }
            None => {
                self.bytes += folded.len() + path.len();
                if self.bytes <= BYTES_MAX {
                    self.known.insert(folded, path.to_vec());
                }
                Ok(())
            }
        }
    }
}

/// Folds the case of one name. A name that is not UTF-8 is compared as bytes.
fn fold(name: &[u8]) -> Vec<u8> {
    str::from_utf8(name).map_or_else(|_| name.to_vec(), |text| text.to_lowercase().into_bytes())
}

/// The memory limit. Further paths are not recorded.
const BYTES_MAX: usize = 64 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_spelling_is_refused_and_both_are_named() {
        let mut spellings = CaseCollisions::default();
        for path in ["src/Makefile", "src/Makefile", "Makefile", "src/makefiles", "src/\u{c4}rger"] {
            spellings.take(path.as_bytes()).unwrap();
        }
        let text = spellings.take(b"src/makefile").unwrap_err().text;
        assert!(text.starts_with("src/makefile: ") && text.contains(" src/Makefile,"), "{text}");
        assert!(spellings.take("src/\u{e4}rger".as_bytes()).is_err());
        assert!(spellings.take(b"src/makefile").is_err(), "a repeated name is refused again");
        for path in [&b"src/\xe4"[..], b"src/\xc4", b"SRC\xff/a"] {
            spellings.take(path).unwrap();
        }
        assert!(spellings.take(b"SRC/\xe4").is_err(), "its directory is the same");
    }
}
