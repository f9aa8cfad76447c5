//! Rows of jobs: writing, reading, recovery at start-up and pruning.
use std::sync::Arc;

use dwcp_abi::codec::{Encoded, SHORT_BYTES_MAX};
use dwcp_abi::ipc::strings;
use dwcp_abi::wire::{self, FilterAction, FilterRule, TreeOptions, filter_rules};
use dwcp_api::{Counts, Direction, Filter, PathText, Priority, Safeguards, TransferState};
use dwcp_outcome::{Cause, Notes, list, released};

use super::database::{Database, Fault, Row, Value};
use super::peer_identities::{self, Work};
use super::{PageQuery, Recovered, restricted_work};
use crate::jobs::{
    Deadline, JobOptions, JobRecord, JobRequest, PinnedAt, SyncRecord, join_filters, join_paths,
    join_safeguards,
};

/// Loads the unfinished jobs and the other state that control keeps in memory.
pub(super) fn recover(database: &mut dyn Database) -> Result<Recovered, Fault> {
    let mut unfinished = unfinished(database)?;
    let identities = peer_identities::Rows::load(database)?;
    let restricted = restricted_work::Rows::load(database)?;
    for job in &mut unfinished {
        job.peer_identity = identities.get(Work::Job(job.id), &job.request.peer);
        Arc::make_mut(&mut job.request).options.is_restricted = restricted.contains(Work::Job(job.id));
    }
    // The newest job is never pruned, so no ID is reused.
    let rows = database.query("SELECT max(id) AS last FROM jobs", &[])?;
    let last = rows.first().map(|row| row.optional_integer("last")).transpose()?.flatten();
    Ok(Recovered {
        unfinished,
        next_id: last.unwrap_or(0).cast_unsigned() + 1,
        incoming: super::incoming::recover(database)?,
        keys: super::access::keys(database)?,
        tunnels: super::tunnels::all(database)?,
        backup: super::access::last_backup(database)?,
    })
}

/// The unfinished jobs, oldest first.
pub(super) fn unfinished(database: &mut dyn Database) -> Result<Vec<JobRecord>, Fault> {
    database
        .query("SELECT * FROM jobs WHERE finished_ms IS NULL ORDER BY id", &[])?
        .iter()
        .map(record)
        .collect()
}

/// Removes jobs that ended before `before_ms`, and the oldest beyond the limit. Returns how many.
pub(super) fn prune(database: &mut dyn Database, before_ms: u64) -> Result<u64, Fault> {
    let old = database.execute(PRUNE_OLD, &[before_ms.into()])?;
    Ok(old + database.execute(PRUNE_MANY, &[HISTORY_MAX.into()])?)
}

/// Writes a new job.
pub(super) fn insert(database: &mut dyn Database, record: &JobRecord) -> Result<(), Fault> {
    let JobRequest { direction, peer, sources, destination, options, deadline } = &*record.request;
    let values = [
        record.id.into(),
        direction.name().into(),
        peer.into(),
        join_paths(sources).into(),
        destination.as_bytes().to_vec().into(),
        options.streams.into(),
        options.tree.bits().into(),
        join_filters(&options.filters).into(),
        record.created_ms.into(),
        record.key.as_ref().into(),
        join_safeguards(&options.safeguards).into(),
        deadline.map(|deadline| deadline.at_ms).into(),
        deadline.and_then(|deadline| deadline.expected_bytes).into(),
        options.sync.0.clone().into(),
    ];
    database.execute(INSERT, &values)?;
    if options.is_restricted {
        restricted_work::insert(database, Work::Job(record.id))?;
    }
    update(database, record)
}

/// Writes a job's mutable columns.
pub(super) fn update(database: &mut dyn Database, record: &JobRecord) -> Result<(), Fault> {
    let counts = &record.counts;
    let error = (!record.causes.is_empty()).then(|| released::write(&record.causes));
    let values = [
        record.state.name().into(),
        record.attempt.into(),
        record.instance.into(),
        record.is_cancelled.into(),
        record.is_paused.into(),
        record.is_scanned.into(),
        record.lanes.into(),
        counts.entries_done.into(),
        counts.entries_total.into(),
        counts.bytes_done.into(),
        counts.bytes_total.into(),
        counts.bytes_wire.into(),
        counts.bytes_resent.into(),
        counts.bytes_resumed.into(),
        counts.failures.into(),
        record.started_ms.into(),
        record.finished_ms.into(),
        error.as_ref().into(),
        // The notes have a column of their own.
        dwcp_outcome::with_notes(&record.changes, &[]).into(),
        record.request.options.priority.name().into(),
        record.request.options.bandwidth_limit.as_str().into(),
        record.held_hours.into(),
        counts.bytes_moved.into(),
        record.is_promised.into(),
        list::encode(&record.causes, SHORT_BYTES_MAX).into(),
        Notes::of_changes(&record.changes).to_bytes().into(),
        Value::Integer(record.pinned_at as i64),
        record.id.into(),
    ];
    database.execute(UPDATE, &values)?;
    if record.finished_ms.is_none()
        && let Some(identity) = record.peer_identity
    {
        peer_identities::write(database, Work::Job(record.id), &record.request.peer, identity)?;
    }
    Ok(())
}

