//! The replicated key-value map. Its size is bounded because lagging members receive the whole state as a snapshot, and
//! reject one that is too large.
use std::collections::BTreeMap;
use std::ops::Bound;

use dwcp_config::Overrides;

/// The key prefix of cluster-wide settings (`dwcp config set --cluster`).
pub const SETTINGS: &str = "config/";

/// Values by key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Values {
    by_key: BTreeMap<String, Value>,
    /// The total size of all keys and values.
    bytes: usize,
}

/// One replicated value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Value {
    /// The stored value.
    pub bytes: Vec<u8>,
    /// The log position of the last write.
    pub version: u64,
}

/// Limits on the whole map.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    values: usize,
    bytes: usize,
}

impl Limits {
    /// The limits for ordinary writes. The byte limit is a third of the largest snapshot (`SNAPSHOT_BYTES_MAX`); the
    /// rest is for members, records, proposals and client deduplication state.
    pub(crate) const ORDINARY: Self = Self { values: 10_000, bytes: 32 << 20 };
    /// The limits for cluster-wide settings. They are higher, so that a member that fills the map cannot block
    /// settings.
    pub(crate) const SETTINGS: Self = Self { values: 11_000, bytes: 34 << 20 };
}

impl Values {
    pub(crate) fn get(&self, key: &str) -> Option<&Value> {
        self.by_key.get(key)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.by_key.iter()
    }

    /// The entries whose keys start with `prefix`, with the prefix removed.
    pub(crate) fn below(&self, prefix: &str) -> impl Iterator<Item = (&str, &Value)> {
        let from = self.by_key.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(key, value)| Some((key.strip_prefix(prefix)?, value)))
    }

    /// The cluster-wide settings. Control applies only the shareable ones, and reports the others.
    pub(crate) fn settings(&self) -> Overrides {
        let common = self.below(SETTINGS);
        let text = |value: &Value| String::from_utf8_lossy(&value.bytes).into_owned();
        Overrides::default().with(&common.map(|(key, value)| (key.to_owned(), Some(text(value)))).collect())
    }

    /// Checks that a value fits within the limits.
    ///
    /// # Errors
    /// Names the limit that would be exceeded.
    pub(crate) fn check_capacity(
        &self,
        key: &str,
        length: usize,
        limits: Limits,
    ) -> Result<(), &'static str> {
        let before = self.by_key.get(key);
        if before.is_none() && self.by_key.len() >= limits.values {
            return Err("the limit of 10000 values is reached; remove some");
        }
        let bytes = self.bytes - before.map_or(0, |value| size(key, value.bytes.len())) + size(key, length);
        if bytes > limits.bytes {
            return Err("the values would exceed the total limit of 32 MiB; remove or shorten some");
        }
        Ok(())
    }

    /// Sets a value. The caller has checked the limits.
    pub(crate) fn put(&mut self, key: String, value: Value) {
        self.bytes += size(&key, value.bytes.len());
        let length = key.len();
        if let Some(before) = self.by_key.insert(key, value) {
            self.bytes -= length + before.bytes.len();
        }
    }

    pub(crate) fn remove(&mut self, key: &str) {
        if let Some(before) = self.by_key.remove(key) {
            self.bytes -= size(key, before.bytes.len());
        }
    }
}

fn size(key: &str, length: usize) -> usize {
    key.len() + length
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(length: usize) -> Value {
        Value { bytes: vec![0; length], version: 1 }
    }

    #[test]
    fn all_values_together_are_bounded() {
        let mut values = Values::default();
        let mut count = 0;
        while values.check_capacity(&format!("{count:04}"), 8192, Limits::ORDINARY).is_ok() {
            values.put(format!("{count:04}"), value(8192));
            count += 1;
        }
        assert_eq!(count, Limits::ORDINARY.bytes / (4 + 8192));
        assert!(
            values.check_capacity("0000", 8192, Limits::ORDINARY).is_ok(),
            "an overwrite needs no extra space"
        );
        assert!(
            values.check_capacity("more", 8192, Limits::SETTINGS).is_ok(),
            "settings have a higher limit"
        );
        values.put("0000".into(), value(1));
        assert!(values.check_capacity("more", 8000, Limits::ORDINARY).is_ok());
        values.remove("0001");
        values.remove("0001");
        assert_eq!(
            values.bytes,
            values.iter().map(|(key, value)| size(key, value.bytes.len())).sum::<usize>()
        );
    }

    #[test]
    fn entries_are_found_by_prefix() {
        let mut values = Values::default();
        for key in ["config", "config/", "config/a", "config/b", "config0", "a"] {
            values.put(key.into(), value(0));
        }
        assert_eq!(values.below("config/").map(|(key, _)| key).collect::<Vec<_>>(), ["", "a", "b"]);
    }
}
