//! The history of rate and lane allocations, with one row per change. Part of the store.
use super::database::{Database, Fault, Row, atomically};
use crate::monitoring::history::{Allocation, AllocationLimits, Scope, changes};

pub(super) const TABLE: &str = "CREATE TABLE allocations (
    number INTEGER PRIMARY KEY AUTOINCREMENT,
    at_ms INTEGER NOT NULL,
    scope TEXT NOT NULL,
    name TEXT NOT NULL,
    is_given INTEGER NOT NULL,
    rate INTEGER NOT NULL,
    flow_rate INTEGER NOT NULL,
    lanes_min INTEGER NOT NULL,
    lanes_max INTEGER NOT NULL
) STRICT";

/// Stores the allocations that have changed.
pub(super) fn record(database: &mut dyn Database, at_ms: u64, current: &[Allocation]) -> Result<(), Fault> {
    atomically(database, |database| {
        let latest = database.query(LATEST, &[])?;
        let latest = latest.iter().map(allocation).collect::<Result<Vec<_>, _>>()?;
        for change in changes(&latest, current) {
            let limits = change.limits.unwrap_or_default();
            let values = [
                at_ms.into(),
                change.scope.name().into(),
                (&change.name).into(),
                change.limits.is_some().into(),
                limits.rate.into(),
                limits.flow_rate.into(),
                limits.lanes_min.into(),
                limits.lanes_max.into(),
            ];
            database.execute(INSERT, &values)?;
        }
        Ok(())
    })
}

/// The newest changes since `from_ms`, newest first, each with its time.
pub(super) fn since(
    database: &mut dyn Database,
    from_ms: u64,
    limit: u16,
) -> Result<Vec<(u64, Allocation)>, Fault> {
    let rows = database.query(SINCE, &[from_ms.into(), limit.into()])?;
    rows.iter().map(|row| Ok((row.number("at_ms")?, allocation(row)?))).collect()
}

/// Removes changes before `before_ms`. Allocations that are still in force stay, however old.
pub(super) fn prune(database: &mut dyn Database, before_ms: u64) -> Result<(), Fault> {
    database.execute(PRUNE_OLD, &[before_ms.into()])?;
    database.execute(PRUNE_MANY, &[ROWS_MAX.into()])?;
    Ok(())
}

fn allocation(row: &Row) -> Result<Allocation, Fault> {
    let scope = row.text("scope")?;
    let known = Scope::ALL.into_iter().find(|known| known.name() == scope);
    let limits = AllocationLimits {
        rate: row.number("rate")?,
        flow_rate: row.number("flow_rate")?,
        lanes_min: row.number("lanes_min")?,
        lanes_max: row.number("lanes_max")?,
    };
    Ok(Allocation {
        scope: known.ok_or_else(|| Fault::Damaged(format!("scope {scope:?}")))?,
        name: row.text("name")?,
        limits: row.flag("is_given")?.then_some(limits),
    })
}

const LATEST: &str =
    "SELECT * FROM allocations WHERE number IN (SELECT max(number) FROM allocations GROUP BY scope, name)";
const INSERT: &str =
    "INSERT INTO allocations (at_ms, scope, name, is_given, rate, flow_rate, lanes_min, lanes_max)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8)";
const SINCE: &str = "SELECT * FROM allocations WHERE at_ms >= $1 ORDER BY number DESC LIMIT $2";
const PRUNE_OLD: &str = "DELETE FROM allocations WHERE at_ms < $1 AND (is_given = 0 OR number NOT IN
    (SELECT max(number) FROM allocations GROUP BY scope, name))";
const PRUNE_MANY: &str = "DELETE FROM allocations WHERE number <= (SELECT max(number) FROM allocations) - $1";
const ROWS_MAX: u64 = 100_000;