/// One job.
pub(super) fn one(database: &mut dyn Database, id: u64) -> Result<Option<JobRecord>, Fault> {
    first(&database.query("SELECT * FROM jobs WHERE id = $1", &[id.into()])?)
}

/// The job with this idempotency key.
pub(super) fn by_key(database: &mut dyn Database, key: &str) -> Result<Option<JobRecord>, Fault> {
    first(&database.query("SELECT * FROM jobs WHERE key = $1", &[key.into()])?)
}

fn first(rows: &[Row]) -> Result<Option<JobRecord>, Fault> {
    rows.first().map(record).transpose()
}

/// A page of jobs, newest first.
pub(super) fn page(database: &mut dyn Database, query: PageQuery) -> Result<Vec<JobRecord>, Fault> {
    let mut sql = "SELECT * FROM jobs WHERE id < $1".to_owned();
    let mut values = vec![query.below.map_or(Value::Integer(i64::MAX), Into::into)];
    let state = query.state.map(|state| Value::from(state.name()));
    for (column, value) in [("state", state), ("peer", query.peer.map(Value::Text))] {
        if let Some(value) = value {
            values.push(value);
            sql.push_str(&format!(" AND {column} = ${}", values.len()));
        }
    }
    values.push(query.limit.into());
    sql.push_str(&format!(" ORDER BY id DESC LIMIT ${}", values.len()));
    database.query(&sql, &values)?.iter().map(record).collect()
}

fn record(row: &Row) -> Result<JobRecord, Fault> {
    let direction = row.text("direction")?;
    let state = row.text("state")?;
    let priority = row.text("priority")?;
    let found = Priority::ALL.into_iter().find(|known| known.name() == priority);
    let priority = found.ok_or_else(|| Fault::Damaged(format!("priority {priority:?}")))?;
    let options = JobOptions {
        streams: row.small("streams")?,
        priority,
        bandwidth_limit: row.text("bandwidth_limit")?,
        tree: TreeOptions::from_bits(row.small("tree")?)
            .map_err(|error| Fault::Damaged(error.to_string()))?,
        filters: split_filters(&row.bytes("filters")?)?,
        safeguards: safeguards(&row.bytes("safeguards")?)?,
        sync: SyncRecord(row.bytes("sync")?),
        // Only the jobs that `recover` returns can run, and it looks up their restriction.
        is_restricted: false,
    };
    let expected_bytes = row.optional_integer("expected_bytes")?.map(i64::cast_unsigned);
    let deadline_ms = row.optional_integer("deadline_ms")?.map(i64::cast_unsigned);
    let request = JobRequest {
        direction: match direction.as_str() {
            "send" => Direction::Send,
            "fetch" => Direction::Fetch,
            other => return Err(Fault::Damaged(format!("direction {other:?}"))),
        },
        peer: row.text("peer")?,
        sources: split_paths(&row.bytes("sources")?)?,
        destination: path(&row.bytes("destination")?)?,
        options,
        deadline: deadline_ms.map(|at_ms| Deadline { at_ms, expected_bytes }),
    };
    let known = TransferState::ALL.into_iter().find(|known| known.name() == state);
    Ok(JobRecord {
        id: row.number("id")?,
        key: row.optional_text("key")?,
        request: Arc::new(request),
        peer_identity: None,
        state: known.ok_or_else(|| Fault::Damaged(format!("state {state:?}")))?,
        attempt: row.small("attempt")?,
        instance: row.number("instance")?,
        is_cancelled: row.flag("is_cancelled")?,
        is_paused: row.flag("is_paused")?,
        pinned_at: PinnedAt::from_number(row.integer("pinned_at")?)
            .ok_or_else(|| Fault::Damaged("pinned_at is unknown".to_owned()))?,
        held_hours: row.number("held_hours")?,
        is_scanned: row.flag("is_scanned")?,
        lanes: row.small("lanes")?,
        counts: counts(row)?,
        created_ms: row.number("created_ms")?,
        started_ms: row.optional_integer("started_ms")?.map(i64::cast_unsigned),
        finished_ms: row.optional_integer("finished_ms")?.map(i64::cast_unsigned),
        causes: causes(row)?,
        changes: changes(row)?.into(),
        is_promised: row.flag("is_promised")?,
        outlook: None,
    })
}

