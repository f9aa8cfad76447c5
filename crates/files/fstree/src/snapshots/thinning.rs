//! Decides which snapshots are kept. As in restic and sanoid, a rule counts only the periods that have a snapshot, so
//! neither an outage nor a jump of the clock expires anything.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dwcp_abi::wire::{KeepRule, Retention};
use jiff::Timestamp;
use jiff::tz::Offset;

use super::Record;

/// For each record, the rules of its group's last job that keep it. `records` are in the order of their serial numbers.
#[must_use]
pub fn keeping_rules(records: &[Record]) -> Vec<Vec<KeepRule>> {
    let mut groups = BTreeMap::<u32, Vec<Record>>::new();
    records.iter().for_each(|record| groups.entry(record.group).or_default().push(*record));
    let of_group =
        |group: &[Record]| rules_with_offset(group, group[group.len() - 1].retention, None).into_iter();
    let mut rules = BTreeMap::from_iter(groups.iter().map(|(key, group)| (*key, of_group(group))));
    records.iter().filter_map(|record| rules.get_mut(&record.group)?.next()).collect()
}

/// The snapshots to remove once the last of `records` is published. `hold` is set in an append-only export.
pub(super) fn expired(records: &[Record], hold: Option<Duration>, now: Timestamp) -> Vec<Record> {
    let Some(newest) = records.last() else { return Vec::new() };
    let records = &Vec::from_iter(records.iter().filter(|record| record.group == newest.group).copied());
    let rules = keeping_rules(records);
    let mut by_own_terms = BTreeMap::new();
    let mut expired = Vec::new();
    for (index, record) in records.iter().enumerate() {
        // A run with failures is no reason to remove a complete snapshot, even if its rules are shorter.
        if !rules[index].is_empty() || newest.name.is_partial && !record.name.is_partial {
            continue;
        }
        if let Some(hold) = hold {
            let age = Duration::try_from(now.duration_since(record.name.time)).unwrap_or_default();
            if age < hold {
                continue;
            }
            // The sender may be compromised, so its present rules and time zone must not shorten the earlier ones.
            let own_rules = by_own_terms
                .entry((record.retention, record.utc_offset_s))
                .or_insert_with(|| rules_with_offset(records, record.retention, Some(record.utc_offset_s)));
            if !own_rules[index].is_empty() {
                continue;
            }
        }
        expired.push(*record);
    }
    expired
}

/// `utc_offset_s` replaces the offsets of the records.
fn rules_with_offset(
    records: &[Record],
    retention: Retention,
    utc_offset_s: Option<i32>,
) -> Vec<Vec<KeepRule>> {
    let mut rules = vec![Vec::new(); records.len()];
    for rule in KeepRule::ALL {
        // Partial snapshots have their own periods, so that they never displace a complete one.
        let (mut complete, mut partial) = (BTreeSet::new(), BTreeSet::new());
        for (index, record) in records.iter().enumerate().rev() {
            let periods = if record.name.is_partial { &mut partial } else { &mut complete };
            let period = period(rule, record, utc_offset_s.unwrap_or(record.utc_offset_s));
            if periods.len() < retention.count(rule) as usize && periods.insert(period) {
                rules[index].push(rule);
            }
        }
    }
    // Failures may be rare, and their snapshots would then stay for ever. They end with the complete ones around them.
    let is_kept_whole = |index: &usize| !records[*index].name.is_partial && !rules[*index].is_empty();
    let oldest_complete = (0..records.len()).find(is_kept_whole).unwrap_or(0);
    rules[..oldest_complete].iter_mut().for_each(Vec::clear);
    rules
}

