//! The name of a snapshot, and its record. A record is all in its file's name, so a listing shows a whole series.
use std::fmt;

use dwcp_abi::wire::{Retention, UTC_OFFSET_S_MAX};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

/// The name of a snapshot's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    /// The time at which its last attempt began, in whole seconds.
    pub time: Timestamp,
    /// Some of its entries have failed.
    pub is_partial: bool,
}

impl SnapshotName {
    /// Returns `None` for any name that DWCP would not have written in exactly this way.
    #[must_use]
    pub fn parse(name: &[u8]) -> Option<Self> {
        let name = str::from_utf8(name).ok()?;
        let time = name.strip_suffix(PARTIAL).unwrap_or(name);
        let time = Offset::UTC.to_timestamp(DateTime::strptime(FORMAT, time).ok()?).ok()?;
        Some(Self { time, is_partial: name.ends_with(PARTIAL) }).filter(|parsed| parsed.to_string() == name)
    }
}

impl fmt::Display for SnapshotName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.time.strftime(FORMAT), if self.is_partial { PARTIAL } else { "" })
    }
}

/// What the receiver knew when it made a snapshot, as in `17_2027-01-10T020000Z_3600_daily=14,weekly=8_5f3a09c1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// The position in the series. The names cannot give the order, because a clock can jump.
    pub serial: u64,
    /// The snapshot.
    pub name: SnapshotName,
    /// The offset from UTC that the job's owner had.
    pub utc_offset_s: i32,
    /// The rules of the job.
    pub retention: Retention,
    /// Identifies the job and its peer. Several jobs may share a directory, and none may remove the others' snapshots.
    pub group: u32,
}

impl Record {
    /// Returns `None` for the name of any other file.
    #[must_use]
    pub fn parse(file: &[u8]) -> Option<Self> {
        let file = str::from_utf8(file).ok()?;
        let mut fields = file.split('_');
        let record = Self {
            serial: fields.next()?.parse().ok()?,
            name: SnapshotName::parse(fields.next()?.as_bytes())?,
            utc_offset_s: fields.next()?.parse().ok()?,
            retention: fields.next()?.parse().ok()?,
            group: u32::from_str_radix(fields.next()?, 16).ok()?,
        };
        (record.utc_offset_s.unsigned_abs() <= UTC_OFFSET_S_MAX && record.to_string() == file)
            .then_some(record)
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { serial, name, utc_offset_s, retention, group } = self;
        write!(f, "{serial}_{name}_{utc_offset_s}_{retention}_{group:08x}")
    }
}

/// ISO 8601 without colons, which SMB forbids and which would make a path look like `HOST:PATH`.
const FORMAT: &str = "%Y-%m-%dT%H%M%SZ";
const PARTIAL: &str = ".partial";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STORED: &str = "17_2027-01-10T020000Z.partial_-3600_daily=14,yearly=all_0000002a";

    #[test]
    fn a_stored_record_keeps_its_meaning() {
        let record = Record::parse(STORED.as_bytes()).unwrap();
        assert_eq!((record.serial, record.utc_offset_s, record.group), (17, -3600, 42));
        assert_eq!((record.name.time.as_second(), record.name.is_partial), (1_799_546_400, true));
    }

    proptest! {
        /// Pruning removes the directory that a record names, so two files must never have the same record.
        #[test]
        fn a_damaged_record_is_refused_or_names_itself(at in 0..STORED.len(), inserted in "[-+0-9a-zA-Z_/. ]{0,3}") {
            let file = format!("{}{inserted}{}", &STORED[..at], &STORED[at + 1..]);
            if let Some(record) = Record::parse(file.as_bytes()) {
                prop_assert!(!file.contains('/'));
                prop_assert_eq!(record.to_string(), file);
            }
        }
    }
}
