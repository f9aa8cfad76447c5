//! Conversions between YAML nodes and typed values, used to parse configuration keys. Ranges and rules between keys are
//! checked elsewhere.
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use crate::address::parse_listen;
use crate::choice::parse_bool;
use crate::secrets::shorten;
use crate::units::{
    ByteSize, DAY_MS, Rate, expected, parse_duration, parse_rate, parse_size, parse_whole, show_duration,
};
use crate::yaml::{Content, Node, ParseError};

/// A type that a key can have.
pub(crate) trait Value: Sized {
    /// Whether a key without a value means the empty text. For other types it is an error.
    const MAY_BE_EMPTY: bool = false;
    /// Whether the value can be a credential. An error then does not quote it.
    const IS_SECRET: bool = false;

    /// The type's name in the reference.
    fn kind() -> String;
    /// Reads one scalar.
    fn parse(text: &str) -> Result<Self, String>;
    /// The canonical text, in which a credential is masked.
    fn show(&self) -> String;

    /// The text that is written to a file, and that [`Value::parse`] reads again.
    fn stored(&self) -> String {
        self.show()
    }

    /// Reads a node; only lists need more than [`Value::parse`].
    fn read(node: &Node) -> Result<Self, ParseError> {
        let text = match &node.value {
            Content::Scalar(text) => text,
            Content::Nothing if Self::MAY_BE_EMPTY => "",
            Content::Nothing => {
                return Err(ParseError::new(node.at, format!("has no value, expected {}", Self::kind())));
            }
            Content::List(_) | Content::Map(_) => {
                return Err(ParseError::new(
                    node.at,
                    format!("expected {}, not a list or a section", Self::kind()),
                ));
            }
        };
        Self::parse(text).map_err(|message| {
            if Self::IS_SECRET {
                return ParseError::new(node.at, message);
            }
            ParseError::new(node.at, format!("{message}, found `{}`", shorten(text)))
        })
    }

    /// Like [`Value::read`], for a type that takes missing parts from the key's default.
    fn read_with_default(node: &Node, _default: fn() -> Self) -> Result<Self, ParseError> {
        Self::read(node)
    }

    /// The value in the unit of its range, if the type supports ranges.
    fn magnitude(&self) -> Option<u64> {
        None
    }

    /// Formats a bound of the range with its unit.
    fn show_bound(magnitude: u64) -> String {
        magnitude.to_string()
    }

    /// The value for the API.
    fn json(&self) -> serde_json::Value {
        self.show().into()
    }
}

/// Declares enumerations that are written as words.
macro_rules! choices {
    ($($(#[$meta:meta])* pub enum $name:ident { $($variant:ident = $word:literal,)* })*) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name {
            $(#[doc = concat!("`", $word, "`")] $variant,)*
        }

        impl $name {
            /// The name used in the configuration.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word,)* }
            }
        }

        impl $crate::value::Value for $name {
            fn kind() -> String {
                [$($word),*].join(" \\| ")
            }
            fn parse(text: &str) -> Result<Self, String> {
                let words = [$($word),*];
                match $crate::choice::choose(text, &words) {
                    $(Some($word) => Ok(Self::$variant),)*
                    _ => Err($crate::choice::not_a_choice(text, &words)),
                }
            }
            fn show(&self) -> String {
                self.as_str().into()
            }
        }
    )*};
}
pub(crate) use choices;

impl Value for bool {
    fn kind() -> String {
        "true or false".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        parse_bool(text).ok_or_else(|| "expected true or false".into())
    }
    fn show(&self) -> String {
        self.to_string()
    }
    fn json(&self) -> serde_json::Value {
        (*self).into()
    }
}

macro_rules! whole_number {
    ($($type:ty),*) => {$(
        impl Value for $type {
            fn kind() -> String {
                "number".into()
            }
            fn parse(text: &str) -> Result<Self, String> {
                let number = parse_whole(text).and_then(|number| number.try_into().ok());
                number.ok_or_else(|| expected(text, "a whole number"))
            }
            fn show(&self) -> String {
                self.to_string()
            }
            fn magnitude(&self) -> Option<u64> {
                Some(u64::from(*self))
            }
            fn json(&self) -> serde_json::Value {
                (*self).into()
            }
        }
    )*};
}
whole_number!(u8, u16, u32);

impl Value for f64 {
    fn kind() -> String {
        "number".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        text.parse().ok().filter(|value: &f64| value.is_finite()).ok_or_else(|| expected(text, "a number"))
    }
    fn show(&self) -> String {
        self.to_string()
    }
    fn magnitude(&self) -> Option<u64> {
        // The bounds of a range are integers. A value below one becomes zero and any other is rounded up, so that a
        // value just outside a bound is rejected.
        Some(if *self >= 1.0 { self.ceil() as u64 } else { 0 })
    }
    fn json(&self) -> serde_json::Value {
        (*self).into()
    }
}

impl Value for String {
    const MAY_BE_EMPTY: bool = true;

