//! Control's interface to the dataplane's swarm thread, which moves the data of orders. Callers declare the parts that
//! this node runs, read their statuses, and make queries that need the dataplane's view of files or peers.
mod connection;
mod leases;
mod messages;
mod pool;
mod releases;
mod table;

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::LongBytes;
use dwcp_abi::ipc::swarm::{self as ipc, Command};
use dwcp_abi::wire::ErrorCode;
pub(crate) use dwcp_member::swarm::*;
use tokio::sync::{Notify, watch};

use crate::util::lock;
use messages::{local_path, milliseconds, tree_query};
use table::{Results, Table};

/// This node's parts in orders.
#[derive(Default)]
pub(crate) struct Swarms {
    table: Mutex<Table>,
    /// Wakes the connection, because there may be commands to send.
    wake: Notify,
    changed: watch::Sender<()>,
    /// Ends the pause before the next attempt to connect.
    reconnect: Notify,
    /// Fires after each such attempt.
    attempted: watch::Sender<()>,
}

impl Swarms {
    /// Replaces the set of parts. A part that is left out ends, and its partial files and state are deleted. Until the
    /// first call, the dataplane keeps the parts that it has. Parts beyond [`PARTS_MAX`] wait without a status.
    pub(crate) fn set_parts(&self, parts: Vec<DeclaredPart>) {
        lock(&self.table).set_parts(parts);
        self.wake.notify_one();
    }

    /// Sets the members that a declared part pulls from. With none, the dataplane chooses.
    pub(crate) fn set_partners(&self, key: OrderKey, upstream: Vec<String>) {
        lock(&self.table).set_partners(key, upstream);
        self.wake.notify_one();
    }

    /// Dials a member from which a part is about to pull. The lane closes after a few seconds if no part uses it.
    pub(crate) fn preconnect(&self, peer: String) {
        lock(&self.table).preconnect(peer);
        self.wake.notify_one();
    }

    pub(crate) fn set_lease(&self, key: OrderKey, lease: Lease) {
        lock(&self.table).set_lease(key, lease);
        self.wake.notify_one();
    }

    /// Overrides the weight of a part's priority, or with `None` restores it.
    pub(crate) fn set_weight(&self, key: OrderKey, weight: Option<u8>) {
        lock(&self.table).set_weight(key, weight);
        self.wake.notify_one();
    }

    /// `None` until the dataplane has reported on the part's current attempt.
    pub(crate) fn status(&self, key: OrderKey) -> Option<PartStatus> {
        lock(&self.table).status(key)
    }

    pub(crate) fn statuses(&self) -> Vec<(OrderKey, PartStatus)> {
        lock(&self.table).statuses()
    }

    pub(crate) fn totals(&self) -> Totals {
        lock(&self.table).totals
    }

