//! Reads a deadline or a past time as people write it, such as `06:00`, `tomorrow 6am`, `2026-12-27 06:00` or `90m`.
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::{Date, Time, Weekday};
use jiff::fmt::strtime;
use jiff::tz::{Offset, TimeZone};

use crate::schedule::day_of;
use crate::units::{DAY_MS, parse_duration};

/// The present time and the local time zone.
#[derive(Debug, Clone)]
pub struct LocalClock {
    /// Milliseconds since the Unix epoch.
    pub now_ms: u64,
    zone: TimeZone,
}

impl LocalClock {
    /// A clock in the time zone of `TZ` or `/etc/localtime`.
    #[must_use]
    pub fn system(now_ms: u64) -> Self {
        Self { now_ms, zone: TimeZone::system() }
    }

    /// A clock that does not depend on the host, for simulations.
    #[must_use]
    pub fn utc(now_ms: u64) -> Self {
        Self { now_ms, zone: TimeZone::UTC }
    }

    pub(crate) fn in_zone(now_ms: u64, zone: TimeZone) -> Self {
        Self { now_ms, zone }
    }

    /// The zone's present offset from UTC.
    #[must_use]
    pub fn utc_offset_s(&self) -> i32 {
        self.zone
            .to_offset(Timestamp::from_millisecond(self.now_ms.cast_signed()).unwrap_or_default())
            .seconds()
    }

    /// Parses a deadline into milliseconds since the Unix epoch. A time of day or a weekday means its next occurrence,
    /// and a day without a time means its start.
    ///
    /// # Errors
    /// If the text is not understood, or names a time that has passed or is more than a year away.
    pub fn parse_deadline(&self, text: &str) -> Result<u64, String> {
        let lower = text.trim().to_ascii_lowercase();
        let at_ms = match relative(&lower) {
            Some(duration) => i128::from(self.now_ms) + duration.as_millis() as i128,
            None => Spelling::parse(&lower).and_then(|spelling| self.resolve(&spelling)).ok_or(EXPECTED)?,
        };
        match u64::try_from(at_ms.clamp(0, u64::MAX.into())).unwrap_or(u64::MAX) {
            at_ms if at_ms <= self.now_ms => Err(format!(
                "{} is not in the future; it is now {}",
                self.show(at_ms),
                self.show(self.now_ms)
            )),
            at_ms if at_ms - self.now_ms > AHEAD_MAX_DAYS * DAY_MS => {
                Err(format!("a deadline can be at most {AHEAD_MAX_DAYS} days away"))
            }
            at_ms => Ok(at_ms),
        }
    }

    /// Parses the end of a period that starts at `start_ms`. A duration and a time of day count from that start, but a
    /// day such as `tomorrow` counts from now.
    ///
    /// # Errors
    /// As [`Self::parse_deadline`], or if the end does not follow the start.
    pub fn parse_end(&self, text: &str, start_ms: u64) -> Result<u64, String> {
        let has_day = Spelling::parse(&text.trim().to_ascii_lowercase()).is_some_and(|it| it.day.is_some());
        let clock = self.at(if has_day { self.now_ms } else { start_ms });
        let end_ms = clock.parse_deadline(text)?;
        if end_ms <= start_ms {
            return Err(format!("{} is not after the start, {}", self.show(end_ms), self.show(start_ms)));
        }
        Ok(end_ms)
    }

    /// Parses a past time, or a duration such as `2h` or `2 hours ago`, into the time since then. A time of day or a
    /// weekday means its last occurrence.
    ///
    /// # Errors
    /// If the text is not understood, or names a time that has not passed.
    pub fn parse_since(&self, text: &str) -> Result<Duration, String> {
        let text = text.trim();
        let Some(spelling) = Spelling::parse(&text.to_ascii_lowercase()) else {
            let duration = text.strip_suffix(" ago").unwrap_or(text);
            return parse_duration(duration)
                .map_err(|message| format!("{message}, or a date such as 2026-12-25"));
        };
        let period_ms = match spelling.day {
            None => DAY_MS,
            Some(Day::Weekday(_)) => 7 * DAY_MS,
            Some(Day::Yesterday | Day::Today | Day::Tomorrow | Day::Date(_)) => 0,
        };
        let earlier = self.at(self.now_ms.saturating_sub(period_ms));
        let ago_ms =
            earlier.resolve(&spelling).and_then(|at_ms| u64::try_from(i128::from(self.now_ms) - at_ms).ok());
        ago_ms
            .map(Duration::from_millis)
            .ok_or_else(|| format!("is not in the past; it is now {}", self.show(self.now_ms)))
    }

