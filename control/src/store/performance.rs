//! The performance history: one row per minute, merged to one per hour with age.
use dwcp_abi::shm::LATENCY_BUCKETS;

use super::database::{Database, Fault, Row, atomically};
use crate::monitoring::history::{Sample, merge};

pub(super) const TABLE: &str = "CREATE TABLE performance (
    at_ms INTEGER PRIMARY KEY,
    span_ms INTEGER NOT NULL,
    bytes_sent INTEGER NOT NULL,
    bytes_received INTEGER NOT NULL,
    bytes_original INTEGER NOT NULL,
    bytes_compressed INTEGER NOT NULL,
    requests INTEGER NOT NULL,
    errors INTEGER NOT NULL,
    lanes INTEGER NOT NULL,
    latency BLOB NOT NULL
) STRICT";

/// The columns of [`Sample::totals`].
const TOTALS: [&str; 6] =
    ["bytes_sent", "bytes_received", "bytes_original", "bytes_compressed", "requests", "errors"];

/// Stores a sample. It replaces one with the same start time, which can exist if the clock was set back.
pub(super) fn insert(database: &mut dyn Database, sample: &Sample) -> Result<(), Fault> {
    let mut values = vec![sample.at_ms.into(), sample.span_ms.into()];
    values.extend(sample.totals.map(Into::into));
    values.extend([sample.lanes.into(), buckets_to_bytes(&sample.latency).into()]);
    database.execute("DELETE FROM performance WHERE at_ms = $1", &values[..1])?;
    database.execute(INSERT, &values)?;
    Ok(())
}

/// The samples that start within this range, oldest first.
pub(super) fn between(
    database: &mut dyn Database,
    from_ms: u64,
    until_ms: u64,
) -> Result<Vec<Sample>, Fault> {
    database.query(BETWEEN, &[from_ms.into(), until_ms.into()])?.iter().map(sample).collect()
}

/// Removes samples before `before_ms`, and merges those before `minutes_ms` to one per hour.
pub(super) fn prune(database: &mut dyn Database, before_ms: u64, minutes_ms: u64) -> Result<(), Fault> {
    database.execute("DELETE FROM performance WHERE at_ms < $1", &[before_ms.into()])?;
    // Also limit the row count, because a clock that ran ahead leaves rows that do not expire.
    database.execute(PRUNE_MANY, &[ROWS_MAX.into()])?;
    let whole_hours_ms = minutes_ms / HOUR_MS * HOUR_MS;
    let hours = database.query(HOURS, &[HOUR_MS.into(), whole_hours_ms.into(), HOURS_MAX.into()])?;
    for hour in &hours {
        let from_ms = hour.number("hour")?.saturating_mul(HOUR_MS);
        join(database, from_ms, from_ms.saturating_add(HOUR_MS))?;
    }
    Ok(())
}

fn join(database: &mut dyn Database, from_ms: u64, until_ms: u64) -> Result<(), Fault> {
    atomically(database, |database| {
        let samples = between(database, from_ms, until_ms)?;
        let range = [from_ms.into(), until_ms.into()];
        database.execute("DELETE FROM performance WHERE at_ms >= $1 AND at_ms < $2", &range)?;
        merge(samples, HOUR_MS).iter().try_for_each(|sample| insert(database, sample))
    })
}

fn sample(row: &Row) -> Result<Sample, Fault> {
    let mut totals = [0; TOTALS.len()];
    for (total, column) in totals.iter_mut().zip(TOTALS) {
        *total = row.number(column)?;
    }
    Ok(Sample {
        at_ms: row.number("at_ms")?,
        span_ms: row.number("span_ms")?,
        totals,
        lanes: row.number("lanes")?,
        latency: buckets_from_bytes(&row.bytes("latency")?)?,
    })
}

/// Encodes the non-empty buckets as (index, count) pairs. Most buckets are empty.
fn buckets_to_bytes(buckets: &[u64; LATENCY_BUCKETS]) -> Vec<u8> {
    let filled = buckets.iter().enumerate().filter(|(_, count)| **count > 0);
    filled.flat_map(|(at, count)| std::iter::once(at as u8).chain(count.to_le_bytes())).collect()
}

fn buckets_from_bytes(bytes: &[u8]) -> Result<[u64; LATENCY_BUCKETS], Fault> {
    let damaged = || Fault::Damaged("invalid latency histogram".into());
    let mut buckets = [0; LATENCY_BUCKETS];
    for entry in bytes.chunks(9) {
        let (at, count) = entry.split_first().ok_or_else(damaged)?;
        let count = count.try_into().map_err(|_| damaged())?;
        *buckets.get_mut(usize::from(*at)).ok_or_else(damaged)? = u64::from_le_bytes(count);
    }
    Ok(buckets)
}

const INSERT: &str =
    "INSERT INTO performance (at_ms, span_ms, bytes_sent, bytes_received, bytes_original, bytes_compressed,
    requests, errors, lanes, latency) VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10)";
const BETWEEN: &str = "SELECT * FROM performance WHERE at_ms >= $1 AND at_ms < $2 ORDER BY at_ms";
/// Hours that have more than one row.
const HOURS: &str = "SELECT min(at_ms) / $1 AS hour FROM performance WHERE at_ms < $2 GROUP BY at_ms / $1
    HAVING count(*) > 1 ORDER BY 1 LIMIT $3";
const PRUNE_MANY: &str = "DELETE FROM performance WHERE at_ms <= (SELECT at_ms FROM performance ORDER BY at_ms DESC LIMIT 1 OFFSET $1)";
const HOUR_MS: u64 = 3_600_000;
/// A year of hourly rows plus two days of per-minute rows is about 11,700.
const ROWS_MAX: u64 = 20_000;
/// The most hours merged per call: over two weeks, in case control was down for long.
const HOURS_MAX: u64 = 400;
