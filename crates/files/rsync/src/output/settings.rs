//! The settings of the output, and the line that they select for an item.
use dwcp_api::{ItemAction, ItemKind, ReportItem};

use super::console::Console;
use super::format::{Format, Notation};
use super::info::Info;
use super::items::{self, Backups, Flow};
use super::log_file::LogFile;
use super::meter::Scope;

/// The output that the user has asked for.
pub(crate) struct Settings {
    pub(crate) info: Info,
    /// The format of the changes on standard output, if they are listed.
    pub(crate) format: Option<Format>,
    pub(crate) lists_unchanged: bool,
    pub(crate) lists_skipped: bool,
    pub(crate) has_link_dest: bool,
    pub(crate) notation: Notation,
    pub(crate) console: Console,
    /// Set if the progress has rsync's form.
    pub(crate) meter_scope: Option<Scope>,
    /// Set if backups are listed.
    pub(crate) backups: Option<Backups>,
    pub(crate) flow: Flow,
    pub(crate) log: Option<(LogFile, Format)>,
}

impl Settings {
    /// Whether a format has `%C`.
    pub(crate) fn prints_checksums(&self) -> bool {
        self.format.iter().chain(self.log.iter().map(|(_, format)| format)).any(|format| format.has('C'))
    }

    /// The line of an item, if `format` and the levels of `--info` call for one.
    pub(super) fn line(&self, item: &ReportItem, format: Option<&Format>, checksum: &str) -> Option<String> {
        let has = |letter| format.is_some_and(|format| format.has(letter));
        let formatted = || format.map(|format| format.render(item, self.flow, checksum));
        match item.action {
            // Only `--safe-links` skips an entry of this kind.
            ItemAction::Skipped if item.kind == ItemKind::Symlink => {
                (self.info.name > 0).then(|| items::unsafe_link(item))
            }
            ItemAction::Skipped => (self.info.nonreg > 0).then(|| items::skipped(item)),
            ItemAction::Deleted if has('i') || has('o') => formatted(),
            // The format would not tell a deletion from a transfer.
            ItemAction::Deleted => {
                (format.is_some() || self.info.del > 0).then(|| format!("deleting {}", items::path(item)))
            }
            _ if has('i') || !self.is_up_to_date(item) => formatted(),
            // rsync mentions an unchanged directory only if it comes from a basis.
            ItemAction::Updated if item.kind == ItemKind::Directory => None,
            _ => (self.lists_unchanged && self.info.name > 1)
                .then(|| format!("{} is uptodate", items::path(item))),
        }
    }

    /// Without `%i`, an entry counts as changed only if its content or a directory's metadata has changed.
    pub(super) fn is_up_to_date(&self, item: &ReportItem) -> bool {
        items::is_unchanged(item)
            || item.action == ItemAction::Updated && item.kind != ItemKind::Directory
            || item.action == ItemAction::Linked && item.changes.is_empty() && self.has_link_dest
    }
}
