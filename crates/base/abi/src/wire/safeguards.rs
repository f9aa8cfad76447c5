//! Options with a value that protect the receiver's existing data: `--max-delete` and `--backup-dir`.
//!
//! If a job has [`TreeOptions::SAFEGUARDS`], its `filters` field starts with a [`Safeguards`] record, and the rules of
//! [`super::filter_rules`] follow.
//!
//! ```text
//!  0            8        10
//!  ┌────────────┬────────┬────────────┬──
//!  │ max_delete │ length │ backup_dir │ filter rules …
//!  └────────────┴────────┴────────────┴──
//! ```
use super::TreeOptions;
use crate::codec::{CodecError, Encoded, Reader, records};

records! {
    /// Limits on what a job may destroy at its receiver.
    pub struct Safeguards<'a> {
        /// The job deletes nothing if it would delete more entries than this; `u64::MAX` = no limit.
        pub max_delete: u64,
        /// Directory that receives replaced and deleted entries; empty = they are discarded.
        pub backup_dir: &'a [u8],
    }
}

impl<'a> Safeguards<'a> {
    /// No limit and no backups.
    pub const NONE: Self = Self { max_delete: u64::MAX, backup_dir: &[] };

    /// `max_delete`, if there is a limit.
    #[must_use]
    pub fn limit(&self) -> Option<u64> {
        Some(self.max_delete).filter(|limit| *limit != Self::NONE.max_delete)
    }

    /// Splits a job's `filters` field into its safeguards and its filter rules.
    ///
    /// # Errors
    /// Any [`CodecError`] if the options announce a record that is damaged.
    pub fn split(options: TreeOptions, filters: &'a [u8]) -> Result<(Self, &'a [u8]), CodecError> {
        if !options.has(TreeOptions::SAFEGUARDS) {
            return Ok((Self::NONE, filters));
        }
        let mut reader = Reader::new(filters);
        Ok((Self::read(&mut reader)?, reader.rest()))
    }
}

/// The prefix of the text of a [`super::ErrorCode::Draining`] abort if a source or destination is no longer the
/// directory that the job pinned.
pub const ROOT_CHANGED: &str = "waits for its original file system: ";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_precedes_the_rules_only_if_the_option_is_set() {
        let bytes = b"\x07\0\0\0\0\0\0\0\x03\0oldrules";
        let safeguards = Safeguards { max_delete: 7, backup_dir: b"old" };
        assert_eq!(Safeguards::split(TreeOptions::SAFEGUARDS, bytes), Ok((safeguards, &b"rules"[..])));
        assert_eq!(Safeguards::split(TreeOptions::DELETE, bytes), Ok((Safeguards::NONE, &bytes[..])));
        for length in 0..13 {
            assert_eq!(
                Safeguards::split(TreeOptions::SAFEGUARDS, &bytes[..length]),
                Err(CodecError::Truncated)
            );
        }
    }
}
