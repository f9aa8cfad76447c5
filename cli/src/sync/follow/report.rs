//! Completes the result of a transfer with its report.
use std::collections::HashSet;

use dwcp_api::{
    DetailedReport, PathText, SafeguardedRequest, SyncFlag, Transfer, TransferFailure, TransferState,
};
use dwcp_rsync::Ended;

use crate::exit::CliError;

/// Adds the report to a transfer that has ended, if the request has asked for one.
pub(crate) async fn with_report(
    mut transfer: Transfer,
    request: &SafeguardedRequest,
    report: impl Future<Output = Result<DetailedReport, CliError>>,
) -> Result<Ended, CliError> {
    // A report with digests has every entry of a tree, so `dwcp diff` reads it page by page.
    if !request.sync.has(SyncFlag::Report) || request.sync.has_extra(dwcp_api::SyncExtraFlag::ListDigests) {
        return Ok(Ended { transfer, report: None });
    }
    let mut report = match report.await {
        Err(error) if transfer.state == TransferState::Done => return Err(error),
        report => report.ok(),
    };
    if let Some(report) = &mut report {
        move_failures(&mut transfer, report);
    }
    let report = report.filter(|report| report.summary.is_some() || !report.items.is_empty());
    Ok(Ended { transfer, report })
}

/// Moves the failures of a report into its transfer, whose result has only the first ones.
pub(crate) fn move_failures(transfer: &mut Transfer, report: &mut DetailedReport) {
    fn key(entry: &TransferFailure) -> &[u8] {
        entry.path.as_ref().map_or(entry.error.as_bytes(), PathText::as_bytes)
    }
    let is_final = |attempt| attempt == transfer.attempt && transfer.state != TransferState::Done;
    let reported = report.failures.drain(..).zip(report.failure_causes.drain(..));
    let reported = reported.filter(|(failure, _)| is_final(failure.attempt));
    let reported: Vec<_> = reported.map(|(failure, cause)| (failure.entry, cause)).collect();
    let named: HashSet<_> = reported.iter().map(|(entry, _)| key(entry)).collect();
    let listed = transfer.failures.drain(..).zip(transfer.failure_causes.drain(..));
    let others: Vec<_> = listed.filter(|(entry, _)| !named.contains(key(entry))).collect();
    (transfer.failures, transfer.failure_causes) = reported.into_iter().chain(others).unzip();
}
