//! Weekly schedules of bandwidth limits. They are parsed with the configuration, and control looks up the current
//! limit.
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::choice::is_unlimited;
use crate::units::{Rate, is_bare_rate, parse_rate};
use crate::value::Value;

/// A weekly schedule of rate limits. Each limit applies until the next one starts, wrapping around at midnight and at
/// the end of the week. An empty schedule means no limit.
///
/// ```text
/// schedule = limit | entry { " " entry }          limit = rate | "off"
/// entry    = [ days "@" ] HH:MM "," limit         days  = day [ "-" day ] { "," day [ "-" day ] }
/// ```
///
/// As in rclone, `-` may stand for `@`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Schedule {
    entries: Vec<Entry>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Entry {
    /// Bit 0 = Monday.
    days: u8,
    minute_of_day: u16,
    limit: Option<Rate>,
}

/// A minute of the week, without a time zone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WeekTime {
    /// 0 = Monday; below 7.
    pub day: u8,
    /// Since midnight; below 1440.
    pub minute_of_day: u16,
}

/// The minute of the week at a Unix time, in the time zone of `TZ` or `/etc/localtime`. The library keeps the zone for five
/// minutes, so a change of the host's zone applies after that time.
#[must_use]
pub fn week_time(unix_seconds: u64) -> WeekTime {
    WeekTime::in_zone(unix_seconds, &TimeZone::system())
}

impl WeekTime {
    fn in_zone(unix_seconds: u64, zone: &TimeZone) -> Self {
        let local = zone.to_datetime(Timestamp::from_second(unix_seconds.cast_signed()).unwrap_or_default());
        Self {
            day: local.weekday().to_monday_zero_offset() as u8,
            minute_of_day: local.hour() as u16 * 60 + local.minute() as u16,
        }
    }
}

impl Schedule {
    /// The limit at `now`, or `None` for no limit. The most recently started entry applies, so clock jumps need no
    /// special handling.
    #[must_use]
    pub fn limit_at(&self, now: WeekTime) -> Option<Rate> {
        let now = minute_of_week(now.day, now.minute_of_day);
        let begins = self.entries.iter().flat_map(|entry| entry.begins().map(move |begin| (begin, entry)));
        let last = begins.min_by_key(|(begin, _)| (now + WEEK_MINUTES - begin) % WEEK_MINUTES);
        last.and_then(|(_, entry)| entry.limit)
    }

    fn check(&self) -> Result<(), String> {
        let mut begins: Vec<u16> = self.entries.iter().flat_map(Entry::begins).collect();
        begins.sort_unstable();
        match begins.array_windows().find(|[a, b]| a == b) {
            Some([twice, _]) => Err(format!("two limits begin on {}", show_time(*twice))),
            None => Ok(()),
        }
    }
}

impl Entry {
    fn begins(&self) -> impl Iterator<Item = u16> {
        let (days, minute_of_day) = (self.days, self.minute_of_day);
        (0..7).filter(move |day| days & 1 << day != 0).map(move |day| minute_of_week(day, minute_of_day))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let (days, rest) = text.split_at(text.find(|c: char| c.is_ascii_digit()).ok_or(EXPECTED)?);
        let days = match days {
            "" => EVERY_DAY,
            days => days.strip_suffix(['@', '-']).and_then(parse_days).ok_or(EXPECTED)?,
        };
        let (time, limit) = rest.split_once(',').ok_or(EXPECTED)?;
        Ok(Self { days, minute_of_day: parse_time(time).ok_or(EXPECTED)?, limit: parse_limit(limit)? })
    }
}

impl Value for Schedule {
    const MAY_BE_EMPTY: bool = true;

    fn kind() -> String {
        "rate or schedule".into()
    }

    fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.is_empty() {
            return Ok(Self::default());
        }
        let entries = if !text.contains(':') {
            let limit = parse_limit(text)?;
            limit.map(|_| Entry { days: EVERY_DAY, minute_of_day: 0, limit }).into_iter().collect()
        } else {
            let entries = schedule_entries(text);
            if entries.len() > ENTRIES_MAX {
                return Err(format!("expected at most {ENTRIES_MAX} entries"));
            }
            entries.iter().map(|entry| Entry::parse(entry)).collect::<Result<_, _>>()?
        };
        let timetable = Self { entries };
        timetable.check()?;
        Ok(timetable)
    }

    fn show(&self) -> String {
        match &self.entries[..] {
            [] => String::new(),
            [Entry { days: EVERY_DAY, minute_of_day: 0, limit }] => show_limit(*limit),
            entries => entries.iter().map(show_entry).collect::<Vec<_>>().join(" "),
        }
    }
}

impl std::str::FromStr for Schedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        <Self as Value>::parse(text)
    }
}

