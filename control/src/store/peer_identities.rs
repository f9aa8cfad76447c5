//! Rows that bind unfinished jobs, stored watches and added tunnels to the identities of their peers.
//!
//! The table is not part of the numbered schema, so that release 0.6.0 can still open the database. That release ignores
//! the rows, and may reuse an ID. A row therefore applies only if it has the right name of the peer.
use std::collections::BTreeMap;
use std::net::SocketAddr;

use dwcp_config::Identity;

use super::database::{Database, Fault};

/// Both databases accept this statement as it is.
pub(super) const CREATE: &str = "CREATE TABLE IF NOT EXISTS peer_identities (
    work TEXT PRIMARY KEY,
    peer TEXT NOT NULL,
    identity TEXT NOT NULL
)";
pub(super) const DROP: &str = "DROP TABLE IF EXISTS peer_identities";

/// What a row belongs to.
#[derive(Clone, Copy)]
pub(super) enum Work {
    Job(u64),
    Watch(u64),
    Tunnel(SocketAddr),
}

/// All rows, by work and name of the peer.
pub(super) struct Rows(BTreeMap<(String, String), Identity>);

impl Work {
    pub(super) fn key(self) -> String {
        match self {
            Self::Job(id) => format!("job {id}"),
            Self::Watch(id) => format!("watch {id}"),
            Self::Tunnel(listen) => format!("tunnel {listen}"),
        }
    }
}

impl Rows {
    pub(super) fn load(database: &mut dyn Database) -> Result<Self, Fault> {
        let mut rows = BTreeMap::new();
        for row in database.query("SELECT * FROM peer_identities", &[])? {
            let identity = row.text("identity")?.parse().map_err(Fault::Damaged)?;
            rows.insert((row.text("work")?, row.text("peer")?), identity);
        }
        Ok(Self(rows))
    }

    pub(super) fn get(&self, work: Work, peer: &str) -> Option<Identity> {
        self.0.get(&(work.key(), peer.to_owned())).copied()
    }
}

pub(super) fn write(
    database: &mut dyn Database,
    work: Work,
    peer: &str,
    identity: Identity,
) -> Result<(), Fault> {
    let sql = "INSERT INTO peer_identities (work, peer, identity) VALUES ($1, $2, $3)
        ON CONFLICT (work) DO UPDATE SET peer = excluded.peer, identity = excluded.identity";
    database
        .execute(sql, &[work.key().as_str().into(), peer.into(), identity.to_string().as_str().into()])
        .map(drop)
}

/// Removes the rows of finished jobs and of removed watches and tunnels.
pub(super) fn prune(database: &mut dyn Database) -> Result<(), Fault> {
    database.execute(&format!("DELETE FROM peer_identities WHERE work NOT IN ({LIVE_WORK})"), &[]).map(drop)
}

/// Selects the keys of the unfinished jobs, the watches and the tunnels.
pub(super) const LIVE_WORK: &str =
    "SELECT 'job ' || id FROM jobs WHERE finished_ms IS NULL UNION SELECT 'watch ' || id FROM watches
    UNION SELECT 'tunnel ' || listen FROM tunnels";
