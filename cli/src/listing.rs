//! Lets `list` follow the commands that print a list and have no subcommands, so that `dwcp events list --follow` means
//! `dwcp events --follow`. The other nouns have `list` as a subcommand.
use std::ffi::OsString;

use crate::usage;

/// Removes such a `list` from the whole command line. None of these commands accepts that word as an operand.
pub(crate) fn without_list(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let Some(index) = arguments.iter().position(|word| word == "list") else { return arguments };
    let before = &arguments[..index];
    let is_named = |path: &&str| {
        // The cheap test comes first, because `dwcp sync` must not define all commands for a file named `list`.
        before.last().is_some_and(|last| last.to_str() == path.rsplit(' ').next())
            && usage::innermost(before).get_bin_name() == Some(path)
    };
    if LISTS.iter().any(is_named) {
        arguments.remove(index);
    }
    arguments
}

const LISTS: &[&str] = &[
    "dwcp access",
    "dwcp audit",
    "dwcp config preset",
    "dwcp datasets pools",
    "dwcp events",
    "dwcp fleet",
    "dwcp flows",
    "dwcp history",
    "dwcp logs",
    "dwcp peers invitations",
    "dwcp stats",
];

#[cfg(test)]
mod tests {
    use clap::{Command, CommandFactory};

    use super::*;
    use crate::arguments::Cli;

    /// The top-level commands and the groups that name an action or a single thing. Every other one is a noun.
    const WITHOUT_LIST: &str = "bench check compress completion confirm copy debug doctor drain fetch grant help identity \
        limit ls man path pause ping priority rebalance reload-service replicate report restore resume rollback send \
        server shutdown status store sync top tune undrain upgrade validate version wait";

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    /// A leaf below the top level is a noun if it is described as a list, like `datasets pools`.
    fn is_noun(command: &Command, path: &str) -> bool {
        if command.get_name() == "list" || command.is_hide_set() {
            return false;
        }
        let name = path.trim_start_matches("dwcp ");
        if command.has_subcommands() || !name.contains(' ') {
            return WITHOUT_LIST.split(' ').all(|other| other != name);
        }
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        about.starts_with("List ") && command.get_name().ends_with('s')
    }

    #[test]
    fn every_noun_accepts_list() {
        let mut root = Cli::command();
        root.build();
        let mut commands: Vec<&Command> = root.get_subcommands().collect();
        let mut nouns = Vec::new();
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands());
            let path = command.get_bin_name().unwrap();
            if !is_noun(command, path) {
                continue;
            }
            nouns.push(path);
            let arguments = without_list(words(&format!("{path} list")));
            // An operand would accept the word too, but not as a request for the list.
            let lists = command.find_subcommand("list").is_some()
                || arguments == words(path) && usage::parse(&arguments).is_ok();
            assert!(lists, "`{path}` needs a subcommand `list`, an entry in LISTS, or one in WITHOUT_LIST");
        }
        for noun in ["dwcp peers", "dwcp auth key", "dwcp datasets pools"] {
            assert!(nouns.contains(&noun), "{nouns:?}");
        }
    }

    #[test]
    fn options_may_follow_and_an_operand_stays() {
        assert_eq!(without_list(words("dwcp --json events list -n 5")), words("dwcp --json events -n 5"));
        assert_eq!(without_list(words("dwcp config preset list")), words("dwcp config preset"));
        for line in ["dwcp sync logs list", "dwcp events --component list", "dwcp ping list"] {
            assert_eq!(without_list(words(line)), words(line));
        }
    }
}
