//! This node's knowledge of the cluster's orders: the ledgers read from the records, its own unrecorded ends, and the
//! archive of ended orders. `fleet::orders` and `fleet::tasks::orders` act on it.
mod details;
mod files;
mod own;

use std::cell::{Ref, RefCell, RefMut};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use dwcp_cluster::{Records, Roster};
use dwcp_orchestration::order::{End, Intent, Ledger, Ledgers, OrderId, Rejected};
use dwcp_orchestration::release::{Catalog, Trees};
use dwcp_outcome::CauseKind;

use crate::ports::Trouble;
use crate::ports::{Outbox, Work};
use crate::runtime::{Changes, Signal};
pub(crate) use details::{Details, Inquiry, PublicState};
use files::{DIRECTORY, Files, JOURNAL};
pub(crate) use own::{Own, Returning, Switch};

/// The orders, and the files that preserve this node's part in them.
pub(crate) struct Orders {
    book: RefCell<Book>,
    /// Held while the files are read or written, so that an older state never overwrites a newer one.
    files: tokio::sync::Mutex<Files>,

    changed: Signal,
    /// Wakes the task that runs this node's parts.
    pub(crate) wake: Signal,
    /// The switches in the journal that have a task. Those tasks outlast a restart of the replica.
    pub(crate) running_switches: RefCell<BTreeSet<OrderId>>,
}

/// Why the state of the orders is not durable. The text names the cause and the fix.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct SaveError(String);

/// What this node knows about the orders.
#[derive(Debug, Default)]
pub(crate) struct Book {
    /// The cluster whose stored state was read.
    pub(crate) cluster: Option<[u8; 32]>,
    /// Why the journal cannot be read. This node then knows neither its holds nor its unfinished switches, so it only
    /// follows the records, and acts on no order.
    pub(crate) journal_error: Option<Trouble>,
    /// Why the state cannot be stored.
    pub(crate) store_error: Option<Trouble>,
    /// This node's name in the cluster; empty until it is known.
    pub(crate) name: String,
    /// The valid orders in the records. Until the member has caught up, they are those of the journal.
    pub(crate) ledgers: Arc<Ledgers>,
    /// The releases, as of the same moment as `ledgers`.
    pub(crate) releases: Arc<Catalog>,
    /// The records from which both were read.
    pub(crate) records: Records,
    /// The roster with which they were read.
    pub(crate) roster: Arc<Roster>,
    /// The order records that are not valid.
    pub(crate) rejected: Vec<Rejected>,
    /// Ended orders, including those whose records were deleted.
    pub(crate) archive: Ledgers,
    pub(crate) own: Own,
    /// The verified ends that the receivers of unfinished orders have sent to this node directly.
    pub(crate) completions: BTreeMap<OrderId, BTreeMap<String, End>>,
    /// The time of each end that its site has deleted to run a part again. Gossip may still carry that end, or an older one.
    pub(crate) deleted_ends: BTreeMap<(OrderId, String), u64>,
    /// Whether `ledgers` are from the records, and no longer those of the journal.
    pub(crate) is_caught_up: bool,
    /// The releases in which this node deletes its end to run its part again, and when it decided that.
    pub(crate) reopened: BTreeMap<OrderId, Instant>,
    /// The releases whose hooks an operator is running again.
    pub(crate) rerun_hooks: BTreeSet<OrderId>,
    /// For each release, the last comparison of its destination with the other paths at which this node is held.
    pub(crate) hold_lookups: BTreeMap<OrderId, HoldLookup>,
    /// When a hook last ended at each path.
    pub(crate) loaded_at: BTreeMap<String, Instant>,
    /// Why the automatic rollback of one of this node's releases has failed.
    pub(crate) rollback_errors: BTreeMap<OrderId, String>,
    /// What the participants of this node's orders have told it privately, by their names.
    pub(crate) inquiries: BTreeMap<OrderId, BTreeMap<String, Inquiry>>,
    /// Why the watch of each of this node's orders is suspended, by the order's first version.
    pub(crate) suspensions: BTreeMap<OrderId, String>,
    /// Set while this node has no quorum, or has not caught up with the cluster.
    pub(crate) stale_since: Option<Instant>,
}

/// One comparison of a destination with held paths.
#[derive(Debug)]
pub(crate) struct HoldLookup {
    pub(crate) paths: BTreeSet<String>,
    /// The one that is the same directory as the destination, or overlaps it.
    pub(crate) covering: Option<String>,
    pub(crate) at: Instant,
}

impl Orders {
    pub(crate) fn new(outbox: Outbox) -> Self {
        Self {
            book: RefCell::default(),
            files: tokio::sync::Mutex::new(Files::new(outbox)),
            changed: Signal::default(),
            wake: Signal::default(),
            running_switches: RefCell::default(),
        }
    }

