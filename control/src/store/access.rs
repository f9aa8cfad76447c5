//! Rows of API keys and of the audit log.
use std::collections::BTreeSet;

use dwcp_api::Role;

use super::LastBackup;
use super::database::{Database, Fault, Row, atomically};
use super::trims::{Log, Trims};
use crate::auth::api_keys::{ApiKey, AuditRecord};

pub(super) const TABLES: &str = "CREATE TABLE api_keys (
    id TEXT PRIMARY KEY,
    name TEXT NOT NULL,
    role TEXT NOT NULL,
    digest BLOB NOT NULL,
    created_ms INTEGER NOT NULL,
    expires_ms INTEGER
) STRICT;
CREATE TABLE audit (
    number INTEGER PRIMARY KEY AUTOINCREMENT,
    at_ms INTEGER NOT NULL,
    who TEXT NOT NULL,
    role TEXT NOT NULL,
    method TEXT NOT NULL,
    path TEXT NOT NULL,
    status INTEGER NOT NULL,
    request_id TEXT NOT NULL
) STRICT";

/// Adds the column that describes a request's change.
pub(super) const DETAIL: &str = "ALTER TABLE audit ADD COLUMN detail TEXT NOT NULL DEFAULT ''";

/// Every key.
pub(super) fn keys(database: &mut dyn Database) -> Result<Vec<ApiKey>, Fault> {
    database.query("SELECT * FROM api_keys ORDER BY id", &[])?.iter().map(key).collect()
}

fn key(row: &Row) -> Result<ApiKey, Fault> {
    let role = row.text("role")?;
    let known = Role::ALL.into_iter().find(|known| known.name() == role);
    let digest = row.bytes("digest")?;
    Ok(ApiKey {
        id: row.text("id")?,
        name: row.text("name")?,
        // An unknown role gets the least privilege.
        role: known.unwrap_or(Role::Read),
        digest: digest.try_into().map_err(|_| Fault::Damaged("invalid API key digest".into()))?,
        created_ms: row.number("created_ms")?,
        expires_ms: row.optional_integer("expires_ms")?.map(i64::cast_unsigned),
    })
}

/// Stores an API key.
pub(super) fn insert_key(database: &mut dyn Database, key: &ApiKey) -> Result<(), Fault> {
    let sql = "INSERT INTO api_keys (id, name, role, digest, created_ms, expires_ms)
        VALUES ($1, $2, $3, $4, $5, $6)";
    let values = [
        (&key.id).into(),
        (&key.name).into(),
        key.role.name().into(),
        key.digest.to_vec().into(),
        key.created_ms.into(),
        key.expires_ms.into(),
    ];
    database.execute(sql, &values)?;
    Ok(())
}

/// Deletes an API key.
pub(super) fn delete_key(database: &mut dyn Database, id: &str) -> Result<(), Fault> {
    database.execute("DELETE FROM api_keys WHERE id = $1", &[id.into()])?;
    Ok(())
}

/// Adds an entry to the audit log and removes the oldest ones beyond the bound. An entry that another node causes
/// displaces only that node's entries.
pub(super) fn audit(database: &mut dyn Database, trims: &Trims, record: &AuditRecord) -> Result<(), Fault> {
    if record.role == crate::incoming::AUDIT_ROLE {
        return audit_peer(database, trims, record, AUDIT_PER_PEER_MAX);
    }
    insert_audit(database, record)?;
    if trims.note_insert(Log::Requests, AUDIT_MAX) {
        trim_requests(database, AUDIT_MAX)?;
    }
    Ok(())
}

/// Adds an entry that another node has caused, and keeps that node's newest `keep` entries.
pub(super) fn audit_peer(
    database: &mut dyn Database,
    trims: &Trims,
    record: &AuditRecord,
    keep: u64,
) -> Result<(), Fault> {
    insert_audit(database, record)?;
    let who = &record.who;
    if !trims.note_insert(Log::PeerAudit(who.clone()), keep) {
        return Ok(());
    }
    let is_theirs = format!("role = '{}' AND who = $1", crate::incoming::AUDIT_ROLE);
    let sql = format!(
        "DELETE FROM audit WHERE {is_theirs}
        AND number <= (SELECT number FROM audit WHERE {is_theirs} ORDER BY number DESC LIMIT 1 OFFSET $2)"
    );
    database.execute(&sql, &[who.into(), keep.into()]).map(drop)
}

