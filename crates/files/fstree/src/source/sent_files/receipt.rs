//! Reads what the receiver's report says about the files of a move.
use std::collections::{HashMap, HashSet};

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{RemarkKind, ReportRecord};

use super::content::{Copies, FileContent};
use crate::same_file::Verdicts;

/// The findings in the records that have been read so far.
#[derive(Debug, Default)]
pub(super) struct Receipt {
    /// The receiver has ended the job.
    pub(super) has_summary: bool,
    /// It has done so without a failure, so it has every file that is not in `not_stored`.
    pub(super) is_complete: bool,
    /// It confirms each file in this attempt.
    pub(super) lists_arrivals: bool,
    pub(super) not_stored: HashSet<Vec<u8>>,
    /// These files changed while they were read.
    pub(super) changed: HashSet<Vec<u8>>,
    pub(super) verdicts: Verdicts,
    /// The files that were not sent, and that must be compared.
    pub(super) copies: Copies,
    /// The sources that have failed that comparison, each with the reason.
    pub(super) unconfirmed: HashMap<Vec<u8>, &'static str>,
    /// The inodes whose first name has not been stored with the source's content, so that their hard links lack it too.
    pub(super) unstored_inodes: HashSet<[u8; 16]>,
}

impl Receipt {
    /// Adds the whole records at the start of `report`. Returns their length, and the paths that this attempt has confirmed.
    pub(super) fn read<'a>(&mut self, report: &'a [u8], attempt: u32) -> (usize, Vec<&'a [u8]>) {
        let mut arrived = Vec::new();
        let mut reader = Reader::new(report);
        let mut length = 0;
        while let Ok(record) = ReportRecord::read(&mut reader) {
            length = report.len() - reader.remaining();
            match record {
                ReportRecord::NotStored(path) => _ = self.not_stored.insert(path.to_vec()),
                ReportRecord::Found(found) => self.verdicts.insert(found),
                ReportRecord::Content(copy) => {
                    let size = copy.item.size;
                    let content = copy.digest.try_into().ok().map(|digest| FileContent { size, digest });
                    self.copies.insert(copy.item.name.to_vec(), content);
                }
                ReportRecord::Arrived(start) if start.name.is_empty() => {
                    self.lists_arrivals = start.attempt == attempt;
                    arrived.clear();
                }
                ReportRecord::Arrived(file) if file.attempt == attempt => arrived.push(file.name),
                ReportRecord::Remark(remark) if remark.kind == RemarkKind::Changed => {
                    self.changed.insert(remark.name.to_vec());
                }
                ReportRecord::Summary(summary) if reader.remaining() == 0 => {
                    self.has_summary = true;
                    self.is_complete =
                        summary.errors == 0 && !summary.is_truncated && !summary.is_over_max_delete;
                }
                ReportRecord::Item(_)
                | ReportRecord::Summary(_)
                | ReportRecord::Failure(_)
                | ReportRecord::Matched(_)
                | ReportRecord::Remark(_)
                | ReportRecord::Proof(_)
                | ReportRecord::Arrived(_) => {}
            }
        }
        (length, arrived)
    }
}
