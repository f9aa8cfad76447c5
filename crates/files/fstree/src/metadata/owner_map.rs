//! `--usermap` and `--groupmap`: replaces the sender's users or groups with others at the receiver.
use dwcp_abi::wire::{MappedOwners, owner_mappings};

use crate::filters::Pattern;
use crate::paths::temp_name::Escaped;

/// The pairs of one option. By default there are none.
#[derive(Debug, Default)]
pub(crate) struct OwnerMap {
    pairs: Vec<(Senders, u32)>,
    /// The name that patterns see for the ID 0, because the sender attaches none.
    root_name: &'static [u8],
}

#[derive(Debug)]
enum Senders {
    Ids(u32, u32),
    Names(Pattern),
    Nameless,
}

impl OwnerMap {
    /// Parses the value of an option. `local_id` looks up a name at the receiver.
    pub(crate) fn parse(text: &[u8], mut local_id: impl FnMut(&[u8]) -> Option<u32>) -> Result<Self, String> {
        let mut pairs = Vec::new();
        for pair in owner_mappings(text) {
            let pair = pair.map_err(|error| error.to_string())?;
            let senders = match pair.from {
                MappedOwners::Ids(low, high) => Senders::Ids(low, high),
                MappedOwners::Names(text) => {
                    Senders::Names(Pattern::parse(text).map_err(|error| error.to_string())?)
                }
                MappedOwners::Nameless => Senders::Nameless,
            };
            let number = str::from_utf8(pair.to).ok().and_then(|text| text.parse().ok());
            let id = number.or_else(|| local_id(pair.to));
            pairs.push((
                senders,
                id.ok_or_else(|| format!("the receiver does not know '{}'", Escaped(pair.to)))?,
            ));
        }
        Ok(Self { pairs, root_name: b"root" })
    }

    /// The map of `--chown`, which replaces every ID.
    pub(crate) fn to_one(id: u32) -> Self {
        Self { pairs: vec![(Senders::Ids(0, u32::MAX), id)], ..Self::default() }
    }

    /// The same map for `--numeric-ids`, with which no ID has a name.
    pub(crate) fn without_names(self) -> Self {
        Self { root_name: b"", ..self }
    }

    /// The local ID for the sender's ID and name, if a pair applies. The name is empty if the entry has none.
    pub(crate) fn map(&self, id: u32, name: &[u8]) -> Option<u32> {
        let name = if id == 0 { self.root_name } else { name };
        let applies = |senders: &Senders| match senders {
            Senders::Ids(low, high) => (*low..=*high).contains(&id),
            Senders::Names(pattern) => pattern.matches(name, false),
            Senders::Nameless => name.is_empty(),
        };
        self.pairs.iter().find(|(senders, _)| applies(senders)).map(|(_, local)| *local)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_pair_that_applies_decides() {
        let known = |name: &[u8]| (name == b"admin").then_some(7);
        let map = OwnerMap::parse(b"10-19:1,an*:admin,:2,root:3", known).unwrap();
        for (id, name, wanted) in [
            (19, "ann", Some(1)),
            (20, "ann", Some(7)),
            (20, "", Some(2)),
            (0, "", Some(3)),
            (20, "bob", None),
        ] {
            assert_eq!(map.map(id, name.as_bytes()), wanted, "{id} {name}");
        }
        assert_eq!(map.without_names().map(0, b""), Some(2));
        for invalid in ["a", "a:", "1-x:2", "a:b,", "*:unknown"] {
            assert!(OwnerMap::parse(invalid.as_bytes(), known).is_err(), "{invalid}");
        }
    }
}
