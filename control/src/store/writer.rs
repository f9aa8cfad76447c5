//! The store's thread. For each batch of requests it resolves in-doubt inserts, commits all writes in one transaction,
//! and then serves the reads.
use std::sync::mpsc::Receiver;

use dwcp_outcome::{Cause, released};

use super::database::{Database, Fault, atomically};
use super::in_doubt::InDoubt;
use super::open::DatabaseHandle;
use super::{Change, Done, Request, StoreError, backup, jobs};
use crate::jobs::JobRecord;

/// Serves requests until every handle is dropped.
pub(super) fn run(mut store: DatabaseHandle, inbox: Receiver<Request>) {
    let mut in_doubt = store.in_doubt();
    while let Ok(first) = inbox.recv() {
        let mut batch = vec![first];
        batch.extend(inbox.try_iter().take(BATCH_MAX - 1));
        match in_doubt.resolve(&mut *store.database) {
            Ok(()) => serve(&mut store, &mut in_doubt, batch),
            Err(fault) => store.with_failing_database(&fault, |store| serve(store, &mut in_doubt, batch)),
        }
    }
}

fn serve(store: &mut DatabaseHandle, in_doubt: &mut InDoubt, batch: Vec<Request>) {
    let mut waiting: Vec<Done> = Vec::new();
    let mut reads = Vec::new();
    let mut writes = Vec::new();
    for request in batch {
        match request {
            Request::Write { record, change, done } => {
                writes.push((*record, change));
                waiting.push(done);
            }
            read => reads.push(read),
        }
    }
    let results = write_batch(&mut *store.database, &writes);
    // All writes that follow a failure of the connection have failed too.
    if let Some(first) = results.iter().position(|result| matches!(result, Err(Fault::Unreachable(_))))
        && let Err(fault) = &results[first]
    {
        in_doubt.handle_refused(&writes[first..], fault);
    }
    for (((record, _), result), done) in writes.iter().zip(results).zip(waiting) {
        if result.is_ok() {
            store.last_id.note(record.id);
        }
        done(result.map_err(operation));
    }
    // The requester may have gone away.
    for read in reads {
        let database = &mut *store.database;
        match read {
            Request::One { id, reply } => drop(reply.send(jobs::one(database, id).map_err(operation))),
            Request::Do { work } => work(database),
            Request::Copy { target, reply } => drop(reply.send(backup::copy(database, &target))),
            Request::ByKey { key, reply } => {
                drop(reply.send(jobs::by_key(database, &key).map_err(operation)));
            }
            Request::Page { query, reply } => {
                drop(reply.send(jobs::page(database, query).map_err(operation)))
            }
            Request::Probe { done } => done(store.probe()),
            Request::Write { .. } => {}
        }
    }
}

/// Returns the result of each write.
fn write_batch(database: &mut dyn Database, writes: &[(JobRecord, Change)]) -> Vec<Result<(), Fault>> {
    if writes.is_empty() {
        return Vec::new();
    }
    let result = write_all(database, writes);
    if !matches!(result, Err(Fault::Rejected(_))) {
        return vec![result; writes.len()];
    }
    // A record that the database never accepts must not hold up the others.
    let mut results = Vec::new();
    for write in writes {
        let result = match results.last() {
            Some(lost @ Err(Fault::Unreachable(_))) => Result::clone(lost),
            _ => write_alone(database, write),
        };
        results.push(result);
    }
    results
}

/// A job cannot continue or end before its update is stored, so a rejected update is stored without its messages and
/// lists. A rejected insert only fails its request.
fn write_alone(database: &mut dyn Database, write: &(JobRecord, Change)) -> Result<(), Fault> {
    let result = write_all(database, std::slice::from_ref(write));
    let (Err(Fault::Rejected(error)), (record, Change::Update)) = (&result, write) else { return result };
    let causes = record.causes.first().map(|cause| Cause::new(cause.kind, DETAILS_REJECTED));
    let bare = JobRecord { causes: Vec::from_iter(causes), changes: Box::default(), ..record.clone() };
    write_all(database, &[(bare, Change::Update)])?;
    let details = released::write(&record.causes);
    tracing::error!(
        component = "store",
        job = record.id,
        error,
        details,
        "the database rejects a transfer's details"
    );
    Ok(())
}

fn write_all(database: &mut dyn Database, writes: &[(JobRecord, Change)]) -> Result<(), Fault> {
    atomically(database, |database| {
        for (record, change) in writes {
            match change {
                Change::Insert => jobs::insert(database, record)?,
                Change::Update => jobs::update(database, record)?,
            }
        }
        Ok(())
    })
}

pub(super) fn operation(fault: Fault) -> StoreError {
    let hint = match fault {
        Fault::Damaged(_) => ". Restart control: it checks the whole store and reports what to do",
        _ => "",
    };
    StoreError::Operation(format!("{fault}{hint}"))
}

const DETAILS_REJECTED: &str = "the database has rejected the details; the node's log has them";
const BATCH_MAX: usize = 256;
