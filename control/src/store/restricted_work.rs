//! Rows that mark the unfinished jobs and stored watches whose callers had a role below `admin`.
//!
//! The table is not part of the numbered schema, so that release 0.6.0 can still open the database. Work that such a release
//! has stored has no row, and so keeps its meaning.
use std::collections::BTreeSet;

use super::database::{Database, Fault};
use super::peer_identities::{LIVE_WORK, Work};

/// Both databases accept this statement as it is.
pub(super) const CREATE: &str = "CREATE TABLE IF NOT EXISTS restricted_work (work TEXT PRIMARY KEY)";
pub(super) const DROP: &str = "DROP TABLE IF EXISTS restricted_work";

/// All rows.
pub(super) struct Rows(BTreeSet<String>);

impl Rows {
    pub(super) fn load(database: &mut dyn Database) -> Result<Self, Fault> {
        let rows = database.query("SELECT * FROM restricted_work", &[])?;
        rows.iter().map(|row| row.text("work")).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn contains(&self, work: Work) -> bool {
        self.0.contains(&work.key())
    }
}

pub(super) fn insert(database: &mut dyn Database, work: Work) -> Result<(), Fault> {
    let sql = "INSERT INTO restricted_work (work) VALUES ($1) ON CONFLICT (work) DO NOTHING";
    database.execute(sql, &[work.key().as_str().into()]).map(drop)
}

pub(super) fn delete(database: &mut dyn Database, work: Work) -> Result<(), Fault> {
    database.execute("DELETE FROM restricted_work WHERE work = $1", &[work.key().as_str().into()]).map(drop)
}

/// Removes the rows of finished jobs and of removed watches.
pub(super) fn prune(database: &mut dyn Database) -> Result<(), Fault> {
    database.execute(&format!("DELETE FROM restricted_work WHERE work NOT IN ({LIVE_WORK})"), &[]).map(drop)
}
