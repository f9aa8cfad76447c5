//! The value of `--retain`, and the records with which a job asks for a snapshot or names its schedule. Only for peers
//! with [`super::hello::FEATURE_SNAPSHOTS`].
use core::fmt;
use core::str::FromStr;

use super::SyncFlag;
use crate::codec::records;

records! {
    /// The job's entries form a new snapshot in its destination.
    pub struct SnapshotTerms<'a> {
        /// The rules, as [`Retention`] parses them.
        pub rules: &'a [u8],
        /// The offset from UTC of the owner's time zone, whose days and months the rules count.
        pub utc_offset_s: i64,
        /// Identifies the job across its runs. The rules remove only the snapshots of the same job.
        pub group: u32,
    }

    /// The job is a run of its owner's schedule.
    pub struct ScheduledRun<'a> {
        /// The name of the schedule.
        pub name: &'a [u8],
        /// The schedule is overdue unless a later run succeeds within this time.
        pub success_within_s: u64,
    }
}

/// One kind of rule. `Last` counts snapshots, and the others count the periods that have one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "each variant is the word of its rule")]
pub enum KeepRule {
    Last,
    Hourly,
    Daily,
    Weekly,
    Monthly,
    Yearly,
}

impl KeepRule {
    /// All rules, from the shortest period to the longest.
    pub const ALL: [Self; 6] =
        [Self::Last, Self::Hourly, Self::Daily, Self::Weekly, Self::Monthly, Self::Yearly];

    /// The word in `--retain`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        ["last", "hourly", "daily", "weekly", "monthly", "yearly"][self as usize]
    }
}

/// Which snapshots are kept, such as `daily=14,weekly=8,monthly=all`. At least one count is above zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Retention([u32; KeepRule::ALL.len()]);

impl Retention {
    /// The count of a rule. `all` is the largest number.
    #[must_use]
    pub const fn count(self, rule: KeepRule) -> u32 {
        self.0[rule as usize]
    }
}

impl FromStr for Retention {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut counts = [None; KeepRule::ALL.len()];
        for part in text.split(',') {
            let (word, count) = part.split_once('=').ok_or(EXPECTED)?;
            let is_named = |rule: &KeepRule| rule.name().eq_ignore_ascii_case(word.trim());
            let rule = KeepRule::ALL.into_iter().find(is_named).ok_or(EXPECTED)?;
            let count = match count.trim() {
                "all" => u32::MAX,
                number => number.parse().map_err(|_| "a count is a whole number, or `all`")?,
            };
            if counts[rule as usize].replace(count).is_some() {
                return Err("a rule is given twice");
            }
        }
        let counts = counts.map(Option::unwrap_or_default);
        if counts.iter().all(|count| *count == 0) {
            return Err("these rules keep no snapshot; give one of them a count above 0");
        }
        Ok(Self(counts))
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for rule in KeepRule::ALL {
            match self.count(rule) {
                0 => continue,
                u32::MAX => write!(f, "{separator}{}=all", rule.name())?,
                count => write!(f, "{separator}{}={count}", rule.name())?,
            }
            separator = ",";
        }
        Ok(())
    }
}

/// The flags that a snapshot cannot have, each with its option. They would write into files that older snapshots share,
/// follow links out of the new one, leave entries out, or remove a source whose copy will expire.
pub const FLAGS_AGAINST_SNAPSHOTS: [(SyncFlag, &str); 11] = [
    (SyncFlag::Append, "--append"),
    (SyncFlag::WriteDevices, "--write-devices"),
    (SyncFlag::Inplace, "--inplace"),
    (SyncFlag::KeepDirlinks, "--keep-dirlinks"),
    (SyncFlag::NoImpliedDirs, "--no-implied-dirs"),
    (SyncFlag::Update, "--update"),
    (SyncFlag::Existing, "--existing"),
    (SyncFlag::IgnoreExisting, "--ignore-existing"),
    (SyncFlag::Backup, "--backup"),
    (SyncFlag::CompareDest, "--compare-dest"),
    (SyncFlag::RemoveSourceFiles, "--remove-source-files"),
];

/// No time zone is further from UTC.
pub const UTC_OFFSET_S_MAX: u32 = 14 * 3600;

const EXPECTED: &str =
    "expected rules such as daily=14,weekly=8; the rules are last, hourly, daily, weekly, monthly and yearly";

#[cfg(test)]
mod tests {
    use std::string::ToString as _;

    use super::*;

    #[test]
    fn rules_have_one_canonical_text() {
        let retention: Retention = "monthly=all, Daily = 14,last=0".parse().unwrap();
        assert_eq!(retention.to_string(), "daily=14,monthly=all");
        assert_eq!(retention.to_string().parse(), Ok(retention));
    }

    #[test]
    fn rules_that_could_be_misread_are_refused() {
        for text in [
            "",
            "14",
            "30d",
            "daily",
            "daily=",
            "daily=-1",
            "days=3",
            "daily=0",
            "daily=1,daily=2",
            "daily=1,",
        ] {
            assert!(text.parse::<Retention>().is_err(), "{text}");
        }
    }
}
