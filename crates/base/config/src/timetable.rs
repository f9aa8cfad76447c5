//! When a scheduled job is due. All times are milliseconds since the Unix epoch.
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, TimeZone};

use crate::deadline::{LocalClock, parse_time};
use crate::schedule::{EVERY_DAY, parse_days, show_days};
use crate::value::Value;

/// Times of the week, such as `02:00` or `mon-fri@12:30 sun@6am`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WeeklyTimes(Vec<WeeklyTime>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct WeeklyTime {
    /// Bit 0 = Monday.
    days: u8,
    time: jiff::civil::Time,
}

impl WeeklyTimes {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Value for WeeklyTimes {
    const MAY_BE_EMPTY: bool = true;

    fn kind() -> String {
        "times of the week".into()
    }

    fn parse(text: &str) -> Result<Self, String> {
        let text = text.to_ascii_lowercase().replace(" am", "am").replace(" pm", "pm");
        let parse = |word: &str| {
            // A comma may follow a time, as it does a day.
            let word = word.trim_end_matches(',');
            let (days, time) =
                word.split_once('@').map_or((Some(EVERY_DAY), word), |(days, time)| (parse_days(days), time));
            Some(WeeklyTime {
                days: days?,
                time: parse_time(time).filter(|time| time.subsec_nanosecond() == 0)?,
            })
        };
        let times: Option<Vec<_>> = text.split_whitespace().map(parse).collect();
        times.filter(|times| times.len() <= TIMES_MAX).map(Self).ok_or_else(|| {
            format!("expected up to {TIMES_MAX} times with spaces between them, such as 02:00 or 'mon-fri@12:30 sun@06:00'")
        })
    }

    fn show(&self) -> String {
        let show = |WeeklyTime { days, time }: &WeeklyTime| {
            format!(
                "{}{}",
                show_days(*days),
                time.strftime(if time.second() == 0 { "%H:%M" } else { "%H:%M:%S" })
            )
        };
        self.0.iter().map(show).collect::<Vec<_>>().join(" ")
    }
}

/// A time zone by its name. The default is the host's.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Zone(Option<(String, TimeZone)>);

impl Value for Zone {
    const MAY_BE_EMPTY: bool = true;

    fn kind() -> String {
        "time zone".into()
    }

    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self(None));
        }
        // POSIX reads `UTC+1` as one hour behind UTC, so only its complete rules are accepted.
        let zone =
            TimeZone::get(text).ok().or_else(|| TimeZone::posix(text).ok().filter(|_| text.contains(',')));
        let zone = zone
            .ok_or("expected a name from /usr/share/zoneinfo (the package tzdata), such as Europe/Berlin")?;
        Ok(Self(Some((text.to_owned(), zone))))
    }

    fn show(&self) -> String {
        self.0.as_ref().map(|(name, _)| name.clone()).unwrap_or_default()
    }
}

/// The due times of one job.
#[derive(Debug, Clone)]
pub struct Timetable<'a> {
    times: &'a WeeklyTimes,
    every: Option<Duration>,
    by: &'a str,
    zone: TimeZone,
    /// One of the due times of `every`.
    anchor_ms: u64,
}

impl<'a> Timetable<'a> {
    pub(crate) fn new(
        times: &'a WeeklyTimes,
        every: Option<Duration>,
        by: &'a str,
        zone: &Zone,
        anchor_ms: u64,
    ) -> Self {
        let zone = zone.0.as_ref().map_or_else(TimeZone::system, |(_, zone)| zone.clone());
        Self { times, every, by, zone, anchor_ms }
    }

    /// The first due time after `at_ms`.
    #[must_use]
    pub fn next_after(&self, at_ms: u64) -> u64 {
        if let Some(period_ms) = self.period_ms() {
            return at_ms + period_ms - self.phase_ms(at_ms, period_ms);
        }
        self.due_times(at_ms, 1).find_map(|day| day.filter(|due| *due > at_ms).min()).unwrap_or(NEVER_MS)
    }

    /// The last due time up to `at_ms`.
    #[must_use]
    pub fn last_until(&self, at_ms: u64) -> u64 {
        if let Some(period_ms) = self.period_ms() {
            return at_ms.saturating_sub(self.phase_ms(at_ms, period_ms));
        }
        self.due_times(at_ms, -1).find_map(|day| day.filter(|due| *due <= at_ms).max()).unwrap_or(0)
    }

    /// The deadline of the run that is due at this time, if the job has one.
    #[must_use]
    pub fn deadline(&self, due_ms: u64) -> Option<u64> {
        // An empty text is no deadline.
        self.clock(due_ms).parse_deadline(self.by).ok()
    }

    /// The time from which the run that is due at `due_ms` is overdue.
    #[must_use]
    pub fn overdue_from(&self, due_ms: u64) -> u64 {
        self.deadline(due_ms).unwrap_or_else(|| self.next_after(due_ms).min(due_ms + GRACE_MS))
    }

