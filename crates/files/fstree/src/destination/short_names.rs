//! Recognises the short names of FAT, NTFS and SMB. Such a file system gives an entry with a long name a second name of
//! the form `LONGNA~1.TXT`, which every call accepts but no listing shows. An entry that really has that name at the
//! source would therefore replace the other one, or be merged into it.
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;
use std::os::fd::AsFd as _;

use super::dir_cache::Directory;
use super::folding::exists;
use crate::folded_names::fold;

impl Directory {
    /// Whether this file system may have given `leaf` to another entry, judging without a system call.
    pub(crate) fn may_be_short_name(&self, leaf: &[u8]) -> bool {
        has_short_form(leaf) && !self.capabilities.is_local()
    }

    /// Whether `leaf` leads to an entry that this directory lists under an unrelated name.
    pub(crate) fn is_short_name(&self, leaf: &[u8]) -> Result<bool, Errno> {
        if !self.may_be_short_name(leaf) || !exists(self.as_fd(), leaf)? {
            return Ok(false);
        }
        // A FAT mount may list a real name of this form in another case.
        let folded = fold(leaf);
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let mut listing = Dir::openat(self, c".", flags, Mode::empty())?;
        for entry in listing.iter() {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if name.contains(&b'~') && fold(name) == folded {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// A path up to its last component that has the form of a short name, if it has one.
pub(crate) fn short_prefix(path: &[u8]) -> Option<&[u8]> {
    if !path.contains(&b'~') {
        return None;
    }
    let mut end = path.len();
    for component in path.rsplit(|byte| *byte == b'/') {
        if has_short_form(component) {
            return Some(&path[..end]);
        }
        end = end.saturating_sub(component.len() + 1);
    }
    None
}

/// Whether a name has at most 8 + 3 characters, and a tilde inside its stem. Linux and Windows put a number after the
/// tilde, and Samba puts a letter or a digit there.
fn has_short_form(leaf: &[u8]) -> bool {
    if !leaf.contains(&b'~') {
        return false;
    }
    let characters = |part: &[u8]| str::from_utf8(part).map_or(part.len(), |text| text.chars().count());
    let mut parts = leaf.split(|byte| *byte == b'.');
    let stem = parts.next().unwrap_or_default();
    let extension = parts.next().unwrap_or_default();
    // FAT and Windows drop trailing dots.
    let has_second_extension = parts.any(|part| !part.is_empty());
    let has_inner_tilde = stem.contains(&b'~') && !stem.ends_with(b"~");
    has_inner_tilde && !has_second_extension && characters(stem) <= 8 && characters(extension) <= 3
}

/// Why an entry with such a name fails.
pub(crate) const SHORT_NAME_TAKEN: &str =
    "on this file system its name is the short name of another entry, which stays: rename it at the source";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_a_file_system_may_generate_have_the_short_form() {
        for name in ["LONGNA~1.TXT", "longn~12", "LZ4K5M~B.C", "\u{c4}RGERL~1.TXT", "A~1.TXT."] {
            assert!(has_short_form(name.as_bytes()), "{name}");
        }
        for name in ["NAME.TXT", "notes~", "a.txt~", "a.~1~", "LONGNAM~1.TXT", "A~1.HTML", "a~1.tar.gz"] {
            assert!(!has_short_form(name.as_bytes()), "{name}");
        }
        assert_eq!(short_prefix(b"A~1/PROGRA~1/old~/b"), Some(&b"A~1/PROGRA~1"[..]));
        assert_eq!(short_prefix(b"a/b~"), None);
    }
}
