//! Backup and restore. A backup is taken while the store is in use, verified before it is trusted, and restored at the
//! next start. It is an ordinary SQLite file.
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dwcp_api::BackupCheck;
use rusqlite::{Connection, OpenFlags};

use super::database::{Database, Fault, atomically};
use super::sqlite::Sqlite;
use super::writer::operation;
use super::{StoreError, access, restored_work, schema};

/// A temporary backup file, which is deleted on drop unless it was renamed.
#[derive(Debug)]
pub(crate) struct TempFile(PathBuf);

impl TempFile {
    /// Picks a name in the store's directory, which is on a file system sized for the store.
    pub(crate) fn next_to(store: &Path) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        // Relaxed: the number only has to be unique.
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        Self(store.with_extension(format!("db.aside-{}-{number}", std::process::id())))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // The file may never have been created, or may have been renamed.
        drop(std::fs::remove_file(&self.0));
    }
}

/// A summary of a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BackupSummary {
    /// The schema version.
    pub(crate) layout: i64,
    /// The number of transfers.
    pub(crate) transfers: u64,
    /// The number of unfinished transfers.
    pub(crate) unfinished: u64,
}

/// Verifies a received backup and describes it for the API, as one that is not staged.
///
/// # Errors
/// As [`inspect`].
pub(crate) fn check_backup(backup: &TempFile) -> Result<BackupCheck, StoreError> {
    let BackupSummary { layout, transfers, unfinished } = inspect(backup.path())?;
    // The rows can be read only in the newest schema. The backup keeps its own, because an earlier version may be the
    // one that starts next.
    let migrated = TempFile::next_to(backup.path());
    let mut database = if layout == schema::newest() {
        Sqlite { connection: open_read_only(backup.path())? }
    } else {
        std::fs::copy(backup.path(), migrated.path())
            .map_err(|error| StoreError::Operation(error.to_string()))?;
        Sqlite::open(migrated.path())?
    };
    Ok(BackupCheck {
        schema: BackupCheck::SCHEMA,
        layout: layout.unsigned_abs(),
        transfers,
        unfinished,
        waits_for_restart: false,
        paused_transfers: restored_work::list_transfers(&mut database).map_err(unusable)?,
        paused_watches: restored_work::list_watches(&mut database).map_err(unusable)?,
    })
}

/// Writes a consistent backup to `target`, which must not exist.
pub(super) fn copy(database: &mut dyn Database, target: &Path) -> Result<(), StoreError> {
    // SQLite would create the file with the umask's mode, and accepts an empty one.
    dwcp_sys::fs::create_private(target).map_err(|error| StoreError::Operation(error.to_string()))?;
    database.backup(target).map_err(operation)?;
    // VACUUM INTO does not flush (SQLite documentation, lang_vacuum.html).
    let flushed = std::fs::File::open(target).and_then(|file| file.sync_all());
    flushed.map_err(|error| StoreError::Operation(error.to_string()))
}

/// Copies all rows of all tables. The tables of `to` must be empty.
pub(super) fn copy_rows(from: &mut dyn Database, to: &mut dyn Database) -> Result<(), Fault> {
    atomically(to, |to| {
        for table in schema::TABLES {
            copy_table(from, to, table)?;
        }
        to.sync_sequences()
    })
}

/// Copies in pages, because the history may not fit in memory.
fn copy_table(from: &mut dyn Database, to: &mut dyn Database, table: &str) -> Result<(), Fault> {
    let page = format!("SELECT * FROM {table} ORDER BY 1 LIMIT $1 OFFSET $2");
    for number in 0_u64.. {
        let rows = from.query(&page, &[PAGE_ROWS.into(), (number * PAGE_ROWS).into()])?;
        let Some(first) = rows.first() else { break };
        let placeholders: Vec<String> = (1..=first.columns.len()).map(|index| format!("${index}")).collect();
        let (columns, placeholders) = (first.columns.join(", "), placeholders.join(", "));
        let insert = format!("INSERT INTO {table} ({columns}) VALUES ({placeholders})");
        for row in &rows {
            to.execute(&insert, &row.values)?;
        }
    }
    Ok(())
}

