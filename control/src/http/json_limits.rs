//! Checks the sizes in a JSON body without storing any of it. A parsed value takes up to a hundred times the memory of
//! its text, so a request that is past a limit must be refused before its values are built.
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// A limit that some lists of a request share. They do not count towards [`OTHER_VALUES`].
pub(crate) struct ListLimit {
    /// The keys of the lists.
    pub(crate) keys: &'static [&'static str],
    /// Their name in the refusal.
    pub(crate) name: &'static str,
    /// The limit for their entries, including those of nested lists.
    pub(crate) entries_max: usize,
    /// The limit for their strings.
    pub(crate) bytes_max: usize,
    pub(crate) advice: &'static str,
}

pub(super) enum Refusal {
    Syntax(serde_json::Error),
    /// The message names the limit.
    Limit(String),
}

/// Stops at the first value that exceeds a limit.
pub(super) fn check(body: &[u8], lists: &'static [ListLimit]) -> Result<(), Refusal> {
    let budget = |limit| Budget { limit, entries: 0, bytes: 0 };
    let mut budgets = Vec::from_iter([&OTHER_VALUES].into_iter().chain(lists).map(budget));
    let walk = Walk { budgets: &mut budgets, current: OTHER, role: Role::Root };
    let Err(error) = walk.deserialize(&mut serde_json::Deserializer::from_slice(body)) else { return Ok(()) };
    Err(budgets.iter().find_map(Budget::excess).map_or(Refusal::Syntax(error), Refusal::Limit))
}

/// What a request has used of one limit.
struct Budget {
    limit: &'static ListLimit,
    entries: usize,
    bytes: usize,
}

impl Budget {
    fn charge<E: Error>(&mut self, entries: usize, bytes: usize) -> Result<(), E> {
        self.entries += entries;
        self.bytes += bytes;
        self.excess().map_or(Ok(()), |excess| Err(E::custom(excess)))
    }

    fn excess(&self) -> Option<String> {
        let ListLimit { name, entries_max, bytes_max, advice, .. } = self.limit;
        if self.entries > *entries_max {
            return Some(format!("{name} exceed the limit of {entries_max} entries; {advice}"));
        }
        (self.bytes > *bytes_max)
            .then(|| format!("{name} exceed the limit of {} MiB; {advice}", bytes_max >> 20))
    }
}

/// Visits one value, and charges it to the budget with the index `current`.
struct Walk<'a> {
    budgets: &'a mut [Budget],
    current: usize,
    role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Root,
    /// An entry of a list.
    Entry,
    /// The value of an object's member.
    Member,
    /// A member with the encoded bytes of a path.
    Base64,
    /// A member with the action of a filter rule, which is not stored as text.
    Action,
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        // The entries of a list with its own limit have a few fixed members, and their type refuses any other.
        if self.role == Role::Entry || self.current == OTHER {
            self.budgets[self.current].charge(1, 0)?;
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let Self { budgets, current, .. } = self;
        while list.next_element_seed(Walk { budgets, current, role: Role::Entry })?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let Self { budgets, current, .. } = self;
        while let Some(member) = object.next_key_seed(Key { budgets, current })? {
            object.next_value_seed(member)?;
        }
        Ok(())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        let bytes = match self.role {
            Role::Base64 => text.trim_end_matches('=').len() * 3 / 4,
            Role::Action => 0,
            Role::Root | Role::Entry | Role::Member => text.len(),
        };
        charge_text(self.budgets, self.current, text, bytes)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }
}

/// Visits the key of a member, and returns the walk for its value.
struct Key<'a> {
    budgets: &'a mut [Budget],
    current: usize,
}

impl<'de, 'a> DeserializeSeed<'de> for Key<'a> {
    type Value = Walk<'a>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Walk<'a>, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'a> Visitor<'_> for Key<'a> {
    type Value = Walk<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: Error>(self, key: &str) -> Result<Walk<'a>, E> {
        let Self { budgets, current } = self;
        charge_text(budgets, current, key, 0)?;
        let role = match key {
            "base64" => Role::Base64,
            "action" => Role::Action,
            _ => Role::Member,
        };
        let current = budgets.iter().position(|budget| budget.limit.keys.contains(&key)).unwrap_or(current);
        Ok(Walk { budgets, current, role })
    }
}

/// Charges a string of which its list stores `bytes`. No list has strings longer than a path, so such a string counts
/// in full towards the small limit. The parser and its error message would otherwise copy it several times.
fn charge_text<E: Error>(budgets: &mut [Budget], current: usize, text: &str, bytes: usize) -> Result<(), E> {
    if current == OTHER || text.len() > 2 * dwcp_api::PATH_BYTES_MAX {
        return budgets[OTHER].charge(0, text.len());
    }
    budgets[current].charge(0, bytes)
}

/// The index of the budget for [`OTHER_VALUES`].
const OTHER: usize = 0;
/// Everything that has no limit of its own. The members of objects count as entries.
const OTHER_VALUES: ListLimit = ListLimit {
    keys: &[],
    name: "the values of the request",
    entries_max: 16_384,
    bytes_max: 4 << 20,
    advice: "shorten its lists",
};

#[cfg(test)]
mod tests {
    use super::*;

    const LISTS: &[ListLimit] = &[ListLimit {
        keys: &["rules", "paths"],
        name: "the lists",
        entries_max: 4,
        bytes_max: 8,
        advice: "split them",
    }];

    fn refusal(body: &str) -> Option<String> {
        check(body.as_bytes(), LISTS).err().map(|refusal| match refusal {
            Refusal::Syntax(_) => "syntax".to_owned(),
            Refusal::Limit(message) => message,
        })
    }

    #[test]
    fn lists_share_a_limit_that_counts_what_is_stored() {
        let body =
            r#"{"a":{"rules":[{"action":"exclude","pattern":"123"}],"paths":[["4",{"base64":"NTY3OA=="}]]}}"#;
        assert_eq!(refusal(body), None);
        assert!(refusal(&body.replace("123", "1234")).unwrap().contains("MiB"));
        let refused = refusal(&body.replace("[[", "[[],["));
        assert_eq!(refused.unwrap(), "the lists exceed the limit of 4 entries; split them");
    }

    #[test]
    fn all_other_values_have_a_limit_too() {
        let (many, long) = (OTHER_VALUES.entries_max, "x".repeat(OTHER_VALUES.bytes_max + 1));
        // Each body is cut off, because the check must not read further.
        for body in [
            format!(r#"{{"a":[{}"#, "0,".repeat(many)),
            format!("{{{}", r#""a":null,"#.repeat(many)),
            format!(r#"{{"a":"{long}""#),
            format!(r#"{{"rules":[{{"{long}""#),
        ] {
            assert!(refusal(&body).unwrap().starts_with("the values of the request exceed"), "{body:.20}");
        }
        assert_eq!(refusal(r#"{"a":[0,"#).unwrap(), "syntax");
    }
}
