//! Keeps allocated space in a voter's database, so that the cluster can still decide a rollback when the disk is full.
//!
//! SQLite reuses the free pages of its database and the blocks of its write-ahead log, and shrinks neither. One large value
//! that is written and deleted thus reserves space in both. `fallocate` would need a second descriptor of the database, and
//! closing that would release SQLite's locks (fcntl(2)).
use std::path::Path;

use rusqlite::Connection;

/// Restores the reserve if half of it is used up, and the disk has room.
pub(crate) fn maintain(connection: &Connection, file: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let pragma = |name| connection.pragma_query_value(None, name, |row| row.get::<_, u32>(0)).map(u64::from);
    let page_bytes = pragma("page_size")?;
    let free_bytes = pragma("freelist_count")? * page_bytes;
    // One transaction can replace a checkpoint, which has the whole state.
    let wanted_bytes = pragma("page_count")? * page_bytes - free_bytes + RESERVE_BYTES_MIN;
    // The log starts again from its beginning well before it has used the reserve.
    connection.pragma_update(None, "wal_autocheckpoint", (RESERVE_BYTES_MIN / 4 / page_bytes) as u32)?;
    let mut log = file.as_os_str().to_owned();
    log.push("-wal");
    let log_bytes = std::fs::metadata(log)?.len();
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

const RESERVE_BYTES_MIN: u64 = 4 << 20;
/// No [`crate::store::Note`] has this kind.
const KIND: u8 = u8::MAX;
