//! A file path in JSON. Paths are bytes: UTF-8 travels as a string, anything else as `{"base64": "…"}`.
use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
#[cfg(feature = "openapi")]
use utoipa::openapi::{RefOr, Schema};
#[cfg(feature = "openapi")]
use utoipa::{PartialSchema, ToSchema};

/// Longest path: `PATH_MAX` of linux/limits.h, less its NUL.
pub const PATH_BYTES_MAX: usize = 4095;
/// Stands in for the local path of a transfer if the calling process supplies or consumes the data
/// ([`crate::client::Client::bring`]).
pub const STREAM_PATH: &str = "-";

/// A path: 1 to [`PATH_BYTES_MAX`] bytes without NUL.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(into = "Form")]
pub struct PathText(Vec<u8>);

/// Why bytes are not a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PathTextError {
    /// No bytes at all.
    #[error("a path must not be empty")]
    Empty,
    /// More than [`PATH_BYTES_MAX`] bytes.
    #[error("a path of {0} bytes is longer than {PATH_BYTES_MAX}")]
    TooLong(usize),
    /// A NUL byte inside.
    #[error("a path must not contain a NUL byte")]
    Nul,
    /// The `base64` member is not base64 (RFC 4648 section 4, padded).
    #[error("the path's base64 is not valid")]
    Base64,
}

impl PathText {
    /// Checks and wraps bytes.
    ///
    /// # Errors
    /// [`PathTextError`] if the path is empty, is too long or contains NUL.
    pub fn new(bytes: impl Into<Vec<u8>>) -> Result<Self, PathTextError> {
        let bytes = bytes.into();
        if bytes.is_empty() {
            return Err(PathTextError::Empty);
        }
        if bytes.len() > PATH_BYTES_MAX {
            return Err(PathTextError::TooLong(bytes.len()));
        }
        if bytes.contains(&0) {
            return Err(PathTextError::Nul);
        }
        Ok(Self(bytes))
    }

    /// [`STREAM_PATH`].
    #[must_use]
    pub fn stream() -> Self {
        Self(STREAM_PATH.into())
    }

    /// The path's bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The path for the file system.
    #[must_use]
    pub fn as_path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.0))
    }
}

/// Escapes control characters and invalid UTF-8, so that a file name cannot control the terminal.
impl fmt::Display for PathText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.0.utf8_chunks() {
            for character in chunk.valid().chars() {
                if needs_escape(character) {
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

/// Whether a character could control a terminal, or reorder the text around it as the bidirectional controls of Unicode
/// (UAX #9) do.
#[must_use]
pub fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

impl fmt::Debug for PathText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

#[cfg(feature = "openapi")]
impl PartialSchema for PathText {
    fn schema() -> RefOr<Schema> {
        Form::schema()
    }
}

#[cfg(feature = "openapi")]
impl ToSchema for PathText {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        Form::schemas(schemas);
    }
}

/// A path: a string if it is UTF-8, otherwise its bytes.
#[derive(Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged)]
enum Form {
    Text(String),
    Bytes(FormBytes),
}

/// The bytes of a path that is not UTF-8.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct FormBytes {
    /// RFC 4648 section 4, padded.
    base64: String,
}

/// The derived code for an untagged enum would first copy any value, however large, into a tree.
impl<'de> Deserialize<'de> for PathText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(FormVisitor)
    }
}

struct FormVisitor;

impl<'de> Visitor<'de> for FormVisitor {
    type Value = PathText;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a path as a string, or as an object with the member base64")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<PathText, E> {
        PathText::new(text).map_err(E::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<PathText, A::Error> {
        let FormBytes { base64 } = FormBytes::deserialize(MapAccessDeserializer::new(map))?;
        let bytes = BASE64_STANDARD.decode(base64).map_err(|_| PathTextError::Base64);
        bytes.and_then(PathText::new).map_err(A::Error::custom)
    }
}

impl From<PathText> for Form {
    fn from(path: PathText) -> Self {
        match String::from_utf8(path.0) {
            Ok(text) => Self::Text(text),
            Err(error) => Self::Bytes(FormBytes { base64: BASE64_STANDARD.encode(error.as_bytes()) }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_bytes_survive_json() {
        for (bytes, json) in [
            (&b"/srv/data"[..], "\"/srv/data\""),
            ("/srv/дані".as_bytes(), "\"/srv/дані\""),
            (b"/srv/\xff", "{\"base64\":\"L3Nydi//\"}"),
        ] {
            let path = PathText::new(bytes).unwrap();
            assert_eq!(serde_json::to_string(&path).unwrap(), json);
            assert_eq!(serde_json::from_str::<PathText>(json).unwrap(), path);
        }
    }

    #[test]
    fn impossible_paths_are_refused() {
        assert_eq!(PathText::new(""), Err(PathTextError::Empty));
        assert_eq!(PathText::new("a\0b"), Err(PathTextError::Nul));
        assert_eq!(PathText::new(vec![b'a'; 4096]), Err(PathTextError::TooLong(4096)));
        for json in ["\"\"", "\"a\\u0000b\"", "{\"base64\":\"L3Ny=\"}", "{\"base64\":\"L3Ny\",\"x\":1}", "7"]
        {
            assert!(serde_json::from_str::<PathText>(json).is_err(), "{json}");
        }
    }

    #[test]
    fn only_canonical_base64_is_accepted() {
        for text in ["Zg", "Zg=", "Z===", "Zh==", "Zm9v Zm9v", "Zm_v", "Zg==Zg==", "é=="] {
            let error = serde_json::from_value::<PathText>(serde_json::json!({"base64": text})).unwrap_err();
            assert_eq!(error.to_string(), PathTextError::Base64.to_string(), "{text}");
        }
    }

    #[test]
    fn display_cannot_drive_a_terminal() {
        let path = PathText::new(&b"a\x1b[2Jb\xffc\n"[..]).unwrap();
        assert_eq!(path.to_string(), "a\\u{1b}[2Jb\\xffc\\n");
    }
}
