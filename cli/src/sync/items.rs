//! Orders the items of a report as rsync does, and formats them as its `-i` and `-v` lines.
use std::collections::HashSet;
use std::fmt::Write as _;

use dwcp_api::{ItemAction, ItemChange, ItemKind, PathText, ReportItem};

/// Removes repeated items and sorts the rest: deletions first, and in each directory files before subdirectories.
pub(super) fn arrange(items: &mut Vec<ReportItem>) {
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

/// The line of `--itemize-changes`. `is_push` is set if the receiver is a remote host.
pub(super) fn itemized(item: &ReportItem, is_push: bool) -> String {
    let update = match item.action {
        ItemAction::Deleted => return format!("*deleting   {}", name(item)),
        ItemAction::Skipped => return skipped(item),
        ItemAction::Transferred if is_push => '<',
        ItemAction::Transferred => '>',
        ItemAction::Created => 'c',
        ItemAction::Linked => 'h',
        ItemAction::Updated | ItemAction::Listed => '.',
    };
    let kind = match item.kind {
        ItemKind::File => 'f',
        ItemKind::Directory => 'd',
        ItemKind::Symlink => 'L',
        ItemKind::Device => 'D',
        ItemKind::Special => 'S',
    };
    let mut letters = ['.'; 9];
    for change in &item.changes {
        let (place, letter) = match change {
            ItemChange::New => return format!("{update}{kind}+++++++++ {}", name(item)),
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
    format!("{update}{kind}{} {}", String::from_iter(letters), name(item))
}

/// The line of `--verbose`, which leaves out files of which only the metadata changes.
pub(super) fn verbose(item: &ReportItem) -> Option<String> {
    match item.action {
        ItemAction::Deleted => Some(format!("deleting {}", name(item))),
        ItemAction::Skipped => Some(skipped(item)),
        ItemAction::Updated if item.kind != ItemKind::Directory => None,
        _ => Some(name(item)),
    }
}

pub(super) fn skipped(item: &ReportItem) -> String {
    match item.kind {
        ItemKind::Directory => format!("skipping directory {}", escaped(&item.path)),
        _ => format!("skipping non-regular file \"{}\"", escaped(&item.path)),
    }
}

/// The path, with a slash after a directory and the target after a link.
pub(super) fn name(item: &ReportItem) -> String {
    let (path, arrow) = (escaped(&item.path), if item.kind == ItemKind::Symlink { "->" } else { "=>" });
    match &item.target {
        Some(target) => format!("{path} {arrow} {}", escaped(target)),
        None if item.kind == ItemKind::Directory => path + "/",
        None => path,
    }
}

/// Writes control characters and invalid UTF-8 as rsync's `\#ooo`, so that a name cannot control the terminal.
pub(super) fn escaped(path: &PathText) -> String {
    let mut text = String::new();
    let escape =
        |text: &mut String, bytes: &[u8]| bytes.iter().for_each(|byte| _ = write!(text, "\\#{byte:03o}"));
    for chunk in path.as_bytes().utf8_chunks() {
        for character in chunk.valid().chars() {
            match character.is_control() {
                true => escape(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes()),
                false => text.push(character),
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}