    /// As [`Self::parse_since`], but returns the time itself. A day without a time means its end.
    ///
    /// # Errors
    /// As for [`Self::parse_since`].
    pub fn parse_until(&self, text: &str) -> Result<u64, String> {
        let start_ms = self.now_ms.saturating_sub(self.parse_since(text)?.as_millis() as u64);
        let Some(Spelling { day: Some(_), time: None, offset }) =
            Spelling::parse(&text.trim().to_ascii_lowercase())
        else {
            return Ok(start_ms);
        };
        // Daylight saving changes the length of a day, so the calendar must find the next one.
        let next_day = self.at(start_ms).resolve(&Spelling { day: Some(Day::Tomorrow), time: None, offset });
        Ok(next_day.and_then(|at_ms| u64::try_from(at_ms - 1).ok()).unwrap_or(start_ms))
    }

    /// Formats a time in the local time zone, such as `2026-12-27 06:00:00 +01:00`.
    #[must_use]
    pub fn show(&self, unix_ms: u64) -> String {
        let unix_s = (unix_ms / 1000).cast_signed();
        let Ok(time) = Timestamp::from_second(unix_s) else { return format!("@{unix_s}") };
        time.to_zoned_datetime(self.zone.clone()).strftime("%Y-%m-%d %H:%M:%S %:z").to_string()
    }

    fn at(&self, now_ms: u64) -> Self {
        Self { now_ms, zone: self.zone.clone() }
    }

    fn resolve(&self, spelling: &Spelling) -> Option<i128> {
        let zone = spelling.offset.map_or_else(|| self.zone.clone(), TimeZone::fixed);
        let today = zone.to_datetime(Timestamp::from_millisecond(self.now_ms.cast_signed()).ok()?).date();
        let time = spelling.time.unwrap_or(Time::midnight());
        let on = |date: Date| {
            // A daylight saving shift repeats or skips an hour. Choosing the earlier of the two possible times never
            // makes a transfer late.
            let at = zone.to_ambiguous_timestamp(date.to_datetime(time)).earlier();
            // Only the last two days of the year 9999 are out of range.
            i128::from(at.unwrap_or(Timestamp::MAX).as_millisecond())
        };
        let next = |weekday: Option<Weekday>| {
            let days = std::iter::successors(Some(today), |date| date.tomorrow().ok()).take(8);
            let matching = days.filter(|date| weekday.is_none_or(|weekday| date.weekday() == weekday));
            matching.map(on).find(|at_ms| *at_ms > i128::from(self.now_ms))
        };
        match spelling.day {
            None => spelling.time.and_then(|_| next(None)),
            Some(Day::Weekday(weekday)) => next(Some(weekday)),
            Some(Day::Yesterday) => today.yesterday().ok().map(on),
            Some(Day::Today) => Some(on(today)),
            Some(Day::Tomorrow) => today.tomorrow().ok().map(on),
            Some(Day::Date(date)) => Some(on(date)),
        }
    }
}

/// Parses `90m`, `+1h30m` or `in 2 hours`.
fn relative(text: &str) -> Option<Duration> {
    let text = text.strip_prefix("in ").or_else(|| text.strip_prefix('+')).unwrap_or(text);
    parse_duration(text).ok()
}

/// The parts of an absolute deadline.
#[derive(Default)]
struct Spelling {
    day: Option<Day>,
    time: Option<Time>,
    offset: Option<Offset>,
}

#[derive(Clone, Copy)]
enum Day {
    Yesterday,
    Today,
    Tomorrow,
    Weekday(Weekday),
    Date(Date),
}

impl Spelling {
    /// Accepts a day, a time and a UTC offset in any order, each at most once.
    fn parse(text: &str) -> Option<Self> {
        let text = text.replace(',', " ").replace(" am", "am").replace(" pm", "pm");
        let mut spelling = Self::default();
        for word in text.split_whitespace().filter(|word| !["at", "on"].contains(word)) {
            match word.split_once('t').filter(|(date, _)| parse_date(date).is_some()) {
                Some((date, time)) => spelling.add(date).and_then(|()| spelling.add(time))?,
                None => spelling.add(word)?,
            }
        }
        Some(spelling)
    }

    fn add(&mut self, word: &str) -> Option<()> {
        fn set_once<T>(part: &mut Option<T>, value: Option<T>) -> Option<()> {
            part.replace(value?).is_none().then_some(())
        }
        if let Some(day) = parse_day(word) {
            return set_once(&mut self.day, Some(day));
        }
        let (time, offset) = match word {
            "utc" | "gmt" => ("", "z"),
            _ => word.split_at(word.find(['z', '+', '-']).unwrap_or(word.len())),
        };
        if !time.is_empty() {
            set_once(&mut self.time, parse_time(time))?;
        }
        if offset.is_empty() { Some(()) } else { set_once(&mut self.offset, parse_offset(offset)) }
    }
}

fn parse_day(word: &str) -> Option<Day> {
    match word {
        "yesterday" => Some(Day::Yesterday),
        "today" => Some(Day::Today),
        "tomorrow" => Some(Day::Tomorrow),
        _ => match day_of(word) {
            Some(day) => Weekday::from_monday_zero_offset(day as i8).ok().map(Day::Weekday),
            None => parse_date(word).map(Day::Date),
        },
    }
}

