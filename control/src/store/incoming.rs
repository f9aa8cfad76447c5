//! Rows of incoming transfers and their entries in the audit log.
//!
//! Both are bounded per peer, so a peer can displace only its own records.
use dwcp_api::{IncomingId, IncomingTransfer};

use super::database::{Database, Fault, Row, Value, atomically};
use super::trims::{Log, Trims};
use super::{PageQuery, Store, StoreError};
use crate::incoming::{AttemptKey, IncomingRecord, RecoveredIncoming, Written};

/// `document` is the record as the API shows it. The other columns repeat the fields that queries select by.
pub(super) const TABLE: &str = "CREATE TABLE incoming (
    id INTEGER PRIMARY KEY,
    instance INTEGER NOT NULL,
    serial INTEGER NOT NULL,
    peer TEXT NOT NULL,
    state TEXT NOT NULL,
    finished_ms INTEGER,
    document TEXT NOT NULL
) STRICT;
CREATE UNIQUE INDEX incoming_by_attempt ON incoming (instance, serial);
CREATE INDEX incoming_by_peer ON incoming (peer, id);
CREATE INDEX incoming_by_end ON incoming (finished_ms);
CREATE INDEX audit_of_peers ON audit (who, number) WHERE role = 'peer';
CREATE INDEX audit_of_requests ON audit (number) WHERE role <> 'peer'";

impl Store {
    /// Writes a batch in one transaction; `done` is called in the store's thread.
    pub(crate) fn write_incoming(
        &self,
        batch: Vec<IncomingRecord>,
        done: impl FnOnce(Result<Vec<Written>, StoreError>) + Send + 'static,
    ) {
        let trims = self.trims.clone();
        let work = move |database: &mut dyn Database| {
            done(write(database, &trims, batch, PER_PEER_MAX).map_err(super::writer::operation));
            Ok(())
        };
        self.run_detached(work, drop);
    }

    /// A page of ended attempts, newest first.
    pub(crate) async fn incoming_page(&self, query: PageQuery) -> Result<Vec<IncomingTransfer>, StoreError> {
        self.run(move |database| page(database, query)).await
    }

    /// An attempt, if its end is stored.
    pub(crate) async fn ended_incoming(
        &self,
        key: AttemptKey,
    ) -> Result<Option<IncomingTransfer>, StoreError> {
        let sql =
            "SELECT document FROM incoming WHERE instance = $1 AND serial = $2 AND finished_ms IS NOT NULL";
        let values = [key.instance.into(), key.serial.into()];
        self.run(move |database| database.query(sql, &values)?.first().map(document).transpose()).await
    }

    /// One attempt.
    pub(crate) async fn incoming(&self, id: IncomingId) -> Result<Option<IncomingTransfer>, StoreError> {
        let sql = "SELECT document FROM incoming WHERE id = $1";
        self.run(move |database| database.query(sql, &[id.0.into()])?.first().map(document).transpose()).await
    }
}

pub(super) fn recover(database: &mut dyn Database) -> Result<RecoveredIncoming, Fault> {
    let record = |row: &Row| {
        let key = AttemptKey { instance: row.number("instance")?, serial: row.number("serial")? };
        Ok(IncomingRecord { key, transfer: document(row)?, may_free_space: false })
    };
    let rows = database.query("SELECT * FROM incoming WHERE finished_ms IS NULL", &[])?;
    let running = rows.iter().map(record).collect::<Result<_, Fault>>()?;
    let rows = database.query("SELECT coalesce(max(id), 0) AS last FROM incoming", &[])?;
    Ok(RecoveredIncoming { running, last_id: rows.first().map_or(Ok(0), |row| row.number("last"))? })
}

/// Removes attempts that ended before `before_ms`. The newest row stays, so that no id is used twice.
pub(super) fn prune(database: &mut dyn Database, before_ms: u64) -> Result<u64, Fault> {
    let sql = "DELETE FROM incoming WHERE finished_ms < $1 AND id < (SELECT max(id) FROM incoming)";
    database.execute(sql, &[before_ms.into()])
}

fn write(
    database: &mut dyn Database,
    trims: &Trims,
    batch: Vec<IncomingRecord>,
    per_peer_max: u64,
) -> Result<Vec<Written>, Fault> {
    atomically(database, |database| {
        let mut written = Vec::new();
        for record in batch {
            let is_new = replace(database, &record)?;
            if is_new && record.has_ended() {
                super::access::audit_peer(database, trims, &record.audit_record(), per_peer_max)?;
                let peer = &record.transfer.peer;
                if trims.note_insert(Log::Incoming(peer.clone()), per_peer_max) {
                    database.execute(TRIM, &[peer.into(), per_peer_max.into()])?;
                }
            }
            written.push(Written { record, is_new });
        }
        Ok(written)
    })
}

