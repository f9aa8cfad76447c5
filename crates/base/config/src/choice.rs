//! Matches a typed word against the allowed values of a key or flag, ignoring case and separators, and knowing the
//! names that other programs use for the same value.
use crate::suggest::{fold, nearest};

/// The one of `words` that `text` stands for: `INFO` is `info`, `T-PBFT` is `tpbft`, and `rw` is `read-write`.
#[must_use]
pub fn choose<'a>(text: &str, words: &[&'a str]) -> Option<&'a str> {
    let typed = fold(text);
    let find = |wanted: &str| words.iter().copied().find(|word| fold(word) == wanted);
    if let Some(word) = find(&typed) {
        return Some(word);
    }
    match parse_bool(&typed) {
        Some(true) => find("on"),
        Some(false) => ["off", "none", "never"].into_iter().find_map(find),
        None => {
            let synonyms = SYNONYMS.iter().filter(|(_, names)| names.contains(&typed.as_str()));
            synonyms.map(|(word, _)| fold(word)).find_map(|word| find(&word))
        }
    }
}

/// The message for a `text` that is none of `words`.
pub(crate) fn not_a_choice(text: &str, words: &[&str]) -> String {
    let expected = format!("expected one of {}", words.join(", "));
    match nearest(text, words.iter().copied()) {
        Some(word) => format!("{expected} (did you mean `{word}`?)"),
        None => expected,
    }
}

/// Parses the booleans of YAML 1.1, and those that are usual in environment variables.
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" | "enable" | "enabled" => Some(true),
        "false" | "no" | "n" | "off" | "0" | "disable" | "disabled" => Some(false),
        _ => None,
    }
}

/// Whether `text` says that there is no limit.
pub(crate) fn is_unlimited(text: &str) -> bool {
    parse_bool(text) == Some(false) || matches!(fold(text).as_str(), "none" | "unlimited" | "nolimit")
}

/// A value, and its other names after [`fold`].
const SYNONYMS: &[(&str, &[&str])] = &[
    ("1.3", &["tls1.3", "tlsv1.3", "tls13", "tlsv13"]),
    ("admin", &["administrator"]),
    ("auto", &["automatic"]),
    ("cancelled", &["canceled"]),
    ("datacenter", &["datacentre"]),
    ("development", &["dev"]),
    ("embedded", &["sqlite", "sqlite3"]),
    ("error", &["err"]),
    ("info", &["information", "informational"]),
    ("io_uring", &["uring"]),
    ("mutual_tls", &["mtls"]),
    ("none", &["never"]),
    ("normal", &["medium"]),
    ("off", &["none", "never"]),
    ("operate", &["operator"]),
    ("postgres", &["postgresql", "pgsql", "pg"]),
    ("production", &["prod"]),
    ("read", &["r", "ro", "readonly"]),
    ("read-write", &["rw"]),
    ("staging", &["stage"]),
    ("warn", &["warning"]),
    ("write", &["w", "wo", "writeonly"]),
    ("zstd", &["zstandard"]),
];
