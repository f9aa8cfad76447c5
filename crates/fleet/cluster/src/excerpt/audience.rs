//! How control tells the voters which members a record concerns. This crate does not interpret the values of records.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::records::{Record, Records};

/// The rules that divide the records. They must depend only on their arguments, because the voters' signatures have to match.
#[derive(Debug, Clone, Copy)]
pub struct Audience {
    /// Lists the records that only some members get.
    pub readers: fn(&Records) -> PrivateRecords,
    /// Whether a record in a table describes only its owner. A partial excerpt has it only if it includes that member.
    pub is_personal: fn(&str, &Record) -> bool,
    /// Which members need to know each other.
    pub interests: fn(&Records, &PrivateRecords) -> Interests,
}

/// The readers of records, by table and serial number.
pub type PrivateRecords = BTreeMap<(&'static str, u64), Readers>;

/// The members that a record concerns, in addition to its owner.
#[derive(Debug, Clone)]
pub struct Readers {
    /// The fingerprint of one member, such as the owner of a related record.
    pub author: [u8; 32],
    /// The names of the others.
    pub names: Arc<[String]>,
}

impl Readers {
    /// Up to this number of names, the readers are in each other's partial excerpts. Otherwise they know only the author and
    /// the first name, and must request a full excerpt while they need the others.
    pub const ACQUAINTED_MAX: usize = 32;
}

/// What the records require of partial excerpts.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Interests {
    /// The fingerprints of the members that know all others, and that all others know.
    pub coordinators: BTreeSet<[u8; 32]>,
    /// The names of more such members.
    pub named_coordinators: BTreeSet<String>,
    /// The fingerprints of the members whose personal records all others need.
    pub reporters: BTreeSet<[u8; 32]>,
    /// The selectors within which each member knows its [partners](crate::Roster::partners).
    pub groups: BTreeSet<String>,
    /// The members that wait for all others.
    pub barriers: Vec<Barrier>,
}

/// Members that need a full excerpt for now.
#[derive(Debug, PartialEq, Eq)]
pub struct Barrier {
    /// The selector of those members.
    pub selector: String,
    /// The fingerprints of those that no longer wait.
    pub passed: BTreeSet<[u8; 32]>,
}

/// Every record concerns every member.
impl Default for Audience {
    fn default() -> Self {
        Self {
            readers: |_| PrivateRecords::new(),
            is_personal: |_, _| false,
            interests: |_, _| Interests::default(),
        }
    }
}
