//! The syntax of `--usermap` and `--groupmap`, which follows rsync: comma-separated pairs `FROM:TO`. The API and the
//! receiver share this parser.
use super::{OWNER_NAME_BYTES_MAX, PatternText};

/// One pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnerMapping<'a> {
    /// The sender's users or groups that the pair applies to.
    pub from: MappedOwners<'a>,
    /// A name or a number at the receiver.
    pub to: &'a [u8],
}

/// A set of the sender's users or groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MappedOwners<'a> {
    /// Those with an ID in this inclusive range.
    Ids(u32, u32),
    /// Those whose name matches this pattern. An ID without a name has the empty name.
    Names(&'a [u8]),
    /// Those without a name.
    Nameless,
}

/// A pair is invalid, or there are too many.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidOwnerMapping;

impl core::fmt::Display for InvalidOwnerMapping {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "expected at most {MAPPINGS_MAX} pairs FROM:TO, such as 0-99:nobody,ann:admin,*:1000")
    }
}

impl core::error::Error for InvalidOwnerMapping {}

/// Parses the pairs of `text`.
///
/// # Errors
/// An item is [`InvalidOwnerMapping`] for each invalid pair.
pub fn owner_mappings(text: &[u8]) -> impl Iterator<Item = Result<OwnerMapping<'_>, InvalidOwnerMapping>> {
    // `split` yields one empty pair for an empty text.
    let pairs = text.split(|byte| *byte == b',').skip(usize::from(text.is_empty()));
    pairs.enumerate().map(|(index, pair)| {
        if index < MAPPINGS_MAX { parse(pair).ok_or(InvalidOwnerMapping) } else { Err(InvalidOwnerMapping) }
    })
}

fn parse(pair: &[u8]) -> Option<OwnerMapping<'_>> {
    let (from, to) = str::from_utf8(pair).ok()?.split_once(':')?;
    if !(1..=OWNER_NAME_BYTES_MAX).contains(&to.len()) {
        return None;
    }
    let from = if from.is_empty() {
        MappedOwners::Nameless
    } else if from.starts_with(|first: char| first.is_ascii_digit()) {
        let (low, high) = from.split_once('-').unwrap_or((from, from));
        MappedOwners::Ids(low.parse().ok()?, high.parse().ok()?)
    } else {
        PatternText::parse(from.as_bytes()).ok()?;
        MappedOwners::Names(from.as_bytes())
    };
    Some(OwnerMapping { from, to: to.as_bytes() })
}

/// Each pair is tested for each entry.
const MAPPINGS_MAX: usize = 256;
