//! Decodes the bytes of a configuration file: UTF-8, or UTF-16 with a byte order mark, as Windows editors and PowerShell
//! write it. Comments may be in any 8-bit encoding.
use crate::yaml::{self, Content, Node, ParseError, Position, START};

/// The text of a file.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, ParseError> {
    let (text, _, has_replacements) = encoding_rs::UTF_8.decode(bytes);
    // YAML allows no null character (section 5.1), and a parser may take one for the end of the file.
    if text.contains('\0') {
        return Err(ParseError::new(START, "has null bytes: save it as UTF-8"));
    }
    // Only a comment may have invalid bytes. The encoding of a value cannot be guessed, and a wrong guess would change
    // a path.
    if has_replacements && let Some(at) = first_replaced(&yaml::parse(&text)?) {
        return Err(ParseError::new(at, "this text is not UTF-8 (Latin-1?): save the file as UTF-8"));
    }
    Ok(text.into_owned())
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