/// Writes a record unless the end of its attempt is stored already. Returns whether it did.
fn replace(database: &mut dyn Database, record: &IncomingRecord) -> Result<bool, Fault> {
    let IncomingRecord { key, transfer, .. } = record;
    let running = "DELETE FROM incoming WHERE instance = $1 AND serial = $2 AND finished_ms IS NULL";
    database.execute(running, &[key.instance.into(), key.serial.into()])?;
    let values = [
        transfer.id.0.into(),
        key.instance.into(),
        key.serial.into(),
        (&transfer.peer).into(),
        transfer.state.name().into(),
        transfer.finished_at.map(dwcp_api::Timestamp::unix_ms).into(),
        Value::json(transfer)?,
    ];
    Ok(database.execute(INSERT, &values)? > 0)
}

fn page(database: &mut dyn Database, query: PageQuery) -> Result<Vec<IncomingTransfer>, Fault> {
    let mut sql = "SELECT document FROM incoming WHERE finished_ms IS NOT NULL AND id < $1".to_owned();
    let mut values = vec![query.below.unwrap_or(u64::MAX).min(i64::MAX.cast_unsigned()).into()];
    let state = query.state.map(|state| Value::from(state.name()));
    for (column, value) in [("state", state), ("peer", query.peer.map(Value::Text))] {
        if let Some(value) = value {
            values.push(value);
            sql.push_str(&format!(" AND {column} = ${}", values.len()));
        }
    }
    values.push(query.limit.into());
    sql.push_str(&format!(" ORDER BY id DESC LIMIT ${}", values.len()));
    database.query(&sql, &values)?.iter().map(document).collect()
}

fn document(row: &Row) -> Result<IncomingTransfer, Fault> {
    let parsed = serde_json::from_str(&row.text("document")?);
    parsed.map_err(|error| Fault::Damaged(format!("an incoming transfer: {error}")))
}

const INSERT: &str = "INSERT INTO incoming (id, instance, serial, peer, state, finished_ms, document)
    VALUES ($1, $2, $3, $4, $5, $6, $7) ON CONFLICT (instance, serial) DO NOTHING";
const TRIM: &str = "DELETE FROM incoming WHERE peer = $1 AND finished_ms IS NOT NULL
    AND id <= (SELECT id FROM incoming WHERE peer = $1 ORDER BY id DESC LIMIT 1 OFFSET $2)";
/// The number of records kept for each peer, and also the number of audit entries. Together they typically take 10 MB.
const PER_PEER_MAX: u64 = 10_000;

#[cfg(test)]
mod tests {
    use dwcp_api::{IncomingDirection, Timestamp, TransferState};

    use super::super::access::audited;
    use super::super::sqlite::Sqlite;
    use super::*;

    fn running(id: u64, peer: &str) -> IncomingRecord {
        let started_at = Timestamp::from_unix_ms(id);
        let transfer =
            IncomingTransfer::new(IncomingId(id), peer.into(), IncomingDirection::Receive, started_at);
        IncomingRecord { key: AttemptKey { instance: u64::MAX, serial: id }, transfer, may_free_space: false }
    }

    fn ended(id: u64, peer: &str) -> IncomingRecord {
        let mut record = running(id, peer);
        record.transfer.state = TransferState::Done;
        record.transfer.finished_at = Some(Timestamp::from_unix_ms(id));
        record
    }

    fn ended_ids(database: &mut dyn Database) -> Vec<u64> {
        let query = PageQuery { state: None, peer: None, below: None, limit: 100 };
        page(database, query).unwrap().iter().map(|transfer| transfer.id.0).collect()
    }

    #[test]
    fn a_peer_displaces_only_its_own_records() {
        let directory = tempfile::tempdir().unwrap();
        let mut database = Sqlite::open(&directory.path().join("control.db")).unwrap();
        let trims = Trims::default();
        write(&mut database, &trims, vec![ended(1, "quiet"), running(2, "loud")], 3).unwrap();
        write(&mut database, &trims, (3..10).map(|id| ended(id, "loud")).collect(), 3).unwrap();
        assert_eq!(ended_ids(&mut database), [9, 8, 7, 1]);
        let entries = audited(&mut database, None, 100).unwrap();
        let ids: Vec<&str> = entries.iter().map(|entry| entry.request_id.as_str()).collect();
        assert_eq!(ids, ["in-9", "in-8", "in-7", "in-1"]);

        prune(&mut database, 1000).unwrap();
        let recovered = recover(&mut database).unwrap();
        assert_eq!((recovered.running, recovered.last_id), (vec![running(2, "loud")], 9));
        assert_eq!(ended_ids(&mut database), [9]);
    }

    #[test]
    fn a_full_log_is_trimmed_in_batches_and_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let mut database = Sqlite::open(&directory.path().join("control.db")).unwrap();
        let mut rows_after = |trims: &Trims, ids: std::ops::Range<u64>| {
            write(&mut database, trims, ids.map(|id| ended(id, "loud")).collect(), 300).unwrap();
            ["incoming", "audit"]
                .map(|table| database.query(&format!("SELECT 1 FROM {table}"), &[]).unwrap().len())
        };
        let trims = Trims::default();
        assert_eq!(rows_after(&trims, 1..304), [302, 302]);
        assert_eq!(rows_after(&trims, 304..305), [300, 300]);
        assert_eq!(rows_after(&Trims::default(), 305..306), [300, 300]);
    }
}
