//! Sanitises the names and addresses that other members send.

/// Returns valid UTF-8 of bounded length, with control characters replaced by spaces.
pub(crate) fn clean(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(TEXT_CHARS_MAX).collect()
}

const TEXT_CHARS_MAX: usize = 1024;
