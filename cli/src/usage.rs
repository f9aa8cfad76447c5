//! Runs the argument parser and improves on its errors. A listed value is accepted in any spelling that the
//! configuration accepts, a tip of [`guesses`] replaces clap's suggestion, and the help is [`help`]'s.
use std::ffi::OsString;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, Command, CommandFactory, Error, FromArgMatches, Parser};
use dwcp_config::{choose, nearest};
use dwcp_rsync::SyncArguments;

use crate::arguments::{Cli, Global, TemporaryNode};
use crate::{guesses, help};

/// Parses the whole command line, program name included.
pub(crate) fn parse(arguments: &[OsString]) -> Result<Cli, Error> {
    if let Some(cli) = parse_valid_sync(arguments) {
        return Ok(cli);
    }
    let mut arguments = arguments.to_vec();
    loop {
        let error = match Cli::try_parse_from(&arguments) {
            Ok(cli) => return Ok(cli),
            Err(error) => error,
        };
        // Each round replaces an invalid value with a valid one, so the loop ends.
        match respell(&arguments, &error) {
            Some(respelled) => arguments = respelled,
            None => return Err(improve(error, &arguments)),
        }
    }
}

/// Parses `dwcp sync` or its far end without defining the other subcommands, which would be a large part of a short run.
/// Errors and help need the whole definition, so they give `None`.
fn parse_valid_sync(arguments: &[OsString]) -> Option<Cli> {
    let subcommand = match arguments.get(1)?.to_str()? {
        "sync" => SyncArguments::augment_args(Command::new("sync")),
        "temporary-node" => TemporaryNode::augment_args(Command::new("temporary-node")),
        _ => return None,
    };
    let root = Global::augment_args(Command::new("dwcp")).subcommand(subcommand);
    Cli::from_arg_matches_mut(&mut root.try_get_matches_from(arguments).ok()?).ok()
}

/// The built command with these names, such as `cluster` and `join`.
pub(crate) fn find_command(names: &[String]) -> Result<Command, Error> {
    let mut command = innermost(&[]);
    for name in names {
        let Some(subcommand) = command.find_subcommand(name) else {
            let mut error = Error::new(ErrorKind::InvalidSubcommand).with_cmd(&command);
            error.insert(ContextKind::InvalidSubcommand, ContextValue::String(name.clone()));
            // clap suggests a name only in an error of its own parser.
            let visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
            if let Some(near) = nearest(name, visible.map(Command::get_name)) {
                error.insert(ContextKind::SuggestedSubcommand, ContextValue::String(near.to_owned()));
            }
            return Err(with_tip(error, command));
        };
        command = subcommand.clone();
    }
    Ok(command)
}

/// The error by which clap reports that `page` is to be printed: to stdout if `flags` has `--help`, and to
/// stderr with exit code 2 if it is empty. Only a parser can create it.
pub(crate) fn help_request(page: StyledStr, flags: &[&str]) -> Error {
    let parser = Command::new("dwcp").override_help(page).arg_required_else_help(true);
    let words = ["dwcp"].iter().chain(flags);
    parser.try_get_matches_from(words).expect_err("the parser accepts no command line")
}

fn improve(error: Error, arguments: &[OsString]) -> Error {
    // The words after an unknown subcommand do not select a command, as in `dwcp list peers`.
    let unknown = match error.kind() {
        ErrorKind::InvalidSubcommand => text(&error, ContextKind::InvalidSubcommand),
        _ => None,
    };
    let end = unknown.and_then(|unknown| arguments.iter().position(|word| word == unknown));
    let command = innermost(&arguments[..end.unwrap_or(arguments.len())]);
    let asks_for_all = arguments.iter().any(|word| word == "--help");
    let help_page = |page, flags| help_request(as_typed(&page, arguments), flags);
    let mut error = match error.kind() {
        ErrorKind::DisplayHelp if asks_for_all => return help_page(help::full(&command), &["--help"]),
        ErrorKind::DisplayHelp => return help_page(help::summary(&command), &["--help"]),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            return help_page(help::summary(&command), &[]);
        }
        _ => with_tip(error, command),
    };
    if let Some(ContextValue::StyledStr(usage)) = error.get(ContextKind::Usage) {
        error.insert(ContextKind::Usage, ContextValue::StyledStr(as_typed(usage, arguments)));
    }
    error
}

