//! The core's view of the dataplane: the parts that it declares, and the queries that need files or peers.
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use dwcp_orchestration::order::Order;
use dwcp_orchestration::release::Found;

use super::{Outbox, Output, PartTable, Reply};
use crate::runtime::{Changes, Signal};
use crate::swarm::{
    DeclaredPart, FoundDamage, ListingPosition, LocalPath, OrderKey, PartOptions, PartStatus, Presence,
    ProbeDirection, ProbeResult, Release, ReleaseReport, Scan, Space, StoredCopy, SwarmError, SwitchRequest,
    Trees, VerifyResult, VerifyStep,
};

/// This node's parts in orders.
pub(crate) struct Swarms {
    table: Rc<dyn PartTable>,
    outbox: Outbox,
    changed: Signal,
}

/// Defines each query once, as a variant for the driver and as a method for the core.
macro_rules! queries {
    ($($(#[$doc:meta])* $variant:ident = $method:ident($($name:ident: &$type:ty),*) -> $result:ty;)*) => {
        /// A request to the dataplane, with its arguments and its reply.
        pub enum Query {
            $($(#[$doc])* $variant($(<$type as ToOwned>::Owned,)* Reply<Result<$result, SwarmError>>),)*
        }

        impl Swarms {
            $(pub(crate) async fn $method(&self, $($name: &$type),*) -> Result<$result, SwarmError> {
                self.outbox.request(|reply| Output::Query(Box::new(Query::$variant($($name.to_owned(),)* reply)))).await
            })*
        }
    };
}

queries! {
    /// Measures a source tree.
    Scan = scan(source: &LocalPath, options: &PartOptions) -> Scan;
    /// The same, but it fails if a selected entry cannot be read.
    ScanWhole = scan_whole(source: &LocalPath, options: &PartOptions) -> Scan;
    /// Looks for the files that this node has received in an order. `settled_by` is the ID of the latest order that has
    /// decided which of them exist, or 0.
    FindFiles = find_files(destination: &LocalPath, options: &PartOptions, key: &OrderKey, settled_by: &u64) -> Presence;
    /// The size of the file system that holds a destination, which need not exist yet.
    Space = space(destination: &LocalPath) -> Space;
    /// The absolute path of a destination without symbolic links. It fails if the destination refuses the options.
    Locate = locate(destination: &LocalPath, options: &PartOptions) -> String;
    /// One page of a source's listing, for a dry run.
    List = list(source: &LocalPath, options: &PartOptions, position: &ListingPosition) -> Vec<u8>;
    /// Adds a page to a listing. After the last page, it returns the encoded changes that a receiver would make.
    DryRun = dry_run(path: &LocalPath, options: &PartOptions, position: &ListingPosition, page: &[u8]) -> Vec<u8>;
    /// Measures the goodput to or from a peer.
    Probe = probe(peer: &str, direction: &ProbeDirection, duration: &Duration) -> ProbeResult;
    /// Fails if releases cannot be switched in a directory.
    CheckSwitch = check_switch(directory: &LocalPath) -> ();
    /// Switches to an order's release. A repeat changes nothing.
    Switch = switch(release: &Release, request: &SwitchRequest) -> ReleaseReport;
    /// Compares the disk with an order's release. The flag makes it read the files whose status is unchanged too.
    Inspect = inspect(release: &Release, key: &OrderKey, options: &PartOptions, is_full: &bool) -> (Found, Trees);
    /// Fails with `ErrorCode::Changed` if a directory is the pool of another node.
    CheckPool = check_pool(pool: &Path) -> ();
    /// Lists the copies in a pool's directory.
    ListCopies = list_copies(pool: &Path) -> Vec<StoredCopy>;
    /// Checks this many random pieces of a peer's copy. Both nodes need a complete part with the key.
    VerifyCopy = verify_copy(key: &OrderKey, peer: &str, pieces: &u32) -> ();
    /// Verifies the next pieces of a copy in this node's pool.
    VerifyOwnCopy = verify_own_copy(step: &VerifyStep) -> VerifyResult;
    /// Records on disk that a whole copy has just been verified.
    MarkVerified = mark_verified(copy: &LocalPath) -> ();
    /// Deletes a copy from a pool. It succeeds if there is no such copy.
    RemoveCopy = remove_copy(copy: &LocalPath) -> ();
}

impl Swarms {
    pub(crate) fn new(table: Rc<dyn PartTable>, outbox: Outbox) -> Self {
        Self { table, outbox, changed: Signal::default() }
    }

    pub(crate) fn handle_change(&self) {
        self.changed.notify();
    }

    /// Watches the states of the parts.
    pub(crate) fn watch(&self) -> Changes {
        self.changed.watch()
    }

    pub(crate) fn set_parts(&self, parts: Vec<DeclaredPart>) {
        self.outbox.push(Output::SetParts(parts));
    }

    pub(crate) fn set_partners(&self, key: OrderKey, upstream: Vec<String>) {
        self.outbox.push(Output::SetPartners(key, upstream));
    }

    pub(crate) fn preconnect(&self, peer: String) {
        self.outbox.push(Output::Preconnect(peer));
    }

    pub(crate) fn status(&self, key: OrderKey) -> Option<PartStatus> {
        self.table.status(key)
    }

    pub(crate) fn statuses(&self) -> Vec<(OrderKey, PartStatus)> {
        self.table.statuses()
    }

    pub(crate) fn take_damage(&self) -> BTreeMap<String, FoundDamage> {
        self.table.take_damage()
    }

    /// Measures an order's source. If the order must arrive whole, the scan fails if a selected entry cannot be read.
    pub(crate) async fn scan_order(
        &self,
        order: &Order,
        source: &LocalPath,
        options: &PartOptions,
    ) -> Result<Scan, SwarmError> {
        if order.must_arrive_whole() {
            self.scan_whole(source, options).await
        } else {
            self.scan(source, options).await
        }
    }
}
