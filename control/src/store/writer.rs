//! The store's thread. For each batch of requests it resolves in-doubt inserts, commits all writes in one transaction,
//! and then serves the reads.
use std::sync::mpsc::Receiver;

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
    let result = if writes.is_empty() { Ok(()) } else { write_all(&mut *store.database, &writes) };
    match &result {
        Ok(()) => writes.iter().for_each(|(record, _)| store.last_id.note(record.id)),
        Err(fault) => in_doubt.handle_refused(&writes, fault),
    }
    for done in waiting {
        done(result.clone().map_err(operation));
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

const BATCH_MAX: usize = 256;
