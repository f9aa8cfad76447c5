//! Reads a deadline or a past time as people write it, such as `06:00`, `tomorrow 6am`, `2026-12-27 06:00` or `90m`.
use std::time::Duration;

use time::{Date, Month, OffsetDateTime, PrimitiveDateTime, Time, UtcOffset, Weekday};

use crate::units::{DAY_MS, parse_duration};

/// The present time and the local time zone.
#[derive(Debug, Clone, Copy)]
pub struct LocalClock {
    /// Milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Returns the seconds by which local time is ahead of UTC at a Unix time.
    pub utc_offset_s: fn(i64) -> i32,
}

impl LocalClock {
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
        let clock = Self { now_ms: if has_day { self.now_ms } else { start_ms }, ..*self };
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
        let earlier = Self { now_ms: self.now_ms.saturating_sub(period_ms), ..*self };
        let ago_ms =
            earlier.resolve(&spelling).and_then(|at_ms| u64::try_from(i128::from(self.now_ms) - at_ms).ok());
        ago_ms
            .map(Duration::from_millis)
            .ok_or_else(|| format!("is not in the past; it is now {}", self.show(self.now_ms)))
    }

    /// Formats a time in the local time zone, such as `2026-12-27 06:00:00 +01:00`.
    #[must_use]
    pub fn show(&self, unix_ms: u64) -> String {
        let unix_s = (unix_ms / 1000).cast_signed();
        let offset_s = (self.utc_offset_s)(unix_s);
        let local = OffsetDateTime::from_unix_timestamp(unix_s + i64::from(offset_s));
        let Ok(local) = local else { return format!("@{unix_s}") };
        let ((hour, minute, second), minutes) = (local.to_hms(), offset_s.abs() / 60);
        let sign = if offset_s < 0 { '-' } else { '+' };
        format!(
            "{} {hour:02}:{minute:02}:{second:02} {sign}{:02}:{:02}",
            local.date(),
            minutes / 60,
            minutes % 60
        )
    }

    fn resolve(&self, spelling: &Spelling) -> Option<i128> {
        let offset_s =
            |unix_s| i64::from(spelling.offset.map_or((self.utc_offset_s)(unix_s), UtcOffset::whole_seconds));
        let now_s = (self.now_ms / 1000).cast_signed();
        let today = OffsetDateTime::from_unix_timestamp(now_s + offset_s(now_s)).ok()?.date();
        let time = spelling.time.unwrap_or(Time::MIDNIGHT);
        let on = |date: Date| {
            let wall_s = PrimitiveDateTime::new(date, time).assume_utc().unix_timestamp();
            // A daylight saving shift repeats or skips an hour. Choosing the earlier of the two possible times never
            // makes a transfer late.
            let [before, after] = [-DAY_S, DAY_S].map(|shift| wall_s - offset_s(wall_s + shift));
            let exact = [before, after].into_iter().filter(|unix_s| unix_s + offset_s(*unix_s) == wall_s);
            i128::from(exact.min().unwrap_or(before.min(after))) * 1000 + i128::from(time.millisecond())
        };
        let next = |weekday: Option<Weekday>| {
            let days = std::iter::successors(Some(today), |date| date.next_day()).take(8);
            let matching = days.filter(|date| weekday.is_none_or(|weekday| date.weekday() == weekday));
            matching.map(on).find(|at_ms| *at_ms > i128::from(self.now_ms))
        };
        match spelling.day {
            None => spelling.time.and_then(|_| next(None)),
            Some(Day::Weekday(weekday)) => next(Some(weekday)),
            Some(Day::Yesterday) => today.previous_day().map(on),
            Some(Day::Today) => Some(on(today)),
            Some(Day::Tomorrow) => today.next_day().map(on),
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
    offset: Option<UtcOffset>,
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
    let mut weekdays = (0..7).map(|days| Weekday::Monday.nth_next(days));
    let is_named =
        |weekday: &Weekday| word.len() >= 3 && weekday.to_string().to_ascii_lowercase().starts_with(word);
    match word {
        "yesterday" => Some(Day::Yesterday),
        "today" => Some(Day::Today),
        "tomorrow" => Some(Day::Tomorrow),
        _ => weekdays.find(is_named).map(Day::Weekday).or_else(|| parse_date(word).map(Day::Date)),
    }
}

/// Parses `2026-12-27` or `2026/12/27`. Other orders are ambiguous.
fn parse_date(word: &str) -> Option<Date> {
    let [year, month, day] = word.split(['-', '/']).collect::<Vec<_>>()[..] else { return None };
    let month = Month::try_from(month.parse::<u8>().ok()?).ok()?;
    Date::from_calendar_date(year.parse().ok().filter(|_| year.len() == 4)?, month, day.parse().ok()?).ok()
}

/// Parses `6:00`, `06:00:30.5`, `6am` or `6:30pm`. A bare number could be an hour or a duration, and is refused.
fn parse_time(word: &str) -> Option<Time> {
    let word = match word {
        "noon" => "12:00",
        "midnight" => "00:00",
        _ => word,
    };
    let half_day =
        [("am", 0), ("pm", 12)].into_iter().find_map(|(end, hours)| Some((word.strip_suffix(end)?, hours)));
    let (hour, minute, second) =
        match half_day.map_or(word, |(clock, _)| clock).split(':').collect::<Vec<_>>()[..] {
            [hour] if half_day.is_some() => (hour, "00", "0"),
            [hour, minute] => (hour, minute, "0"),
            [hour, minute, second] => (hour, minute, second),
            _ => return None,
        };
    let hour = match (hour.parse::<u8>().ok()?, half_day) {
        (hour, None) => hour,
        (hour @ 1..=12, Some((_, hours))) => hour % 12 + hours,
        _ => return None,
    };
    let second = second.parse::<f64>().ok().filter(|second| (0.0..60.0).contains(second))?;
    let ms = ((second * 1000.0).round() as u16).min(59_999);
    let minute = minute.parse().ok().filter(|_| minute.len() == 2)?;
    Time::from_hms_milli(hour, minute, (ms / 1000) as u8, ms % 1000).ok()
}

/// Parses `z`, `+01`, `+0100` or `-03:30`.
fn parse_offset(word: &str) -> Option<UtcOffset> {
    if word == "z" {
        return Some(UtcOffset::UTC);
    }
    let sign = if word.starts_with('-') { -1 } else { 1 };
    let digits = word.strip_prefix(['+', '-'])?.replace(':', "");
    let (hours, minutes) =
        digits.split_at_checked(2).filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()))?;
    let minutes: i8 = if minutes.is_empty() { 0 } else { minutes.parse().ok()? };
    UtcOffset::from_hms(sign * hours.parse::<i8>().ok()?, sign * minutes, 0).ok()
}

const EXPECTED: &str =
    "expected a time such as 06:00, 'tomorrow 6am' or '2026-12-27 06:00', or a duration such as 90m";
const AHEAD_MAX_DAYS: u64 = 366;
const DAY_S: i64 = 86_400;

#[cfg(test)]
mod tests {
    use super::*;

    /// Saturday 2026-03-28 22:00 in Berlin, where 02:00 becomes 03:00 that night and 03:00 becomes 02:00 on 25 October.
    const CLOCK: LocalClock = LocalClock {
        now_ms: 1_774_731_600_000,
        utc_offset_s: |unix_s| if (1_774_746_000..1_792_890_000).contains(&unix_s) { 7200 } else { 3600 },
    };

    #[track_caller]
    fn assert_means(spellings: &[&str], expected: &str) {
        for text in spellings {
            assert_eq!(
                CLOCK.parse_deadline(text).map(|at| CLOCK.show(at)).as_deref(),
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
        let spellings =
            ["2026-03-29T04:00:00.000Z", "04:00 UTC", "2026-03-29T00:30-03:30", "2026-03-29 06:00:00 +02:00"];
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
        let error = |text| CLOCK.parse_deadline(text).unwrap_err();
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
