//! Rows of stored watches.
use dwcp_api::SafeguardedRequest;
use serde::{Deserialize, Serialize};

use super::database::{Database, Fault, Value, atomically};
use super::peer_identities::{self, Work};
use super::{Store, StoreError, restricted_work};

/// `request` is the JSON of the request, and `pins` the identity of its sources as the dataplane reported it.
pub(super) const TABLE: &str = "CREATE TABLE watches (
    id INTEGER PRIMARY KEY,
    request TEXT NOT NULL,
    pins BLOB NOT NULL
) STRICT";

/// One row.
#[derive(Debug, Clone)]
pub(crate) struct StoredWatch {
    pub(crate) id: u64,
    pub(crate) request: SafeguardedRequest,
    /// For the watch of a standing order, the order of its first version.
    pub(crate) first_order: Option<u64>,
    pub(crate) pins: Vec<u8>,
    /// The identity that the peer had when the watch was stored. The watch of an order has none.
    pub(crate) peer_identity: Option<dwcp_config::Identity>,
    /// The watch sends nothing until an operator resumes it.
    pub(crate) is_paused: bool,
    /// Its transfers must not touch the node's own files, because its latest caller had a role below `admin`.
    pub(crate) is_restricted: bool,
}

/// The column `request` of a standing order's watch.
#[derive(Serialize, Deserialize)]
struct OrderWatch {
    first_order: u64,
    request: SafeguardedRequest,
}

impl Store {
    /// All watches.
    pub(crate) async fn watches(&self) -> Result<Vec<StoredWatch>, StoreError> {
        self.run(|database| {
            let mut watches = all(database)?;
            let identities = peer_identities::Rows::load(database)?;
            let restricted = restricted_work::Rows::load(database)?;
            for watch in &mut watches {
                watch.peer_identity = identities.get(Work::Watch(watch.id), &watch.request.peer);
                watch.is_restricted = restricted.contains(Work::Watch(watch.id));
            }
            Ok(watches)
        })
        .await
    }

    /// Stores a new watch, or the changes of an existing one.
    pub(crate) async fn write_watch(&self, watch: StoredWatch) -> Result<(), StoreError> {
        self.run(move |database| {
            atomically(database, |database| {
                if watch.is_restricted {
                    restricted_work::insert(database, Work::Watch(watch.id))?;
                } else {
                    restricted_work::delete(database, Work::Watch(watch.id))?;
                }
                write(database, watch)
            })
        })
        .await
    }

    /// Deletes a watch.
    pub(crate) async fn delete_watch(&self, id: u64) -> Result<(), StoreError> {
        self.run(move |database| {
            database.execute("DELETE FROM watches WHERE id = $1", &[id.into()]).map(drop)
        })
        .await
    }

    /// Removes a finished job of a watch from the history. The newest job stays, so that no ID is reused.
    pub(crate) async fn delete_batch(&self, job: u64) -> Result<(), StoreError> {
        let sql =
            "DELETE FROM jobs WHERE id = $1 AND finished_ms IS NOT NULL AND id < (SELECT max(id) FROM jobs)";
        self.run(move |database| database.execute(sql, &[job.into()]).map(drop)).await
    }
}

pub(super) fn write(database: &mut dyn Database, watch: StoredWatch) -> Result<(), Fault> {
    let StoredWatch { id, request, first_order, pins, peer_identity, is_paused, .. } = watch;
    if let Some(identity) = peer_identity {
        peer_identities::write(database, Work::Watch(id), &request.peer, identity)?;
    }
    let request = match first_order {
        Some(first_order) => Value::json(&OrderWatch { first_order, request })?,
        None => Value::json(&request)?,
    };
    let sql = "INSERT INTO watches (id, request, pins, is_paused) VALUES ($1, $2, $3, $4) ON CONFLICT (id)
        DO UPDATE SET request = excluded.request, pins = excluded.pins, is_paused = excluded.is_paused";
    database.execute(sql, &[id.into(), request, pins.into(), is_paused.into()]).map(drop)
}

/// A row that this version cannot parse is logged and skipped.
pub(super) fn all(database: &mut dyn Database) -> Result<Vec<StoredWatch>, Fault> {
    let mut watches = Vec::new();
    for row in database.query("SELECT * FROM watches ORDER BY id", &[])? {
        let (id, pins) = (row.number("id")?, row.bytes("pins")?);
        let is_paused = row.flag("is_paused")?;
        let text = row.text("request")?;
        let parsed = match serde_json::from_str(&text) {
            Ok(OrderWatch { first_order, request }) => Ok((request, Some(first_order))),
            Err(_) => serde_json::from_str(&text).map(|request| (request, None)),
        };
        match parsed {
            Ok((request, first_order)) => watches.push(StoredWatch {
                id,
                request,
                first_order,
                pins,
                peer_identity: None,
                is_paused,
                is_restricted: false,
            }),
            Err(error) => {
                tracing::error!(component = "store", id, %error, "a watch cannot be read: create it again")
            }
        }
    }
    Ok(watches)
}
