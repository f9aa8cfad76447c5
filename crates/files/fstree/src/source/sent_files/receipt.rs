//! Reads what the receiver's report says about the files of a move.
use std::collections::{HashMap, HashSet};

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{RemarkKind, ReportRecord};

use super::content::{Copies, FileContent};
use crate::same_file::Verdicts;

/// The findings of all attempts so far.
#[derive(Default)]
pub(super) struct Receipt<'a> {
    /// The receiver has ended the job.
    pub(super) has_summary: bool,
    /// It has done so without a failure, so it has every file that is not in `not_stored`.
    pub(super) is_complete: bool,
    pub(super) not_stored: HashSet<&'a [u8]>,
    /// These files changed while they were read.
    pub(super) changed: HashSet<&'a [u8]>,
    arrived: HashSet<&'a [u8]>,
    pub(super) verdicts: Verdicts,
    /// The files that were not sent, and that must be compared.
    pub(super) copies: Copies<'a>,
    /// The sources that have failed that comparison, each with the reason.
    pub(super) unconfirmed: HashMap<Vec<u8>, &'static str>,
    /// The inodes whose first name has not been stored with the source's content, so that their hard links lack it too.
    pub(super) unstored_inodes: HashSet<[u8; 16]>,
}

impl<'a> Receipt<'a> {
    /// A damaged report confirms nothing.
    pub(super) fn parse(report: &'a [u8], attempt: u32) -> Self {
        let mut receipt = Self::default();
        let mut reader = Reader::new(report);
        while reader.remaining() > 0 {
            let Ok(record) = ReportRecord::read(&mut reader) else { return Self::default() };
            match record {
                ReportRecord::NotStored(path) => _ = receipt.not_stored.insert(path),
                ReportRecord::Found(found) => receipt.verdicts.insert(found),
                ReportRecord::Content(copy) => {
                    let content = copy
                        .digest
                        .try_into()
                        .ok()
                        .map(|digest| FileContent { size: copy.item.size, digest });
                    receipt.copies.insert(copy.item.name, content);
                }
                ReportRecord::Arrived(file) if file.attempt == attempt => {
                    _ = receipt.arrived.insert(file.name)
                }
                ReportRecord::Remark(remark) if remark.kind == RemarkKind::Changed => {
                    receipt.changed.insert(remark.name);
                }
                ReportRecord::Summary(summary) if reader.remaining() == 0 => {
                    receipt.has_summary = true;
                    receipt.is_complete =
                        summary.errors == 0 && !summary.is_truncated && !summary.is_over_max_delete;
                }
                ReportRecord::Item(_)
                | ReportRecord::Summary(_)
                | ReportRecord::Failure(_)
                | ReportRecord::Matched(_)
                | ReportRecord::Remark(_)
                | ReportRecord::Arrived(_) => {}
            }
        }
        receipt
    }

    /// Whether this attempt has confirmed a file before the end of the job.
    pub(super) fn has_arrived(&self, path: &[u8]) -> bool {
        self.arrived.contains(path) && !self.not_stored.contains(path)
    }
}
