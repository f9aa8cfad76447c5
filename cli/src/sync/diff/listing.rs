//! Runs the job that reads one operand, and pages through its report.
use std::os::unix::ffi::OsStringExt as _;

use dwcp_api::{
    CauseKind, DetailedReport, PathText, ReportContent, SafeguardedRequest, SyncExtraFlag, SyncFlag,
    Transfer, TransferState,
};
use dwcp_rsync::{Ended, Failure};

use super::operand::{Operand, Shape};
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::sync::follow::{Following, many_sources, report};
use crate::sync::route::Route;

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

    /// As [`Self::with_digests`], and shows the progress. Returns `None` if a node is too old for that.
    pub(super) async fn of_source(
        operand: &'a Operand,
        prefix_bytes: Option<u64>,
    ) -> Result<Option<Self>, CliError> {
        match Self::run(operand, &digest_request(operand, prefix_bytes)?, with_progress()).await {
            Err(error) if error.cause.as_ref().is_some_and(|cause| cause.kind == CauseKind::NeedsUpgrade) => {
                Ok(None)
            }
            // An older configured node cannot parse the flag.
            Err(error) if error.code == Code::Usage && matches!(operand.route, Route::Configured(_)) => {
                Ok(None)
            }
            listing => listing.map(Some),
        }
    }

    /// Lists the changes that a mirror with `--checksum` would make, which nodes up to 0.5.0 can do.
    pub(super) async fn of_dry_run(source: &'a Operand, destination: &Operand) -> Result<Self, CliError> {
        let mut request = source.listing()?;
        let target = destination.path().as_path().canonicalize().ok();
        let target = target.and_then(|target| PathText::new(target.into_os_string().into_vec()).ok());
        request.destination = target.unwrap_or_else(|| destination.path().clone());
        request.options.checksum = true;
        request.options.delete = source.is_directory();
        request.sync.flags.remove(&SyncFlag::List);
        request.sync.flags.insert(SyncFlag::Itemize);
        request
            .sync
            .extra_flags
            .extend((destination.shape == Shape::Volume).then_some(SyncExtraFlag::WriteDevices));
        Self::run(source, &request, with_progress()).await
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
        let error = self.transfer.error.as_deref().filter(|_| self.transfer.state != TransferState::Partial);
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

fn with_progress() -> Following<'static> {
    Following { shows_progress: output::stderr_is_terminal(), ..Following::default() }
}

fn is_complete(report: &DetailedReport) -> bool {
    report.summary.is_some_and(|summary| !summary.truncated)
}

const INCOMPLETE: &str =
    "its list is incomplete; if it exceeds 4 GiB or the space in the state directory, name a subdirectory";
