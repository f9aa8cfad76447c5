//! Turns the decisions about releases into conditional writes of the cluster's records.
use std::sync::Arc;

use dwcp_cluster::{Condition, RecordId, RecordPut, RecordWrite, Records, WriteError};
use dwcp_orchestration::order::{Order, PARTS, change_key};
use dwcp_orchestration::release::{
    Catalog, Event, Group, Record, Release, TABLE, TREES_PREFIX, Trees, Update,
};

use super::words::{command, listed, shell_word};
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

    fn add(&self, local: &LocalMember, update: &Update, write: &mut RecordWrite) {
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

/// Applies an operator's event to the record that the operator has `seen`, and returns the new record.
pub(super) async fn apply(fleet: &Fleet, seen: &Group, event: Event<'_>) -> Result<Record, OrderError> {
    let path = shell_word(&seen.record.path);
    if seen.author != fleet.orders.book().name {
        let fix = match seen.author.as_str() {
            "" => "it has left the cluster, so send a new release, or run `dwcp cluster purge`".to_owned(),
            author => format!("run the command on {author}"),
        };
        return Err(OrderError::Denied(vec![format!(
            "only the author of the release at {path} can change it: {fix}"
        )]));
    }
    let wave = |record: &Record| record.candidate.as_ref().map(|it| (it.wave, it.failures()));
    for _ in 0..ATTEMPTS_MAX {
        let local = orders::writable_member(fleet).await?;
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
        let mut record = group.record.clone();
        record
            .apply(event, snapshot.now_ms)
            .map_err(|refusal| OrderError::Conflict(format!("{path}: {refusal}")))?;
        let update = snapshot.catalog.update(&snapshot.name, record);
        let Some(write) = snapshot.write_of(&local, &update) else { return Ok(update.record) };
        match local.write_records(write).await {
            Err(WriteError::Conflict) => continue,
            result => result?,
        };
        orders::refresh(fleet, &local);
        return Ok(update.record);
    }
    Err(changed_meanwhile(&seen.record.path))
}

pub(super) fn changed_meanwhile(path: &str) -> OrderError {
    OrderError::Conflict(format!(
        "the release at {} has changed meanwhile; look at it again",
        shell_word(path)
    ))
}

/// Adds the record of a release to the write of its order.
pub(crate) fn add_submission(
    fleet: &Fleet,
    local: &LocalMember,
    order: &Order,
    operator: Option<&str>,
    write: &mut RecordWrite,
) -> Result<(), OrderError> {
    if order.options.atomic.is_none() {
        return Ok(());
    }
    let snapshot = Snapshot::current(fleet);
    let Some(mut update) = snapshot.catalog.submission(&snapshot.name, order, snapshot.now_ms) else {
        return Ok(());
    };
    // The sites are asked before a rollback is recorded, and it must not undo a release that has come since.
    let is_later = |release: &Release| order.options.undone().is_some_and(|undone| release.id > undone);
    // The same holds for the scan of a watch, whose stable release stays in force beside another candidate.
    let first = order.watched().and_then(|watched| watched.first);
    let desired =
        snapshot.catalog.group(&snapshot.name, &update.record).and_then(|group| group.record.desired());
    let desired = desired.and_then(|release| snapshot.catalog.order(release.id));
    let is_overtaken = first.is_some() && desired.is_some_and(|ledger| ledger.first_version() != first);
    if is_overtaken || update.record.active().any(is_later) {
        return Err(changed_meanwhile(&update.record.path));
    }
    let path = &update.record.path;
    if update.record.are_waves_held() && order.options.undone().is_none() {
        // Such a site would not know that the hold applies to the new candidate until the record says so.
        let older = listed(
            order.receivers.iter().filter(|site| snapshot.catalog.is_before_recorded_waves(path, site)),
        );
        if !older.is_empty() {
            return Err(OrderError::Conflict(format!(
                "an operator holds the waves, and {older} would not keep that hold for a new release: run `dwcp releases unhold {}` first, or upgrade them",
                shell_word(path)
            )));
        }
    }
    update.record.submitted_by = operator.map(str::to_owned);
    snapshot.add(local, &update, write);
    Ok(())
}

/// Refuses an atomic order whose switch would move the release of another destination away, or count as its edit.
pub(crate) fn check_nesting(fleet: &Fleet, order: &Order) -> Result<(), OrderError> {
    // Version 0.4.0 has accepted such destinations, and they can still be rolled back.
    if order.options.atomic.is_none() || order.options.undone().is_some() {
        return Ok(());
    }
    let Snapshot { catalog, name, .. } = Snapshot::recorded(fleet);
    let Some(other) = catalog.nested_with(order, &name) else { return Ok(()) };
    Err(OrderError::Invalid(format!(
        "{} and the release at {} lie one inside the other, and would undo each other; choose a path beside it, or first \
         run `{}` on {}",
        shell_word(&order.arrival_path().unwrap_or_default()),
        shell_word(&other.record.path),
        command(&catalog, other, "remove"),
        other.author
    )))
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
