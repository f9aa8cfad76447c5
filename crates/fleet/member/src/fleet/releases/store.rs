//! Turns the decisions about releases into conditional writes of the cluster's records.
use std::sync::Arc;

use dwcp_cluster::{Condition, RecordId, RecordPut, RecordWrite, Records, WriteError};
use dwcp_orchestration::order::{PARTS, change_key};
use dwcp_orchestration::release::{Catalog, Event, Group, Record, TABLE, TREES_PREFIX, Trees, Update};

use super::words::shell_word;
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};
use crate::ports::LocalMember;

/// The releases, and the records from which they were read.
pub(crate) struct Snapshot {
    pub(crate) catalog: Arc<Catalog>,
    /// This node's name.
    pub(crate) name: String,
    pub(crate) now_ms: u64,
    records: Records,
}

impl Snapshot {
    /// The state of the records alone.
    pub(crate) fn recorded(fleet: &Fleet) -> Self {
        let now_ms = fleet.now().unix_ms;
        let book = fleet.orders.book();
        Self {
            catalog: Arc::clone(&book.releases),
            name: book.name.clone(),
            now_ms,
            records: book.records.clone(),
        }
    }

    /// The state with the ends that are only gossiped so far. An operator may have seen them already.
    pub(crate) fn current(fleet: &Fleet) -> Self {
        let recorded = Self::recorded(fleet);
        let catalog =
            recorded.catalog.with_ends(|it| orders::with_unrecorded_ends(fleet, it), recorded.now_ms);
        Self { catalog: Arc::new(catalog), ..recorded }
    }

    /// The write that stores an update unless the records have changed since. It is `None` if it would change nothing.
    pub(crate) fn write_of(&self, local: &LocalMember, update: &Update) -> Option<RecordWrite> {
        let stored = self.records.get(TABLE, &local.fingerprint(), &update.record.key());
        let is_stored = stored.is_some_and(|it| !it.by_owner_key && *it.value == update.record.encode());
        if is_stored && update.changes.is_empty() {
            return None;
        }
        let mut write = RecordWrite::default();
        self.add(local, update, &mut write);
        Some(write)
    }

    /// This node's record with the key of `record`, as it is stored.
    pub(crate) fn stored(&self, local: &LocalMember, record: &Record) -> Option<Record> {
        let stored = self.records.get(TABLE, &local.fingerprint(), &record.key())?;
        Record::decode(&stored.key, &stored.value)
    }

    /// The condition that a record is unchanged.
    pub(crate) fn unchanged(&self, id: &RecordId) -> Condition {
        let version = self.records.get(id.table, &id.owner, &id.key).map_or(0, |record| record.version);
        Condition::Record { id: id.clone(), version }
    }

    pub(crate) fn table_unchanged(&self, table: &'static str) -> Condition {
        Condition::Table { table, version: self.records.table_version(table) }
    }

    pub(super) fn add(&self, local: &LocalMember, update: &Update, write: &mut RecordWrite) {
        let mut put = |table, key, value| {
            let id = RecordId::new(table, local.fingerprint(), key);
            write.conditions.push(self.unchanged(&id));
            write.puts.push(RecordPut { id, value });
        };
        put(TABLE, update.record.key(), update.record.encode());
        for (id, change) in &update.changes {
            put(PARTS, change_key(*id), serde_json::to_vec(change).unwrap_or_default());
        }
    }
}

/// A check that runs directly before each attempt at an action's first write.
pub(super) type Guard<'a> = &'a dyn Fn() -> Result<(), OrderError>;

pub(super) const UNGUARDED: Guard<'static> = &|| Ok(());

/// Refuses a change to the record of another member.
fn check_author(snapshot: &Snapshot, group: &Group) -> Result<(), OrderError> {
    let fix = match group.author.as_str() {
        author if author == snapshot.name => return Ok(()),
        "" => "it has left the cluster, so send a new release, or run `dwcp cluster purge`".to_owned(),
        author => format!("run the command on {author}"),
    };
    let path = shell_word(&group.record.path);
    Err(OrderError::Denied(vec![format!("only the author of the release at {path} can change it: {fix}")]))
}

