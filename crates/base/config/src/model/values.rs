//! Parses and formats the model's types that are neither plain values nor choices.
use std::time::Duration;

use super::{Cores, ExportPeers, Identity, Level, Workers};
use crate::units::ByteSize;
use crate::value::{LIST_MAX, Value, parse_hex, read_joined};
use crate::yaml::{Content, Node, ParseError};

impl Value for Level {
    fn kind() -> String {
        "1–22 \\| fast \\| balanced \\| high \\| max".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        let level = match text.to_ascii_lowercase().as_str() {
            "fast" => 1,
            "balanced" => 3,
            "high" => 9,
            "max" => 19,
            number => number
                .parse()
                .ok()
                .filter(|level| (1..=22).contains(level))
                .ok_or_else(|| "expected a level from 1 to 22 or fast, balanced, high, max".to_owned())?,
        };
        Ok(Self(level))
    }
    fn show(&self) -> String {
        self.0.to_string()
    }
    fn json(&self) -> serde_json::Value {
        self.0.into()
    }
}

impl Value for Workers {
    fn kind() -> String {
        format!("auto \\| 1–{WORKERS_MAX}")
    }
    fn parse(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("auto") {
            return Ok(Self::Auto);
        }
        let count = text.parse().ok().filter(|count| (1..=WORKERS_MAX).contains(count));
        count.map(Self::Count).ok_or_else(|| format!("expected auto or a number from 1 to {WORKERS_MAX}"))
    }
    fn show(&self) -> String {
        match self {
            Self::Auto => "auto".into(),
            Self::Count(count) => count.to_string(),
        }
    }
}

impl Value for Cores {
    fn kind() -> String {
        "auto \\| list of cores".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("auto") {
            return Ok(Self::Auto);
        }
        let wrong = || "expected auto or cores such as [2, 3] or 2-5,8".to_owned();
        let mut cores = Vec::new();
        for part in text.split(',') {
            let (first, last) = part.trim().split_once('-').unwrap_or((part.trim(), part.trim()));
            let first: u16 = first.trim().parse().map_err(|_| wrong())?;
            let last: u16 = last.trim().parse().map_err(|_| wrong())?;
            if last < first || usize::from(last - first) >= LIST_MAX - cores.len().min(LIST_MAX) {
                return Err(wrong());
            }
            cores.extend(first..=last);
        }
        let count = cores.len();
        cores.sort_unstable();
        cores.dedup();
        if cores.len() == count { Ok(Self::List(cores)) } else { Err("lists a core twice".into()) }
    }
    fn show(&self) -> String {
        match self {
            Self::Auto => "auto".into(),
            Self::List(cores) => cores.iter().map(u16::to_string).collect::<Vec<_>>().join(","),
        }
    }
    fn read(node: &Node) -> Result<Self, ParseError> {
        read_joined(node)
    }
}

impl Value for Identity {
    fn kind() -> String {
        "sha256:HEX".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        parse_hex(text, "sha256").map(Self).ok_or_else(|| {
            let digits = text.rsplit('=').next().unwrap_or(text).replace(':', "");
            let cause = match text.strip_prefix("SHA256:") {
                Some(base64) if base64.trim_end_matches('=').len() == 43 => {
                    ", not the fingerprint of an SSH key"
                }
                _ if digits.len() == 40 => ", not a SHA-1 fingerprint",
                _ => "",
            };
            format!(
                "expected sha256: and 64 hexadecimal digits{cause} (`dwcp identity` on the peer prints them)"
            )
        })
    }
    fn show(&self) -> String {
        self.to_string()
    }
}

impl std::fmt::Display for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("sha256:")?;
        f.write_str(&hex::encode(self.0))
    }
}

impl std::str::FromStr for Identity {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Value::parse(text)
    }
}

impl Value for ExportPeers {
    fn kind() -> String {
        "all \\| list of peers".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        if text == "all" {
            return Ok(Self::All);
        }
        if text.is_empty() {
            return Ok(Self::Only(Vec::new()));
        }
        Ok(Self::Only(text.split(',').map(|name| name.trim().to_owned()).collect()))
    }
    fn show(&self) -> String {
        match self {
            Self::All => "all".into(),
            Self::Only(names) => names.join(","),
        }
    }
    fn read(node: &Node) -> Result<Self, ParseError> {
        if matches!(&node.value, Content::List(items) if items.is_empty()) {
            return Ok(Self::Only(Vec::new()));
        }
        read_joined(node)
    }
}

/// The size of a pool. Zero or an empty value means that the export is not a pool.
impl Value for Option<ByteSize> {
    const MAY_BE_EMPTY: bool = true;

    fn kind() -> String {
        ByteSize::kind()
    }
    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(None);
        }
        Ok(Some(ByteSize::parse(text)?).filter(|size| size.0 > 0))
    }
    fn show(&self) -> String {
        self.as_ref().map(ToString::to_string).unwrap_or_default()
    }
    fn json(&self) -> serde_json::Value {
        self.map_or(0, |size| size.0).into()
    }
}

/// An absent value is not written, so a release that does not know the key can still read the configuration.
impl Value for Option<Duration> {
    const MAY_BE_EMPTY: bool = true;

    fn kind() -> String {
        Duration::kind()
    }
    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() { Ok(None) } else { Duration::parse(text).map(Some) }
    }
    fn show(&self) -> String {
        self.as_ref().map(Value::show).unwrap_or_default()
    }
}

const WORKERS_MAX: u16 = 256;