/// Spells the command in `text` as the arguments do, so that the usage of `dwcp diff` does not say `dwcp check`.
pub(crate) fn as_typed(text: &StyledStr, arguments: &[OsString]) -> StyledStr {
    let command = innermost(arguments);
    let is_typed = |name: &str| arguments.iter().any(|word| word == name);
    if is_typed(command.get_name()) {
        return text.clone();
    }
    let Some(alias) = command.get_all_aliases().find(|alias| is_typed(alias)) else { return text.clone() };
    let path = command.get_bin_name().unwrap_or_default();
    let typed = format!("{}{alias}", path.trim_end_matches(command.get_name()));
    text.ansi().to_string().replace(path, &typed).into()
}

/// The arguments with the refused value in its listed spelling, such as `high` for `HIGH`.
fn respell(arguments: &[OsString], error: &Error) -> Option<Vec<OsString>> {
    if error.kind() != ErrorKind::InvalidValue {
        return None;
    }
    let typed = text(error, ContextKind::InvalidValue)?;
    let listed = choose(typed, &valid_values(error))?;
    let replaced = |index: usize| {
        let parts = arguments[index].to_str()?.split_inclusive(['=', ',']);
        let parts = parts.map(|part| match part.strip_prefix(typed) {
            Some(separator @ ("" | ",")) => format!("{listed}{separator}"),
            _ => part.to_owned(),
        });
        let mut candidate = arguments.to_vec();
        candidate[index] = parts.collect::<String>().into();
        Some(candidate).filter(|candidate| candidate != arguments)
    };
    // The same word may also be a file name. Only replacing the right one changes the error.
    let is_fixed = |candidate: &Vec<OsString>| match Cli::try_parse_from(candidate) {
        Ok(_) => true,
        Err(next) => next.to_string() != error.to_string(),
    };
    (1..arguments.len()).filter_map(replaced).find(is_fixed)
}

/// Replaces clap's suggestion, which rests on the spelling, if there is a tip for the meaning of the unknown word.
fn with_tip(mut error: Error, mut command: Command) -> Error {
    let (typed, suggestion) = match error.kind() {
        ErrorKind::UnknownArgument => (ContextKind::InvalidArg, ContextKind::SuggestedArg),
        ErrorKind::InvalidSubcommand => (ContextKind::InvalidSubcommand, ContextKind::SuggestedSubcommand),
        _ => return error,
    };
    let typed = text(&error, typed).unwrap_or_default().to_owned();
    // clap's tip to put `--` first helps only with a negative number.
    if typed.parse::<f64>().is_err() {
        error.remove(ContextKind::Suggested);
    }
    let Some(tip) = guesses::tip(&command, &typed) else { return error };
    error.remove(suggestion);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    // clap has added its own suggestion to the usage line.
    error.insert(ContextKind::Usage, ContextValue::StyledStr(command.render_usage()));
    error
}

/// The last subcommand that the arguments name.
pub(crate) fn innermost(arguments: &[OsString]) -> Command {
    let mut root = Cli::command();
    root.build();
    let words = arguments.iter().skip(1);
    words.fold(&root, |command, word| command.find_subcommand(word).unwrap_or(command)).clone()
}

fn text(error: &Error, kind: ContextKind) -> Option<&str> {
    match error.get(kind)? {
        ContextValue::String(text) => Some(text),
        _ => None,
    }
}

