//! Keeps allocated space in a voter's database, so that the cluster can still decide a rollback when the disk is full.
//!
//! SQLite reuses the free pages of its database and the blocks of its write-ahead log, and shrinks neither. One large value
//! that is written and deleted thus reserves space in both. `fallocate` would need a second descriptor of the database, and
//! closing that would release SQLite's locks (fcntl(2)).
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::{Connection, DEFAULT_NAME, FileControl};

/// Restores the reserve if half of it is used up, and the disk has room.
pub(crate) fn maintain(connection: &Connection, file: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let pragma = |name| connection.pragma_query_value(None, name, |row| row.get::<_, u32>(0)).map(u64::from);
    let page_bytes = pragma("page_size")?;
    let free_bytes = pragma("freelist_count")? * page_bytes;
    // One transaction can replace a checkpoint, which has the whole state.
    let wanted_bytes = pragma("page_count")? * page_bytes - free_bytes + RESERVE_BYTES_MIN;
    // The log starts again from its beginning well before it has used the reserve.
    connection.pragma_update(None, "wal_autocheckpoint", (RESERVE_BYTES_MIN / 4 / page_bytes) as u32)?;
    let log_bytes = std::fs::metadata(log_of(file))?.len();
    if free_bytes.min(log_bytes) >= wanted_bytes / 2 {
        return Ok(());
    }
    // If the value fitted only into the log, it would use up the very reserve.
    let disk = nix::sys::statvfs::statvfs(file)?;
    if disk.blocks_available() * disk.fragment_size() < 4 * wanted_bytes {
        return Ok(());
    }
    connection.execute(
        "INSERT OR REPLACE INTO notes (kind, value) VALUES (?1, zeroblob(?2))",
        (KIND, wanted_bytes.cast_signed()),
    )?;
    connection.execute("DELETE FROM notes WHERE kind = ?1", [KIND])?;
    Ok(())
}

/// Keeps the blocks of the log, which SQLite would delete when the last connection closes. Call it just before closing.
///
/// The log must then be empty. Otherwise SQLite would apply it to an older database that an operator puts in place.
pub(crate) fn keep_log(connection: &Connection, file: &Path) -> Result<(), Box<dyn std::error::Error>> {
    // Only the last connection gets this lock, and it holds the lock until it closes.
    connection.busy_timeout(Duration::ZERO)?;
    connection.execute_batch("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT")?;
    // If the node has left its cluster, the name of the log may belong to a new database. SQLite refuses to write to a
    // database that has moved only if it uses a rollback journal.
    let mut has_moved = 0;
    connection.file_control(DEFAULT_NAME, FileControl::HasMoved(&mut has_moved))?;
    if has_moved != 0 {
        return Err("the database was removed".into());
    }
    let (is_busy, frames, copied): (bool, i64, i64) =
        connection.query_row("PRAGMA wal_checkpoint(FULL)", [], |row| row.try_into())?;
    if is_busy || copied != frames {
        return Err("the checkpoint is incomplete".into());
    }
    // The checkpoint has flushed the database. A log without a valid header has no frames, and SQLite locks no log.
    let log = File::options().write(true).open(log_of(file))?;
    log.write_all_at(&[0; LOG_HEADER_BYTES], 0)?;
    log.sync_data()?;
    Ok(connection.file_control(DEFAULT_NAME, FileControl::PersistWal(&mut 1))?)
}

fn log_of(file: &Path) -> PathBuf {
    let mut log = file.as_os_str().to_owned();
    log.push("-wal");
    log.into()
}

const LOG_HEADER_BYTES: usize = 32;
const RESERVE_BYTES_MIN: u64 = 4 << 20;
/// No [`crate::store::Note`] has this kind.
const KIND: u8 = u8::MAX;
