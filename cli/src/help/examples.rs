//! The examples in `examples.txt`, one command line each, with an optional `# comment`. A page shows the first lines
//! that start with its command. The first lines of the file are therefore also the first steps of `dwcp --help`.
use clap::builder::StyledStr;
use clap::{Arg, Command};

use super::{heading, is_root};

pub(super) const ALL: &str = include_str!("examples.txt");

/// Puts the examples of a built command before its notes, in the summary and in the full page.
pub(crate) fn with_examples(command: Command) -> Command {
    let examples = section(&command);
    let prepend = |notes: Option<&StyledStr>| match notes {
        Some(notes) => format!("{examples}\n\n{notes}"),
        None => examples.clone(),
    };
    let short = prepend(command.get_after_help());
    let long = prepend(command.get_after_long_help().or(command.get_after_help()));
    command.after_help(short).after_long_help(long)
}

/// The heading and the examples, with aligned comments.
pub(super) fn section(command: &Command) -> String {
    let commented = of(command).filter_map(|line| line.split_once(COMMENT));
    let width = commented.map(|(words, _)| words.len()).max().unwrap_or(0);
    let align = |line: &str| match line.split_once(COMMENT) {
        Some((words, comment)) => format!("\n  {words:width$}{COMMENT}{comment}"),
        None => format!("\n  {line}"),
    };
    let title = if is_root(command) { "First steps" } else { "Examples" };
    heading(command, title) + &of(command).map(align).collect::<String>()
}

/// Whether an example of the command has this option.
pub(super) fn use_option(command: &Command, option: &Arg) -> bool {
    let is_option = |word: &str| match word.strip_prefix("--") {
        Some(long) => long.split('=').next() == option.get_long(),
        None => word.starts_with('-') && option.get_short().is_some_and(|short| word.contains(short)),
    };
    of(command).flat_map(|line| line.split(' ')).any(is_option)
}

fn of(command: &Command) -> impl Iterator<Item = &'static str> {
    let path = format!("{} ", command.get_bin_name().unwrap_or(command.get_name()));
    let count = if is_root(command) { FIRST_STEPS } else { EXAMPLES_MAX };
    ALL.lines().filter(move |line| format!("{line} ").starts_with(&path)).take(count)
}

const COMMENT: &str = "  # ";
const FIRST_STEPS: usize = 5;
const EXAMPLES_MAX: usize = 3;
