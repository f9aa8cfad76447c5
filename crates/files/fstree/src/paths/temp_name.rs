//! Temporary file names, and the display of arbitrary names as text.
pub use dwcp_outcome::Escaped;

/// Generates and recognises the temporary names of one job.
#[derive(Debug, Clone)]
pub(crate) struct TemporaryNames {
    /// `.dwcp.<tag>.`
    prefix: String,
    /// Counts the inline files of this receiver.
    next: u64,
}

impl TemporaryNames {
    /// The names of the job with this tag.
    pub(crate) fn new(tag: [u8; 8]) -> Self {
        Self { prefix: format!("{PREFIX}{:016x}.", u64::from_be_bytes(tag)), next: 0 }
    }

    /// Whether `name` belongs to an object of this job that another attempt can resume.
    pub(crate) fn is_object(&self, name: &[u8]) -> bool {
        self.letter(name) == Some(b'k')
    }

    /// Whether `name` comes from [`TemporaryNames::waiting`].
    pub(crate) fn is_waiting(&self, name: &[u8]) -> bool {
        self.letter(name) == Some(b'w')
    }

    /// Whether `name` is a temporary name of any attempt of this job. Once the job has renamed or abandoned its files,
    /// such a file is an orphan.
    pub(crate) fn is_own(&self, name: &[u8]) -> bool {
        self.letter(name).is_some()
    }

    fn letter(&self, name: &[u8]) -> Option<u8> {
        let rest = name.strip_prefix(self.prefix.as_bytes())?;
        rest.first().copied().filter(|_| rest.ends_with(SUFFIX.as_bytes()))
    }

    /// Allocates a number that this receiver has not used.
    pub(crate) fn take_number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Writes the name of the inline file or link with this number into `space`.
    pub(crate) fn inline<'a>(&self, number: u64, space: &'a mut NameBuffer) -> &'a [u8] {
        space.put(&self.prefix, "", number)
    }

    /// Writes the name of the object with this key into `space`. It is the same in every attempt of the job.
    pub(crate) fn keyed<'a>(&self, key: u128, space: &'a mut NameBuffer) -> &'a [u8] {
        self.with_key("k", key, space)
    }

    /// Writes into `space` the name of the link that holds a moved file until it gets `path`. It counts as
    /// [waiting](TemporaryNames::is_waiting), and is the same in every attempt.
    pub(crate) fn moved<'a>(&self, path: &[u8], space: &'a mut NameBuffer) -> &'a [u8] {
        self.with_key("w", object_key(path, b"").0, space)
    }

    fn with_key<'a>(&self, letter: &str, key: u128, space: &'a mut NameBuffer) -> &'a [u8] {
        let mut digits = [0; 32];
        for (index, digit) in digits.iter_mut().enumerate() {
            *digit = b"0123456789abcdef"[(key >> (124 - 4 * index) & 15) as usize];
        }
        space.join(&self.prefix, letter, &digits)
    }

    /// Writes into `space` the name of a complete file, other than an object, whose rename is deferred to the end of
    /// the job.
    pub(crate) fn waiting<'a>(&self, number: u64, space: &'a mut NameBuffer) -> &'a [u8] {
        space.put(&self.prefix, "w", number)
    }

    /// Writes the name of the object with this number into `space`.
    pub(crate) fn object<'a>(&self, number: u64, space: &'a mut NameBuffer) -> &'a [u8] {
        space.put(&self.prefix, "o", number)
    }
}

/// A buffer for one temporary name, which avoids an allocation.
#[derive(Debug)]
pub(crate) struct NameBuffer {
    bytes: [u8; 64],
}

impl NameBuffer {
    /// An empty buffer.
    pub(crate) const fn new() -> Self {
        Self { bytes: [0; 64] }
    }

    fn put(&mut self, prefix: &str, letter: &str, mut number: u64) -> &[u8] {
        let mut digits = [0; 20];
        let mut first = digits.len();
        loop {
            first -= 1;
            digits[first] = b'0' + (number % 10) as u8;
            number /= 10;
            if number == 0 {
                break;
            }
        }
        self.join(prefix, letter, &digits[first..])
    }

    /// The prefix (6 + 16 + 1), a letter, at most 32 digits and the suffix take 61 of the 64 bytes.
    fn join(&mut self, prefix: &str, letter: &str, digits: &[u8]) -> &[u8] {
        let mut at = 0;
        for part in [prefix.as_bytes(), letter.as_bytes(), digits, SUFFIX.as_bytes()] {
            self.bytes[at..at + part.len()].copy_from_slice(part);
            at += part.len();
        }
        &self.bytes[..at]
    }
}

/// Returns the key of an object's temporary name, and its [identity](dwcp_abi::disk::PartialHeader::path) in the resume map.
/// `path` is the entry's name, and `leaf` is the file's final name.
pub(crate) fn object_key(path: &[u8], leaf: &[u8]) -> (u128, [u8; 32]) {
    let mut hash = *blake3::Hasher::new().update(path).update(b"\0").update(leaf).finalize().as_bytes();
    hash[16..].copy_from_slice(&blake3::hash(leaf).as_bytes()[..16]);
    (hash.first_chunk().map_or(0, |key| u128::from_be_bytes(*key)), hash)
}

