//! The names that some file system treats as one, and the directories that are known to tell all names apart.
use std::os::fd::AsFd;

use nix::sys::statfs::{BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, F2FS_SUPER_MAGIC, FsType, TMPFS_MAGIC, fstatfs};
use rustix::fs::ioctl_getflags;
use unicode_normalization::UnicodeNormalization as _;

/// Whether the kernel guarantees that a directory compares names byte by byte. The listed file systems fold names only
/// in directories that have `FS_CASEFOLD_FL` (ioctl_iflags(2)).
pub(crate) fn is_exact(directory: impl AsFd) -> bool {
    fstatfs(&directory).is_ok_and(|found| is_exact_on(found.filesystem_type(), &directory))
}

/// As [`is_exact`], if the type of the file system is known.
pub(crate) fn is_exact_on(kind: FsType, directory: impl AsFd) -> bool {
    let flagged_types = [EXT4_SUPER_MAGIC, BTRFS_SUPER_MAGIC, F2FS_SUPER_MAGIC, TMPFS_MAGIC];
    if !flagged_types.contains(&kind) {
        return false;
    }
    match ioctl_getflags(directory) {
        Ok(flags) => flags.bits() & FS_CASEFOLD_FL == 0,
        // tmpfs has no flags before Linux 6.0, and cannot fold names there.
        Err(errno) => errno == rustix::io::Errno::NOTTY,
    }
}

/// A form of a name that is equal for all names that any known file system treats as one.
#[must_use]
pub fn fold(name: &[u8]) -> Vec<u8> {
    let mut folded = match str::from_utf8(name) {
        Ok(text) if text.is_ascii() => name.to_ascii_lowercase(),
        Ok(text) => fold_unicode(text.chars()),
        // FAT and SMB mounts can use an 8-bit character set.
        Err(_) => fold_unicode(name.iter().copied().map(char::from)),
    };
    // FAT and Windows drop trailing dots and spaces.
    while matches!(folded.last(), Some(b'.' | b' ')) {
        folded.pop();
    }
    folded
}

/// Approximates the compatibility caseless match of the Unicode Standard, section 3.13. The detour through upper case
/// joins pairs such as `ß` and `ss`, or `σ` and `ς`.
fn fold_unicode(characters: impl Iterator<Item = char>) -> Vec<u8> {
    let decomposed = characters.filter(|character| !is_ignorable(*character)).nfkd();
    let upper = decomposed.flat_map(char::to_lowercase).flat_map(char::to_uppercase);
    let lower = upper.flat_map(char::to_lowercase);
    lower.nfkd().collect::<String>().into_bytes()
}

/// The invisible characters that HFS+ and some versions of ext4 ignore in names.
fn is_ignorable(character: char) -> bool {
    matches!(
        u32::from(character),
        0xad | 0x200b..=0x200f | 0x202a..=0x202e | 0x2060..=0x206f | 0xfe00..=0xfe0f | 0xfeff
    )
}

/// include/uapi/linux/fs.h.
const FS_CASEFOLD_FL: u32 = 0x4000_0000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_some_file_system_joins_have_one_folded_form() {
        let pairs = [
            ("Makefile", "makefile"),
            ("\u{c4}rger", "a\u{308}RGER"),
            ("Stra\u{df}e", "STRASSE"),
            ("\u{3c3}", "\u{3c2}"),
            ("\u{212a}", "k"),
            ("notes. ", "notes"),
            (".g\u{200c}it", ".git"),
        ];
        for (one, other) in pairs {
            assert_eq!(fold(one.as_bytes()), fold(other.as_bytes()), "{one} {other}");
        }
        assert_eq!(fold(b"\xc4A"), fold(b"\xe4a"));
        assert_ne!(fold("\u{e4}".as_bytes()), fold(b"a"));
    }
}