/// Identifies the period of a snapshot among those of one rule. Weeks start on Monday, as in ISO 8601.
fn period(rule: KeepRule, record: &Record, utc_offset_s: i32) -> (i64, i16) {
    let local = Offset::from_seconds(utc_offset_s).unwrap_or(Offset::UTC).to_datetime(record.name.time);
    let year = local.year().into();
    match rule {
        KeepRule::Last => (record.serial.cast_signed(), 0),
        // The hour that daylight saving repeats is two hours, so hours are counted in UTC.
        KeepRule::Hourly => (record.name.time.as_second().div_euclid(3600), 0),
        KeepRule::Daily => (year, local.day_of_year()),
        KeepRule::Weekly => {
            let week = local.date().iso_week_date();
            (week.year().into(), week.week().into())
        }
        KeepRule::Monthly => (year, local.month().into()),
        KeepRule::Yearly => (year, 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshots::SnapshotName;

    /// Each line has a name, an offset and rules.
    fn series(lines: &[&str]) -> Vec<Record> {
        let record = |(serial, line)| Record::parse(format!("{serial}_{line}_00000000").as_bytes()).unwrap();
        lines.iter().enumerate().map(record).collect()
    }

    fn removed(lines: &[&str], hold_days: Option<u64>) -> Vec<u64> {
        let records = series(lines);
        let hold = hold_days.map(|days| Duration::from_secs(days * 86_400));
        expired(&records, hold, records.last().unwrap().name.time)
            .iter()
            .map(|record| record.serial)
            .collect()
    }

    #[test]
    fn a_year_of_nights_keeps_the_newest_of_each_period() {
        let retention = "daily=3,weekly=2,monthly=3".parse().unwrap();
        let mut records = Vec::new();
        for night in 0..365 {
            // The first night is 1 January 2027, and the last is a Friday.
            let time = Timestamp::from_second(1_798_768_800 + night * 86_400).unwrap();
            let name = SnapshotName { time, is_partial: false };
            records.push(Record {
                serial: night.cast_unsigned(),
                name,
                utc_offset_s: 0,
                retention,
                group: 0,
            });
            let expired = expired(&records, None, time);
            records.retain(|record| !expired.contains(record));
        }
        let days =
            Vec::from_iter(records.iter().map(|record| record.name.time.strftime("%m-%d").to_string()));
        assert_eq!(days, ["10-31", "11-30", "12-26", "12-29", "12-30", "12-31"]);
    }

    #[test]
    fn days_are_those_of_the_owner() {
        // Both runs are at 01:00 in Berlin, around the start of daylight saving, and on the same day in UTC.
        assert_eq!(
            removed(&["2027-03-28T000000Z_3600_daily=2", "2027-03-28T230000Z_7200_daily=2"], None),
            [0; 0]
        );
    }

    #[test]
    fn a_wrong_clock_costs_one_period() {
        let lines =
            ["2027-01-01T020000Z_0_daily=3", "2038-01-01T020000Z_0_daily=3", "2027-01-03T020000Z_0_daily=3"];
        assert_eq!(removed(&lines, None), [0; 0]);
        // The snapshot from the future expires in its turn.
        assert_eq!(removed(&[&lines[..], &["2027-01-04T020000Z_0_daily=2"]].concat(), None), [0, 1]);
    }

    #[test]
    fn partial_snapshots_displace_only_each_other() {
        let mut lines = vec![
            "2027-01-01T020000Z_0_daily=2",
            "2027-01-02T020000Z_0_daily=2",
            "2027-01-02T030000Z.partial_0_daily=2",
            "2027-01-03T020000Z.partial_0_daily=1",
        ];
        assert_eq!(removed(&lines, None), [2]);
        lines.push("2027-01-04T020000Z_0_daily=1");
        assert_eq!(removed(&lines, None), [0, 1, 2, 3]);
    }

    #[test]
    fn an_append_only_series_keeps_its_hold_and_the_rules_of_each_snapshot() {
        let lines = [
            "2026-10-30T020000Z_0_monthly=12",
            "2026-10-31T020000Z_0_monthly=12",
            "2027-01-08T020000Z_0_monthly=12",
            "2027-01-09T020000Z_50400_last=1",
            "2027-01-09T020001Z_-50400_last=1",
        ];
        assert_eq!(removed(&lines, Some(30)), [0]);
        assert_eq!(removed(&lines, None), [0, 1, 2, 3]);
    }
}
