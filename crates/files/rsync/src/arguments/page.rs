//! Generates `docs/options.md` from the table of options, and tests that the page is current.
use std::fmt::Write as _;

use dwcp_abi::options::{CHECK, COPY, FETCH_DATASET, Opt, Row, SEND, STORE, SYNC};

use super::compatibility::{IGNORED, REFUSED};

/// The page's text is written by hand. Each of its tables is replaced.
#[test]
fn the_page_of_options_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/options.md");
    let found = std::fs::read_to_string(path).unwrap();
    let mut tables = [table("Commands", commands), unsupported()].into_iter();
    let update = |block: &str| if block.starts_with('|') { tables.next().unwrap() } else { block.to_owned() };
    let page = Vec::from_iter(found.trim_end().split("\n\n").map(update)).join("\n\n") + "\n";
    assert_eq!(tables.next(), None);
    if std::env::var_os("DWCP_BLESS").is_some() {
        return std::fs::write(path, page).unwrap();
    }
    assert!(
        found == page,
        "docs/options.md is out of date: DWCP_BLESS=1 cargo test -p dwcp-rsync page_of_options"
    );
}

/// Groups the options of the help by a property. An option without the property is left out.
fn table(heading: &str, property: fn(&Row) -> Option<String>) -> String {
    let mut groups: Vec<(String, String)> = Vec::new();
    for row in
        Opt::ALL.iter().map(|option| option.row()).filter(|row| row.commands != 0 && !row.help.is_empty())
    {
        let Some(key) = property(row) else { continue };
        match groups.iter_mut().find(|(other, _)| *other == key) {
            Some((_, names)) => write!(names, ", {}", name(row)).unwrap(),
            None => groups.push((key, name(row))),
        }
    }
    groups.sort_by_key(|(key, _)| (std::cmp::Reverse(key.split(',').count()), key.clone()));
    let lines: Vec<_> = groups.iter().map(|(key, names)| format!("| {key} | {names} |")).collect();
    format!("| {heading} | Options |\n|---|---|\n{}", lines.join("\n"))
}

fn commands(row: &Row) -> Option<String> {
    let has = |command| row.commands & command != 0;
    let commands = [
        ("sync", has(SYNC)),
        ("watch", has(SYNC) && row.watch_refusal.is_none()),
        ("send", has(SEND)),
        ("check", has(CHECK)),
        ("copy", has(SEND) && row.applies_to(COPY)),
        ("store", has(SEND) && row.applies_to(STORE)),
        ("fetch @NAME", has(SEND) && row.applies_to(FETCH_DATASET)),
    ];
    Some(Vec::from_iter(commands.iter().filter_map(|(name, takes)| takes.then_some(*name))).join(", "))
}

fn unsupported() -> String {
    let ignored = Vec::from_iter(IGNORED.iter().map(name)).join(", ");
    let refused = Vec::from_iter(REFUSED.iter().map(|(long, ..)| format!("`--{long}`"))).join(", ");
    format!("| Treatment | Options |\n|---|---|\n| Ignored | {ignored} |\n| Refused | {refused} |")
}

fn name(row: &Row) -> String {
    let short = row.short.map(|short| format!(" (`-{short}`)"));
    format!("`--{}`{}", row.long, short.unwrap_or_default())
}