/// A group's record after an operator's event.
pub(super) fn applied(snapshot: &Snapshot, group: &Group, event: Event<'_>) -> Result<Record, OrderError> {
    check_author(snapshot, group)?;
    let mut record = group.record.clone();
    match record.apply(event, snapshot.now_ms) {
        Ok(()) => Ok(record),
        Err(refusal) => Err(OrderError::Conflict(format!("{}: {refusal}", shell_word(&record.path)))),
    }
}

/// Writes an operator's event to this node's record, which the operator has `seen`.
pub(super) async fn apply(
    fleet: &Fleet,
    seen: &Group,
    event: Event<'_>,
    guard: Guard<'_>,
) -> Result<(), OrderError> {
    let wave = |record: &Record| record.candidate.as_ref().map(|it| (it.wave, it.failures()));
    for _ in 0..ATTEMPTS_MAX {
        let local = orders::writable_member(fleet).await?;
        guard()?;
        let snapshot = Snapshot::current(fleet);
        // The event must not reach a later release, and a promotion must not cover a new wave or a new failure.
        let is_as_seen = |it: &&Group| {
            let has_advanced = matches!(event, Event::Promote | Event::PromoteFully)
                && wave(&it.record) != wave(&seen.record);
            it.record.last_order == seen.record.last_order && !has_advanced
        };
        let Some(group) = snapshot.catalog.group(&snapshot.name, &seen.record).filter(is_as_seen) else {
            break;
        };
        let update = snapshot.catalog.update(&snapshot.name, applied(&snapshot, group, event)?);
        let Some(write) = snapshot.write_of(&local, &update) else { return Ok(()) };
        match local.write_records(write).await {
            Err(WriteError::Conflict) => continue,
            result => result?,
        };
        orders::refresh(fleet, &local);
        return Ok(());
    }
    Err(changed_meanwhile(&seen.record.path))
}

pub(super) fn changed_meanwhile(path: &str) -> OrderError {
    OrderError::Conflict(format!(
        "the release at {} has changed meanwhile; look at it again",
        shell_word(path)
    ))
}

/// The write that brings this node's reports of its trees up to date. If `cleans_up`, it also deletes those of former members.
pub(crate) fn report_write(
    fleet: &Fleet,
    local: &LocalMember,
    records: &Records,
    cleans_up: bool,
) -> RecordWrite {
    let me = local.fingerprint();
    let roster = local.roster();
    let book = fleet.orders.book();
    let mut write = RecordWrite::default();
    for trees in book.own.trees.values().filter(|trees| book.releases.wants_reports(&trees.path)) {
        let id = RecordId::new(TABLE, me, trees.key());
        let value = serde_json::to_vec(trees).unwrap_or_default();
        if records.get(TABLE, &me, &id.key).is_none_or(|stored| stored.by_owner_key || *stored.value != value)
        {
            write.puts.push(RecordPut { id, value });
        }
    }
    for record in records.with_prefix(TABLE, TREES_PREFIX) {
        let id = || RecordId::new(TABLE, record.owner, record.key.clone());
        let is_unwanted = if record.owner == me {
            let trees = Trees::decode(&record.key, &record.value);
            trees.is_some_and(|trees| !book.releases.wants_reports(&trees.path))
        } else {
            cleans_up && roster.by_fingerprint(&record.owner).is_none()
        };
        write.deletes.extend(is_unwanted.then(id));
    }
    write.puts.truncate(REPORTS_MAX);
    write.deletes.truncate(REPORTS_MAX);
    write
}

/// The releases as this member has last read them.
pub fn catalog(fleet: &Fleet) -> Arc<Catalog> {
    fleet.orders.releases()
}

const ATTEMPTS_MAX: usize = 5;
/// Keeps one write within the cluster's limits.
const REPORTS_MAX: usize = 16;
