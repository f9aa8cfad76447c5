//! A point in time, serialized as RFC 3339 in UTC with milliseconds. It never reads the clock.
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::SignedDuration;
use jiff::civil::{DateTime, datetime};
use serde::{Deserialize, Serialize};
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
        // The sum is valid, because the constructor limits the range.
        let time = EPOCH.saturating_add(SignedDuration::from_millis(self.unix_ms.cast_signed()));
        write!(f, "{time:.3}Z")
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
        let time = DateTime::strptime("%Y-%m-%dT%H:%M:%S%.fZ", text).map_err(|_| TimestampError)?;
        // `strptime` also accepts a sign, fields without their leading zeros, and a leap second.
        if time < EPOCH || !text.starts_with(&format!("{time:.0}")) {
            return Err(TimestampError);
        }
        Ok(Self::from_unix_ms(time.duration_since(EPOCH).as_millis() as u64))
    }
}

/// Times are counted from a civil time, because the range of `jiff::Timestamp` ends a day before the year 9999 does.
const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);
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