fn causes(row: &Row) -> Result<Vec<Cause>, Fault> {
    let mut stored = row.bytes("causes")?;
    if stored.is_empty() {
        stored = row.optional_text("error")?.unwrap_or_default().into_bytes();
    }
    Ok(list::decode(&stored, released::Origin::Failures))
}

fn changes(row: &Row) -> Result<Vec<u8>, Fault> {
    let changes = row.bytes("changes")?;
    let notes = row.bytes("notes")?;
    Ok(if notes.is_empty() { changes } else { dwcp_outcome::with_notes(&changes, &notes) })
}

fn counts(row: &Row) -> Result<Counts, Fault> {
    Ok(Counts {
        entries_done: row.number("entries_done")?,
        entries_total: row.number("entries_total")?,
        bytes_done: row.number("bytes_done")?,
        bytes_total: row.number("bytes_total")?,
        bytes_moved: row.number("bytes_moved")?,
        bytes_wire: row.number("bytes_wire")?,
        bytes_resent: row.number("bytes_resent")?,
        bytes_resumed: row.number("bytes_resumed")?,
        failures: row.number("failures")?,
    })
}

fn split_paths(list: &[u8]) -> Result<Vec<PathText>, Fault> {
    strings(list).map(|item| path(item.map_err(|error| Fault::Damaged(error.to_string()))?)).collect()
}

fn split_filters(list: &[u8]) -> Result<Vec<Filter>, Fault> {
    let filter = |rule: FilterRule<'_>| {
        let make = match rule.action {
            FilterAction::Include => Filter::Include,
            FilterAction::Exclude => Filter::Exclude,
        };
        path(rule.pattern).map(make)
    };
    filter_rules(list).map(|rule| filter(rule.map_err(|error| Fault::Damaged(error.to_string()))?)).collect()
}

fn safeguards(bytes: &[u8]) -> Result<Safeguards, Fault> {
    let mut safeguards = Safeguards::default();
    if !bytes.is_empty() {
        let stored = wire::Safeguards::decode(bytes).map_err(|error| Fault::Damaged(error.to_string()))?;
        safeguards.max_delete = stored.limit();
        safeguards.backup_dir =
            (!stored.backup_dir.is_empty()).then(|| path(stored.backup_dir)).transpose()?;
    }
    Ok(safeguards)
}

fn path(bytes: &[u8]) -> Result<PathText, Fault> {
    PathText::new(bytes).map_err(|error| Fault::Damaged(error.to_string()))
}

const INSERT: &str =
    "INSERT INTO jobs (id, direction, peer, sources, destination, streams, tree, filters, created_ms,
    key, safeguards, deadline_ms, expected_bytes, sync)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14)";
const UPDATE: &str =
    "UPDATE jobs SET state = $1, attempt = $2, instance = $3, is_cancelled = $4, is_paused = $5, is_scanned = $6,
    lanes = $7, entries_done = $8, entries_total = $9, bytes_done = $10, bytes_total = $11, bytes_wire = $12,
    bytes_resent = $13, bytes_resumed = $14, failures = $15, started_ms = $16, finished_ms = $17, error = $18,
    changes = $19, priority = $20, bandwidth_limit = $21, held_hours = $22, bytes_moved = $23, is_promised = $24,
    causes = $25, notes = $26, pinned_at = $27 WHERE id = $28";
const PRUNE_OLD: &str = "DELETE FROM jobs WHERE finished_ms < $1 AND id < (SELECT max(id) FROM jobs)";
const PRUNE_MANY: &str = "DELETE FROM jobs WHERE finished_ms IS NOT NULL AND id <= (SELECT id FROM jobs
    WHERE finished_ms IS NOT NULL ORDER BY id DESC LIMIT 1 OFFSET $1)";
/// This many jobs take about 100 MB on disk. Memory use does not depend on this limit.
const HISTORY_MAX: u64 = 100_000;
