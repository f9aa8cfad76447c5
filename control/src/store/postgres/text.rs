//! Stores text that PostgreSQL would refuse: a NUL in any database, or a character that the database's encoding lacks.
//! Such a text is percent-encoded behind a marker. Any other text is stored as it is, so SQL clients can read it.
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use postgres::Client;
use postgres::error::SqlState;

use crate::store::database::Fault;

/// The characters that a database can store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repertoire {
    Unicode,
    /// ASCII and some others, as in LATIN1.
    Partial,
}

impl Repertoire {
    pub(super) fn of(client: &mut Client) -> Result<Self, Fault> {
        let row = client.query_one("SELECT current_setting('server_encoding')", &[])?;
        // SQL_ASCII stores the client's bytes without a conversion.
        let is_unicode = ["UTF8", "SQL_ASCII"].contains(&row.try_get::<_, &str>(0)?);
        Ok(if is_unicode { Self::Unicode } else { Self::Partial })
    }
}

/// The form in which `text` is stored. It depends only on the text and the database, so statements can compare it.
/// `is_convertible` says whether the database's encoding has all characters of the text.
pub(super) fn encode(
    text: &str,
    repertoire: Repertoire,
    is_convertible: impl FnOnce() -> Result<bool, Fault>,
) -> Result<String, Fault> {
    let is_reserved = text.contains('\0') || text.starts_with(MARKER);
    if !is_reserved && (repertoire == Repertoire::Unicode || text.is_ascii() || is_convertible()?) {
        return Ok(text.to_owned());
    }
    Ok(format!("{MARKER}{}", utf8_percent_encode(text, ESCAPED)))
}

/// Reverses [`encode`].
pub(super) fn decode(stored: &str) -> String {
    match stored.strip_prefix(MARKER) {
        Some(encoded) => percent_decode_str(encoded).decode_utf8_lossy().into_owned(),
        None => stored.to_owned(),
    }
}

/// Asks the server whether `text` survives the conversion to the database's encoding and back. A refusal aborts the
/// current transaction.
pub(super) fn survives_conversion(client: &mut Client, text: &str) -> Result<bool, Fault> {
    match client.query_one("SELECT $1::text", &[&text]) {
        Ok(row) => Ok(row.try_get::<_, &str>(0)? == text),
        Err(error) if error.code() == Some(&SqlState::UNTRANSLATABLE_CHARACTER) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// ASCII's "substitute" character.
const MARKER: char = '\x1a';
/// Characters beyond ASCII are always escaped.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_that_cannot_be_stored_is_encoded() {
        for (text, is_convertible, is_encoded) in [
            ("100%25", false, false),
            ("Köln", true, false),
            ("Łódź 100%25", false, true),
            ("a\0b", true, true),
            ("\x1a%41", true, true),
        ] {
            let stored = encode(text, Repertoire::Partial, || Ok(is_convertible)).unwrap();
            assert_eq!(stored != text, is_encoded, "{text:?}");
            assert!(!is_encoded || stored.is_ascii() && !stored.contains('\0'), "{stored:?}");
            assert_eq!(decode(&stored), text);
        }
    }
}
