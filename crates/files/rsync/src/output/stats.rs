//! The lines of `--stats`, and the totals that end the output of `-v`.
use dwcp_api::{DetailedReport, ItemAction, ItemChange, ItemKind, ReportItem, ReportSummary, Transfer};
use dwcp_terminal::units;

use super::format::Notation;
use super::items::Flow;
use crate::mode;

/// The summary counts what the last attempt has listed. A move no longer lists the sources that an earlier attempt has
/// transferred and removed, so the totals are at least those of the transferred files.
pub(super) fn with_moved_files(summary: ReportSummary, report: &DetailedReport) -> ReportSummary {
    let transferred = report.items.iter().filter(|item| item.action == ItemAction::Transferred);
    let (files, bytes) =
        transferred.fold((0, 0_u64), |(files, bytes), item| (files + 1, bytes.saturating_add(item.size)));
    ReportSummary { files: summary.files.max(files), total_bytes: summary.total_bytes.max(bytes), ..summary }
}

/// The results of a transfer that has a complete report.
pub(super) struct Stats<'a> {
    pub(super) transfer: &'a Transfer,
    pub(super) report: &'a DetailedReport,
    pub(super) summary: ReportSummary,
    pub(super) flow: Flow,
    pub(super) notation: Notation,
}

impl Stats<'_> {
    pub(super) fn counts(&self) -> String {
        let ReportSummary { files, directories, symlinks, specials, total_bytes, .. } = self.summary;
        let size = |bytes| self.notation.size(bytes);
        let transferred = self.report.items.iter().filter(|item| item.action == ItemAction::Transferred);
        let transferred_bytes = transferred.clone().fold(0, |sum, item| item.size.saturating_add(sum));
        let mut lines = vec![
            format!("Number of files: {}", self.by_kind([files, directories, symlinks, 0, specials])),
            format!(
                "Number of created files: {}",
                self.count(|item| item.changes.contains(&ItemChange::New))
            ),
            format!("Number of deleted files: {}", self.count(|item| item.action == ItemAction::Deleted)),
            format!(
                "Number of regular files transferred: {}",
                self.notation.count(transferred.count() as u64)
            ),
            format!("Total file size: {} bytes", size(total_bytes)),
            format!("Total transferred file size: {} bytes", size(transferred_bytes)),
        ];
        // A report that was cut short lacks the matched bytes.
        if let Some(matched_bytes) = self.report.matched_bytes {
            let written_bytes = if self.transfer.options.dry_run { 0 } else { transferred_bytes };
            let matched_bytes = matched_bytes.min(written_bytes);
            lines.push(format!("Literal data: {} bytes", size(written_bytes - matched_bytes)));
            lines.push(format!("Matched data: {} bytes", size(matched_bytes)));
        }
        if mode::is_rsync() {
            lines.push(NO_FILE_LIST.to_owned());
            lines.push(format!("Total bytes sent: {}", size(self.sent_bytes())));
            lines.push(format!("Total bytes received: {}", size(self.received_bytes())));
        } else {
            let saved = self.transfer.savings.unwrap_or_default();
            lines.push(format!("Reused from other files: {} bytes", size(saved.reused_bytes)));
            lines.push(format!("Saved by deltas: {} bytes", size(saved.delta_bytes)));
            lines.push(format!("Saved by compression: {} bytes", size(saved.compression_bytes)));
            lines.push(format!("Total bytes sent: {}", size(self.transfer.counts.bytes_wire)));
        }
        lines.join("\n")
    }

    pub(super) fn totals(&self) -> String {
        let speedup = self.summary.total_bytes as f64 / self.transfer.counts.bytes_wire.max(1) as f64;
        format!(
            "{}\ntotal size is {}  speedup is {}{}",
            self.traffic(),
            self.notation.size(self.summary.total_bytes),
            self.notation.decimal(speedup),
            if self.transfer.options.dry_run { " (DRY RUN)" } else { "" },
        )
    }

    fn traffic(&self) -> String {
        let wire_bytes = self.transfer.counts.bytes_wire;
        let seconds = self.transfer.elapsed_seconds;
        if !mode::is_rsync() {
            let saved =
                units::savings(self.transfer).map(|saved| format!("saved {saved}\n")).unwrap_or_default();
            return format!(
                "{saved}sent {} bytes in {}",
                self.notation.size(wire_bytes),
                units::elapsed(seconds)
            );
        }
        format!(
            "sent {} bytes  received {} bytes  {} bytes/sec",
            self.notation.size(self.sent_bytes()),
            self.notation.size(self.received_bytes()),
            self.notation.rate(wire_bytes as f64 / seconds.max(0.001)),
        )
    }

    /// A node counts only the direction that carries the files.
    fn sent_bytes(&self) -> u64 {
        if self.flow == Flow::Pull { 0 } else { self.transfer.counts.bytes_wire }
    }

    fn received_bytes(&self) -> u64 {
        self.transfer.counts.bytes_wire - self.sent_bytes()
    }

    fn count(&self, is_counted: impl Fn(&ReportItem) -> bool) -> String {
        let of_kind = |kind| {
            self.report.items.iter().filter(|item| item.kind == kind && is_counted(item)).count() as u64
        };
        self.by_kind(KINDS.map(|(kind, _)| of_kind(kind)))
    }

    /// A sum and its parts, such as `3 (reg: 2, dir: 1)`. The counts are in the order of [`KINDS`].
    fn by_kind(&self, counts: [u64; 5]) -> String {
        let sum = self.notation.count(counts.into_iter().fold(0, u64::saturating_add));
        let parts = KINDS.iter().zip(counts).filter(|(_, count)| *count > 0);
        let parts: Vec<_> =
            parts.map(|((_, name), count)| format!("{name}: {}", self.notation.count(count))).collect();
        if parts.is_empty() { sum } else { format!("{sum} ({})", parts.join(", ")) }
    }
}

const KINDS: [(ItemKind, &str); 5] = [
    (ItemKind::File, "reg"),
    (ItemKind::Directory, "dir"),
    (ItemKind::Symlink, "link"),
    (ItemKind::Device, "dev"),
    (ItemKind::Special, "special"),
];
/// DWCP sends the names together with the data, but parsers of rsync's output expect these lines.
const NO_FILE_LIST: &str =
    "File list size: 0\nFile list generation time: 0.000 seconds\nFile list transfer time: 0.000 seconds";
