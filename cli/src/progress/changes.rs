//! Formats the changes that a transfer made, or would make, at its receiver.
use dwcp_api::{Change, Changes, Direction};

use crate::units;

/// A one-line summary.
pub(crate) fn line(changes: &Changes, direction: Direction, is_dry_run: bool) -> String {
    let deleted = units::count(changes.deleted, "entry", "entries");
    let (verb, receiver) = match direction {
        Direction::Send => ("send", "there"),
        Direction::Fetch => ("fetch", "here"),
    };
    if !is_dry_run {
        return format!("deleted {receiver}: {deleted}");
    }
    let created = units::count(changes.created, "new entry", "new entries");
    let metadata = match changes.metadata {
        0 => String::new(),
        some => format!("; {} would get another mode, owner or time", units::count(some, "entry", "entries")),
    };
    format!(
        "dry run, nothing was changed: would {verb} {created} and {} changed, {}; would delete {deleted}{metadata}",
        changes.replaced,
        units::bytes(changes.bytes),
    )
}

/// One line per name, then the number of unlisted ones. Empty if the peer lists no names.
pub(crate) fn names(changes: &Changes) -> String {
    let mut text = String::new();
    for named in &changes.names {
        text.push_str(&format!("{:<9}{}\n", word(named.change), named.path));
    }
    let totals = [changes.created, changes.replaced, changes.deleted, changes.metadata];
    let all = totals.into_iter().fold(0, u64::saturating_add);
    let more = all.saturating_sub(changes.names.len() as u64);
    if more > 0 && !text.is_empty() {
        text.push_str(&format!("and {more} more\n"));
    }
    text
}

fn word(change: Change) -> &'static str {
    match change {
        Change::Created => "new",
        Change::Replaced => "changed",
        Change::Deleted => "deleted",
        Change::Metadata => "metadata",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dwcp_api::{ChangedName, PathText};

    #[test]
    fn counts_and_names_are_formatted() {
        let name = |change, path: &str| ChangedName { change, path: PathText::new(path).unwrap() };
        let names =
            vec![name(Change::Created, "a"), name(Change::Replaced, "b\n"), name(Change::Deleted, "c")];
        let changes = Changes { created: 1, replaced: 2, bytes: 2048, deleted: 3, metadata: 0, names };
        assert_eq!(
            line(&changes, Direction::Send, true),
            "dry run, nothing was changed: would send 1 new entry and 2 changed, 2.0 KiB; would delete 3 entries"
        );
        assert_eq!(line(&changes, Direction::Send, false), "deleted there: 3 entries");
        assert_eq!(line(&changes, Direction::Fetch, false), "deleted here: 3 entries");
        assert!(line(&changes, Direction::Fetch, true).contains("would fetch 1 new entry"));
        assert_eq!(super::names(&changes), "new      a\nchanged  b\\n\ndeleted  c\nand 3 more\n");
        assert_eq!(super::names(&Changes { names: Vec::new(), ..changes }), "");
        let names = vec![name(Change::Metadata, "d")];
        let changes = Changes { metadata: 2, names, ..Changes::default() };
        let text = line(&changes, Direction::Send, true);
        assert!(text.ends_with("; 2 entries would get another mode, owner or time"), "{text}");
        assert_eq!(super::names(&changes), "metadata d\nand 1 more\n");
    }
}