    pub(crate) fn book(&self) -> Ref<'_, Book> {
        self.book.borrow()
    }

    pub(crate) fn book_mut(&self) -> RefMut<'_, Book> {
        self.book.borrow_mut()
    }

    /// The valid orders in the records. They include only recorded ends.
    pub(crate) fn ledgers(&self) -> Arc<Ledgers> {
        Arc::clone(&self.book().ledgers)
    }

    /// The releases. They include only recorded ends.
    pub(crate) fn releases(&self) -> Arc<Catalog> {
        Arc::clone(&self.book().releases)
    }

    /// One order, from the records or the archive.
    pub(crate) fn ledger(&self, id: OrderId) -> Option<Arc<Ledger>> {
        let book = self.book();
        book.ledgers.get(&id).or_else(|| book.archive.get(&id)).cloned()
    }

    /// The orders in the records and in the archive.
    pub(crate) fn all(&self) -> Ledgers {
        let book = self.book();
        book.archive.iter().chain(book.ledgers.iter()).map(|(id, ledger)| (*id, Arc::clone(ledger))).collect()
    }

    /// Fires when a ledger changes or one of this node's parts ends.
    pub(crate) fn watch(&self) -> Changes {
        self.changed.watch()
    }

    /// Notifies the watchers and the task.
    pub(crate) fn notify(&self) {
        self.changed.notify();
        self.wake.notify();
    }

    /// Replaces the state with the one stored for `cluster`. The files of any other cluster are deleted.
    pub(crate) async fn open(&self, cluster: Option<[u8; 32]>, now: Instant) {
        let mut files = self.files.lock().await;
        let mut book = match files.open(cluster).await {
            Ok(book) => book,
            Err(error) => Book { journal_error: Some(self.unreadable(&error)), ..Book::default() },
        };
        // A switch may have gone on meanwhile, or the journal may be outdated because the disk is full.
        if cluster.is_some() && self.book().cluster == cluster && self.book().journal_error.is_none() {
            book.own = std::mem::take(&mut self.book_mut().own);
        }
        self.book.replace(Book { cluster, stale_since: cluster.map(|_| now), ..book });
        self.notify();
    }

    /// Reads the stored state whichever cluster it is from, unless a state is open already.
    pub(crate) async fn open_stored(&self, now: Instant) {
        if self.book().cluster.is_some() && self.book().journal_error.is_none() {
            return;
        }
        let stored = self.files.lock().await.stored_cluster().await;
        match stored {
            Ok(Some(cluster)) => self.open(Some(cluster), now).await,
            Ok(None) if self.book().journal_error.is_some() => drop(self.book.take()),
            Ok(None) => {}
            Err(error) => {
                let trouble = self.unreadable(&error);
                self.book_mut().journal_error = Some(trouble);
            }
        }
    }

    /// Whether the journal can be read now, or is gone.
    pub(crate) async fn can_open(&self) -> bool {
        self.files.lock().await.stored_cluster().await.is_ok()
    }

    /// Describes an unreadable journal, and logs it unless that is known already.
    fn unreadable(&self, error: &std::io::Error) -> Trouble {
        let message = format!(
            "cannot read {DIRECTORY}/{JOURNAL} in the state directory ({error}), so this node runs no order and switches \
             no release; make the file readable, or move it away if it is damaged, and the node continues from the \
             cluster's records"
        );
        if self.book().journal_error.is_none() {
            tracing::error!(component = "fleet", "{message}");
        }
        Work::State.trouble(CauseKind::Io, message)
    }

    /// Waits until the stored state of `cluster` is read.
    pub(crate) async fn opened(&self, cluster: [u8; 32]) {
        self.watch().until(|| self.book().cluster == Some(cluster)).await;
    }

    /// Writes what has changed since the last successful call.
    ///
    /// # Errors
    /// The state is not durable. It stays valid in memory, the node raises an alert, and the task that runs the parts
    /// repeats the write each second.
    pub(crate) async fn save(&self) -> Result<(), SaveError> {
        let mut files = self.files.lock().await;
        if let Some(trouble) = &self.book().journal_error {
            return Err(SaveError(trouble.message.clone()));
        }
        let changes = files.changes(&self.book());
        let Err(error) = files.write(changes).await else {
            self.book_mut().store_error = None;
            return Ok(());
        };
        let message = format!(
            "cannot store the state of the orders: {error}; check the space and the permissions of the state directory"
        );
        if self.book_mut().store_error.replace(Work::State.trouble(CauseKind::Io, message.clone())).is_none()
        {
            tracing::error!(component = "fleet", %error, "cannot store the state of the orders; retrying");
        }
        Err(SaveError(message))
    }
}

