//! Builds files from those that the destination has under other names. Metadata selects candidates, and a digest decides,
//! so no state is kept between jobs. `docs/design/reuse.md` has the design.
mod bounds;
mod copies;
pub(crate) mod index;
pub(crate) mod lookup;
mod moves;
mod originals;
mod pending;
mod recent;
mod retained;
mod scan;
mod search;
mod similar;

use std::collections::HashMap;
use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;

use dwcp_abi::wire::{ErrorCode, JobSavings};

use super::context::Context;
use super::receiver::stop;
use super::write::writer::Writer;
use crate::destination::target::Destination;
use crate::error::EntryError;
use crate::plan::SearchPlan;
use bounds::Bounds;
use lookup::OtherFiles;
use moves::Moves;
use originals::Originals;
use recent::RecentFiles;
use search::Search;
use similar::SimilarFiles;

/// The state of one job.
#[derive(Debug)]
pub(crate) struct Reuse {
    search: Search,
    /// The candidates of open objects, until the caller takes them.
    found: HashMap<u64, OtherFiles>,
    /// The path of the candidate that each open object holds open on SMB.
    open_on_smb: HashMap<u64, Arc<[u8]>>,
    moves: Moves,
    /// Small files that have arrived, for the entries that are offered as their copies.
    received: RecentFiles,
    /// The sender has offered such a copy.
    has_copies: bool,
    /// Old versions whose signatures the sender has.
    pub(crate) signed: RecentFiles,
    originals: Originals,
    similar: SimilarFiles,
}

impl Reuse {
    pub(crate) fn new(plan: Option<SearchPlan>, destination: &Destination) -> Self {
        let (readable, filters) = plan.map(|plan| (plan.readable, plan.filters)).unzip();
        let mut bounds = Bounds::new(readable);
        bounds.own_files = destination.own_files.clone();
        filters.into_iter().flatten().for_each(|filters| bounds.exclude(filters, destination));
        Self {
            search: Search::new(bounds),
            found: HashMap::new(),
            open_on_smb: HashMap::new(),
            moves: Moves::default(),
            received: RecentFiles::default(),
            has_copies: false,
            signed: RecentFiles::default(),
            originals: Originals::default(),
            similar: SimilarFiles::default(),
        }
    }

    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.moves.pending.spill_to(state);
    }

    /// Whether a moved file gets this name at the end of the job.
    pub(crate) fn is_moved(&self, path: &[u8]) -> bool {
        self.moves.pending.contains(path)
    }

    /// Closes the candidates of an object that has ended.
    pub(crate) fn forget(&mut self, object: u64) {
        self.found.remove(&object);
        self.open_on_smb.remove(&object);
        self.moves.candidates.remove(&object);
    }

    /// SMB cannot replace an open file, so an entry that would replace a candidate there restarts the job without a search.
    pub(crate) fn check_replaceable(&self, path: &[u8]) -> Result<(), EntryError> {
        if self.open_on_smb.values().any(|open| **open == *path) {
            return Err(stop(EntryError::new(
                ErrorCode::Again,
                path,
                "another file is being copied from it: the job is retried",
            )));
        }
        Ok(())
    }

    /// Ends the search, and closes its files and directories, which may be about to be deleted.
    pub(crate) fn end_search(&mut self) {
        self.search = Search::new(Bounds::new(None));
        self.found.clear();
        self.moves.candidates.clear();
    }
}

impl Writer {
    pub(crate) fn count_savings(&mut self, cx: &mut Context, savings: JobSavings) {
        cx.ledger.totals.changes.savings.add(savings);
        cx.ledger.report_matched(savings.reused.saturating_add(savings.matched));
        if savings.reused > 0 {
            self.reuse.search.credit_match();
        }
    }
}
