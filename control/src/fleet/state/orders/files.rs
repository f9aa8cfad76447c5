//! The directory `orders` in the state directory. `journal.json` has what this node needs to continue its parts after a
//! restart without a quorum, and `ID.json` has one ended order. The directory exists only once there has been an order.
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use dwcp_orchestration::order::{Ledger, Ledgers, OrderId};
use dwcp_orchestration::release::Catalog;
use dwcp_outcome::CauseKind;
use dwcp_sys::fs::Durability;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{ARCHIVE_MAX, Book, Own};
use crate::work::{Obstacle, Work, WorkLog};

/// The directory, and what it is known to contain.
pub(super) struct Files {
    directory: PathBuf,
    /// `None` outside a cluster, when nothing is written.
    journal: Option<Journal>,
    archive: Ledgers,
    obstacle: Option<Obstacle>,
    work: WorkLog,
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
#[derive(Clone, Default)]
pub(super) struct Changes {
    journal: Option<Journal>,
    archived: Ledgers,
    evicted: Vec<OrderId>,
}

impl Files {
    pub(super) fn new(state_dir: &Path, work: WorkLog) -> Self {
        Self {
            directory: state_dir.join("orders"),
            journal: None,
            archive: Ledgers::new(),
            obstacle: None,
            work,
        }
    }

    pub(super) async fn open(&mut self, cluster: Option<[u8; 32]>) -> Book {
        let directory = self.directory.clone();
        let stored = tokio::task::spawn_blocking(move || read(&directory, cluster)).await;
        (self.journal, self.archive) = stored.unwrap_or_default();
        let Some(Journal { name, ledgers, own, .. }) = self.journal.clone() else { return Book::default() };
        let ledgers: Arc<Ledgers> =
            Arc::new(ledgers.into_iter().map(|ledger| (ledger.id, Arc::new(ledger))).collect());
        let (archive, stale_since) = (self.archive.clone(), Some(Instant::now()));
        let releases = Arc::new(Catalog::from_orders(&ledgers, &archive));
        Book { name, releases, ledgers, archive, own, stale_since, ..Book::default() }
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

    pub(super) async fn write(&mut self, changes: Changes) {
        if changes.journal.is_none() && changes.archived.is_empty() && changes.evicted.is_empty() {
            self.obstacle = None;
            return;
        }
        let (directory, copy) = (self.directory.clone(), changes.clone());
        let written = tokio::task::spawn_blocking(move || write(&directory, &copy)).await;
        if let Err(error) = written.unwrap_or_else(|error| Err(io::Error::other(error))) {
            let trouble =
                Work::State.trouble(CauseKind::Io, format!("cannot store the state of the orders: {error}"));
            if self.obstacle.replace(self.work.block(trouble)).is_none() {
                let directory = self.directory.display();
                tracing::error!(component = "fleet", %directory, %error, "cannot store the state of the orders; retrying");
            }
            return;
        }
        self.obstacle = None;
        self.journal = changes.journal.or(self.journal.take());
        self.archive.retain(|id, _| !changes.evicted.contains(id));
        self.archive.extend(changes.archived);
    }
}

fn read(directory: &Path, cluster: Option<[u8; 32]>) -> (Option<Journal>, Ledgers) {
    let journal =
        read_json::<Journal>(&directory.join(JOURNAL)).filter(|journal| Some(journal.cluster) == cluster);
    let Some(mut journal) = journal else {
        // IDs are unique only within a cluster.
        if let Err(error) = std::fs::remove_dir_all(directory)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(component = "fleet", %error, "cannot remove the orders of a previous cluster");
        }
        return (cluster.map(|cluster| Journal { cluster, ..Journal::default() }), Ledgers::new());
    };
    let is_valid = |ledger: &Ledger| ledger.order.check(&ledger.author).is_ok();
    journal.ledgers.retain(is_valid);
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries.filter(|entry| entry.file_name() != JOURNAL).take(2 * ARCHIVE_MAX);
    let archive = files.filter_map(|entry| read_json::<Ledger>(&entry.path())).filter(is_valid);
    (Some(journal), archive.map(|ledger| (ledger.id, Arc::new(ledger))).collect())
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let parsed = std::fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    if let Err(error) = &parsed
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(component = "fleet", path = %path.display(), %error, "ignoring an unreadable file");
    }
    parsed.ok()
}

fn write(directory: &Path, changes: &Changes) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let file = |id: &OrderId| directory.join(format!("{id}.json"));
    if let Some(journal) = &changes.journal {
        dwcp_sys::fs::replace(
            &directory.join(JOURNAL),
            &serde_json::to_vec(journal)?,
            0o600,
            Durability::Synced,
        )?;
    }
    for (id, ledger) in &changes.archived {
        dwcp_sys::fs::replace(&file(id), &serde_json::to_vec(ledger.as_ref())?, 0o600, Durability::Synced)?;
    }
    for id in &changes.evicted {
        match std::fs::remove_file(file(id)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

const JOURNAL: &str = "journal.json";
