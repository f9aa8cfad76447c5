//! Writes a receiver's report: the [`ReportRecord`]s of its entries, and a summary at the end.
use std::fs::File;
use std::io::Write as _;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{
    FileIdentity, REPORT_BYTES_MAX, REPORT_RECORD_BYTES_MAX, RemarkKind, ReportFailure, ReportItem,
    ReportRecord, ReportRemark, ReportSummary,
};
use dwcp_outcome::{Cause, Side, list};
use nix::sys::stat::FileStat;

use crate::spill::Spill;

/// A report. By default there is no file, and records are dropped.
#[derive(Debug)]
pub(crate) struct Report {
    /// Opened for appending.
    file: Option<File>,
    /// Only whole records are written, so that the next attempt can append to the file after a crash.
    buffer: Vec<u8>,
    length: u64,
    pub(crate) bytes_max: u64,
    pub(crate) summary: ReportSummary,
    pub(crate) attempt: u32,
    pub(crate) matched_bytes: u64,
    /// The current entry gets its name only at the end of the job, so its item waits in `held_items`.
    pub(crate) holds_items: bool,
    pub(crate) held_items: Spill,
}

impl Default for Report {
    fn default() -> Self {
        Self {
            file: None,
            buffer: Vec::new(),
            length: 0,
            bytes_max: REPORT_BYTES_MAX,
            summary: ReportSummary::NOTHING,
            attempt: 0,
            matched_bytes: 0,
            holds_items: false,
            held_items: Spill::default(),
        }
    }
}

impl Report {
    /// Appends to `file` from now on.
    pub(crate) fn write_to(&mut self, file: File) {
        self.length = file.metadata().map_or(0, |found| found.len());
        self.file = Some(file);
    }

    pub(crate) fn push(&mut self, record: &ReportRecord<'_>) {
        if self.holds_items && matches!(record, ReportRecord::Item(_)) {
            let mut encoded = Vec::new();
            encode(record, &mut encoded);
            // Without space to wait in, an early item is better than none.
            if self.held_items.push(&[&encoded]).is_some() {
                return;
            }
        }
        if self.has_space(REPORT_RECORD_BYTES_MAX) {
            encode(record, &mut self.buffer);
            if self.buffer.len() >= BUFFER_BYTES {
                self.flush();
            }
        }
    }

    /// Reports the held items whose entries have their names, and drops the others.
    pub(crate) fn release_items(&mut self, mut has_name: impl FnMut(&ReportItem<'_>) -> bool) {
        let held = std::mem::take(&mut self.held_items);
        let released = held.for_each(|record| {
            if let Ok(ReportRecord::Item(item)) = ReportRecord::decode(record)
                && has_name(&item)
            {
                self.push(&ReportRecord::Item(item));
            }
        });
        self.summary.is_truncated |= released.is_err();
    }

    pub(crate) fn length(&self) -> u64 {
        self.length + self.buffer.len() as u64
    }

    pub(crate) fn push_failure(&mut self, cause: &Cause) {
        if self.file.is_some() {
            let line = &list::encode(&[cause.clone().at(Side::Receiver)], LINE_BYTES_MAX);
            self.push(&ReportRecord::Failure(ReportFailure { attempt: self.attempt, line }));
        }
    }

    pub(crate) fn push_remark(&mut self, kind: RemarkKind, name: &[u8]) {
        self.push(&ReportRecord::Remark(ReportRemark { kind, name }));
    }

    /// Writes the last records of this attempt, whether or not it has completed the job.
    fn end_attempt(&mut self) {
        self.push(&ReportRecord::Matched(self.matched_bytes));
        self.flush();
    }

    /// Appends encoded records.
    pub(crate) fn extend(&mut self, records: &[u8]) {
        if self.has_space(records.len()) {
            self.buffer.extend_from_slice(records);
        }
    }

    /// Completes the report with its summary.
    pub(crate) fn close(&mut self) {
        self.end_attempt();
        encode(&ReportRecord::Summary(self.summary), &mut self.buffer);
        self.flush();
        self.file = None;
    }

    fn has_space(&mut self, bytes: usize) -> bool {
        let needed = self.buffer.len() + bytes + REPORT_RECORD_BYTES_MAX;
        self.summary.is_truncated |= self.length + needed as u64 > self.bytes_max;
        self.file.is_some() && !self.summary.is_truncated
    }

    /// Writes the buffered records, so that the job's owner can print them.
    pub(crate) fn flush(&mut self) {
        if let Some(file) = &mut self.file {
            match file.write_all(&self.buffer) {
                Ok(()) => self.length += self.buffer.len() as u64,
                Err(error) => {
                    tracing::warn!(%error, "cannot write the report of a job");
                    self.summary.is_truncated = true;
                    // If a partial record stays, readers stop there and find no summary.
                    drop(file.set_len(self.length));
                }
            }
        }
        self.buffer.clear();
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        self.end_attempt();
    }
}

/// Appends a record to `records`.
pub(crate) fn encode(record: &ReportRecord<'_>, records: &mut Vec<u8>) {
    let mut bytes = [0; REPORT_RECORD_BYTES_MAX];
    // Only the name of a deleted entry can be too long.
    let length = record.encode(&mut bytes).unwrap_or(0);
    records.extend_from_slice(&bytes[..length]);
}

pub(crate) fn identity(stat: &FileStat) -> FileIdentity {
    let ctime_ns = stat.st_ctime.wrapping_mul(1_000_000_000).wrapping_add(stat.st_ctime_nsec);
    FileIdentity { inode: stat.st_ino, ctime_ns }
}

const BUFFER_BYTES: usize = 64 << 10;
/// The rest of a record has the tag, the attempt and the length.
const LINE_BYTES_MAX: usize = REPORT_RECORD_BYTES_MAX - 16;
