//! Sanitises the names and addresses that other members send, and parses keys.
use dwcp_abi::wire::CLUSTER_TEXT_BYTES_MAX;

/// Returns valid UTF-8 of bounded length, with control characters replaced by spaces.
pub(crate) fn clean(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(TEXT_CHARS_MAX).collect()
}

/// Returns the bytes as text if they are at most 128 bytes of UTF-8 without control characters.
pub(crate) fn printable(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    (text.len() <= CLUSTER_TEXT_BYTES_MAX && !text.chars().any(char::is_control)).then_some(text)
}

/// Parses exactly `2 * N` hexadecimal digits.
pub(crate) fn from_hex<const N: usize>(digits: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(digits, &mut bytes).ok()?;
    Some(bytes)
}

const TEXT_CHARS_MAX: usize = 1024;
