//! Orders the items of a report as rsync does, and formats their names and changes.
use std::collections::HashSet;
use std::fmt::Write as _;

use dwcp_api::{ItemAction, ItemChange, ItemKind, PathText, RemarkKind, ReportItem, ReportRemark};

/// Which end of a transfer is remote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// Both ends are on this host.
    Local,
    /// The destination is remote.
    Push,
    /// The sources are remote.
    Pull,
}

/// Removes repeated items and sorts the rest: deletions first, and in each directory files before subdirectories.
pub fn arrange(items: &mut Vec<ReportItem>) {
    let mut seen = HashSet::new();
    items.retain(|item| seen.insert((item.action == ItemAction::Deleted, item.path.clone())));
    items.sort_by_cached_key(|item| {
        let components = item.path.as_bytes().split(|byte| *byte == b'/').filter(|name| *name != b".");
        let mut key: Vec<(bool, Vec<u8>)> = components.map(|name| (true, name.to_vec())).collect();
        key.last_mut().into_iter().for_each(|last| last.0 = item.kind == ItemKind::Directory);
        (item.action != ItemAction::Deleted, key)
    });
    // A directory is deleted after its contents.
    let deletions = items.partition_point(|item| item.action == ItemAction::Deleted);
    items[..deletions].reverse();
}

/// The item of a file of which only the path is known, and that the receiver has tried to write.
pub(super) fn attempted(path: PathText) -> ReportItem {
    ReportItem {
        action: ItemAction::Transferred,
        kind: ItemKind::File,
        path,
        changes: Vec::new(),
        mode: 0,
        size: 0,
        mtime: 0,
        target: None,
    }
}

/// Whether the receiver had the entry already, at the destination or in a directory of `--link-dest`.
pub(super) fn is_unchanged(item: &ReportItem) -> bool {
    match item.action {
        ItemAction::Updated | ItemAction::Created => item.changes.is_empty(),
        // A hard link within the transfer has a target.
        ItemAction::Linked => {
            item.changes.is_empty() && (item.target.is_none() || item.kind == ItemKind::Symlink)
        }
        _ => false,
    }
}

/// The eleven characters of `--itemize-changes`.
pub(super) fn changes(item: &ReportItem, flow: Flow) -> String {
    let update = match item.action {
        ItemAction::Deleted => return "*deleting  ".to_owned(),
        ItemAction::Transferred if flow == Flow::Push => '<',
        ItemAction::Transferred => '>',
        ItemAction::Created => 'c',
        ItemAction::Linked => 'h',
        ItemAction::Updated | ItemAction::Listed | ItemAction::Skipped => '.',
    };
    let kind = match item.kind {
        ItemKind::File => 'f',
        ItemKind::Directory => 'd',
        ItemKind::Symlink => 'L',
        ItemKind::Device => 'D',
        ItemKind::Special => 'S',
    };
    let is_unchanged = item.changes.is_empty() && item.action != ItemAction::Transferred;
    let mut letters = [if is_unchanged { ' ' } else { '.' }; 9];
    for change in &item.changes {
        let (place, letter) = match change {
            ItemChange::New => return format!("{update}{kind}+++++++++"),
            ItemChange::Content => (0, 'c'),
            ItemChange::Size => (1, 's'),
            ItemChange::Time => (2, 't'),
            ItemChange::CurrentTime => (2, 'T'),
            ItemChange::Mode => (3, 'p'),
            ItemChange::Owner => (4, 'o'),
            ItemChange::Group => (5, 'g'),
            ItemChange::Acl => (7, 'a'),
            ItemChange::Xattr => (8, 'x'),
        };
        letters[place] = letter;
    }
    format!("{update}{kind}{}", String::from_iter(letters))
}

pub(super) fn skipped(item: &ReportItem) -> String {
    match item.kind {
        ItemKind::Directory => format!("skipping directory {}", escaped(&item.path)),
        _ => format!("skipping non-regular file \"{}\"", escaped(&item.path)),
    }
}

/// The line of `--info=skip`, if the remark is about a skipped entry.
pub(super) fn declined(remark: &ReportRemark) -> Option<String> {
    let name = escaped(&remark.path);
    match remark.kind {
        RemarkKind::Newer => Some(format!("{name} is newer")),
        RemarkKind::Exists => Some(format!("{name} exists")),
        RemarkKind::MissingFile => Some(format!("not creating new file \"{name}\"")),
        RemarkKind::MissingDirectory => Some(format!("not creating new directory \"{name}\"")),
        _ => None,
    }
}

pub(super) fn unsafe_link(item: &ReportItem) -> String {
    let target = item.target.as_ref().map(escaped).unwrap_or_default();
    format!("ignoring unsafe symlink \"{}\" -> \"{target}\"", escaped(&item.path))
}

/// The names of backups, which follow from the options because the receiver does not report them.
pub(crate) struct Backups {
    pub(crate) directory: String,
    pub(crate) suffix: String,
}

impl Backups {
    /// The line of `--info=backup` for a file that was replaced or deleted.
    pub(super) fn line(&self, item: &ReportItem) -> Option<String> {
        let has_backup = match item.action {
            // A file that `-I` replaces without a change may be identical, and then gets no backup.
            ItemAction::Transferred => !item.changes.is_empty() && !item.changes.contains(&ItemChange::New),
            ItemAction::Deleted => item.kind != ItemKind::Directory,
            _ => false,
        };
        let (name, Self { directory, suffix }) = (escaped(&item.path), self);
        has_backup.then(|| format!("backed up {name} to {directory}{name}{suffix}"))
    }
}

/// The path, with a slash after a directory.
pub(super) fn path(item: &ReportItem) -> String {
    escaped(&item.path) + if item.kind == ItemKind::Directory { "/" } else { "" }
}

/// The arrow and the target of a link; empty for other entries.
pub(super) fn link(item: &ReportItem) -> String {
    // A symbolic link that `--link-dest` has linked is unchanged, and its item has its own target.
    let is_later_name = item.action == ItemAction::Linked && !item.changes.is_empty();
    let arrow = if item.kind == ItemKind::Symlink && !is_later_name { "->" } else { "=>" };
    item.target.as_ref().map(|target| format!(" {arrow} {}", escaped(target))).unwrap_or_default()
}

/// Writes control characters and invalid UTF-8 as rsync's `\#ooo`, so that a name cannot control the terminal.
pub fn escaped(path: &PathText) -> String {
    let mut text = String::new();
    let escape =
        |text: &mut String, bytes: &[u8]| bytes.iter().for_each(|byte| _ = write!(text, "\\#{byte:03o}"));
    for chunk in path.as_bytes().utf8_chunks() {
        for (at, character) in chunk.valid().char_indices() {
            let resembles_escape = matches!(
                chunk.valid().as_bytes()[at..],
                [b'\\', b'#', b'0'..=b'9', b'0'..=b'9', b'0'..=b'9', ..]
            );
            match resembles_escape || character.is_control() && character != '\t' {
                true => escape(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes()),
                false => text.push(character),
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}
