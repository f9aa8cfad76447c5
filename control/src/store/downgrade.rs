//! Reverts migrations, so that an earlier version can open the database with every transfer that it has accepted.
use super::database::{Database, Fault};
use super::{Location, StoreError, postgres, schema, sqlite};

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
    for (index, step) in REVERSALS.iter().enumerate().skip(kept).rev() {
        database.migrate(step, RELEASED + index)?;
    }
    Ok(before - unfinished(database)?)
}

fn unfinished(database: &mut dyn Database) -> Result<u64, Fault> {
    Ok(database.query("SELECT id FROM jobs WHERE finished_ms IS NULL", &[])?.len() as u64)
}

/// The schema of release 0.1.0.
const RELEASED: usize = 15;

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
    fn each_earlier_schema_is_restored_with_its_transfers() {
        for target in RELEASED..=schema::NEWEST {
            let directory = tempfile::tempdir().unwrap();
            let file = directory.path().join("control.db");
            drop(sqlite::Sqlite::open(&file).unwrap());
            let insert =
                "INSERT INTO jobs (direction, peer, sources, destination, streams, created_ms, safeguards)
                VALUES ('send', 'a', x'', x'61', 0, 1, x''), ('send', 'a', x'', x'61', 0, 1, x'01')";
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