/// Keeps the newest `keep` requests. Revocations are never removed, because they stop an old backup from reviving a
/// key. Entries about incoming transfers have their own limit and do not count here.
fn trim_requests(database: &mut dyn Database, keep: u64) -> Result<(), Fault> {
    let is_request = format!("role <> '{}'", crate::incoming::AUDIT_ROLE);
    let sql = format!(
        "DELETE FROM audit WHERE {is_request} AND NOT ({IS_REVOCATION})
        AND number <= (SELECT number FROM audit WHERE {is_request} ORDER BY number DESC LIMIT 1 OFFSET $1)"
    );
    database.execute(&sql, &[keep.into()]).map(drop)
}

/// Removes the entries before `before_ms`, except revocations and the one that [`last_backup`] reads.
pub(super) fn prune(database: &mut dyn Database, before_ms: u64) -> Result<(), Fault> {
    let sql = format!(
        "DELETE FROM audit WHERE at_ms < $1 AND NOT ({IS_REVOCATION})
        AND number <> (SELECT coalesce(max(number), 0) FROM audit WHERE path = $2 AND status = 200)"
    );
    database.execute(&sql, &[before_ms.into(), dwcp_api::paths::BACKUP.into()]).map(drop)
}

/// Adds an entry to the audit log. The caller bounds the log.
fn insert_audit(database: &mut dyn Database, record: &AuditRecord) -> Result<(), Fault> {
    let sql = "INSERT INTO audit (at_ms, who, role, method, path, status, request_id, detail)
        VALUES ($1, $2, $3, $4, $5, $6, $7, $8)";
    let values = [
        record.at_ms.into(),
        (&record.who).into(),
        (&record.role).into(),
        (&record.method).into(),
        (&record.path).into(),
        record.status.into(),
        (&record.request_id).into(),
        (&record.detail).into(),
    ];
    database.execute(sql, &values)?;
    Ok(())
}

/// Audit entries numbered below `below`, newest first.
pub(super) fn audited(
    database: &mut dyn Database,
    below: Option<u64>,
    limit: u16,
) -> Result<Vec<AuditRecord>, Fault> {
    let sql = "SELECT * FROM audit WHERE number < $1 ORDER BY number DESC LIMIT $2";
    let below = below.unwrap_or(u64::MAX).min(i64::MAX.cast_unsigned());
    database.query(sql, &[below.into(), limit.into()])?.iter().map(record).collect()
}

fn record(row: &Row) -> Result<AuditRecord, Fault> {
    Ok(AuditRecord {
        number: row.number("number")?,
        at_ms: row.number("at_ms")?,
        who: row.text("who")?,
        role: row.text("role")?,
        method: row.text("method")?,
        path: row.text("path")?,
        status: row.small("status")?,
        request_id: row.text("request_id")?,
        detail: row.text("detail")?,
    })
}

/// Revokes, in a backup, the API keys that have been revoked since the backup was taken. The audit entries of the
/// revocations are copied too, even for keys that this backup lacks, because another backup that is restored later may
/// contain those keys.
pub(super) fn copy_revocations(previous: &mut dyn Database, copy: &mut dyn Database) -> Result<(), Fault> {
    let sql = format!("SELECT * FROM audit WHERE {IS_REVOCATION} ORDER BY number");
    let revocations = previous.query(&sql, &[])?;
    let known = copy.query(&sql, &[])?;
    let known = known.iter().map(|row| row.text("path")).collect::<Result<BTreeSet<_>, _>>()?;
    atomically(copy, |copy| {
        for row in &revocations {
            let revocation = record(row)?;
            let id = revocation.path.rsplit('/').next().unwrap_or_default();
            delete_key(copy, id)?;
            if !known.contains(&revocation.path) {
                insert_audit(copy, &revocation)?;
            }
        }
        Ok(())
    })
}

/// The last backup, from the audit log.
pub(super) fn last_backup(database: &mut dyn Database) -> Result<Option<LastBackup>, Fault> {
    let sql = "SELECT at_ms, detail FROM audit WHERE path = $1 AND status = 200 ORDER BY number DESC LIMIT 1";
    let rows = database.query(sql, &[dwcp_api::paths::BACKUP.into()])?;
    let Some(row) = rows.first() else { return Ok(None) };
    let (at_ms, detail) = (row.number("at_ms")?, row.text("detail")?);
    // For example, `86016 bytes`.
    let bytes = detail.split(' ').next().and_then(|bytes| bytes.parse().ok());
    Ok(bytes.map(|bytes| LastBackup { unix_ms: at_ms, bytes }))
}