fn valid_values(error: &Error) -> Vec<&str> {
    match error.get(ContextKind::ValidValue) {
        Some(ContextValue::Strings(values)) => values.iter().map(String::as_str).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dwcp_api::Priority;

    use super::*;
    use crate::arguments::{Command, Exports, Peers};

    fn parsed(line: &str) -> Result<Cli, String> {
        let words: Vec<OsString> = ["dwcp"].into_iter().chain(line.split(' ')).map(OsString::from).collect();
        parse(&words).map_err(|error| error.to_string())
    }

    #[test]
    fn sync_alone_parses_as_it_does_among_the_other_commands() {
        let parse_both = |line: &str| {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            [parse_valid_sync(&words), Cli::try_parse_from(&words).ok()]
                .map(|cli| cli.map(|cli| format!("{cli:?}")))
        };
        for line in [
            "dwcp temporary-node --restrict a",
            "dwcp sync a b",
            "dwcp sync -avvhz --json --exclude x --no-perms --timeout=5s -- -a far:b",
        ] {
            let [alone, among] = parse_both(line);
            assert_eq!(alone.expect(line), among.expect(line));
        }
        for line in ["dwcp", "dwcp sync --help", "dwcp sync --unknown a b"] {
            assert_eq!(parse_both(line), [None, None], "{line}");
        }
    }

    #[test]
    fn a_listed_value_is_respelled_but_an_equal_operand_is_not() {
        let Command::Send(send) = parsed("send LOW b:x --priority LOW --progress=None").unwrap().command
        else {
            panic!("not send")
        };
        assert_eq!((send.job.priority, send.places()), (Priority::Low, vec!["LOW".into(), "b:x".into()]));
        let Command::Exports { command: Some(Exports::Add(export)) } =
            parsed("exports add rw /x --access rw").unwrap().command
        else {
            panic!("not exports add")
        };
        assert_eq!((export.name.as_str(), export.access.as_deref()), ("rw", Some("read-write")));
        for line in ["events --level WARNING", "tune --only=SYSCTL,Fq", "cluster algorithm T-PBFT"] {
            assert!(parsed(line).is_ok(), "{line}");
        }
        assert!(parsed("priority 7 urgent").unwrap_err().contains("possible values"));
    }

    #[test]
    fn flags_complete_what_is_unambiguous() {
        assert_eq!(parsed("status --timeout 2.5").unwrap().global.timeout, Some(Duration::from_millis(2500)));
        let Command::Peers { command: Some(Peers::Add(peer)) } =
            parsed(&format!("peers add b b.example {}", ["0F"; 32].join(":"))).unwrap().command
        else {
            panic!("not peers add")
        };
        assert_eq!((peer.address, peer.identity.0), (vec!["b.example:9000".into()], [15; 32]));
        for line in ["history --since 1w", "history --since 2020-02-29", "baseline prune --keep 1G"] {
            assert!(parsed(line).is_ok(), "{line}");
        }
        // Read as seconds, a number of days would delete data early.
        for line in ["baseline prune --unused 30", "store /x --name x --lifetime 30"] {
            assert!(parsed(line).unwrap_err().contains("needs a unit"), "{line}");
        }
    }

    #[test]
    fn the_usage_spells_the_command_as_it_was_typed() {
        for (line, usage) in [
            ("diff a", "dwcp diff"),
            ("diff -h", "dwcp diff"),
            ("diff --unknown", "dwcp diff"),
            ("check diff", "dwcp check"),
            ("config list a b", "dwcp config list"),
        ] {
            let message = parsed(line).unwrap_err();
            assert!(message.contains(&format!("Usage: {usage} ")), "{line}: {message}");
        }
    }

    #[test]
    fn an_unknown_word_gets_one_tip() {
        for (line, expected) in [
            ("status --wacth", Some("'--watch'")),
            ("rebalance --dry", Some("'--dry-run'")),
            ("send a b:c --limit-rate 1M", Some("write `--bwlimit`")),
            ("send a b:c --skip_unchanged", Some("'--skip-unchanged'")),
            ("send a b:c -9x", Some("-- -9")),
            ("send a b:c -Z", None),
            ("xyzzy", None),
            ("stauts", Some("'status'")),
            ("cancel 7", Some("write `dwcp transfers cancel` or `dwcp orders cancel`")),
            ("peers rm b", Some("write `dwcp peers remove`")),
            ("priority 7 hihg", Some("'high'")),
            ("cp a b", Some("`dwcp sync -a SRC DEST`")),
            ("-av a host:b", Some("`dwcp sync -a SRC DEST`")),
            ("a/ host:b", Some("`dwcp sync -a SRC DEST`")),
            ("copy a b c", Some("`dwcp sync -a SRC DEST`")),
            ("pair", Some("`dwcp peers invite DIR`")),
            ("accept x", Some("`dwcp peers accept INVITATION`")),
            ("stop", Some("`systemctl stop dwcp`")),
            ("list peers", Some("the noun comes first")),
            ("orders 7", Some("`dwcp orders show 7`")),
            ("transfers stop 7", Some("write `dwcp transfers cancel`")),
            ("transfers status 7", Some("write `dwcp transfers show`")),
            ("cluster members", Some("`dwcp cluster list`")),
        ] {
            let message = parsed(line).unwrap_err();
            let tips: Vec<&str> = message.lines().filter(|line| line.contains("tip:")).collect();
            assert_eq!(tips.len(), usize::from(expected.is_some()), "{line}: {message}");
            assert!(message.contains(expected.unwrap_or_default()), "{message}");
        }
    }
}
