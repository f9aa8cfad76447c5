//! A point in time, serialized as RFC 3339 in UTC with milliseconds. It never reads the clock.
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use time::UtcDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
#[cfg(feature = "openapi")]
use utoipa::openapi::{KnownFormat, Object, RefOr, Schema, SchemaFormat, Type};
#[cfg(feature = "openapi")]
use utoipa::{PartialSchema, ToSchema};

/// Milliseconds since 1970-01-01T00:00:00Z. The range ends with the year 9999.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Timestamp {
    unix_ms: u64,
}

/// The text is not `YYYY-MM-DDTHH:MM:SS[.fff]Z`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a UTC time like 2026-11-21T09:30:00.000Z")]
pub struct TimestampError;

impl Timestamp {
    /// From milliseconds since 1970, clamped to the end of the year 9999.
    #[must_use]
    pub fn from_unix_ms(unix_ms: u64) -> Self {
        Self { unix_ms: unix_ms.min(UNIX_MS_MAX) }
    }

    /// Milliseconds since 1970.
    #[must_use]
    pub fn unix_ms(self) -> u64 {
        self.unix_ms
    }
}

/// A time before 1970 is clamped to 1970.
impl From<SystemTime> for Timestamp {
    fn from(time: SystemTime) -> Self {
        let since = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        Self::from_unix_ms(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Neither conversion fails, because the constructor limits the range.
        let time = UtcDateTime::from_unix_timestamp_nanos(i128::from(self.unix_ms) * NS_PER_MS);
        f.write_str(&time.ok().and_then(|time| time.format(OUTPUT_FORMAT).ok()).ok_or(fmt::Error)?)
    }
}

#[cfg(feature = "openapi")]
impl PartialSchema for Timestamp {
    fn schema() -> RefOr<Schema> {
        let format = SchemaFormat::KnownFormat(KnownFormat::DateTime);
        Object::builder().schema_type(Type::String).format(Some(format)).into()
    }
}

#[cfg(feature = "openapi")]
impl ToSchema for Timestamp {}

impl From<Timestamp> for String {
    fn from(timestamp: Timestamp) -> Self {
        timestamp.to_string()
    }
}

impl TryFrom<String> for Timestamp {
    type Error = TimestampError;

    fn try_from(text: String) -> Result<Self, TimestampError> {
        text.parse()
    }
}

impl std::str::FromStr for Timestamp {
    type Err = TimestampError;

    fn from_str(text: &str) -> Result<Self, TimestampError> {
        // The parser would also accept a sign before the year and any number of decimals.
        if text.starts_with('+') || text.len() > TEXT_BYTES_MAX {
            return Err(TimestampError);
        }
        let time = UtcDateTime::parse(text, INPUT_FORMAT).map_err(|_| TimestampError)?;
        let unix_ms = time.unix_timestamp_nanos().div_euclid(NS_PER_MS);
        u64::try_from(unix_ms).map(Self::from_unix_ms).map_err(|_| TimestampError)
    }
}

const OUTPUT_FORMAT: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
const INPUT_FORMAT: &[BorrowedFormatItem<'_>] = format_description!(
    version = 2,
    "[year]-[month]-[day]T[hour]:[minute]:[second][optional [.[subsecond]]]Z"
);
const TEXT_BYTES_MAX: usize = "2026-11-21T09:30:00.123456789Z".len();
const NS_PER_MS: i128 = 1_000_000;
/// 9999-12-31T23:59:59.999Z, because RFC 3339 years have four digits.
const UNIX_MS_MAX: u64 = 253_402_300_799_999;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_times() {
        for (unix_ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_795_254_600_123, "2026-11-21T09:50:00.123Z"),
            (u64::MAX, "9999-12-31T23:59:59.999Z"),
        ] {
            let timestamp = Timestamp::from_unix_ms(unix_ms);
            assert_eq!(timestamp.to_string(), text);
            assert_eq!(text.parse(), Ok(timestamp));
        }
        assert_eq!("2026-11-21T09:50:00Z".parse(), Ok(Timestamp::from_unix_ms(1_795_254_600_000)));
    }

    #[test]
    fn decimals_are_truncated_to_milliseconds() {
        for (decimals, unix_ms) in [("5", 500), ("25", 250), ("999999999", 999)] {
            let text = format!("1970-01-01T00:00:00.{decimals}Z");
            assert_eq!(text.parse(), Ok(Timestamp::from_unix_ms(unix_ms)));
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for text in [
            "",
            "Z",
            "2026-11-21",
            "2026-11-21T09:50:00",
            "2026-11-21 09:50:00Z",
            "2026-11-31T09:50:00Z",
            "2026-00-01T00:00:00Z",
            "2026-13-01T00:00:00Z",
            "1969-12-31T23:59:59Z",
            "2026-11-21T24:00:00Z",
            "2026-11-21T09:50:00.Z",
            "2026-11-21T09:50:00.1234567890Z",
            "2026-11-21T09:50:0éZ",
            "2016-12-31T23:59:60Z",
            "1969-12-31T23:59:59.9999Z",
            "2026-11-21T09:50:00+01:00",
            "+2026-11-21T09:50:00Z",
            "+026-11-21T09:50:00Z",
        ] {
            assert_eq!(text.parse::<Timestamp>(), Err(TimestampError), "{text}");
        }
    }
}
