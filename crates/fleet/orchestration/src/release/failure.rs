//! Why a release has failed. The record keeps that, because orders are deleted and the sites move on.
use serde::{Deserialize, Serialize};

use super::candidate::HaltCause;
use super::catalog::{Catalog, Group, Origin};
use super::record::{Fate, Record, Release};
use crate::order::{Ledger, last_lines};

/// The failure of one release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// What has happened.
    pub cause: HaltCause,
    /// When it was first seen, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The first sites at which it has happened.
    pub sites: Vec<String>,
    /// The `hook_output` that one of them has published.
    pub hook_output: Option<String>,
}

impl Record {
    /// The newest release that is not a rollback.
    pub fn last_sent(&self) -> Option<&Release> {
        self.releases().filter(|release| release.order.restored().is_none()).max_by_key(|release| release.id)
    }

    /// That release, if it has failed and was given up.
    pub fn failed(&self) -> Option<&Release> {
        let is_given_up = |release: &&Release| {
            matches!(release.fate, Some(Fate::Aborted | Fate::Cancelled)) || release.rolled_back_by.is_some()
        };
        self.last_sent().filter(is_given_up).filter(|release| release.failure.is_some())
    }
}

impl Catalog {
    /// What is known about the failure of one of a group's releases.
    pub(super) fn failure(&self, group: &Group, release: &Release, now_ms: u64) -> Option<Failure> {
        let ledger = self.order(release.id).filter(|ledger| ledger.author == group.author);
        let candidate = group.record.candidate_of(release.id);
        // A site reports its failure before its part ends, because it may return to an earlier tree first.
        let reports = self.reports(&group.record.path).take_while(|_| group.origin != Origin::Once);
        let reports: Vec<_> = reports
            .filter(|(site, trees)| trees.rejected.contains(&release.id) && group.sites.contains(*site))
            .collect();
        let mut failing: Vec<&str> = ledger.into_iter().flat_map(Ledger::failed_hooks).collect();
        failing.extend(reports.iter().map(|(site, _)| site.as_str()));
        failing.extend(candidate.iter().flat_map(|it| &it.failed).map(String::as_str));
        let mut cause = HaltCause::HookFailed;
        if failing.is_empty() {
            let Some(halt) = candidate.and_then(|it| it.halt.as_ref()) else {
                // The sites of a release in force may recover, but those of an ended one only move on.
                return if release.fate.is_some() { release.failure.clone() } else { None };
            };
            cause = halt.cause;
            failing.extend(halt.sites.iter().map(String::as_str));
        }
        let known = release.failure.clone().filter(|known| known.cause == cause);
        let mut failure =
            known.unwrap_or(Failure { cause, at_ms: now_ms, sites: Vec::new(), hook_output: None });
        // Every member gets the record after each change, so the sites that it lists keep their places.
        failure.sites.retain(|site| release.fate.is_some() || failing.contains(&site.as_str()));
        for site in failing {
            if failure.sites.len() < SITES_MAX && !failure.sites.iter().any(|listed| listed == site) {
                failure.sites.push(site.to_owned());
            }
        }
        let of_ends =
            ledger.iter().flat_map(|ledger| ledger.ends.values()).flat_map(|end| &end.report.hook_output);
        let of_reports = reports.iter().filter_map(|(_, trees)| trees.hook_outputs.get(&release.id));
        let outputs = failure.hook_output.iter().chain(of_ends).chain(of_reports);
        // A site whose hook was interrupted must not hide what a hook at another site has said about the release.
        let output = outputs.min_by_key(|output| output.starts_with(INTERRUPTED_HOOK_PREFIX));
        let hook_output = output.map(|output| last_lines(output, OUTPUT_BYTES_MAX));
        Some(Failure { hook_output, ..failure })
    }
}

/// The start of the text that a site reports instead of the output of a hook that could not finish.
pub const INTERRUPTED_HOOK_PREFIX: &str = "dwcp: the hook ";
const SITES_MAX: usize = 8;
pub(super) const OUTPUT_BYTES_MAX: usize = 300;
