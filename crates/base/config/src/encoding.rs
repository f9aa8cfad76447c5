//! Decodes the bytes of a configuration file: UTF-8, or UTF-16 as Windows editors and PowerShell write it. Comments may
//! be in any 8-bit encoding.
use crate::yaml::{self, Content, Node, ParseError, Position, START};

/// The text of a file.
pub(crate) fn decode(bytes: Vec<u8>) -> Result<String, ParseError> {
    // YAML 1.2, section 5.2: without a byte order mark, the null bytes of the first character reveal the encoding.
    let unit: fn([u8; 2]) -> u16 = match bytes[..] {
        [0, 0, ..] | [0xff, 0xfe, 0, 0, ..] | [_, 0, 0, 0, ..] => {
            return Err(ParseError::new(START, "is UTF-32 or not text: save it as UTF-8"));
        }
        [0xff, 0xfe, ..] | [_, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, _, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(bytes).or_else(|error| decode_lossy(error.as_bytes())),
    };
    let (pairs, rest) = bytes.as_chunks();
    let text = String::from_utf16(&pairs.iter().copied().map(unit).collect::<Vec<_>>());
    let text = text.ok().filter(|_| rest.is_empty());
    text.ok_or_else(|| ParseError::new(START, "is not valid UTF-16: save it as UTF-8"))
}

/// Accepts invalid bytes only in comments. The encoding of a value cannot be guessed, and a wrong guess would change a
/// path.
fn decode_lossy(bytes: &[u8]) -> Result<String, ParseError> {
    let text = String::from_utf8_lossy(bytes).into_owned();
    match first_replaced(&yaml::parse(&text)?) {
        Some(at) => Err(ParseError::new(at, "this text is not UTF-8 (Latin-1?): save the file as UTF-8")),
        None => Ok(text),
    }
}

fn first_replaced(node: &Node) -> Option<Position> {
    let check = |text: &str, at| text.contains(char::REPLACEMENT_CHARACTER).then_some(at);
    match &node.value {
        Content::Nothing => None,
        Content::Scalar(text) => check(text, node.at),
        Content::List(items) => items.iter().find_map(first_replaced),
        Content::Map(entries) => entries
            .iter()
            .find_map(|entry| check(&entry.key, entry.at).or_else(|| first_replaced(&entry.value))),
    }
}
