//! The directory `orders` in the state directory. `journal.json` has what this node needs to continue its parts after a
//! restart without a quorum, and `ID.json` has one ended order. The directory exists only once there has been an order.
use std::io;
use std::sync::Arc;

use dwcp_orchestration::order::{Ledger, Ledgers, OrderId};
use dwcp_orchestration::release::Catalog;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{ARCHIVE_MAX, Book, Own};
use crate::ports::{FileChange, FileRequest, Outbox, Output};

/// The directory, and what it is known to contain.
pub(super) struct Files {
    outbox: Outbox,
    /// `None` outside a cluster and while the journal is unreadable, when nothing is written.
    journal: Option<Journal>,
    archive: Ledgers,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Journal {
    cluster: [u8; 32],
    name: String,
    /// The orders in which this node has an unfinished part or an unrecorded end.
    ledgers: Vec<Ledger>,
    own: Own,
}

/// The writes that bring the files up to date.
#[derive(Default)]
pub(super) struct Changes {
    journal: Option<Journal>,
    archived: Ledgers,
    evicted: Vec<OrderId>,
}

impl Files {
    pub(super) fn new(outbox: Outbox) -> Self {
        Self { outbox, journal: None, archive: Ledgers::new() }
    }

    /// Fails if the journal exists but cannot be read or parsed. No file is then written until a later call succeeds.
    pub(super) async fn open(&mut self, cluster: Option<[u8; 32]>) -> io::Result<Book> {
        let was_read = self.journal.as_ref().is_some_and(|journal| Some(journal.cluster) == cluster);
        match self.read(cluster).await {
            Ok(()) => {}
            // Only the replica has restarted, so this process still knows all that the journal had.
            Err(error) if was_read => warn_unreadable(JOURNAL, &error),
            Err(error) => {
                self.journal = None;
                return Err(error);
            }
        }
        let Some(Journal { name, ledgers, own, .. }) = self.journal.clone() else {
            return Ok(Book::default());
        };
        let ledgers: Arc<Ledgers> =
            Arc::new(ledgers.into_iter().map(|ledger| (ledger.id, Arc::new(ledger))).collect());
        let archive = self.archive.clone();
        let releases = Arc::new(Catalog::from_orders(&ledgers, &archive));
        Ok(Book { name, releases, ledgers, archive, own, ..Book::default() })
    }

    pub(super) fn changes(&self, book: &Book) -> Changes {
        let Some(stored) = &self.journal else { return Changes::default() };
        if book.ledgers.is_empty() && book.archive.is_empty() && stored.own == book.own {
            return Changes::default();
        }
        let is_needed = |ledger: &&Ledger| {
            book.own.ends.contains_key(&ledger.id) || (ledger.is_open() && ledger.role(&book.name).is_some())
        };
        let ledgers: Vec<&Ledger> = book.ledgers.values().map(Arc::as_ref).filter(is_needed).collect();
        let is_current = stored.name == book.name
            && stored.own == book.own
            && stored.ledgers.iter().eq(ledgers.iter().copied());
        let journal = (!is_current).then(|| Journal {
            cluster: stored.cluster,
            name: book.name.clone(),
            ledgers: ledgers.into_iter().cloned().collect(),
            own: book.own.clone(),
        });
        let is_stored = |id, ledger| self.archive.get(id).is_some_and(|stored| Arc::ptr_eq(stored, ledger));
        let archived = book.archive.iter().filter(|entry| !is_stored(entry.0, entry.1));
        let archived = archived.map(|(id, ledger)| (*id, Arc::clone(ledger))).collect();
        let evicted = self.archive.keys().filter(|id| !book.archive.contains_key(id)).copied().collect();
        Changes { journal, archived, evicted }
    }

    pub(super) async fn write(&mut self, changes: Changes) -> io::Result<()> {
        let file = |id: &OrderId| format!("{DIRECTORY}/{id}.json");
        let mut writes = Vec::new();
        if let Some(journal) = &changes.journal {
            writes.push(FileChange::Replace(format!("{DIRECTORY}/{JOURNAL}"), serde_json::to_vec(journal)?));
        }
        for (id, ledger) in &changes.archived {
            writes.push(FileChange::Replace(file(id), serde_json::to_vec(ledger.as_ref())?));
        }
        writes.extend(changes.evicted.iter().map(|id| FileChange::Remove(file(id))));
        if writes.is_empty() {
            return Ok(());
        }
        self.outbox.change_files(writes).await?;
        self.journal = changes.journal.or(self.journal.take());
        self.archive.retain(|id, _| !changes.evicted.contains(id));
        self.archive.extend(changes.archived);
        Ok(())
    }

    pub(super) async fn stored_cluster(&self) -> io::Result<Option<[u8; 32]>> {
        Ok(self.read_journal().await?.map(|journal| journal.cluster))
    }

    /// `None` if there is no journal.
    async fn read_journal(&self) -> io::Result<Option<Journal>> {
        let bytes = self.outbox.read_file(&format!("{DIRECTORY}/{JOURNAL}")).await?;
        Ok(bytes.map(|bytes| serde_json::from_slice(&bytes)).transpose()?)
    }

    async fn read(&mut self, cluster: Option<[u8; 32]>) -> io::Result<()> {
        let empty = cluster.map(|cluster| Journal { cluster, ..Journal::default() });
        // An operator may have moved a damaged journal away. The archive then stays.
        let journal = self.read_journal().await?.or_else(|| empty.clone());
        let read = |reply| Output::File(FileRequest::ReadDirectory(DIRECTORY.into(), 2 * ARCHIVE_MAX, reply));
        let mut files = self.outbox.request(read).await;
        files.remove(JOURNAL);
        let Some(mut journal) = journal.filter(|journal| Some(journal.cluster) == cluster) else {
            // IDs are unique only within a cluster. The journal goes last, because only it names the archive's cluster.
            let archive = files.keys().map(|name| FileChange::Remove(format!("{DIRECTORY}/{name}")));
            let removals = archive.chain([FileChange::RemoveDirectory(DIRECTORY.into())]).collect();
            if let Err(error) = self.outbox.change_files(removals).await {
                tracing::warn!(component = "fleet", %error, "cannot remove the orders of a previous cluster");
            }
            self.journal = empty;
            self.archive.clear();
            return Ok(());
        };
        let is_valid = |ledger: &Ledger| ledger.order.check(&ledger.author).is_ok();
        journal.ledgers.retain(is_valid);
        let archive = files.iter().filter_map(|(name, bytes)| parse(name, bytes)).filter(is_valid);
        self.archive = archive.map(|ledger| (ledger.id, Arc::new(ledger))).collect();
        self.journal = Some(journal);
        Ok(())
    }
}

fn parse<T: DeserializeOwned>(file: &str, bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(bytes).inspect_err(|error| warn_unreadable(file, error)).ok()
}

fn warn_unreadable(file: &str, error: &dyn std::error::Error) {
    tracing::warn!(component = "fleet", file, %error, "ignoring an unreadable file");
}

pub(super) const DIRECTORY: &str = "orders";
pub(super) const JOURNAL: &str = "journal.json";
