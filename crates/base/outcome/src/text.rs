//! Sanitises text that comes from peers, certificates or the dataplane.
use alloc::string::String;

/// Sanitises untrusted text for display: valid UTF-8, bounded, and without control characters.
#[must_use]
pub fn clean(text: &[u8]) -> String {
    printable(&String::from_utf8_lossy(text)).take(TEXT_CHARS_MAX).collect()
}

/// Replaces control characters by spaces.
pub fn printable(text: &str) -> impl Iterator<Item = char> {
    text.chars().map(|c| if c.is_control() { ' ' } else { c })
}

const TEXT_CHARS_MAX: usize = 1024;