/// Whether a component is a temporary name of any job. Peers may not use such names, and the scanner skips them.
#[must_use]
pub fn is_temporary(component: &[u8]) -> bool {
    let rest = component.strip_prefix(PREFIX.as_bytes()).and_then(|rest| rest.split_at_checked(TAG_DIGITS));
    rest.is_some_and(|(tag, rest)| {
        tag.iter().all(u8::is_ascii_hexdigit) && rest.starts_with(b".") && rest.ends_with(SUFFIX.as_bytes())
    })
}

/// The key in the name of a partial file that can be resumed, whichever job it belongs to.
pub(crate) fn key_of(temporary: &[u8]) -> Option<u128> {
    let rest = temporary.get(PREFIX.len() + TAG_DIGITS..)?.strip_prefix(b".k")?;
    u128::from_str_radix(str::from_utf8(rest.strip_suffix(SUFFIX.as_bytes())?).ok()?, 16).ok()
}

/// The name of the separate resume map of such a file.
pub(crate) fn map_name_of(temporary: &[u8]) -> Option<Vec<u8>> {
    let names = TemporaryNames::new(tag_of(temporary)?.to_be_bytes());
    Some(names.keyed(!key_of(temporary)?, &mut NameBuffer::new()).to_vec())
}

/// The tag of the job to which a temporary name belongs.
pub(crate) fn tag_of(temporary: &[u8]) -> Option<u64> {
    let digits = temporary.get(PREFIX.len()..PREFIX.len() + TAG_DIGITS)?;
    u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

/// Whether a temporary name is numbered. There are two kinds of such files. One is the second of two objects with the
/// same path, which no other attempt can find. The other is a stream, which is resumed soon or never.
pub(crate) fn is_numbered(temporary: &[u8]) -> bool {
    let letter = temporary.get(PREFIX.len() + TAG_DIGITS + 1);
    letter == Some(&b'o')
}

/// Whether a temporary name comes from [`TemporaryNames::inline`]. No attempt resumes such a file.
pub(crate) fn is_inline(temporary: &[u8]) -> bool {
    temporary.get(PREFIX.len() + TAG_DIGITS + 1).is_some_and(u8::is_ascii_digit)
}

/// Whether any component of a path is a temporary name.
pub(crate) fn has_temporary(path: &[u8]) -> bool {
    path.split(|byte| *byte == b'/').any(is_temporary)
}

/// Splits a path into the directory that holds it (empty for the root) and its last component.
pub(crate) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(at) => (&path[..at], &path[at + 1..]),
        None => (&[], path),
    }
}

const PREFIX: &str = ".dwcp.";
/// The number of hex digits in a job's tag.
const TAG_DIGITS: usize = 16;
const SUFFIX: &str = ".part";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_names_carry_job_and_number() {
        let names = TemporaryNames::new([0, 1, 2, 3, 4, 5, 6, 0xff]);
        let mut space = NameBuffer::new();
        assert_eq!(names.inline(0, &mut space), b".dwcp.00010203040506ff.0.part");
        assert_eq!(names.object(120, &mut space), b".dwcp.00010203040506ff.o120.part");
        assert_eq!(
            names.keyed(0x0123 << 112 | 0xef, &mut space),
            b".dwcp.00010203040506ff.k012300000000000000000000000000ef.part"
        );
        assert!(!is_numbered(names.inline(0, &mut space)) && is_numbered(names.object(120, &mut space)));
        assert!(!is_numbered(names.keyed(0, &mut space)) && !is_numbered(b".dwcp.x.part"));
        assert_eq!(names.waiting(7, &mut space), b".dwcp.00010203040506ff.w7.part");
        assert!(names.is_own(names.waiting(7, &mut space)) && !names.is_object(b".dwcp.x.part"));
        assert!(names.is_own(names.inline(7, &mut space)));
        assert!(!TemporaryNames::new([1; 8]).is_own(names.inline(7, &mut space)));
        assert!(is_temporary(names.keyed(u128::MAX, &mut space)));
    }

    #[test]
    fn similar_user_names_are_not_temporary() {
        assert!(has_temporary(b"a/.dwcp.00010203040506ff.1.part/b"));
        for name in ["x", "00010203040506f.1", "00010203040506fg.1", "00010203040506ff1"] {
            assert!(!has_temporary(format!("a/.dwcp.{name}.part").as_bytes()), "{name}");
        }
        assert!(!is_temporary(b".dwcp.00010203040506ff.1") && !is_temporary(b".dwcp"));
    }

    #[test]
    fn names_are_shown_without_control_characters() {
        assert_eq!(Escaped(b"gr\xc3\xbcn\n\xff\x1b").to_string(), "gr\u{fc}n\\n\\xff\\u{1b}");
    }
}
