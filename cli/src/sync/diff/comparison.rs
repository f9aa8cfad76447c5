//! Compares two listings. They can have millions of entries in any order, so a first pass keeps only a fingerprint of
//! each entry. A second pass collects the entries whose fingerprint the other listing lacks.
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;

use dwcp_api::{
    DetailedReport, ItemAction, ItemChange, ItemKind, PathText, ReportContent, ReportItem, ReportSummary,
};

use super::listing::Listing;
use crate::exit::{CliError, Code};

/// The result of `dwcp diff`.
#[derive(Default)]
pub(super) struct Comparison {
    /// Its items are the differences.
    pub(super) report: DetailedReport,
    /// A line for everything that could not be read.
    pub(super) unread: Vec<String>,
    /// An image of this size equals the start of a larger device.
    pub(super) equal_prefix_bytes: Option<u64>,
}

impl Comparison {
    pub(super) async fn of(source: Listing<'_>, destination: Listing<'_>) -> Result<Self, CliError> {
        let fingerprints = Fingerprints {
            keys: Default::default(),
            // Two named files are compared whatever their names are.
            common_name: (!source.operand.is_directory()).then(|| source.operand.top.path.clone()),
        };
        let in_source = fingerprints.of_all(&source).await?;
        let in_destination = fingerprints.of_all(&destination).await?;
        let mut items = Vec::new();
        if in_source != in_destination {
            let mut counterparts = fingerprints.unmatched(&destination, &in_source).await?;
            for (path, item) in fingerprints.unmatched(&source, &in_destination).await? {
                items.extend(difference(item, counterparts.remove(&path).as_ref()));
            }
            let extraneous = counterparts.into_values().filter(|item| item.action == ItemAction::Listed);
            items.extend(extraneous.map(|item| ReportItem { action: ItemAction::Deleted, ..item }));
        }
        Ok(Self::new(items, &source, &destination))
    }

    /// The result for a named file that has no counterpart.
    pub(super) fn of_lone(file: &ReportItem) -> Self {
        let mut comparison = Self::default();
        comparison.report.items.extend(difference(file.clone(), None));
        comparison.report.matched_bytes = Some(0);
        comparison.report.summary =
            Some(ReportSummary { files: 1, total_bytes: file.size, ..ReportSummary::default() });
        comparison
    }

    fn new(mut items: Vec<ReportItem>, source: &Listing<'_>, destination: &Listing<'_>) -> Self {
        let unread = [source.unread(), destination.unread()].concat();
        let failures = source.transfer.failures.iter().chain(&destination.transfer.failures);
        let failed: HashSet<&Path> =
            failures.clone().filter_map(|failure| Some(failure.path.as_ref()?.as_path())).collect();
        // Nothing is known about the entries at and below a path that has failed on either side.
        items.retain(|item| !item.path.as_path().ancestors().any(|path| failed.contains(path)));
        let mut report = source.report.clone();
        report.items = items;
        report.failures =
            failures.map(|entry| dwcp_api::ReportFailure { attempt: 1, entry: entry.clone() }).collect();
        report.failure_causes =
            [&source.transfer.failure_causes[..], &destination.transfer.failure_causes].concat();
        if let Some((summary, other)) = report.summary.as_mut().zip(destination.report.summary) {
            summary.errors = summary.errors.saturating_add(other.errors);
            summary.vanished = summary.vanished.saturating_add(other.vanished);
        }
        Self { report, unread, ..Self::default() }
    }

    /// Whether everything was read, and nothing differs.
    pub(super) fn is_equal(&self) -> bool {
        self.unread.is_empty() && self.report.items.is_empty()
    }
}

/// Describes an entry of the source that has no equal in the destination.
fn difference(item: ReportItem, counterpart: Option<&ReportItem>) -> Option<ReportItem> {
    let changes = match counterpart {
        // A limit on the size has left the file out, so it need not have a copy.
        None if item.action == ItemAction::Skipped => return None,
        None => vec![ItemChange::New],
        Some(other) if other.kind != item.kind => vec![ItemChange::New, ItemChange::Content],
        Some(other) if item.kind == ItemKind::File && other.size != item.size => {
            vec![ItemChange::Content, ItemChange::Size]
        }
        Some(_) => vec![ItemChange::Content],
    };
    let action = if item.kind == ItemKind::File { ItemAction::Transferred } else { ItemAction::Created };
    Some(ReportItem { action, changes, ..item })
}

/// Hashes the path, type and content of entries. The keys are random, so a peer cannot aim at a collision.
struct Fingerprints {
    keys: [RandomState; 2],
    common_name: Option<PathText>,
}

type Fingerprint = [u64; 2];

impl Fingerprints {
    /// The sorted fingerprints of a listing.
    async fn of_all(&self, listing: &Listing<'_>) -> Result<Vec<Fingerprint>, CliError> {
        let mut all = Vec::new();
        listing.read(|content| all.push(self.of(&content, listing))).await?;
        // Even an empty directory has its own entry, so the operand itself has failed.
        if all.is_empty() {
            let reason = listing.unread().into_iter().next();
            return Err(CliError::new(
                Code::Partial,
                reason.unwrap_or_else(|| format!("cannot list {}", listing.operand.shown)),
            ));
        }
        all.sort_unstable();
        all.dedup();
        Ok(all)
    }

    /// The entries of a listing whose fingerprints are not among `others`.
    async fn unmatched(
        &self,
        listing: &Listing<'_>,
        others: &[Fingerprint],
    ) -> Result<HashMap<PathText, ReportItem>, CliError> {
        let mut unmatched = HashMap::new();
        let visit = |content: ReportContent| {
            if others.binary_search(&self.of(&content, listing)).is_err() {
                unmatched.insert(self.path(&content.item).clone(), content.item);
            }
        };
        listing.read(visit).await?;
        Ok(unmatched)
    }

    fn of(&self, content: &ReportContent, listing: &Listing<'_>) -> Fingerprint {
        let ReportContent { item, digest } = content;
        // A sparse digest does not cover the length of a run of zeros. The size of a directory is not content.
        let size =
            (item.kind == ItemKind::File).then_some(item.size.min(listing.prefix_bytes.unwrap_or(u64::MAX)));
        let compared = (self.path(item), item.action, item.kind, size, &item.target, digest);
        self.keys.each_ref().map(|key| key.hash_one(compared))
    }

    fn path<'a>(&'a self, item: &'a ReportItem) -> &'a PathText {
        self.common_name.as_ref().unwrap_or(&item.path)
    }
}
