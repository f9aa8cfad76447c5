//! Rows with the histories of schedules. The table is not part of the numbered schema, so that release 0.6.0 can still
//! open the database.
use super::database::{Database, Fault, atomically};
use super::{Store, StoreError};

/// Both databases accept this statement as it is.
pub(super) const CREATE: &str = "CREATE TABLE IF NOT EXISTS schedules (name TEXT PRIMARY KEY, history TEXT NOT NULL, is_paused BIGINT NOT NULL)";
pub(super) const DROP: &str = "DROP TABLE IF EXISTS schedules";

/// One row.
#[derive(Debug, Clone)]
pub(crate) struct StoredSchedule {
    pub(crate) name: String,
    /// JSON, which only `crate::schedules` reads.
    pub(crate) history: String,
    pub(crate) is_paused: bool,
}

impl Store {
    /// All rows.
    pub(crate) async fn schedules(&self) -> Result<Vec<StoredSchedule>, StoreError> {
        self.run(all).await
    }

    /// Replaces the rows of `names` with `rows`, in one transaction.
    pub(crate) async fn replace_schedules(
        &self,
        names: Vec<String>,
        rows: Vec<StoredSchedule>,
    ) -> Result<(), StoreError> {
        let replace = move |database: &mut dyn Database| {
            for name in names {
                database.execute("DELETE FROM schedules WHERE name = $1", &[name.as_str().into()])?;
            }
            for StoredSchedule { name, history, is_paused } in rows {
                let sql = "INSERT INTO schedules (name, history, is_paused) VALUES ($1, $2, $3)";
                database.execute(sql, &[name.as_str().into(), history.as_str().into(), is_paused.into()])?;
            }
            Ok(())
        };
        self.run(move |database| atomically(database, replace)).await
    }
}

fn all(database: &mut dyn Database) -> Result<Vec<StoredSchedule>, Fault> {
    let mut schedules = Vec::new();
    for row in database.query("SELECT * FROM schedules", &[])? {
        let (name, history) = (row.text("name")?, row.text("history")?);
        schedules.push(StoredSchedule { name, history, is_paused: row.flag("is_paused")? });
    }
    Ok(schedules)
}
