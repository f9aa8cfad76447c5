//! Decodes the report of a job, which the dataplane writes to a file in the state directory.
use std::fs::File;
use std::io;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{self, REPORT_RECORD_BYTES_MAX, ReportRecord};
use dwcp_api::{
    DetailedReport, PathText, ReportContent, ReportFailure, ReportItem, ReportRemark, ReportSummary,
};
use dwcp_outcome::{list, released};

use crate::document::failure;

/// Reads the records that begin within 1 MiB of `start`. The file may come from a peer, so a malformed record
/// ends the report without a summary.
///
/// # Errors
/// The file cannot be read.
pub fn page(file: File, start: u64) -> io::Result<DetailedReport> {
    let bytes =
        dwcp_sys::state_files::read_from(&file, start, (PAGE_BYTES + REPORT_RECORD_BYTES_MAX) as u64)?;
    let mut page = DetailedReport::default();
    let mut reader = Reader::new(&bytes);
    while reader.remaining() > 0 {
        page.summary = None;
        let consumed = bytes.len() - reader.remaining();
        if consumed >= PAGE_BYTES {
            page.next_cursor = Some((start + consumed as u64).to_string());
            break;
        }
        match ReportRecord::read(&mut reader) {
            Ok(ReportRecord::Item(found)) => page.items.extend(item(&found)),
            Ok(ReportRecord::Content(found)) => {
                // A comparison must not take a list without this entry for complete.
                let Some(item) = item(&found.item) else { break };
                let digest = blake3::Hash::from_slice(found.digest).map(|digest| digest.to_string());
                page.contents.push(ReportContent { item, digest: digest.unwrap_or_default() });
            }
            Ok(ReportRecord::Summary(found)) => page.summary = Some(summary(&found)),
            Ok(ReportRecord::Failure(found)) => {
                for cause in list::decode(found.line, released::Origin::Failures) {
                    page.failures.push(ReportFailure { attempt: found.attempt, entry: failure(&cause) });
                    page.failure_causes.push((&cause).into());
                }
            }
            Ok(ReportRecord::Matched(bytes)) => {
                page.matched_bytes = Some(bytes.saturating_add(page.matched_bytes.unwrap_or(0)));
            }
            Ok(ReportRecord::Remark(found)) => {
                page.remarks.extend(
                    PathText::new(found.name).map(|path| ReportRemark { kind: found.kind.into(), path }),
                );
            }
            Ok(
                ReportRecord::NotStored(_)
                | ReportRecord::Found(_)
                | ReportRecord::Arrived(_)
                | ReportRecord::Proof(_),
            ) => {}
            Err(_) => break,
        }
    }
    Ok(page)
}

fn item(item: &wire::ReportItem<'_>) -> Option<ReportItem> {
    let changes = wire::ItemChange::ALL.iter().filter(|change| item.changes & change.bit() != 0);
    Some(ReportItem {
        action: item.action.into(),
        kind: item.kind.into(),
        path: PathText::new(item.name).ok()?,
        changes: changes.map(|change| (*change).into()).collect(),
        mode: item.mode,
        size: item.size,
        mtime: item.mtime_s,
        target: PathText::new(item.target).ok(),
    })
}

fn summary(summary: &wire::ReportSummary) -> ReportSummary {
    ReportSummary {
        files: summary.files,
        directories: summary.directories,
        symlinks: summary.symlinks,
        specials: summary.specials,
        total_bytes: summary.total_bytes,
        errors: summary.errors,
        vanished: summary.vanished,
        over_max_delete: summary.is_over_max_delete,
        truncated: summary.is_truncated,
    }
}

const PAGE_BYTES: usize = 1 << 20;