/// Parses `2026-12-27` or `2026/12/27`. Other orders are ambiguous.
fn parse_date(word: &str) -> Option<Date> {
    let date = Date::strptime("%Y-%m-%d", word.replace('/', "-")).ok()?;
    // `strptime` reads 27/12/26 as a day in the year 27.
    (date.year() >= 1000).then_some(date)
}

/// Parses `6:00`, `06:00:30.5`, `6am` or `6:30pm`. A bare number could be an hour or a duration, and is refused.
pub(crate) fn parse_time(word: &str) -> Option<Time> {
    let word = match word {
        "noon" => "12:00",
        "midnight" => "00:00",
        _ => word,
    };
    // `strptime` reads 6:5 as 06:05, but 06:50 may have been meant.
    if word.split(':').nth(1).is_some_and(|minutes| minutes.trim_end_matches(char::is_alphabetic).len() != 2)
    {
        return None;
    }
    let formats = ["%H:%M", "%H:%M:%S%.f", "%I%P", "%I:%M%P", "%I:%M:%S%.f%P"];
    formats.into_iter().find_map(|format| Time::strptime(format, word).ok())
}

/// Parses `z`, `+01`, `+0100` or `-03:30`.
fn parse_offset(word: &str) -> Option<Offset> {
    if word == "z" {
        return Some(Offset::UTC);
    }
    ["%z", "%:::z"].into_iter().find_map(|format| strtime::parse(format, word).ok()?.offset())
}

const EXPECTED: &str =
    "expected a time such as 06:00, 'tomorrow 6am' or '2026-12-27 06:00', or a duration such as 90m";
const AHEAD_MAX_DAYS: u64 = 366;

#[cfg(test)]
mod tests {
    use super::*;

    /// Saturday 2026-03-28 22:00 in Berlin, where 02:00 becomes 03:00 that night and 03:00 becomes 02:00 on 25 October.
    fn clock() -> LocalClock {
        LocalClock { now_ms: 1_774_731_600_000, zone: TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap() }
    }

    #[track_caller]
    fn assert_means(spellings: &[&str], expected: &str) {
        for text in spellings {
            assert_eq!(
                clock().parse_deadline(text).map(|at| clock().show(at)).as_deref(),
                Ok(expected),
                "{text}"
            );
        }
    }

    #[test]
    fn ordinary_spellings_are_local_time() {
        let morning =
            ["06:00", "6:00", "06:00:00", "6am", "6 AM", "tomorrow 06:00", "6am tomorrow", "Sun, 6:00", "7h"];
        assert_means(&morning, "2026-03-29 06:00:00 +02:00");
        let dated = ["sunday at 6:00am", "2026-03-29 06:00", "2026-03-29T06:00", "2026/3/29 6am"];
        assert_means(&dated, "2026-03-29 06:00:00 +02:00");
        assert_means(&["23:30", "today 11:30pm", "sat 23:30"], "2026-03-28 23:30:00 +01:00");
        assert_means(&["midnight", "12am", "tomorrow", "2026-03-29"], "2026-03-29 00:00:00 +01:00");
        assert_means(&["saturday noon", "sat 12pm"], "2026-04-04 12:00:00 +02:00");
    }

    #[test]
    fn an_offset_overrides_the_time_zone() {
        let spellings = [
            "2026-03-29T04:00:00.000Z",
            "04:00 UTC",
            "5am +01",
            "05:00+0100",
            "2026-03-29T00:30-03:30",
            "2026-03-29 06:00:00 +02:00",
        ];
        assert_means(&spellings, "2026-03-29 06:00:00 +02:00");
    }

    #[test]
    fn durations_count_from_now() {
        let spellings = ["90m", "1h30m", "+1.5h", "in 90 minutes", "1 hour 30 min", "5400s"];
        assert_means(&spellings, "2026-03-28 23:30:00 +01:00");
    }

    #[test]
    fn a_skipped_or_repeated_hour_gives_the_earlier_time() {
        assert_means(&["02:30"], "2026-03-29 01:30:00 +01:00");
        assert_means(&["2026-10-25 02:30"], "2026-10-25 02:30:00 +02:00");
    }

    #[test]
    fn bad_deadlines_are_refused_with_the_reason() {
        let error = |text| clock().parse_deadline(text).unwrap_err();
        for text in [
            "",
            "6",
            "25:00",
            "6:5",
            "13pm",
            "soon",
            "-2h",
            "2026-02-30",
            "27/12/2026",
            "27/12/26",
            "6:5pm",
            "0am",
            "6am 7am",
            "utc",
            "6:00+é1",
        ] {
            assert_eq!(error(text), EXPECTED, "{text}");
        }
        for text in ["0s", "today 06:00", "2020-01-01", "1900-01-01"] {
            assert!(
                error(text).ends_with("is not in the future; it is now 2026-03-28 22:00:00 +01:00"),
                "{text}"
            );
        }
        assert!(error("400d").contains("366 days") && error("9999-12-31").contains("366 days"));
    }
}