/// Restores a pending backup into a PostgreSQL server. Saves the previous contents to a file, and returns its path.
///
/// # Errors
/// The backup is unusable or the server rejected it. The server is then unchanged.
pub(super) fn import_pending(
    database: &mut dyn Database,
    store: &Path,
    now_ms: u64,
) -> Result<Option<PathBuf>, StoreError> {
    let pending = pending(store);
    if !pending.exists() {
        return Ok(None);
    }
    let kept = store.with_extension(format!("db.pre-restore-{now_ms}"));
    let imported = inspect(&pending).and_then(|_| {
        copy(database, &kept)?;
        let mut file = Sqlite::open(&pending)?;
        access::copy_revocations(database, &mut file).map_err(unusable)?;
        // A damaged row may be the reason for the restore, and the jobs are paused in any case.
        if let Err(error) = restored_work::copy_job_states(database, &mut file) {
            tracing::warn!(component = "store", %error, "cannot read the previous states of the transfers");
        }
        restored_work::pause(&mut file, now_ms).map_err(unusable)?;
        atomically(database, |database| replace_rows(&mut file, database)).map_err(unusable)
    });
    let name = if imported.is_ok() { "db.restored" } else { "db.rejected" };
    std::fs::rename(&pending, store.with_extension(name)).map_err(install_error)?;
    // Flush the rename. Otherwise a power failure of this host could undo it while the server keeps its data, and the
    // backup would be restored again and erase newer jobs.
    let directory = store.parent().unwrap_or(Path::new("."));
    std::fs::File::open(directory).and_then(|directory| directory.sync_all()).map_err(install_error)?;
    imported.map(|()| Some(kept))
}

fn replace_rows(from: &mut dyn Database, to: &mut dyn Database) -> Result<(), Fault> {
    for table in schema::TABLES {
        to.execute(&format!("DELETE FROM {table}"), &[])?;
    }
    for table in schema::TABLES {
        copy_table(from, to, table)?;
    }
    to.sync_sequences()
}

/// Opens a backup read-only and verifies all of it.
///
/// # Errors
/// It is corrupt, from a later version, or not a job store.
pub(crate) fn inspect(file: &Path) -> Result<BackupSummary, StoreError> {
    let connection = open_read_only(file)?;
    let query = |sql: &str| connection.query_row(sql, [], |row| row.get::<_, i64>(0));
    let check = connection.query_row("PRAGMA integrity_check(1)", [], |row| row.get::<_, String>(0));
    let check = check.map_err(unusable)?;
    if check != "ok" {
        return Err(StoreError::Copy(format!("it is damaged: {check}")));
    }
    let layout = query("PRAGMA user_version").map_err(unusable)?;
    let known = schema::newest();
    if layout > known {
        return Err(StoreError::Copy(format!(
            "it is from a later version (schema {layout}; this version supports {known}); restore it with that version"
        )));
    }
    let count = |sql: &str| {
        query(sql)
            .map(|count| count.unsigned_abs())
            .map_err(|error| StoreError::Copy(format!("it is not a job store: {error}")))
    };
    Ok(BackupSummary {
        layout,
        transfers: count("SELECT count(*) FROM jobs")?,
        unfinished: count("SELECT count(*) FROM jobs WHERE finished_ms IS NULL")?,
    })
}

