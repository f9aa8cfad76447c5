//! Shows paths in messages.
use alloc::string::{String, ToString as _};
use core::fmt;

/// Displays arbitrary bytes as text, escaping control characters and invalid UTF-8.
pub struct Escaped<'a>(pub &'a [u8]);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.0.utf8_chunks() {
            for character in chunk.valid().chars() {
                if character.is_control() {
                    write!(f, "{}", character.escape_default())?;
                } else {
                    write!(f, "{character}")?;
                }
            }
            for byte in chunk.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        Ok(())
    }
}

/// A path for the start of a message. Long messages are truncated and the cause follows the path, so the middle of a
/// long path is elided.
#[must_use]
pub fn shortened(path: &[u8]) -> String {
    let mut shown = Escaped(path).to_string();
    if shown.len() > PATH_BYTES_MAX {
        let (from, to) = (PATH_BYTES_MAX / 4, shown.len() - PATH_BYTES_MAX / 4 * 3);
        shown.replace_range(shown.floor_char_boundary(from)..shown.ceil_char_boundary(to), "…");
    }
    shown
}

/// Two paths and a cause must fit into the length to which control truncates a job's error message.
const PATH_BYTES_MAX: usize = 400;