impl Book {
    /// Adopts newly read ledgers, and archives the orders that have ended or whose records have gone.
    pub(crate) fn replace_ledgers(&mut self, ledgers: Ledgers) {
        for (id, gone) in self.ledgers.iter().filter(|(id, _)| !ledgers.contains_key(id)) {
            let mut ledger = Ledger::clone(gone);
            if let Some(end) = self.own.ends.get(id) {
                ledger.add_end(&self.name, end.clone());
            }
            if ledger.is_open() {
                ledger.terms.intent = Intent::Cancel;
            }
            self.archive.insert(*id, Arc::new(ledger));
        }
        for (id, ledger) in ledgers.iter().filter(|(_, ledger)| ledger.state().is_final()) {
            if self.archive.get(id) != Some(ledger) {
                self.archive.insert(*id, Arc::clone(ledger));
            }
        }
        self.bound_archive(&ledgers);
        self.note_deleted_ends(&ledgers);
        self.completions.retain(|id, _| ledgers.get(id).is_some_and(|ledger| !ledger.state().is_final()));
        self.rollback_errors.retain(|id, _| ledgers.contains_key(id));
        self.own.stamps.retain(|id, _| ledgers.get(id).is_some_and(|ledger| ledger.is_in_force()));
        let name = &self.name;
        let own_ledger = |id: &OrderId| ledgers.get(id).filter(|ledger| !ledger.excludes(name));
        self.own.ends.retain(|id, end| own_ledger(id).is_some_and(|it| it.ends.get(name) != Some(end)));
        self.own.started.retain(|id| own_ledger(id).is_some_and(|ledger| ledger.is_open()));
        self.own.repairing.retain(|id| own_ledger(id).is_some());
        self.own.returning.retain(|id, _| own_ledger(id).is_some() || self.own.switches.contains_key(id));
        self.own.in_doubt.retain(|key, _| !ledgers.values().any(|it| it.author == *name && it.key == *key));
        self.ledgers = Arc::new(ledgers);
        self.is_caught_up = true;
    }

    /// Adopts newly read releases. Of the paths that have none, it remembers the trees at the latest ones, because a later
    /// release there must not count as a first delivery.
    pub(crate) fn replace_releases(&mut self, releases: Catalog, records: Records) {
        let is_used = |path: &str| releases.active_at(path).next().is_some() || releases.wants_reports(path);
        self.own.trees.retain(|path, trees| trees.runs.is_some() || is_used(path));
        let unused = self.own.trees.iter().filter(|(path, _)| !is_used(path));
        let mut unused: Vec<_> =
            unused.map(|(path, trees)| (Reverse(trees.last_order), path.clone())).collect();
        unused.sort();
        for (_, path) in unused.iter().skip(UNUSED_PATHS_MAX) {
            self.own.trees.remove(path);
        }
        self.releases = Arc::new(releases);
        self.records = records;
    }

    /// What this node runs and keeps at a path. Its recorded ends are newer if the journal is from a backup.
    pub(crate) fn trees(&self, path: &str) -> Trees {
        match self.own.trees.get(path) {
            Some(trees) => self.releases.with_later_ends(trees.clone(), &self.name),
            None => self.releases.trees(path, &self.name),
        }
    }

    /// Whether a switch or a hook is in progress at a path, other than the switch to the order `except`.
    pub(crate) fn is_switching(&self, path: &str, except: Option<OrderId>) -> bool {
        let switching = self
            .own
            .switches
            .values()
            .map(|switch| &switch.ledger)
            .filter(|ledger| Some(ledger.id) != except);
        let rerunning = self.rerun_hooks.iter().filter_map(|id| self.releases.order(*id));
        switching.chain(rerunning).any(|ledger| ledger.release_path().as_deref() == Some(path))
    }

    pub(crate) fn trees_mut(&mut self, path: &str) -> &mut Trees {
        let current = self.trees(path);
        let trees = self.own.trees.entry(path.to_owned()).or_default();
        *trees = current;
        trees
    }

    /// Forgets the end of a part that its site has reopened. Its record may come and go between two looks at the ledgers,
    /// and the end that gossip or a completion has brought would then stay.
    pub(crate) fn void_end(&mut self, id: OrderId, site: &str, at_ms: u64) {
        if let Some(ends) = self.completions.get_mut(&id) {
            ends.retain(|name, end| name != site || end.at_ms > at_ms);
        }
        self.deleted_ends.insert((id, site.to_owned()), at_ms);
    }

    fn note_deleted_ends(&mut self, ledgers: &Ledgers) {
        let is_deleted =
            |id: &OrderId, name: &String| ledgers.get(id).is_some_and(|now| !now.ends.contains_key(name));
        self.deleted_ends.retain(|(id, name), _| is_deleted(id, name));
        for (id, before) in self.ledgers.iter() {
            let deleted = before.ends.iter().filter(|(name, _)| is_deleted(id, name));
            self.deleted_ends.extend(deleted.map(|(name, end)| ((*id, name.clone()), end.at_ms)));
        }
    }

    /// Removes the oldest orders, except the targets of rollbacks, which decide whom a site serves.
    fn bound_archive(&mut self, ledgers: &Ledgers) {
        let targets: BTreeSet<OrderId> =
            ledgers.values().filter_map(|it| Some(it.order.restored()?.order)).collect();
        let mut count = self.archive.len();
        let mut ends: usize = self.archive.values().map(|ledger| ledger.ends.len()).sum();
        self.archive.retain(|id, ledger| {
            let is_kept = targets.contains(id) || (count <= ARCHIVE_MAX && ends <= ARCHIVED_ENDS_MAX);
            if !is_kept {
                count -= 1;
                ends -= ledger.ends.len();
            }
            is_kept
        });
    }
}

const UNUSED_PATHS_MAX: usize = 64;
const ARCHIVE_MAX: usize = 1000;
const ARCHIVED_ENDS_MAX: usize = 100_000;

#[cfg(test)]
mod tests;
