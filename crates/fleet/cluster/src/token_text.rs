//! The text form of invitations: a prefix, then the bytes and their checksum in unpadded base64url (RFC 4648 section 5).
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// Appends a checksum, which detects a token that was truncated or mistyped.
pub(crate) fn with_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.extend(checksum(&bytes));
    bytes
}

/// Returns the bytes before the checksum, if it is correct.
pub(crate) fn without_checksum(bytes: &[u8]) -> Option<&[u8]> {
    let (bytes, sum) = bytes.split_last_chunk()?;
    (checksum(bytes) == *sum).then_some(bytes)
}

pub(crate) fn encode(prefix: &str, bytes: &[u8]) -> String {
    format!("{prefix}{}", URL_SAFE_NO_PAD.encode(bytes))
}

/// Ignores white space, because mail programs and terminals wrap long lines. Also ignores the quotes or the sentence around
/// a pasted token; the checksum shows whether the result is whole.
pub(crate) fn decode(prefix: &str, text: &str) -> Option<Vec<u8>> {
    let text: String = text.split_whitespace().collect();
    let (_, rest) = text.split_once(prefix)?;
    let token = rest.split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c)).next()?;
    URL_SAFE_NO_PAD.decode(token).ok()
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    let [a, b, c, d, ..] = *blake3::hash(bytes).as_bytes();
    [a, b, c, d]
}
