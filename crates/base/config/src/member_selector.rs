//! Selectors of cluster members, as used by exports, orders and placement rules.
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::secrets::shorten;
use crate::value::{Value, read_joined};
use crate::yaml::{Content, Node, ParseError};

/// A set of cluster members.
///
/// ```text
/// selector = "all" | name { "," name } | key "=" value { "," key "=" value }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberSelector {
    /// Every member.
    All,
    /// The members with these names.
    Names(Vec<String>),
    /// The members for which every term holds. The keys `site` and `region` are built in; other keys are labels.
    Terms(Vec<(String, String)>),
}

impl MemberSelector {
    /// Whether a member with these attributes is selected.
    #[must_use]
    pub fn matches(&self, name: &str, site: &str, region: &str, labels: &BTreeMap<String, String>) -> bool {
        match self {
            Self::All => true,
            Self::Names(names) => names.iter().any(|listed| listed == name),
            Self::Terms(terms) => terms.iter().all(|(key, value)| match key.as_str() {
                "site" => site == value,
                "region" => region == value,
                label => labels.get(label) == Some(value),
            }),
        }
    }
}

impl FromStr for MemberSelector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let items: Vec<&str> = text.split(',').map(str::trim).take(ITEMS_MAX + 1).collect();
        if items == ["all"] {
            return Ok(Self::All);
        }
        if items.len() > ITEMS_MAX {
            return Err(format!("expected at most {ITEMS_MAX} names or terms"));
        }
        let terms: Vec<(&str, &str)> = items.iter().filter_map(|item| item.split_once('=')).collect();
        if terms.is_empty() {
            if items.contains(&"all") {
                return Err("`all` cannot be combined with names".into());
            }
            return items.into_iter().map(word).collect::<Result<_, _>>().map(Self::Names);
        }
        if terms.len() != items.len() {
            return Err("expected either names or key=value terms, not both".into());
        }
        let mut parsed: Vec<(String, String)> = Vec::new();
        for (key, value) in terms {
            let key = word(key.trim())?;
            if parsed.iter().any(|(earlier, _)| *earlier == key) {
                return Err(format!(
                    "`{key}` appears twice, but all terms must hold; list the members by name"
                ));
            }
            parsed.push((key, word(value.trim())?));
        }
        Ok(Self::Terms(parsed))
    }
}

impl fmt::Display for MemberSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Names(names) => f.write_str(&names.join(",")),
            Self::Terms(terms) => {
                let terms: Vec<String> = terms.iter().map(|(key, value)| format!("{key}={value}")).collect();
                f.write_str(&terms.join(","))
            }
        }
    }
}

/// An empty value means that the key is not set.
impl Value for Option<MemberSelector> {
    fn kind() -> String {
        "all \\| list of members \\| list of key=value".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() { Ok(None) } else { text.parse().map(Some) }
    }
    fn show(&self) -> String {
        self.as_ref().map(ToString::to_string).unwrap_or_default()
    }
    fn read(node: &Node) -> Result<Self, ParseError> {
        // `within: []` reads as "to no member", but an absent `within` allows every member.
        if matches!(&node.value, Content::List(items) if items.is_empty()) {
            return Err(ParseError::new(node.at, format!("{EXPECTED}; omit the key if it is not needed")));
        }
        read_joined(node)
    }
}

/// Whether a selector can refer to this name, site, region, label key or label value.
#[must_use]
pub fn is_selector_word(text: &str) -> bool {
    (1..=WORD_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

fn word(text: &str) -> Result<String, String> {
    match text {
        "" => Err(EXPECTED.into()),
        _ if is_selector_word(text) => Ok(text.to_owned()),
        _ => Err(format!(
            "`{}` is not valid in a selector: use at most {WORD_BYTES_MAX} letters, digits, `.`, `_` and `-`",
            shorten(text).escape_debug()
        )),
    }
}

const EXPECTED: &str = "expected `all`, names such as paris,lyon, or terms such as tier=edge,region=eu";
/// The largest cluster.
const ITEMS_MAX: usize = 128;
const WORD_BYTES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_by_name_or_by_all_terms() {
        let labels = BTreeMap::from([("tier".to_owned(), "edge".to_owned()), ("site".into(), "fake".into())]);
        let selects =
            |text: &str| text.parse::<MemberSelector>().unwrap().matches("lyon", "dc1", "eu", &labels);
        for text in ["all", "lyon", "paris, lyon", "tier=edge", "site=dc1,region=eu,tier=edge"] {
            assert!(selects(text), "{text}");
        }
        for text in ["paris", "eu", "tier=core", "tier=edge,region=us", "rack=1", "site=fake"] {
            assert!(!selects(text), "{text}");
        }
    }

    #[test]
    fn round_trips() {
        for text in ["all", "paris,lyon", "tier=edge,region=eu"] {
            assert_eq!(text.parse::<MemberSelector>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn invalid_selectors_are_refused() {
        let many = vec!["a"; ITEMS_MAX + 1].join(",");
        for text in
            ["", ",", "a,", "all,a", "a,b=c", "=b", "a=", "a=b=c", "a=1,a=2", "a b", "*", "a\u{1b}", &many]
        {
            let error = text.parse::<MemberSelector>().unwrap_err();
            assert!(!error.contains(char::is_control), "{error}");
        }
    }
}
