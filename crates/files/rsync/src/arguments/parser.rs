//! The options that transfers and orders share with rsync. As in rsync, their order matters: a later
//! `--no-OPTION` undoes an earlier option, and filter rules apply in order. clap's derive would lose that order, so the
//! options are defined by a [table](dwcp_abi::options).
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::LazyLock;

use clap::builder::OsStringValueParser;
use clap::error::{Error, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use dwcp_abi::options::{CHECK, COPY, Kind, Opt, Row, SEND, STORE, SYNC};

use super::compatibility::{IGNORED, REFUSED, SYNONYMS};
use super::options::{ParsedOptions, Typed};

/// The options of a command line. `COMMAND` is [`SYNC`], [`SEND`], [`CHECK`], [`COPY`] or [`STORE`].
#[derive(Debug, Clone, Default)]
pub struct RsyncOptions<const COMMAND: u8>(pub(crate) ParsedOptions);

impl<const COMMAND: u8> RsyncOptions<COMMAND> {
    /// Whether a switch is set, or an option with a value was given.
    pub fn has(&self, option: Opt) -> bool {
        self.0.has(option)
    }
}

/// The names `no-LONG` and `no-SHORT` of each row, which clap needs for the lifetime of the program.
static NEGATIONS: LazyLock<BTreeMap<Names, (String, Option<String>)>> = LazyLock::new(|| {
    let negated = |row: &Row| (format!("no-{}", row.long), row.short.map(|short| format!("no-{short}")));
    rows(SYNC | SEND).map(|row| ((row.long, row.short), negated(row))).collect()
});
type Names = (&'static str, Option<char>);

/// The rows that a command parses. An order parses all those of `send`, so that it can refuse one with a reason.
pub(super) fn rows(command: u8) -> impl Iterator<Item = &'static Row> {
    let parser = if is_order(command) { SEND } else { command };
    let all = Opt::ALL.iter().map(|option| option.row()).chain(SYNONYMS).chain(IGNORED);
    all.filter(move |row| row.commands & parser != 0)
}

fn is_order(command: u8) -> bool {
    matches!(command, COPY | STORE)
}

/// An option that records each occurrence.
fn occurrences(long: &'static str, short: Option<char>) -> Arg {
    Arg::new(long).long(long).short(short).action(ArgAction::Append).value_parser(OsStringValueParser::new())
}

fn switch(long: &'static str, short: Option<char>) -> Arg {
    occurrences(long, short).num_args(0).default_missing_value("")
}

impl<const COMMAND: u8> Args for RsyncOptions<COMMAND> {
    fn augment_args(mut command: Command) -> Command {
        for row in rows(COMMAND) {
            let argument = match row.kind {
                Kind::Value(name) => {
                    occurrences(row.long, row.short).value_name(name).allow_hyphen_values(true)
                }
                Kind::Marker => switch(row.long, row.short),
                Kind::Switch => {
                    let (no_long, no_short) = &NEGATIONS[&(row.long, row.short)];
                    command = command.arg(switch(no_long, None).alias(no_short.as_deref()).hide(true));
                    switch(row.long, row.short)
                }
            };
            let is_ignored = row.sets.is_empty() && row.commands & SYNC != 0;
            let is_refused = is_order(COMMAND) && !row.applies_to(COMMAND);
            let is_hidden = row.help.is_empty() || is_refused || is_ignored && COMMAND != SYNC;
            let heading =
                if is_ignored { "Options of rsync that change no result" } else { "Options of rsync" };
            command = command.arg(argument.help(row.help).hide(is_hidden).help_heading(heading));
        }
        for (long, short, _) in REFUSED.iter().filter(|_| COMMAND != CHECK) {
            command = command.arg(switch(long, *short).num_args(0..=1).require_equals(true).hide(true));
        }
        if COMMAND == COPY {
            let submitting = ["detach", "idempotency_key", "progress", "cancel_on_interrupt"];
            command =
                command.mut_arg("dry-run", |dry_run| dry_run.help(QUOTE_HELP).conflicts_with_all(submitting));
        }
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const COMMAND: u8> FromArgMatches for RsyncOptions<COMMAND> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        if let Some((long, short, why)) =
            REFUSED.iter().find(|(long, ..)| COMMAND != CHECK && matches.contains_id(long))
        {
            let short = short.map(|short| format!(" (-{short})")).unwrap_or_default();
            return Err(Error::raw(
                ErrorKind::UnknownArgument,
                format!("rsync's --{long}{short} is not supported: {why}"),
            ));
        }
        let mut given = Vec::new();
        for row in rows(COMMAND) {
            let (no_long, _) = &NEGATIONS[&(row.long, row.short)];
            let is_switch = row.kind == Kind::Switch;
            for (name, is_negated) in
                [(row.long, false), (no_long, true)].into_iter().take(1 + usize::from(is_switch))
            {
                let values = matches.get_many::<OsString>(name).into_iter().flatten();
                let places = matches.indices_of(name).into_iter().flatten();
                given.extend(places.zip(values).map(|(place, value)| (place, row, is_negated, value)));
            }
        }
        given.sort_by_key(|(place, ..)| *place);
        let mut parsed =
            ParsedOptions { is_sync: matches!(COMMAND, SYNC | CHECK), ..ParsedOptions::default() };
        if !parsed.is_sync {
            parsed.switches.extend([Opt::Recursive, Opt::Links, Opt::Perms, Opt::Times]);
        }
        for (_, row, is_negated, value) in given {
            parsed.typed.push(Typed { row, is_negated, value: value.clone() });
            if row.kind != Kind::Switch {
                parsed.values.extend(row.sets.iter().map(|option| (*option, value.clone())));
            } else if is_negated {
                parsed.switches.retain(|switch| !row.sets.contains(switch));
                parsed.repeats.retain(|switch| !row.sets.contains(switch));
                parsed.negated.extend(row.sets);
            } else {
                parsed.switches.extend(row.sets);
                parsed.repeats.extend(row.sets);
            }
        }
        if parsed.has(Opt::Retain) {
            imply_backup_options(&mut parsed);
        }
        Ok(Self(parsed))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// A backup needs all its directories and owners. The owners stay numbers, because the receiver's names for them would
/// change them on the way back. A new tree has nothing to delete, so the --delete of an earlier mirror does no harm.
fn imply_backup_options(parsed: &mut ParsedOptions) {
    let implied = Opt::Archive.row().sets.iter().chain([&Opt::NumericIds]);
    let wanted = Vec::from_iter(implied.filter(|option| !parsed.was_negated(**option)));
    parsed.switches.extend(wanted);
    // The limit would be dropped silently together with --delete, so it is left to be refused.
    if !parsed.has(Opt::MaxDelete) {
        parsed.switches.remove(&Opt::Delete);
    }
}

const QUOTE_HELP: &str = "Print the quote, with the ETA, whether the deadline can be promised and what --delete would delete, but submit nothing";
