//! The examples are valid, the groups are complete, and each summary fits one screen.
use std::ffi::OsString;

use clap::CommandFactory;

use super::*;
use crate::arguments::Cli;
use crate::usage;

#[test]
fn every_example_parses() {
    let digits = "ab".repeat(32);
    for line in examples::ALL.lines().filter(|line| !line.is_empty()) {
        let line = line.replace("FINGERPRINT", &format!("sha256:{digits}"));
        let line = line.replace("PUBLIC_KEY", &format!("ed25519:{digits}"));
        let words = shlex::split(&line).unwrap().into_iter().map(OsString::from).collect();
        if let Err(error) = usage::parse(&dwcp_rsync::words::prepare(words)) {
            panic!("{line}: {error}");
        }
    }
}

#[test]
fn every_command_is_in_exactly_one_group() {
    let older_spellings = ["pause", "resume", "priority", "limit", "rollback"];
    let grouped = GROUPS.iter().flat_map(|(_, names)| names.split(' '));
    let mut listed: Vec<&str> = grouped.chain(older_spellings).collect();
    let root = Cli::command();
    let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
    let mut defined: Vec<&str> = visible.map(Command::get_name).collect();
    listed.sort_unstable();
    defined.sort_unstable();
    assert_eq!(listed, defined);
    assert_eq!(COMMON.split(' ').filter(|name| defined.contains(name)).count(), 10);
}

#[test]
fn every_summary_has_examples_and_fits_one_screen() {
    let mut root = Cli::command().term_width(80);
    root.build();
    let mut commands = vec![&root];
    let mut wrong = Vec::new();
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands().filter(|command| !command.is_hide_set()));
        let page = summary(command).to_string();
        let fits = page.lines().count() < 24 && page.lines().all(|line| line.chars().count() <= 80);
        // An example that is too long would be wrapped, and could not be pasted.
        let examples = StyledStr::from(examples::section(command)).to_string();
        let has_examples = examples.contains("\n  dwcp") && page.contains(&examples);
        let is_named =
            |subcommand: &Command| page.split([' ', ',', '\n']).any(|word| word == subcommand.get_name());
        let has_subcommands = is_root(command) || command.get_subcommands().all(is_named);
        if !(fits && has_examples && has_subcommands) {
            wrong.push(page);
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n----\n"));
}

#[test]
fn every_full_page_fits_80_columns_and_ends_with_the_manual() {
    let mut root = Cli::command().term_width(80);
    root.build();
    // The lists of the first page measure the terminal themselves, so a test of the process covers them.
    let mut commands: Vec<&Command> =
        root.get_subcommands().filter(|command| !command.is_hide_set()).collect();
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands().filter(|command| !command.is_hide_set()));
        let page = full(command).to_string();
        assert_eq!(page.lines().find(|line| line.chars().count() > 80), None);
        assert!(page.lines().last().unwrap().starts_with("Manual: "), "{page}");
        // An indented line is preformatted, so wrapping would garble it.
        let notes = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
        assert_eq!(notes.lines().find(|line| line.starts_with("  ") && !page.contains(line)), None);
    }
}

#[test]
fn the_summary_of_sync_has_the_options_of_a_first_mirror() {
    let mut root = Cli::command().term_width(80);
    root.build();
    let page = summary(root.find_subcommand("sync").unwrap()).to_string();
    for (name, text) in SYNC_OPTIONS {
        assert!(
            page.lines().any(|line| line.contains(&format!("--{name} ")) && line.ends_with(text)),
            "{page}"
        );
    }
}
