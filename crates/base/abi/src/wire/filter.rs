//! A job's ordered list of filter rules. The same encoding is used in commands to the dataplane, in a peer's fetch, and
//! in control's store.
//!
//! ```text
//!  0        1               3
//!  ┌────────┬───────────────┬─────────┬──
//!  │ action │ length        │ pattern │ next rule …
//!  └────────┴───────────────┴─────────┴──
//! ```
//! The scanner interprets the patterns.
use crate::codec::{CodecError, Encoded, codes, read_each, records};

codes! {
    /// The action of the first rule that matches a name.
    pub enum FilterAction: u8 {
        /// It is sent.
        Include = 1,
        /// Neither the entry nor anything inside it is sent.
        Exclude = 2,
    }
}

records! {
    /// One rule.
    pub struct FilterRule<'a> {
        /// The action for a matching name.
        pub action: FilterAction,
        /// 1 to [`FILTER_PATTERN_BYTES_MAX`] bytes.
        pub pattern: &'a [u8],
    }
}

/// Maximum rules per job, because each is tested against each name.
pub const FILTERS_MAX: usize = 256;

/// Maximum pattern length in bytes, because the scanner keeps state for each position on its stack.
pub const FILTER_PATTERN_BYTES_MAX: usize = 1023;

/// Maximum size of a job's list in bytes. The list must fit in one frame together with the sources of a fetch.
pub const FILTER_LIST_BYTES_MAX: usize = 8 * 1024;

/// Iterates over a list, and stops after the first error.
///
/// # Errors
/// An item is [`CodecError::TooLarge`] if the list, the rule count or a pattern exceeds its limit, or another error if
/// the list is malformed.
pub fn filter_rules(list: &[u8]) -> impl Iterator<Item = Result<FilterRule<'_>, CodecError>> {
    let mut rules = 0;
    read_each(list, move |reader| {
        rules += 1;
        bounded("bytes of filters", list.len(), FILTER_LIST_BYTES_MAX)?;
        bounded("filters", rules, FILTERS_MAX)?;
        let rule = FilterRule::read(reader)?;
        bounded("bytes of a pattern", rule.pattern.len(), FILTER_PATTERN_BYTES_MAX).map(|()| rule)
    })
}

fn bounded(field: &'static str, value: usize, max: usize) -> Result<(), CodecError> {
    let (value, max) = (value as u64, max as u64);
    if value > max { Err(CodecError::TooLarge { field, value, max }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    extern crate std;
    use super::*;
    use std::vec::Vec;

    fn list(pattern: &[u8], rules: usize) -> Vec<u8> {
        let mut one = std::vec![0; 3 + pattern.len()];
        FilterRule { action: FilterAction::Exclude, pattern }.encode(&mut one).unwrap();
        one.repeat(rules)
    }

    #[test]
    fn iteration_enforces_the_limits_of_a_list() {
        assert!(filter_rules(&list(b"*.o", FILTERS_MAX)).all(|rule| rule.unwrap().pattern == b"*.o"));
        assert_eq!(filter_rules(&[]).count(), 0);
        let many = list(b"*.o", FILTERS_MAX + 1);
        let long = list(&[b'a'; FILTER_PATTERN_BYTES_MAX + 1], 1);
        let large = list(&[b'a'; FILTER_PATTERN_BYTES_MAX], 9);
        for bad in [many, long, large] {
            let last = filter_rules(&bad).last().unwrap();
            assert!(matches!(last, Err(CodecError::TooLarge { .. })), "{last:?}");
        }
        let cut = &list(b"abc", 2)[..9];
        assert_eq!(filter_rules(cut).last(), Some(Err(CodecError::Truncated)));
    }
}