const AUDIT_MAX: u64 = 100_000;
const AUDIT_PER_PEER_MAX: u64 = 10_000;
/// Matches the audit entry of a revocation. The path is [`dwcp_api::paths::AUTH_KEY_PATTERN`].
const IS_REVOCATION: &str = "method = 'DELETE' AND status = 200 AND path LIKE '/api/v1/auth/keys/%'";

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::backup::adopt_pending;
    use super::super::sqlite::Sqlite;
    use super::*;

    fn line(method: &str, path: &str) -> AuditRecord {
        AuditRecord {
            number: 0,
            at_ms: 1,
            who: "root".into(),
            role: "admin".into(),
            method: method.into(),
            path: path.into(),
            status: 200,
            request_id: "1".into(),
            detail: String::new(),
        }
    }

    fn revocation() -> AuditRecord {
        line("DELETE", &dwcp_api::paths::AUTH_KEY_PATTERN.replace("{id}", "0a0b"))
    }

    fn with_key(file: &Path) -> Sqlite {
        let mut database = Sqlite::open(file).unwrap();
        let (id, name) = ("0a0b".into(), "grafana".into());
        let key = ApiKey { id, name, role: Role::Read, digest: [7; 32], created_ms: 1, expires_ms: None };
        insert_key(&mut database, &key).unwrap();
        database
    }

    #[test]
    fn revocation_survives_a_backup_without_the_key() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| directory.path().join(name);
        let mut previous = Sqlite::open(&file("former")).unwrap();
        insert_audit(&mut previous, &revocation()).unwrap();
        let mut older = Sqlite::open(&file("older")).unwrap();
        // The operation is idempotent.
        for _ in 0..2 {
            copy_revocations(&mut previous, &mut older).unwrap();
            assert_eq!(audited(&mut older, None, 10).unwrap().len(), 1);
        }
        let mut newer = with_key(&file("newer"));
        copy_revocations(&mut older, &mut newer).unwrap();
        assert!(keys(&mut newer).unwrap().is_empty());
    }

    #[test]
    fn audit_log_trimming_keeps_revocations() {
        let directory = tempfile::tempdir().unwrap();
        let mut database = Sqlite::open(&directory.path().join("control.db")).unwrap();
        insert_audit(&mut database, &line("POST", dwcp_api::paths::DRAIN)).unwrap();
        insert_audit(&mut database, &revocation()).unwrap();
        insert_audit(&mut database, &line("POST", dwcp_api::paths::DRAIN)).unwrap();
        let of_peer = AuditRecord { role: crate::incoming::AUDIT_ROLE.into(), ..line("RECEIVE", "/") };
        insert_audit(&mut database, &of_peer).unwrap();
        trim_requests(&mut database, 1).unwrap();
        let last_id =
            audited(&mut database, None, 10).unwrap().iter().map(|it| it.number).collect::<Vec<_>>();
        assert_eq!(last_id, [4, 3, 2], "an entry of a peer displaces no request");
    }

    /// A downgrade restores a backup that the older version made.
    #[test]
    fn revocations_are_read_from_the_state_of_a_later_version() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("control.db");
        let mut later = Sqlite::open(&file).unwrap();
        insert_audit(&mut later, &revocation()).unwrap();
        later.connection.pragma_update(None, "user_version", 999).unwrap();
        drop(later);
        with_key(&directory.path().join("control.db.pending")).checkpoint_and_close().unwrap();
        assert!(adopt_pending(&file, 1).unwrap().is_some());
        assert!(keys(&mut Sqlite::open(&file).unwrap()).unwrap().is_empty());
    }

    #[test]
    fn old_entries_expire_except_revocations_and_the_last_backup() {
        let directory = tempfile::tempdir().unwrap();
        let mut database = Sqlite::open(&directory.path().join("control.db")).unwrap();
        let backup = || line("POST", dwcp_api::paths::BACKUP);
        let drain = || line("POST", dwcp_api::paths::DRAIN);
        for record in [backup(), revocation(), backup(), drain(), AuditRecord { at_ms: 2, ..drain() }] {
            insert_audit(&mut database, &record).unwrap();
        }
        prune(&mut database, 2).unwrap();
        let entries = audited(&mut database, None, 10).unwrap();
        assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.number)), [5, 3, 2]);
    }
}
