//! The line `PATH: reason` for an entry that was not transferred, as releases up to 0.4.0 have stored it in a
//! job's result. The separator after the colon is a control character, so that parsers can find the
//! end of the path; control characters in paths are escaped. Readers that do not know the separator show a space, as
//! for any control character.
use core::fmt;

/// A parsed line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailedEntry<'a> {
    /// The path in display form. A backslash is either part of it or starts an escaped byte.
    pub path: &'a str,
    /// The entry was omitted rather than failed, as with [`super::FLAG_OMITTED`].
    pub is_omitted: bool,
    /// The cause and the fix.
    pub reason: &'a str,
}

impl<'a> FailedEntry<'a> {
    /// The separators of a failed entry and of an omitted entry.
    pub const MARKS: [char; 2] = ['\u{1f}', '\u{1e}'];

    /// Parses a line. Returns `None` if it has no separator.
    #[must_use]
    pub fn parse(line: &'a str) -> Option<Self> {
        let (path, rest) = line.split_at(line.find(Self::MARKS)?);
        let mut rest = rest.chars();
        let is_omitted = rest.next() == Some(Self::MARKS[1]);
        Some(Self { path: path.strip_suffix(':')?, is_omitted, reason: rest.as_str() })
    }
}

impl fmt::Display for FailedEntry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mark = Self::MARKS[usize::from(self.is_omitted)];
        write!(f, "{}:{mark}{}", self.path, self.reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_with_colons_is_separated_from_the_reason() {
        for is_omitted in [false, true] {
            let entry = FailedEntry { path: "in/a: b", is_omitted, reason: "cannot write it: No space left" };
            let line = entry.to_string();
            assert_eq!(FailedEntry::parse(&line), Some(entry));
            assert_eq!(line.replace(FailedEntry::MARKS, " "), "in/a: b: cannot write it: No space left");
        }
        for line in ["", "a: b", "a\u{1f}b", "\u{1e}"] {
            assert_eq!(FailedEntry::parse(line), None);
        }
    }
}
