//! The layer that `dwcp config set` writes, between the files and the environment. It has one `key: value` line for
//! each key and for each entry added to a list. This module defines the format; control owns the file.
use std::collections::BTreeMap;
use std::fmt::Write;

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::key_names::{entry_of, unknown};
use crate::keys::KEYS;
use crate::secrets::shorten;

/// The file, in the state directory. Values that come from it have its path as their origin, without a line.
pub const OVERRIDES_NAME: &str = "overrides.yaml";

/// Keys with the values that an operator set, as text.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Overrides(BTreeMap<String, String>);

/// Changes to overrides. `None` unsets the key.
pub type Changes = BTreeMap<String, Option<String>>;

impl Overrides {
    /// Parses the overrides file.
    ///
    /// # Errors
    /// The text is malformed. The loader validates the values.
    pub fn parse(text: &str, file: &str) -> Result<Self, Diagnostics> {
        let finding = |at, key: &str, message: String| {
            Diagnostics(vec![Diagnostic { file: file.to_owned(), at, key: key.to_owned(), message }])
        };
        let root = crate::yaml::parse(text)
            .map_err(|complaint| finding(Some(complaint.at), "", complaint.message))?;
        let mut values = BTreeMap::new();
        let entries = match root.value {
            crate::yaml::Content::Map(entries) => entries,
            crate::yaml::Content::Nothing => Vec::new(),
            crate::yaml::Content::Scalar(_) | crate::yaml::Content::List(_) => {
                return Err(finding(Some(root.at), "", "expected `key: value` lines".into()));
            }
        };
        for entry in entries {
            let crate::yaml::Content::Scalar(value) = entry.value.value else {
                return Err(finding(Some(entry.at), &entry.key, "expected one value".into()));
            };
            values.insert(entry.key, value);
        }
        Ok(Self(values))
    }

    /// Returns a copy with the changes applied and aliases resolved. The loader checks that the keys exist.
    #[must_use]
    pub fn with(&self, changes: &Changes) -> Self {
        let mut values = self.0.clone();
        for (key, value) in changes {
            let name = crate::aliases::canonical(key).unwrap_or_else(|| key.clone());
            match value {
                Some(value) => drop(values.insert(name, value.clone())),
                None => drop(values.remove(&name)),
            }
        }
        Self(values)
    }

    /// Returns a copy that has only the keys for which `predicate` holds.
    #[must_use]
    pub fn filtered(&self, predicate: impl Fn(&str) -> bool) -> Self {
        let mut values = self.0.clone();
        values.retain(|key, _| predicate(key));
        Self(values)
    }

    /// Checks that every name to be unset is a known key, a list entry (present or not), or an existing override that
    /// another version wrote.
    ///
    /// # Errors
    /// The unknown names.
    pub fn expect_known(&self, changes: &Changes) -> Result<(), Diagnostics> {
        let mut findings = Vec::new();
        for (name, _) in changes.iter().filter(|(_, value)| value.is_none()) {
            let canonical = crate::aliases::canonical(name).unwrap_or_else(|| name.clone());
            let is_known = KEYS.iter().any(|key| key.name == canonical) || entry_of(&canonical).is_some();
            if !is_known && !self.0.contains_key(&canonical) {
                let (file, key, message) = ("unset".into(), shorten(name), unknown("", name));
                findings.push(Diagnostic { file, at: None, key, message });
            }
        }
        if findings.is_empty() { Ok(()) } else { Err(Diagnostics(findings)) }
    }

    /// The text of the file. It round-trips through [`Self::parse`].
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = String::from(HEAD);
        for (key, value) in &self.0 {
            let (key, value) = (quoted(key), quoted(value));
            writeln!(text, "{key}: {value}").expect("writing to a String cannot fail");
        }
        text
    }

    /// Keys and values, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Whether nothing is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The keys of an entry of `peers` or `exports`, with each scalar as a string. `None` if the text is no YAML mapping.
#[must_use]
pub fn entry_keys(text: &str) -> Option<serde_json::Map<String, serde_json::Value>> {
    match to_json(crate::yaml::parse(text).ok()?) {
        serde_json::Value::Object(keys) => Some(keys),
        _ => None,
    }
}

fn to_json(node: crate::yaml::Node) -> serde_json::Value {
    use crate::yaml::Content;
    match node.value {
        Content::Nothing => serde_json::Value::Null,
        Content::Scalar(text) => text.into(),
        Content::List(items) => items.into_iter().map(to_json).collect(),
        Content::Map(entries) => entries.into_iter().map(|entry| (entry.key, to_json(entry.value))).collect(),
    }
}

fn quoted(text: &str) -> String {
    if KEYS.iter().any(|key| key.name == text) { text.to_owned() } else { crate::yaml::quoted(text) }
}

const HEAD: &str = "\
# Written by `dwcp config set`, `dwcp peers add` and `dwcp exports add`: use those rather than an editor.
";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overrides_round_trip() {
        let values =
            ["7", "a: b # c", "\"quoted\" and \\ back", "", "ä\u{1f600}", "null", "- x", "\n\u{7f}\u{ffff}"];
        let changes: Changes = KEYS
            .iter()
            .zip(values)
            .map(|(key, value)| (key.name.to_owned(), Some(value.to_owned())))
            .collect();
        let overrides = Overrides::default().with(&changes);
        assert_eq!(Overrides::parse(&overrides.text(), "o.yaml"), Ok(overrides.clone()));
        let gone: Changes = changes.into_keys().map(|key| (key, None)).collect();
        assert!(overrides.with(&gone).is_empty());
        assert_eq!(Overrides::parse(HEAD, "o.yaml"), Ok(Overrides::default()));
    }

    #[test]
    fn aliases_are_stored_under_canonical_names() {
        let overrides = Overrides::default().with(&Changes::from([("hde.level".into(), Some("5".into()))]));
        assert_eq!(overrides.iter().collect::<Vec<_>>(), [("compression.level", "5")]);
    }

    #[test]
    fn only_known_names_can_be_unset() {
        let unset = |name: &str| Changes::from([(name.to_owned(), None)]);
        let set = Overrides::parse("former.key: 1\n", "o.yaml").unwrap();
        for name in ["mode", "hde.level", "former.key", "peers.gone"] {
            assert_eq!(set.expect_known(&unset(name)), Ok(()), "{name}");
        }
        let wrong = set.expect_known(&unset("mod")).unwrap_err().to_string();
        assert_eq!(wrong, "unset mod: unknown key, did you mean `mode`?");
    }

    #[test]
    fn malformed_file_is_reported() {
        for (text, expected) in [
            ("a: [1]\n", "o.yaml:1:1 a: expected one value"),
            ("- a\n", "o.yaml:1:1: expected `key: value` lines"),
        ] {
            assert_eq!(Overrides::parse(text, "o.yaml").unwrap_err().to_string(), expected);
        }
    }
}
