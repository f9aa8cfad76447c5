//! The decision matrix, which turns the results of one or more nodes into a verdict. It does no I/O.
use std::time::Duration;

use dwcp_api::{DeploymentEnvironment, NodeValidation, Timestamp, ValidationCheck, ValidationStatus};
use serde::Serialize;

use super::catalogue::{CATEGORIES, CHECKS, Category, Check, TRANSFER_CHECK};
use crate::checks::finding::{self, printable, skip};
use crate::exit::Code;

/// The complete result, and the content of the JSON report. All its text is safe to print.
#[derive(Serialize)]
pub(super) struct Report {
    schema: &'static str,
    pub(super) started_at: Timestamp,
    pub(super) duration_seconds: f64,
    pub(super) verdict: Verdict,
    /// The name and reason that approve a waiver.
    pub(super) approval: Option<String>,
    pub(super) totals: Tally,
    pub(super) categories: Vec<CategoryResult>,
    pub(super) nodes: Vec<NodeResult>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "SCREAMING-KEBAB-CASE")]
pub(super) enum Verdict {
    Go,
    GoWithWaiver,
    NoGo,
}

/// Counts of checks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(super) struct Tally {
    pub(super) total: usize,
    pub(super) passed: usize,
    pub(super) failed: usize,
    pub(super) skipped: usize,
}

/// One category over all nodes.
#[derive(Serialize)]
pub(super) struct CategoryResult {
    pub(super) name: &'static str,
    pub(super) weight: &'static str,
    pub(super) threshold_percent: usize,
    pub(super) blocking: bool,
    #[serde(flatten)]
    pub(super) tally: Tally,
    /// The verdict if this were the only category.
    pub(super) verdict: Verdict,
}

#[derive(Serialize)]
pub(super) struct NodeResult {
    pub(super) node: String,
    pub(super) environment: Option<DeploymentEnvironment>,
    pub(super) version: Option<String>,
    /// In the order of the catalogue.
    pub(super) checks: Vec<CheckResult>,
}

#[derive(Serialize)]
pub(super) struct CheckResult {
    pub(super) category: &'static str,
    pub(super) title: &'static str,
    #[serde(flatten)]
    pub(super) result: ValidationCheck,
}

impl Report {
    /// Decides on the results of at least one node. They may come from other members, and so are untrusted.
    pub(super) fn new(
        nodes: &[NodeValidation],
        approval: Option<&str>,
        started_at: Timestamp,
        took: Duration,
    ) -> Self {
        let nodes: Vec<NodeResult> = nodes.iter().map(NodeResult::new).collect();
        let checks = || nodes.iter().flat_map(|node| &node.checks);
        let categories = CATEGORIES.iter().map(|category| CategoryResult::new(category, checks()));
        let categories: Vec<CategoryResult> = categories.collect();
        let verdict = categories.iter().map(|category| category.verdict).max().unwrap_or(Verdict::NoGo);
        Self {
            schema: "dwcp.validation/1",
            started_at,
            duration_seconds: took.as_millis() as f64 / 1000.0,
            verdict,
            approval: approval.filter(|_| verdict == Verdict::GoWithWaiver).map(printable),
            totals: Tally::of(checks()),
            categories,
            nodes,
        }
    }

    pub(super) fn exit_code(&self) -> Code {
        match self.verdict {
            Verdict::Go => Code::Ok,
            Verdict::GoWithWaiver if self.approval.is_some() => Code::Ok,
            Verdict::GoWithWaiver => Code::Refused,
            Verdict::NoGo => Code::General,
        }
    }
}

impl Tally {
    pub(super) fn of<'a>(checks: impl Iterator<Item = &'a CheckResult>) -> Self {
        let mut tally = Self::default();
        for check in checks {
            tally.total += 1;
            match check.result.status {
                ValidationStatus::Pass => tally.passed += 1,
                ValidationStatus::Fail => tally.failed += 1,
                ValidationStatus::Skip => tally.skipped += 1,
            }
        }
        tally
    }

    /// Rounded down, so that 100 means every check.
    pub(super) fn passed_percent(self) -> usize {
        self.passed * 100 / self.total.max(1)
    }
}

impl CategoryResult {
    fn new<'a>(category: &Category, checks: impl Iterator<Item = &'a CheckResult>) -> Self {
        let checks: Vec<&CheckResult> = checks.filter(|check| check.category == category.name).collect();
        let tally = Tally::of(checks.iter().copied());
        let mut transfers = checks.iter().filter(|check| check.result.id == TRANSFER_CHECK);
        let is_waivable = transfers.all(|check| check.result.status == ValidationStatus::Pass);
        let verdict = match tally.passed_percent() {
            _ if !category.is_blocking => Verdict::Go,
            100 => Verdict::Go,
            percent if percent >= category.threshold_percent && is_waivable => Verdict::GoWithWaiver,
            _ => Verdict::NoGo,
        };
        let Category { name, weight, threshold_percent, is_blocking, .. } = *category;
        Self { name, weight, threshold_percent, blocking: is_blocking, tally, verdict }
    }
}

impl NodeResult {
    /// Takes exactly one result for each check of the catalogue. A missing result is a skip.
    fn new(node: &NodeValidation) -> Self {
        let result = |check: &Check| match node.checks.iter().find(|result| result.id == check.id) {
            Some(found) => ValidationCheck {
                id: check.id.to_owned(),
                status: found.status,
                evidence: printable(&found.evidence),
                fix: found.fix.as_deref().map(printable),
            },
            None => {
                finding::result(check.id, Err(skip("the node did not report this check", "upgrade the node")))
            }
        };
        let checks = CATEGORIES.iter().flat_map(|category| {
            let checks = CHECKS.iter().filter(|check| check.id.starts_with(category.letter));
            checks.map(|check| CheckResult {
                category: category.name,
                title: check.title,
                result: result(check),
            })
        });
        Self {
            node: printable(&node.node),
            environment: node.environment,
            version: node.version.as_deref().map(printable),
            checks: checks.collect(),
        }
    }
}
