//! The stored watches and their status. The routes add and remove them, and [`tasks`] runs them.
mod key_file;
pub(crate) mod routes;
pub(crate) mod tasks;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use dwcp_api::{SafeguardedRequest, Timestamp, Watch, WatchState};
use dwcp_outcome::Cause;
use tokio::sync::{MappedMutexGuard, MutexGuard, Notify};

use crate::fleet::Fleet;
use crate::jobs::Jobs;
use crate::node::Node;
use crate::store::{Store, StoreError, StoredWatch};
use crate::transfers::TransfersHandle;
use crate::util::{lock, printable, unix_ms};
pub(crate) use key_file::KeyFile;

/// What a watch may use. It sends its changes as transfers or as orders.
pub(crate) struct WatchesHandle {
    pub(crate) node: Arc<Node>,
    pub(crate) fleet: Arc<Fleet>,
    pub(crate) transfers: Arc<TransfersHandle>,
    pub(crate) watches: Watches,
}

/// All watches.
#[derive(Default)]
pub(crate) struct Watches {
    /// `None` until the store has been read. The lock is held while a change is written to the store.
    table: tokio::sync::Mutex<Option<WatchTable>>,
    /// Signals a new watch.
    pub(crate) added: Notify,
}

pub(crate) type WatchTable = BTreeMap<u64, Arc<ActiveWatch>>;

/// One watch.
pub(crate) struct ActiveWatch {
    pub(crate) id: u64,
    pub(crate) request: SafeguardedRequest,
    /// Set if the watch's batches become next versions of this standing order, and not transfers.
    pub(crate) first_order: Option<u64>,
    pub(crate) pins: Mutex<Vec<u8>>,
    /// See [`StoredWatch::peer_identity`].
    pub(crate) peer_identity: Mutex<Option<dwcp_config::Identity>>,
    /// Set from a restore until an operator resumes the watch.
    pub(crate) is_paused: tokio::sync::watch::Sender<bool>,
    /// See [`StoredWatch::is_restricted`].
    pub(crate) is_restricted: bool,
    /// Tells the watch's task to stop.
    pub(crate) removed: Notify,
    status: Mutex<Watch>,
}

impl Watches {
    /// The first order of each watched source, and the reason if its watch is suspended.
    pub(crate) async fn suspensions(&self) -> BTreeMap<u64, Option<String>> {
        let table = self.table.lock().await;
        let reason =
            |status: Watch| if status.state == WatchState::Suspended { status.last_error } else { None };
        table
            .iter()
            .flatten()
            .filter_map(|(_, watch)| Some((watch.first_order?, reason(watch.status()))))
            .collect()
    }

    /// The peers of the watches that send transfers.
    pub(crate) async fn peers(&self) -> Vec<String> {
        let table = self.table.lock().await;
        let sending = table.iter().flatten().filter(|(_, watch)| watch.first_order.is_none());
        sending.map(|(_, watch)| watch.request.peer.clone()).collect()
    }

    /// Locks the table, and reads it from the store if that has not succeeded yet.
    pub(crate) async fn table(&self, store: &Store) -> Result<MappedMutexGuard<'_, WatchTable>, StoreError> {
        let mut table = self.table.lock().await;
        if table.is_none() {
            *table = Some(
                store.watches().await?.into_iter().map(|watch| (watch.id, ActiveWatch::new(watch))).collect(),
            );
        }
        Ok(MutexGuard::map(table, Option::get_or_insert_default))
    }
}

impl ActiveWatch {
    pub(crate) fn new(stored: StoredWatch) -> Arc<Self> {
        let StoredWatch { id, request, first_order, pins, peer_identity, is_paused, is_restricted } = stored;
        let status = Watch {
            schema: Watch::SCHEMA,
            id,
            peer: request.peer.clone(),
            sources: request.sources.clone(),
            destination: request.destination.clone(),
            options: request.options.clone(),
            state: WatchState::Starting,
            transfer: None,
            order: None,
            last_change_at: None,
            last_error: None,
            last_error_at: None,
            transfers: 0,
            full_comparisons: 0,
        };
        Arc::new(Self {
            id,
            request,
            first_order,
            pins: Mutex::new(pins),
            peer_identity: Mutex::new(peer_identity),
            is_paused: tokio::sync::watch::Sender::new(is_paused),
            is_restricted,
            removed: Notify::new(),
            status: Mutex::new(status),
        })
    }

    /// The watch's row in the store.
    pub(crate) fn stored(&self) -> StoredWatch {
        StoredWatch {
            id: self.id,
            request: self.request.clone(),
            first_order: self.first_order,
            pins: lock(&self.pins).clone(),
            peer_identity: *lock(&self.peer_identity),
            is_paused: *self.is_paused.borrow(),
            is_restricted: self.is_restricted,
        }
    }

    /// Fails if the name of the watch's peer now belongs to another machine.
    pub(crate) fn check_peer(&self, jobs: &Jobs) -> Result<(), Cause> {
        let Some(change) = jobs.peers.change(&self.request.peer, *lock(&self.peer_identity)) else {
            return Ok(());
        };
        Err(change.suffixed(&format!(
            ". Nothing was changed there; if the new machine is meant, run `dwcp watches remove {}` and start the watch \
             again",
            self.id
        )))
    }

    pub(crate) fn status(&self) -> Watch {
        lock(&self.status).clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Watch)) {
        change(&mut lock(&self.status));
    }

    /// Records an error, and logs it unless it repeats the last one.
    pub(crate) fn note_error(&self, error: &str) {
        let error: String = printable(error).collect();
        let mut status = lock(&self.status);
        if status.last_error.as_ref() != Some(&error) {
            tracing::warn!(component = "watches", watch = self.id, error, "a watch has an error");
        }
        (status.last_error, status.last_error_at) = (Some(error), Some(Timestamp::from_unix_ms(unix_ms())));
    }

    pub(crate) fn suspend(&self, reason: &str) {
        self.note_error(reason);
        self.update(|status| status.state = WatchState::Suspended);
    }
}

fn remove_key(handle: &WatchesHandle, id: u64) -> std::io::Result<()> {
    handle.node.files.roots.as_ref().map_or(Ok(()), |roots| KeyFile::remove(&roots.state, id))
}

/// Each watch takes an inotify instance, of which a user has 128 by default.
pub(crate) const WATCHES_MAX: usize = 64;
