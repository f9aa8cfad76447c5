//! Runs the job that reads one operand, and pages through its report.

use dwcp_api::{DetailedReport, ReportContent, SafeguardedRequest, SyncExtraFlag, Transfer, TransferState};
use dwcp_rsync::{Ended, Failure};

use super::operand::Operand;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::sync::follow::{Following, many_sources, report};

/// A job that has reached the end of its operand. Some entries may have failed.
pub(super) struct Listing<'a> {
    pub(super) operand: &'a Operand,
    /// It has all failures.
    pub(super) transfer: Transfer,
    /// The report without its contents.
    pub(super) report: DetailedReport,
    /// The digests cover only this many bytes at the start of each file.
    pub(super) prefix_bytes: Option<u64>,
}

impl<'a> Listing<'a> {
    /// Lists an operand with the digests of its files, or of their first `prefix_bytes`.
    pub(super) async fn with_digests(
        operand: &'a Operand,
        prefix_bytes: Option<u64>,
    ) -> Result<Self, CliError> {
        Self::run(operand, &digest_request(operand, prefix_bytes)?, Following::default()).await
    }

    /// As [`Self::with_digests`], and shows the progress.
    pub(super) async fn of_source(operand: &'a Operand, prefix_bytes: Option<u64>) -> Result<Self, CliError> {
        let following = Following { shows_progress: output::stderr_is_terminal(), ..Following::default() };
        Self::run(operand, &digest_request(operand, prefix_bytes)?, following).await
    }

    async fn run(
        operand: &'a Operand,
        request: &SafeguardedRequest,
        following: Following<'_>,
    ) -> Result<Self, CliError> {
        let Ended { transfer, report } = many_sources::run(&operand.route, request, following).await?;
        let mut listing = Self {
            operand,
            transfer,
            report: report.unwrap_or_default(),
            prefix_bytes: request.sync.digest_bytes,
        };
        if request.sync.has_extra(SyncExtraFlag::ListDigests) {
            listing.report = listing.read(drop).await?;
            report::move_failures(&mut listing.transfer, &mut listing.report);
        }
        if is_complete(&listing.report) { Ok(listing) } else { Err(listing.incomplete()) }
    }

    /// Passes each entry to `visit`, and returns the rest of the report.
    pub(super) async fn read(
        &self,
        mut visit: impl FnMut(ReportContent),
    ) -> Result<DetailedReport, CliError> {
        let mut report = DetailedReport::default();
        loop {
            let page = self.operand.route.report_page(self.transfer.id, report.next_cursor.as_deref()).await;
            let mut page = page.ok_or_else(|| self.incomplete())?;
            page.contents.drain(..).for_each(&mut visit);
            report.append(page);
            if report.next_cursor.is_none() {
                return if is_complete(&report) { Ok(report) } else { Err(self.incomplete()) };
            }
        }
    }

    /// A line for everything that could not be read.
    pub(super) fn unread(&self) -> Vec<String> {
        let mut reasons = Vec::from_iter(Failure::all_of(&self.transfer).iter().map(Failure::text));
        if reasons.is_empty() && self.transfer.state != TransferState::Done {
            reasons.push("some entries could not be read".to_owned());
        }
        let line = |reason: &String| {
            format!("not compared in {}: {}", self.operand.shown, reason.trim_end_matches(" (at the sender)"))
        };
        reasons.iter().map(line).collect()
    }

    fn incomplete(&self) -> CliError {
        // The error of a partial job names an entry, and not the reason why its list is incomplete.
        let error =
            if self.transfer.state == TransferState::Partial { None } else { self.transfer.error.as_deref() };
        let message =
            format!("cannot compare {}: {}", self.operand.shown, plain(error.unwrap_or(INCOMPLETE)));
        CliError::new(Code::Partial, message).with_cause(self.transfer.cause.as_ref())
    }
}

fn digest_request(operand: &Operand, prefix_bytes: Option<u64>) -> Result<SafeguardedRequest, CliError> {
    let mut request = operand.listing()?;
    request.sync.extra_flags.insert(SyncExtraFlag::ListDigests);
    request.sync.digest_bytes = prefix_bytes;
    Ok(request)
}

fn is_complete(report: &DetailedReport) -> bool {
    report.summary.is_some_and(|summary| !summary.truncated)
}

const INCOMPLETE: &str =
    "its list is incomplete; if it exceeds 4 GiB or the space in the state directory, name a subdirectory";
