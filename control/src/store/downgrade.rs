//! Reverts migrations, so that an earlier version can open the database with every transfer that it has accepted.
use dwcp_abi::wire::{SyncFlag, TreeOptions, WatchJob};
use dwcp_api::TransferState;
use dwcp_outcome::{Cause, CauseKind};

use super::database::{Database, Fault, atomically};
use super::{Location, StoreError, jobs, now_ms, postgres, schema, sqlite, watches};

/// Converts the database to the schema `target`, and returns the number of transfers that had to be ended.
///
/// # Errors
/// The database is in use or unusable, or `target` is older than the first release.
pub(crate) fn downgrade(location: &Location, target: usize) -> Result<u64, StoreError> {
    let (mut database, name): (Box<dyn Database>, String) = match location {
        Location::File(file) => (Box::new(sqlite::Sqlite::open(file)?), file.display().to_string()),
        Location::Server { server, .. } => (postgres::open(server)?, server.name()),
    };
    revert(&mut *database, target).map_err(|fault| StoreError::unusable(&name, &fault))
}

fn revert(database: &mut dyn Database, target: usize) -> Result<u64, Fault> {
    let Some(kept) = target.checked_sub(RELEASED) else {
        return Err(Fault::Refused(format!(
            "schema {target} is older than {RELEASED}, the oldest supported one"
        )));
    };
    let before = unfinished(database)?;
    if target <= SCHEMA_OF_0_5 {
        atomically(database, |database| {
            convert_jobs(database, target)?;
            convert_watches(database, target)
        })?;
    }
    for (index, step) in REVERSALS.iter().enumerate().skip(kept).rev() {
        database.migrate(step, RELEASED + index)?;
    }
    // An earlier version would not keep the rows up to date.
    database.execute(super::peer_identities::DROP, &[])?;
    database.execute(super::restricted_work::DROP, &[])?;
    Ok(before - unfinished(database)?)
}

/// An earlier version refuses a job that has an unknown flag.
fn convert_jobs(database: &mut dyn Database, target: usize) -> Result<(), Fault> {
    for mut job in jobs::unfinished(database)? {
        let mut sync = job.request.options.sync.0.clone();
        let Some(word) = flags_of(&mut sync) else { continue };
        let flags = u64::from_le_bytes(*word);
        if let Some(feature) = missing_feature(flags, target) {
            let reason = format!("the node was rolled back to a version without {feature}");
            job.state = TransferState::Failed;
            job.finished_ms = Some(now_ms());
            job.causes = vec![Cause::new(CauseKind::NeedsUpgrade, reason)];
            jobs::update(database, &job)?;
        } else {
            *word = (flags & !dropped_flags(target)).to_le_bytes();
            database.execute("UPDATE jobs SET sync = $1 WHERE id = $2", &[sync.into(), job.id.into()])?;
        }
    }
    Ok(())
}

/// An earlier version skips a watch that has an unknown flag.
fn convert_watches(database: &mut dyn Database, target: usize) -> Result<(), Fault> {
    for mut watch in watches::all(database)? {
        watch.request.sync.extra_flags.retain(|flag| bit((*flag).into()) & dropped_flags(target) == 0);
        if watch.is_paused {
            // An earlier version cannot pause a watch, but it suspends one whose pins it cannot decode.
            watch.pins = b"paused".to_vec();
        }
        watches::write(database, watch)?;
    }
    Ok(())
}

/// The word of flags in a job's column `sync`; `None` if the job has no such options.
fn flags_of(sync: &mut [u8]) -> Option<&mut [u8; 8]> {
    let (_, options) = WatchJob::split(TreeOptions::SYNC, sync).ok()?;
    let start = sync.len() - options.len();
    sync[start..].first_chunk_mut()
}

/// The flags that the version with this schema lacks, and without which a transfer destroys nothing more.
fn dropped_flags(target: usize) -> u64 {
    let added_in_0_5 = bit(SyncFlag::InOrder) | bit(SyncFlag::MakeRoom);
    let added_in_0_6 = bit(SyncFlag::DeleteBefore) | bit(SyncFlag::FreeWhenFull);
    if target < SCHEMA_OF_0_5 { added_in_0_6 | added_in_0_5 } else { added_in_0_6 }
}

/// What a job with these flags cannot do without, if the version with this schema lacks it.
fn missing_feature(flags: u64, target: usize) -> Option<&'static str> {
    let has = |flag| flags & bit(flag) != 0;
    let needs = [
        // Without the flag, the job could replace a device with a regular file.
        (target < SCHEMA_OF_0_5 && has(SyncFlag::WriteDevices), "a safe --write-devices"),
        // The job would delete the files that it has already moved.
        (has(SyncFlag::DeleteBefore) && has(SyncFlag::RemoveSourceFiles), "moves that delete first"),
        (has(SyncFlag::ListedSources), "long lists of sources"),
        (has(SyncFlag::LongList), "long lists of paths"),
        (has(SyncFlag::ListDigests), "listings with digests"),
    ];
    needs.into_iter().find_map(|(is_needed, feature)| is_needed.then_some(feature))
}

fn bit(flag: SyncFlag) -> u64 {
    1 << flag as u8
}

fn unfinished(database: &mut dyn Database) -> Result<u64, Fault> {
    Ok(database.query("SELECT id FROM jobs WHERE finished_ms IS NULL", &[])?.len() as u64)
}

/// The schema of release 0.1.0.
const RELEASED: usize = 15;
const SCHEMA_OF_0_5: usize = 21;