    /// A clock in the job's time zone.
    #[must_use]
    pub fn clock(&self, now_ms: u64) -> LocalClock {
        LocalClock::in_zone(now_ms, self.zone.clone())
    }

    fn period_ms(&self) -> Option<u64> {
        self.every.map(|every| (every.as_millis() as u64).max(1))
    }

    fn phase_ms(&self, at_ms: u64, period_ms: u64) -> u64 {
        (at_ms % period_ms + period_ms - self.anchor_ms % period_ms) % period_ms
    }

    /// The due times of each day for more than a week, forwards or backwards. It starts a day early, because a gap can move
    /// a time past midnight.
    fn due_times(&self, at_ms: u64, step: i64) -> impl Iterator<Item = impl Iterator<Item = u64>> {
        let at = Timestamp::from_millisecond(at_ms.cast_signed()).unwrap_or(Timestamp::MAX);
        let today = self.zone.to_datetime(at).date();
        let days =
            (-1..=8).filter_map(move |offset| today.checked_add(jiff::Span::new().days(offset * step)).ok());
        days.map(move |date: Date| {
            let weekday = 1 << date.weekday().to_monday_zero_offset();
            let times = self.times.0.iter().filter(move |time| time.days & weekday != 0);
            times.filter_map(move |time| self.instant(date.to_datetime(time.time)))
        })
    }

    /// A time that daylight saving repeats is due once, at its first occurrence. One that it skips is due when the gap ends.
    fn instant(&self, local: DateTime) -> Option<u64> {
        let ambiguous = self.zone.to_ambiguous_timestamp(local);
        let mut at = ambiguous.earlier().ok()?;
        if matches!(ambiguous.offset(), AmbiguousOffset::Gap { .. }) {
            at = self.zone.following(at).next()?.timestamp();
        }
        u64::try_from(at.as_millisecond()).ok()
    }
}

/// Without a deadline, a night's run must have succeeded by the morning.
const GRACE_MS: u64 = 6 * 3_600_000;
/// The start of the year 9999.
const NEVER_MS: u64 = 253_370_764_800_000;
const TIMES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ScheduledJob;

    fn job(at: &str) -> ScheduledJob {
        let zone = Zone::parse("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        ScheduledJob { at: WeeklyTimes::parse(at).unwrap(), zone, ..ScheduledJob::default() }
    }

    /// The due times from a time in UTC on, in local time. Each must also be found backwards.
    fn due(job: &ScheduledJob, from: &str, count: usize) -> Vec<String> {
        let start = from.parse::<Timestamp>().unwrap().as_millisecond().cast_unsigned();
        let timetable = job.timetable(start);
        let times =
            std::iter::successors(Some(start), |at| Some(timetable.next_after(*at))).skip(1).take(count);
        let show = |at: u64| {
            assert_eq!(
                [timetable.last_until(at), timetable.last_until(timetable.next_after(at) - 1)],
                [at; 2]
            );
            timetable.clock(at).show(at)[5..].replace(":00 +", " +")
        };
        times.map(show).collect()
    }

    #[test]
    fn a_skipped_time_is_due_when_the_gap_ends() {
        let expected = ["03-27 02:30 +01:00", "03-28 03:00 +02:00", "03-29 02:30 +02:00"];
        assert_eq!(due(&job("02:30"), "2027-03-27T00:00Z", 3), expected);
    }

    #[test]
    fn a_repeated_time_is_due_once() {
        assert_eq!(due(&job("02:30"), "2027-10-31T00:00Z", 2), ["10-31 02:30 +02:00", "11-01 02:30 +01:00"]);
    }

    #[test]
    fn an_interval_counts_elapsed_time() {
        let job = ScheduledJob { every: Some(Duration::from_secs(3600)), ..job("") };
        assert_eq!(due(&job, "2027-10-30T23:10Z", 2), ["10-31 02:10 +02:00", "10-31 02:10 +01:00"]);
    }

    #[test]
    fn days_select_their_times() {
        // 8 January 2027 is a Friday.
        let expected = ["01-08 18:30 +01:00", "01-10 06:00 +01:00", "01-11 18:30 +01:00"];
        assert_eq!(due(&job("Mon-Fri@18:30, sun@6 am"), "2027-01-08T12:00Z", 3), expected);
        assert_eq!(due(&job("fri@12:00"), "2027-01-08T12:00Z", 1), ["01-15 12:00 +01:00"]);
        assert_eq!(job("sat-sun@6am").at.show(), "sat,sun@06:00");
    }

    #[test]
    fn ambiguous_times_and_zones_are_refused() {
        for text in ["2", "0200", "25:00", "0 2 * * *", "mon", "mon@", "@02:00", "daily"] {
            assert!(WeeklyTimes::parse(text).is_err(), "{text}");
        }
        assert!(Zone::parse("UTC+1").is_err() && Zone::parse("Berlin").is_err());
    }
}