    fn kind() -> String {
        "text".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        let fits = text.len() <= TEXT_MAX && !text.chars().any(char::is_control);
        if fits { Ok(text.to_owned()) } else { Err(format!("expected at most {TEXT_MAX} printable bytes")) }
    }
    fn show(&self) -> String {
        self.clone()
    }
}

impl Value for PathBuf {
    const MAY_BE_EMPTY: bool = true;

    fn kind() -> String {
        "path".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        let fits = text.len() <= TEXT_MAX && !text.contains('\0');
        if fits { Ok(text.into()) } else { Err(format!("expected a path of at most {TEXT_MAX} bytes")) }
    }
    fn show(&self) -> String {
        self.display().to_string()
    }
}

impl Value for Duration {
    fn kind() -> String {
        "duration".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        parse_duration(text)
    }
    fn show(&self) -> String {
        show_duration(*self)
    }
    fn magnitude(&self) -> Option<u64> {
        u64::try_from(self.as_millis()).ok()
    }
    fn show_bound(magnitude: u64) -> String {
        match magnitude / DAY_MS {
            days if days > 0 && magnitude.is_multiple_of(DAY_MS) => format!("{days}d"),
            _ => show_duration(Self::from_millis(magnitude)),
        }
    }
}

impl Value for Vec<Duration> {
    fn kind() -> String {
        "list of durations".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        text.split(',').take(LIST_MAX).map(|item| parse_duration(item.trim())).collect()
    }
    fn show(&self) -> String {
        self.iter().map(|item| show_duration(*item)).collect::<Vec<_>>().join(",")
    }
    fn read(node: &Node) -> Result<Self, ParseError> {
        read_joined(node)
    }
}

impl Value for ByteSize {
    fn kind() -> String {
        "size".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        parse_size(text)
    }
    fn show(&self) -> String {
        self.to_string()
    }
    fn magnitude(&self) -> Option<u64> {
        Some(self.0)
    }
    fn show_bound(magnitude: u64) -> String {
        Self(magnitude).to_string()
    }
    fn json(&self) -> serde_json::Value {
        self.0.into()
    }
}

impl Value for Rate {
    fn kind() -> String {
        "rate".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        parse_rate(text)
    }
    fn show(&self) -> String {
        self.to_string()
    }
    fn magnitude(&self) -> Option<u64> {
        Some(self.bits_per_s)
    }
    fn show_bound(magnitude: u64) -> String {
        Self { bits_per_s: magnitude }.to_string()
    }
    fn json(&self) -> serde_json::Value {
        self.bits_per_s.into()
    }
}

impl Value for SocketAddr {
    fn kind() -> String {
        "address:port".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        parse_listen(text, (Ipv4Addr::UNSPECIFIED, 0).into())
    }
    fn read_with_default(node: &Node, default: fn() -> Self) -> Result<Self, ParseError> {
        match &node.value {
            Content::Scalar(text) => parse_listen(text, default()).or_else(|_| Self::read(node)),
            Content::Nothing | Content::List(_) | Content::Map(_) => Self::read(node),
        }
    }
    fn show(&self) -> String {
        self.to_string()
    }
}

/// Parses 64 hexadecimal digits after an optional `ALGORITHM:`. It also reads what `openssl x509 -fingerprint` prints,
/// `sha256 Fingerprint=AB:CD:…`.
pub(crate) fn parse_hex(text: &str, algorithm: &str) -> Option<[u8; 32]> {
    let text = text.replace(|c: char| c.is_whitespace() || ":=-".contains(c), "").to_ascii_lowercase();
    let digits = text.strip_prefix(algorithm).unwrap_or(&text);
    let digits = digits.strip_prefix("fingerprint").unwrap_or(digits);
    hex::FromHex::from_hex(digits).ok()
}

/// Reads a list of scalars as if it were one comma-separated scalar.
pub(crate) fn read_joined<V: Value>(node: &Node) -> Result<V, ParseError> {
    let mut words = Vec::new();
    match &node.value {
        Content::Scalar(text) => words.push(text.as_str()),
        Content::Nothing if V::MAY_BE_EMPTY => {}
        Content::List(items) if !items.is_empty() && items.len() <= LIST_MAX => {
            for item in items {
                let Content::Scalar(text) = &item.value else {
                    return Err(ParseError::new(item.at, format!("expected {}", V::kind())));
                };
                words.push(text);
            }
        }
        _ => {
            return Err(ParseError::new(
                node.at,
                format!("expected {} with 1 to {LIST_MAX} items", V::kind()),
            ));
        }
    }
    let text = words.join(",");
    V::parse(&text)
        .map_err(|message| ParseError::new(node.at, format!("{message}, found `{}`", shorten(&text))))
}

const TEXT_MAX: usize = 1024;
pub(crate) const LIST_MAX: usize = 1024;
/// The dataplane's shared memory has room for this many workers.
pub(crate) const WORKERS_RUNNING_MAX: u16 = 64;