/// The inverse of each later migration, in the order of the migrations. A transfer must not continue without its
/// safeguards or other options, so it fails instead.
const REVERSALS: [&str; schema::NEWEST - RELEASED] = [
    "DROP TABLE incoming; DROP INDEX audit_of_peers; DROP INDEX audit_of_requests",
    "UPDATE jobs SET state = 'failed', finished_ms = coalesce(started_ms, created_ms),
        error = 'the node was rolled back to a version without --max-delete and --backup-dir'
        WHERE finished_ms IS NULL AND length(safeguards) > 0;
    ALTER TABLE jobs DROP COLUMN safeguards",
    "ALTER TABLE jobs DROP COLUMN deadline_ms;
    ALTER TABLE jobs DROP COLUMN expected_bytes;
    ALTER TABLE jobs DROP COLUMN is_promised",
    "UPDATE jobs SET state = 'failed', finished_ms = coalesce(started_ms, created_ms),
        error = 'the node was rolled back to a version without the options of dwcp sync'
        WHERE finished_ms IS NULL AND length(sync) > 0;
    ALTER TABLE jobs DROP COLUMN sync",
    "DROP TABLE watches",
    "ALTER TABLE jobs DROP COLUMN causes; ALTER TABLE jobs DROP COLUMN notes",
    "ALTER TABLE jobs DROP COLUMN pinned_at; ALTER TABLE watches DROP COLUMN is_paused",
];

#[cfg(test)]
mod tests {
    use rusqlite::Connection;

    use super::*;

    /// The columns of all tables, and the names of all indexes.
    fn structure(connection: &Connection) -> String {
        let sql = "SELECT group_concat(line) FROM (SELECT s.name || '.' || coalesce(c.name, '') AS line
            FROM sqlite_schema s LEFT JOIN pragma_table_info(s.name) c ORDER BY 1)";
        connection.query_row(sql, [], |row| row.get(0)).unwrap()
    }

    #[test]
    fn an_earlier_release_finds_only_flags_that_it_knows_and_starts_no_paused_watch() {
        let word = |bits: &[u8]| bits.iter().fold(0_u64, |word, bit| word | 1 << bit).to_le_bytes().to_vec();
        let batch = |bits: &[u8]| [word(&[63]), vec![0xff; 8], vec![1], word(bits)].concat();
        let watch = r#"{"direction": "send", "peer": "b", "sources": ["/s/"], "destination": "d",
            "sync": {"extra_flags": ["safe_links", "in_order"]}}"#;
        for (target, kept, ended) in [(21, &[2, 61, 62][..], 2), (20, &[2], 3)] {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join("control.db");
            let mut database = sqlite::Sqlite::open(&file).unwrap();
            for sync in [
                word(&[2, 58, 59, 61, 62]),
                batch(&[2, 58, 59, 61, 62]),
                word(&[55]),
                word(&[56]),
                word(&[58, SyncFlag::RemoveSourceFiles as u8]),
            ] {
                let insert =
                    "INSERT INTO jobs (direction, peer, sources, destination, streams, created_ms, sync)
                    VALUES ('send', 'a', x'', x'61', 0, 1, $1)";
                database.execute(insert, &[sync.into()]).unwrap();
            }
            database
                .execute("INSERT INTO watches VALUES (1, $1, x'', 0), (2, $1, x'', 1)", &[watch.into()])
                .unwrap();
            drop(database);

            assert_eq!(downgrade(&Location::File(file.clone()), target).unwrap(), ended);
            let mut database = sqlite::Sqlite::open_without_migrating(&file).unwrap();
            let jobs = database.query("SELECT * FROM jobs ORDER BY id", &[]).unwrap();
            assert_eq!(jobs[0].bytes("sync").unwrap(), word(kept));
            assert_eq!(jobs[1].bytes("sync").unwrap(), batch(kept));
            assert_eq!(
                jobs[2].text("error").is_ok_and(|error| error.contains("--write-devices")),
                target == 20
            );
            let watches = database.query("SELECT * FROM watches ORDER BY id", &[]).unwrap();
            let request = watches[0].text("request").unwrap();
            assert!(request.contains("safe_links"), "{request}");
            assert_eq!(request.contains("in_order"), target == 21, "{request}");
            assert!(watches[0].bytes("pins").unwrap().is_empty());
            let pins = watches[1].bytes("pins").unwrap();
            assert!(!pins.is_empty() && dwcp_sys::roots::decode_pins(&pins).is_err());
        }
    }

    #[test]
    fn each_earlier_schema_is_restored_with_its_transfers() {
        for target in RELEASED..=schema::NEWEST {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join("control.db");
            drop(sqlite::Sqlite::open(&file).unwrap());
            let insert =
                "INSERT INTO jobs (direction, peer, sources, destination, streams, created_ms, safeguards)
                VALUES ('send', 'a', x'', x'61', 0, 1, x''), ('send', 'a', x'', x'61', 0, 1, x'01000000000000000000')";
            Connection::open(&file).unwrap().execute(insert, []).unwrap();
            assert_eq!(downgrade(&Location::File(file.clone()), target).unwrap(), u64::from(target < 17));
            let expected = Connection::open_in_memory().unwrap();
            schema::MIGRATIONS[..target].iter().for_each(|step| expected.execute_batch(step).unwrap());
            let found = Connection::open(&file).unwrap();
            assert_eq!(structure(&found), structure(&expected));
            let number = |sql| found.query_row(sql, [], |row| row.get::<_, i64>(0)).unwrap();
            assert_eq!(
                (number("PRAGMA user_version"), number("SELECT count(*) FROM jobs")),
                (target as i64, 2)
            );
            drop(found);
            // This also migrates the database again.
            let error = downgrade(&Location::File(file), RELEASED - 1).unwrap_err().to_string();
            assert!(error.contains("oldest supported"), "{error}");
        }
    }
}