    /// Fires when the state of a part changes.
    pub(crate) fn watch(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Measures a source tree.
    pub(crate) async fn scan(&self, source: &LocalPath, options: &PartOptions) -> Result<Scan, SwarmError> {
        let command = |token| Command::Scan(tree_query(token, source, options));
        self.query(TREE_TIMEOUT, command).await?.scan.ok_or_else(no_result)
    }

    /// Measures a source tree, and fails if a selected entry cannot be read.
    pub(crate) async fn scan_whole(
        &self,
        source: &LocalPath,
        options: &PartOptions,
    ) -> Result<Scan, SwarmError> {
        let command = |token| Command::ScanWhole(tree_query(token, source, options));
        self.query(TREE_TIMEOUT, command).await?.scan.ok_or_else(no_result)
    }

    /// Looks for the files that this node has received in the order `key`.
    pub(crate) async fn find_files(
        &self,
        destination: &LocalPath,
        options: &PartOptions,
        key: OrderKey,
        settled_by: u64,
    ) -> Result<Presence, SwarmError> {
        let command = |token| {
            let tree = tree_query(token, destination, options);
            Command::FindFiles(ipc::FindFiles { tree, order: key, settled_by })
        };
        let bytes = self.query(TREE_TIMEOUT, command).await?.bytes.ok_or_else(no_result)?;
        Presence::decode(&bytes).map_err(|_| no_result())
    }

    /// The size of the file system that holds a destination, which need not exist yet.
    pub(crate) async fn space(&self, destination: &LocalPath) -> Result<Space, SwarmError> {
        let command = |token| Command::Space(ipc::PathQuery { token, path: local_path(destination) });
        self.query(SHORT_TIMEOUT, command).await?.space.ok_or_else(no_result)
    }

    /// The absolute path of a destination, without symbolic links. The destination need not exist yet. The query fails
    /// if the destination does not accept `options`.
    pub(crate) async fn locate(
        &self,
        destination: &LocalPath,
        options: &PartOptions,
    ) -> Result<String, SwarmError> {
        let command = |token| Command::Locate(tree_query(token, destination, options));
        let path = self.query(SHORT_TIMEOUT, command).await?.bytes.ok_or_else(no_result)?;
        Ok(String::from_utf8_lossy(&path).into_owned())
    }

    /// Fails if releases cannot be switched in a directory.
    pub(crate) async fn check_switch(&self, directory: &LocalPath) -> Result<(), SwarmError> {
        let command = |token| Command::CheckSwitch(ipc::PathQuery { token, path: local_path(directory) });
        self.query(SHORT_TIMEOUT, command).await.map(drop)
    }

    /// One page of a source's listing, for a dry run.
    pub(crate) async fn list(
        &self,
        source: &LocalPath,
        options: &PartOptions,
        position: ListingPosition,
    ) -> Result<Vec<u8>, SwarmError> {
        let ListingPosition { listing, offset } = position;
        let command = |token| {
            let tree = tree_query(token, source, options);
            Command::List(ipc::ListingPage { tree, listing, offset, bytes: LongBytes(&[]) })
        };
        self.query(TREE_TIMEOUT, command).await?.bytes.ok_or_else(no_result)
    }

    /// Adds a page to a listing. After the last page, it returns the encoded changes that a receiver would make.
    pub(crate) async fn dry_run(
        &self,
        destination: &LocalPath,
        options: &PartOptions,
        position: ListingPosition,
        page: &[u8],
    ) -> Result<Vec<u8>, SwarmError> {
        let ListingPosition { listing, offset } = position;
        let command = |token| {
            let tree = tree_query(token, destination, options);
            Command::DryRun(ipc::ListingPage { tree, listing, offset, bytes: LongBytes(page) })
        };
        self.query(TREE_TIMEOUT, command).await?.bytes.ok_or_else(no_result)
    }

    /// Measures the goodput to or from a member for 1 to 10 s.
    pub(crate) async fn probe(
        &self,
        member: &str,
        direction: ProbeDirection,
        duration: Duration,
    ) -> Result<ProbeResult, SwarmError> {
        let (peer, sends) = (member.as_bytes(), direction == ProbeDirection::Send);
        let command = |token| {
            Command::Probe(ipc::ProbeQuery { token, peer, sends, duration_ms: milliseconds(duration) })
        };
        self.query(duration.saturating_add(SHORT_TIMEOUT), command).await?.probe.ok_or_else(no_result)
    }

    /// Reads random pieces from a member's storage and checks them against this node's manifest. Both nodes need a
    /// complete part in the order `key`, with each other as participants.
    pub(crate) async fn verify_copy(
        &self,
        key: OrderKey,
        member: &str,
        pieces: u32,
    ) -> Result<(), SwarmError> {
        let command =
            |token| Command::Audit(ipc::Audit { token, order: key, peer: member.as_bytes(), pieces });
        self.query(TREE_TIMEOUT, command).await.map(drop)
    }

    /// Deletes a copy from a pool. It succeeds if there is no such copy.
    pub(crate) async fn remove_copy(&self, copy: &LocalPath) -> Result<(), SwarmError> {
        let command = |token| Command::RemoveCopy(ipc::PathQuery { token, path: local_path(copy) });
        self.query(TREE_TIMEOUT, command).await.map(drop)
    }

    /// Lists the copies in a pool's directory.
    pub(crate) async fn list_copies(&self, pool: &Path) -> Result<Vec<StoredCopy>, SwarmError> {
        let pool =
            LocalPath { export: Some(pool.to_owned()), path: Vec::new(), privileged: false, may_read: true };
        let command = |token| Command::ListCopies(ipc::PathQuery { token, path: local_path(&pool) });
        Ok(self.query(TREE_TIMEOUT, command).await?.copies)
    }

    async fn query<'a>(
        &self,
        timeout: Duration,
        command: impl FnOnce(u64) -> Command<'a>,
    ) -> Result<Results, SwarmError> {
        self.connect_now().await;
        let response = lock(&self.table).start_query(command)?;
        self.wake.notify_one();
        match tokio::time::timeout(timeout, response).await {
            Ok(response) => response.unwrap_or_else(|_| Err(no_result())),
            Err(_) => {
                let text =
                    format!("the dataplane did not answer within {} s; check the storage", timeout.as_secs());
                Err(SwarmError::new(ErrorCode::Timeout, text))
            }
        }
    }
}

fn no_result() -> SwarmError {
    SwarmError::new(ErrorCode::Protocol, "the dataplane ended a query without a result; restart both daemons")
}

const SHORT_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout of queries that walk a tree or transfer pieces.
const TREE_TIMEOUT: Duration = Duration::from_secs(3600);
