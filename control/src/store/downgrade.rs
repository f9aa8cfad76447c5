//! Prepares the database for a return to the last release.
use super::database::Database;
use super::{Location, StoreError, peer_identities, postgres, restricted_work, schedules, schema, sqlite};

/// Converts the database for the release that has the schema `target`.
///
/// # Errors
/// The database is in use or unusable, or `target` is not the schema of the last release.
pub(crate) fn downgrade(location: &Location, target: usize) -> Result<(), StoreError> {
    // Opening the database would migrate it, and an earlier release could no longer use it.
    if target != LAST_RELEASE {
        return Err(StoreError::TooOld(target));
    }
    let (mut database, name): (Box<dyn Database>, String) = match location {
        // Opening the file would create it, and the real database would stay as it is.
        Location::File(file) if !file.exists() => {
            return Err(StoreError::Missing(file.display().to_string()));
        }
        Location::File(file) => (Box::new(sqlite::Sqlite::open(file)?), file.display().to_string()),
        Location::Server { server, .. } => (postgres::open(server)?, server.name()),
    };
    // The last release would not keep the rows of these tables up to date.
    for statement in [peer_identities::DROP, restricted_work::DROP, schedules::DROP] {
        database.execute(statement, &[]).map_err(|fault| StoreError::unusable(&name, &fault))?;
    }
    Ok(())
}

const LAST_RELEASE: usize = 22;
const _: () = assert!(schema::NEWEST == LAST_RELEASE, "`downgrade` must revert each later migration");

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

    fn migrate(connection: &Connection, target: usize) {
        schema::MIGRATIONS[..target].iter().for_each(|step| connection.execute_batch(step).unwrap());
        connection.pragma_update(None, "user_version", target as i64).unwrap();
    }

    #[test]
    fn the_last_release_gets_its_schema_and_keeps_the_transfers() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("control.db");
        let insert = "INSERT INTO jobs (direction, peer, sources, destination, streams, created_ms)
            VALUES ('send', 'a', x'', x'61', 0, 1)";
        sqlite::Sqlite::open(&file).unwrap().execute(insert, &[]).unwrap();
        downgrade(&Location::File(file.clone()), LAST_RELEASE).unwrap();
        let (found, expected) = (Connection::open(&file).unwrap(), Connection::open_in_memory().unwrap());
        migrate(&expected, LAST_RELEASE);
        assert_eq!(structure(&found), structure(&expected));
        let unfinished = "SELECT count(*) FROM jobs WHERE finished_ms IS NULL";
        assert_eq!(found.query_row(unfinished, [], |row| row.get(0)), Ok(1));
    }

    #[test]
    fn a_missing_database_is_not_created() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("control.db");
        let error = downgrade(&Location::File(file.clone()), LAST_RELEASE).unwrap_err().to_string();
        assert!(error.contains("--state-dir") && !file.exists(), "{error}");
    }

    #[test]
    fn an_earlier_schema_is_refused_and_its_database_stays_as_it_is() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("control.db");
        let connection = Connection::open(&file).unwrap();
        migrate(&connection, 21);
        let before = structure(&connection);
        let error = downgrade(&Location::File(file), 21).unwrap_err().to_string();
        assert!(error.contains("only to schema 22"), "{error}");
        assert_eq!(structure(&connection), before);
    }
}
