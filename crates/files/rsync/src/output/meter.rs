//! rsync's lines of `--progress` and `--info=progress2`, interleaved with the list of changes. It only builds text.
//!
//! rsync sends one file at a time, and DWCP sends many. `--progress` therefore shows the first unfinished file with the
//! share that has arrived of all unfinished files, and later lines wait until that file is complete.
use std::collections::{HashSet, VecDeque};

use dwcp_api::{Counts, PathText, RemarkKind, ReportRemark, Transfer, TransferState};

use super::format::Notation;

/// What a line of progress describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    File,
    Transfer,
}

/// The output for one item.
pub(super) struct Entry {
    /// Whole lines.
    pub(super) text: String,
    /// The path and the size, if the item is a transferred file.
    pub(super) file: Option<(PathText, u64)>,
}

/// The progress of one transfer.
pub(super) struct Meter {
    scope: Scope,
    notation: Notation,
    waiting: VecDeque<Entry>,
    /// The number of files that have entered `waiting`.
    listed_files: u64,
    /// The files whose content has not arrived.
    unfinished: HashSet<PathText>,
    /// The completed files that have left `waiting`.
    files: u64,
    file_bytes: u64,
    /// The cursor is at the end of a line of progress, which the next one overwrites.
    is_line_open: bool,
}

impl Meter {
    pub(super) fn new(scope: Scope, notation: Notation) -> Self {
        Self {
            scope,
            notation,
            waiting: VecDeque::new(),
            unfinished: HashSet::new(),
            listed_files: 0,
            files: 0,
            file_bytes: 0,
            is_line_open: false,
        }
    }

    pub(super) fn push(&mut self, entries: impl Iterator<Item = Entry>, remarks: &[ReportRemark]) {
        for entry in entries {
            self.listed_files += u64::from(entry.file.is_some());
            self.waiting.push_back(entry);
        }
        for remark in remarks {
            if remark.kind == RemarkKind::Started {
                self.unfinished.insert(remark.path.clone());
            } else if remark.kind == RemarkKind::Completed {
                self.unfinished.remove(&remark.path);
            }
        }
    }

    /// The text that is due. After the last state of a transfer, the meter is ready for the next transfer.
    pub(super) fn poll(&mut self, transfer: &Transfer) -> String {
        let has_ended = transfer.state.is_final();
        let mut text = String::new();
        while let Some(entry) = self.waiting.pop_front() {
            if !entry.text.is_empty() {
                text += self.end_line();
                text += &entry.text;
            }
            let Some((path, size)) = entry.file else { continue };
            if self.scope == Scope::Transfer
                || transfer.state == TransferState::Done
                || !self.unfinished.contains(&path)
            {
                self.files += 1;
                self.file_bytes = self.file_bytes.saturating_add(size);
                if self.scope == Scope::File {
                    text += &self.line(transfer, size, 1.0);
                    text += &self.counters(transfer);
                    text += self.end_line();
                }
            // If the transfer has ended, the file has failed, and must not show 100%.
            } else if !has_ended {
                self.waiting.push_front(Entry { text: String::new(), file: Some((path, size)) });
                let share = self.unfinished_share(&transfer.counts);
                return text + &self.line(transfer, (size as f64 * share) as u64, share) + "  ";
            }
        }
        if self.scope == Scope::Transfer {
            text += &self.transfer_line(transfer);
        }
        if has_ended {
            text += self.end_line();
            *self = Self::new(self.scope, self.notation);
        }
        text
    }

    /// The text that moves the cursor to the start of an empty line.
    pub(super) fn end_line(&mut self) -> &'static str {
        if std::mem::take(&mut self.is_line_open) { "\n" } else { "" }
    }

    fn unfinished_share(&self, counts: &Counts) -> f64 {
        let mut arrived_bytes = counts.bytes_moved.saturating_sub(self.file_bytes);
        let mut total_bytes = 0_u64;
        for (path, size) in self.waiting.iter().flat_map(|entry| &entry.file) {
            if self.unfinished.contains(path) {
                total_bytes = total_bytes.saturating_add(*size);
            } else {
                arrived_bytes = arrived_bytes.saturating_sub(*size);
            }
        }
        share(arrived_bytes, total_bytes)
    }

    fn transfer_line(&mut self, transfer: &Transfer) -> String {
        let Counts { bytes_moved, bytes_done, bytes_total, .. } = transfer.counts;
        let line = match transfer.state {
            TransferState::Done => self.line(transfer, self.file_bytes, 1.0),
            _ => self.line(transfer, bytes_moved, share(bytes_done, bytes_total)),
        };
        line + &self.counters(transfer)
    }

    /// As in rsync, the time is an estimate of the rest, and at 100% the time that the bytes took.
    fn line(&mut self, transfer: &Transfer, bytes: u64, share: f64) -> String {
        self.is_line_open = true;
        let rate_bytes_per_s = transfer.rate_bytes_per_s;
        let seconds = match self.scope {
            _ if share < 1.0 => transfer.eta_seconds.unwrap_or(0),
            Scope::Transfer => transfer.elapsed_seconds as u64,
            Scope::File => {
                bytes.checked_div(rate_bytes_per_s).unwrap_or(0).min(transfer.elapsed_seconds as u64)
            }
        };
        let (unit, unit_bytes) = match rate_bytes_per_s >> 20 {
            0 => ("kB", 1 << 10),
            1..1024 => ("MB", 1 << 20),
            _ => ("GB", 1 << 30),
        };
        format!(
            "\r{:>15} {:>3}% {:>7.2}{unit}/s {:>4}:{:02}:{:02}",
            self.notation.size(bytes),
            (share * 100.0) as u8,
            rate_bytes_per_s as f64 / f64::from(unit_bytes),
            seconds / 3600,
            seconds / 60 % 60,
            seconds % 60,
        )
    }

    fn counters(&self, transfer: &Transfer) -> String {
        let Counts { entries_done, entries_total, .. } = transfer.counts;
        let unchecked = if transfer.state == TransferState::Done {
            0
        } else {
            entries_total.saturating_sub(entries_done)
        };
        let left = unchecked.max(self.listed_files - self.files).min(entries_total);
        let phase = if transfer.scanned { "to" } else { "ir" };
        format!(" (xfr#{}, {phase}-chk={left}/{entries_total})", self.files)
    }
}

/// The share of something that is not complete. Its last bytes arrive before it is verified and flushed.
fn share(part: u64, whole: u64) -> f64 {
    (part as f64 / whole.max(1) as f64).min(0.99)
}