/// Stages a verified backup for the next start, replacing any staged one. The file is given the same owner as the
/// directory, so that control can read it whichever user staged it.
///
/// # Errors
/// An I/O error. At most the previously staged backup is then pending.
pub(crate) fn stage_restore(copy: &TempFile, store: &Path) -> Result<(), StoreError> {
    let placed = || -> std::io::Result<()> {
        let directory = store.parent().unwrap_or(Path::new("."));
        let owner = std::fs::metadata(directory)?;
        if nix::unistd::geteuid().is_root() {
            std::os::unix::fs::chown(copy.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
        let pending = pending(store);
        // A crash during an earlier restore may have left a journal, which SQLite would replay into this backup.
        for suffix in ["-wal", "-shm", "-journal"] {
            let log = with_suffix(&pending, suffix);
            if log.exists() {
                std::fs::remove_file(&log)?;
            }
        }
        std::fs::rename(copy.path(), pending)?;
        std::fs::File::open(directory)?.sync_all()
    };
    placed().map_err(install_error)
}

/// Whether a control has the store open. False if the store is corrupt or missing.
pub(crate) fn is_in_use(store: &Path) -> bool {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let Ok(connection) = Connection::open_with_flags(store, flags) else { return false };
    let locked = connection
        .busy_timeout(Duration::from_millis(200))
        .and_then(|()| connection.execute_batch("BEGIN IMMEDIATE; ROLLBACK"));
    locked.is_err_and(|error| error.sqlite_error_code() == Some(rusqlite::ErrorCode::DatabaseBusy))
}

/// Deletes the staged backup, and returns whether there was one.
///
/// # Errors
/// An I/O error. The backup may then still be staged.
pub(crate) fn forget_pending(store: &Path) -> std::io::Result<bool> {
    match std::fs::remove_file(pending(store)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(false),
        removed => removed?,
    }
    std::fs::File::open(store.parent().unwrap_or(Path::new(".")))?.sync_all()?;
    Ok(true)
}

/// The path of the staged backup.
fn pending(store: &Path) -> PathBuf {
    store.with_extension("db.pending")
}

/// Replaces the store with the staged backup, before the store is opened. Keeps the previous store next to it, and
/// returns its path.
///
/// # Errors
/// The backup is unusable. The store is then unchanged, and the backup is renamed.
pub(super) fn adopt_pending(store: &Path, now_ms: u64) -> Result<Option<PathBuf>, StoreError> {
    let pending = pending(store);
    if !pending.exists() {
        return Ok(None);
    }
    let reject = |error: StoreError| {
        std::fs::rename(&pending, store.with_extension("db.rejected")).map_or_else(install_error, |()| error)
    };
    inspect(&pending).map_err(reject)?;
    if store.exists()
        && let Err(error) = carry_over(store, &pending)
    {
        if matches!(error, StoreError::Owned { .. }) {
            // Another control is using the store, so do not move it.
            return Err(error);
        }
        // The previous store may be corrupt, which may be the reason for the restore.
        let next = "API keys revoked since the backup may be valid again; check `dwcp auth key list`";
        tracing::warn!(component = "store", %error, next, "cannot read the previous store");
    }
    // This precedes the rename, so that no crash can leave a store whose work would start.
    pause_work(&pending, now_ms).map_err(reject)?;
    let kept = store.with_extension(format!("db.pre-restore-{now_ms}"));
    for suffix in ["", "-wal", "-shm"] {
        let from = with_suffix(store, suffix);
        if from.exists() {
            std::fs::rename(&from, with_suffix(&kept, suffix)).map_err(install_error)?;
        }
    }
    std::fs::rename(&pending, store).map_err(install_error)?;
    if let Some(directory) = store.parent() {
        std::fs::File::open(directory).and_then(|directory| directory.sync_all()).map_err(install_error)?;
    }
    Ok(Some(kept))
}

fn install_error(error: std::io::Error) -> StoreError {
    StoreError::Copy(format!("it cannot be moved into place: {error}"))
}

/// Copies from the previous store what a restore must not undo.
fn carry_over(store: &Path, copy: &Path) -> Result<(), StoreError> {
    let mut previous = match Sqlite::open(store) {
        Err(StoreError::Newer { .. }) => Sqlite::open_without_migrating(store)?,
        opened => opened?,
    };
    let mut copy = Sqlite::open(copy)?;
    access::copy_revocations(&mut previous, &mut copy).map_err(operation)?;
    restored_work::copy_job_states(&mut previous, &mut copy).map_err(operation)?;
    copy.checkpoint_and_close().map_err(operation)
}

fn pause_work(backup: &Path, now_ms: u64) -> Result<(), StoreError> {
    let mut backup = Sqlite::open(backup)?;
    restored_work::pause(&mut backup, now_ms).map_err(unusable)?;
    backup.checkpoint_and_close().map_err(unusable)
}

fn open_read_only(file: &Path) -> Result<Connection, StoreError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    Connection::open_with_flags(file, flags).map_err(unusable)
}

fn unusable(error: impl ToString) -> StoreError {
    StoreError::Copy(error.to_string())
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

const PAGE_ROWS: u64 = 1000;
/// The largest accepted backup.
pub(crate) const BACKUP_BYTES_MAX: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a store without its thread, which would close the file asynchronously.
    fn store(file: &Path) {
        drop(Sqlite::open(file).unwrap());
    }

    #[test]
    fn staged_backup_is_restored_and_the_old_store_kept() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("control.db");
        let mut database = Sqlite::open(&file).unwrap();
        database.connection.execute("INSERT INTO jobs (direction, peer, sources, destination, streams, created_ms) VALUES ('send', 'a', x'', x'61', 0, 1)", []).unwrap();
        copy(&mut database, &pending(&file)).unwrap();
        database.connection.execute("DELETE FROM jobs", []).unwrap();
        drop(database);
        assert_eq!(inspect(&pending(&file)).unwrap().transfers, 1);
        let kept = adopt_pending(&file, 77).unwrap().unwrap();
        assert!(kept.ends_with("control.db.pre-restore-77") && kept.exists(), "{}", kept.display());
        assert_eq!(
            inspect(&file).unwrap(),
            BackupSummary { layout: schema::newest(), transfers: 1, unfinished: 1 }
        );
        assert_eq!(inspect(&kept).unwrap().transfers, 0);
        assert_eq!(adopt_pending(&file, 78).unwrap(), None);
        store(&file);
    }

    #[test]
    fn stale_journal_is_not_replayed_into_a_new_backup() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("control.db");
        let mut database = Sqlite::open(&file).unwrap();
        let logs = ["-wal", "-shm", "-journal"].map(|suffix| with_suffix(&pending(&file), suffix));
        for log in &logs {
            std::fs::write(log, "of another copy").unwrap();
        }
        let temp = TempFile::next_to(&file);
        copy(&mut database, temp.path()).unwrap();
        stage_restore(&temp, &file).unwrap();
        assert!(pending(&file).exists() && logs.iter().all(|log| !log.exists()));
    }

    #[test]
    fn backup_error_omits_the_temporary_file_name() {
        let directory = tempfile::tempdir().unwrap();
        let temp = TempFile::next_to(&directory.path().join("control.db"));
        std::fs::write(temp.path(), "no database at all").unwrap();
        let error = inspect(temp.path()).unwrap_err().to_string();
        assert!(error.starts_with("the backup cannot be used: ") && !error.contains("control.db"), "{error}");
    }

    #[test]
    fn invalid_backup_changes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("control.db");
        store(&file);
        let before = std::fs::read(&file).unwrap();
        for bytes in [&b"no database at all"[..], b"", &before[..before.len() / 2]] {
            std::fs::write(pending(&file), bytes).unwrap();
            assert!(adopt_pending(&file, 1).is_err(), "{} bytes", bytes.len());
            assert!(!pending(&file).exists() && file.with_extension("db.rejected").exists());
        }
        assert_eq!(std::fs::read(&file).unwrap(), before);
        let later = Connection::open(pending(&file)).unwrap();
        later.execute_batch("CREATE TABLE jobs (finished_ms); PRAGMA user_version = 999").unwrap();
        drop(later);
        let error = adopt_pending(&file, 1).unwrap_err().to_string();
        assert!(error.contains("later version"), "{error}");
    }
}