/// Splits a schedule at spaces, except those within an entry, as in `08:00, 10 Mbps`.
#[must_use]
pub fn schedule_entries(text: &str) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match entries.last_mut() {
            Some(entry) if !word.contains(':') && entry.ends_with(',') => entry.push_str(word),
            Some(entry) if word.starts_with(char::is_alphabetic) && !word.contains(':') => {
                entry.push_str(word)
            }
            _ => entries.push(word.to_owned()),
        }
    }
    entries
}

fn minute_of_week(day: u8, minute_of_day: u16) -> u16 {
    u16::from(day % 7) * DAY_MINUTES + minute_of_day % DAY_MINUTES
}

pub(crate) fn parse_days(text: &str) -> Option<u8> {
    text.split(',').try_fold(0, |days, part| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) = (day_of(first)?, day_of(last)?);
        // A range such as `sat-mon` wraps around the end of the week.
        let length = (last + 7 - first) % 7;
        Some((0..=length).fold(days, |days, after| days | 1 << ((first + after) % 7)))
    })
}

/// The day that `text` names or abbreviates; 0 is Monday.
pub(crate) fn day_of(text: &str) -> Option<usize> {
    let text = text.to_ascii_lowercase();
    DAY_NAMES.iter().position(|day| text.len() >= 3 && day.starts_with(&text))
}

fn parse_time(text: &str) -> Option<u16> {
    let (hours, minutes) = text.split_once(':')?;
    let is_plain = |text: &str| text.len() <= 2 && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_plain(hours) || minutes.len() != 2 || !is_plain(minutes) {
        return None;
    }
    let (hours, minutes): (u16, u16) = (hours.parse().ok()?, minutes.parse().ok()?);
    (hours < 24 && minutes < 60).then_some(hours * 60 + minutes)
}

fn parse_limit(text: &str) -> Result<Option<Rate>, String> {
    if is_unlimited(text) {
        return Ok(None);
    }
    // A text that begins like a rate gets the more specific message about rates.
    let is_rate = text.starts_with(|c: char| c.is_ascii_digit());
    let rate = parse_rate(text).map_err(|message| if is_rate { message } else { EXPECTED.into() })?;
    let in_rsync = match text.ends_with(char::is_alphabetic) {
        true => format!("{}iB/s", text.to_ascii_uppercase()),
        false => format!("{text}KiB/s"),
    };
    match rate.bits_per_s {
        0 if text.starts_with('0') && !text.contains('.') => Ok(None),
        RATE_MIN..=RATE_MAX => Ok(Some(rate)),
        bits if bits < RATE_MIN && is_bare_rate(text) => Err(format!(
            "{text} means {bits} bit/s, but a limit is at least 64kbps; rsync's {text} is written {in_rsync}"
        )),
        _ => Err("expected a rate of at least 64kbps and at most 10Tbps".into()),
    }
}

fn show_entry(entry: &Entry) -> String {
    let Entry { days, minute_of_day, limit } = *entry;
    let (hours, minutes) = (minute_of_day / 60, minute_of_day % 60);
    format!("{}{hours:02}:{minutes:02},{}", show_days(days), show_limit(limit))
}

/// The part before a time, such as `sat,sun@`. It is empty for every day.
pub(crate) fn show_days(days: u8) -> String {
    let names: Vec<&str> = (0..7).filter(|day| days & 1 << day != 0).map(|day| DAYS[day]).collect();
    if days == EVERY_DAY { String::new() } else { names.join(",") + "@" }
}

fn show_limit(limit: Option<Rate>) -> String {
    limit.map_or_else(|| "off".into(), |rate| rate.to_string())
}

fn show_time(minute_of_week: u16) -> String {
    let (day, minute) = (minute_of_week / DAY_MINUTES, minute_of_week % DAY_MINUTES);
    format!("{} at {:02}:{:02}", DAYS[usize::from(day) % 7], minute / 60, minute % 60)
}

