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
    "dwcp audit",
    "dwcp config preset",
    "dwcp datasets pools",
    "dwcp events",
    "dwcp fleet",
    "dwcp flows",
    "dwcp history",
    "dwcp logs",
    "dwcp stats",
];