const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
const DAY_NAMES: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
pub(crate) const EVERY_DAY: u8 = 0b111_1111;
const DAY_MINUTES: u16 = 24 * 60;
const WEEK_MINUTES: u16 = 7 * DAY_MINUTES;
const ENTRIES_MAX: usize = 64;
/// In bits per second, the same bounds as for other rates.
const RATE_MIN: u64 = 64_000;
const RATE_MAX: u64 = 10_000_000_000_000;
const EXPECTED: &str = "expected a rate of at least 64kbps such as 10Mbps, `off`, or a schedule such as \
    `08:00,10Mbps 18:00,off` or `mon-fri@08:00,10Mbps mon-fri@18:00,off`";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_the_week_follows_daylight_saving() {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        // Saturday 2026-03-28 21:00 UTC. The clocks go forward in that night.
        let at = |hours: u64| WeekTime::in_zone(1_774_731_600 + hours * 3600, &berlin);
        assert_eq!(at(0), WeekTime { day: 5, minute_of_day: 22 * 60 });
        assert_eq!(at(24), WeekTime { day: 6, minute_of_day: 23 * 60 });
        assert_eq!(at(25), WeekTime { day: 0, minute_of_day: 0 });
    }

    fn at(timetable: &str, day: u8, hours: u16, minutes: u16) -> u64 {
        let now = WeekTime { day, minute_of_day: hours * 60 + minutes };
        Schedule::parse(timetable).unwrap().limit_at(now).map_or(0, |rate| rate.bits_per_s / 1_000_000)
    }

    #[test]
    fn most_recent_entry_applies() {
        let office = "08:00,10Mbps 18:00,off";
        assert_eq!([at(office, 2, 7, 59), at(office, 2, 8, 0), at(office, 2, 17, 59)], [0, 10, 10]);
        assert_eq!([at(office, 2, 18, 0), at(office, 0, 0, 0)], [0, 0]);
        let days = "mon-fri@08:00,10Mbps fri@18:00,100Mbps";
        assert_eq!([at(days, 0, 7, 0), at(days, 0, 8, 0), at(days, 3, 23, 59)], [100, 10, 10]);
        assert_eq!([at(days, 4, 18, 0), at(days, 5, 12, 0), at(days, 6, 23, 59)], [100, 100, 100]);
        assert_eq!([at("8Mbps", 0, 0, 0), at("8Mbps", 6, 23, 59), at("off", 1, 1, 1)], [8, 8, 0]);
        assert_eq!(
            [at("sat-mon@10:00,5Mbps tue@00:00,off", 0, 9, 0), at("sun@01:00,5Mbps", 0, 0, 0)],
            [5, 5]
        );
    }

    /// After a clock jump, such as a daylight saving change, the limit for the new time applies.
    #[test]
    fn a_clock_that_jumps_leads_to_the_limit_of_the_hour() {
        let timetable = Schedule::parse("02:30,10Mbps 03:30,20Mbps").unwrap();
        let rate = |minute_of_day| timetable.limit_at(WeekTime { day: 6, minute_of_day }).unwrap().bits_per_s;
        // 01:59 is followed by 03:00, or by 01:00.
        assert_eq!([rate(119), rate(180), rate(60)], [20_000_000, 10_000_000, 20_000_000]);
    }

    /// Compares every minute of the week with a simple reference model.
    #[test]
    fn every_minute_matches_the_reference_model() {
        let timetable = Schedule::parse("00:00,1Mbps tue,thu@12:15,2Mbps sun@23:59,off").unwrap();
        let mut current = None;
        for turn in 0..2 {
            for minute in 0..WEEK_MINUTES {
                let (day, minute_of_day) = ((minute / DAY_MINUTES) as u8, minute % DAY_MINUTES);
                current = match (day, minute_of_day) {
                    (_, 0) => Some(1_000_000),
                    (1 | 3, 735) => Some(2_000_000),
                    (6, 1439) => None,
                    _ => current,
                };
                let found = timetable.limit_at(WeekTime { day, minute_of_day });
                assert_eq!(found.map(|rate| rate.bits_per_s), current, "turn {turn}, minute {minute}");
            }
        }
    }

    #[test]
    fn schedules_round_trip() {
        for text in ["", "10Mbps", "08:00,10Mbps 18:00,off", "mon,tue,sun@08:05,1Gbps fri@00:00,off"] {
            let timetable = Schedule::parse(text).unwrap();
            assert_eq!(timetable.show(), text);
        }
        assert_eq!(Schedule::parse("off").unwrap(), Schedule::default());
        assert_eq!(Schedule::parse("sat-mon@8:00,10Mbps").unwrap().show(), "mon,sat,sun@08:00,10Mbps");
    }

    #[test]
    fn invalid_schedules_are_refused() {
        for text in [
            "fast",
            "1kbps",
            "24:00,1Mbps",
            "08:60,1Mbps",
            "8,1Mbps",
            "08:00",
            "08:00,",
            "x@08:00,1Mbps",
            "mon-@08:00,off",
            "+8:00,1Mbps",
            "08:0,1Mbps",
            "@08:00,1Mbps",
            "08:00,1Mbps,2Mbps",
            "08:00;1Mbps",
            "08:00,-1",
        ] {
            let parsed = Schedule::parse(text);
            assert!(parsed.is_err(), "{text}: {parsed:?}");
        }
        let twice = Schedule::parse("08:00,1Mbps sun@08:00,2Mbps").unwrap_err();
        assert_eq!(twice, "two limits begin on sun at 08:00");
        let many: String = (0..65).map(|minute| format!("00:{:02},off ", minute % 60)).collect();
        assert!(Schedule::parse(&many).unwrap_err().contains("at most 64"));
    }
}
