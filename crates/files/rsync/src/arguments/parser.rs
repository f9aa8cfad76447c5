//! The options that transfers and orders share with rsync. As in rsync, their order matters: a later
//! `--no-OPTION` undoes an earlier option, and filter rules apply in order. clap's derive would lose that order, so the
//! options are defined by a [table](dwcp_abi::options).
mod compatibility;
mod lists;
mod orders;
#[cfg(test)]
mod page;
mod prepare;
mod request;
mod rules;
mod super_user;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::sync::LazyLock;

use clap::builder::OsStringValueParser;
use clap::error::{Error, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
pub(crate) use dwcp_abi::options::{CHECK, COPY, FETCH_DATASET, Opt, SEND, STORE, SYNC};
use dwcp_abi::options::{Kind, Row};

use compatibility::{IGNORED, REFUSED, SYNONYMS};
pub(crate) use prepare::{prepare, subcommand};
pub(crate) use request::Resolved;
pub(crate) use super_user::without_fake_super;
pub(crate) use values::bandwidth_limit;

/// The options of a command line. `COMMAND` is [`SYNC`], [`SEND`], [`CHECK`], [`COPY`] or [`STORE`].
#[derive(Debug, Clone, Default)]
pub(crate) struct RsyncOptions<const COMMAND: u8>(pub(crate) Settings);

/// The switches that are set in the end, and all values in order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Settings {
    /// rsync's defaults apply.
    is_sync: bool,
    switches: BTreeSet<Opt>,
    /// The switches that a `--no-OPTION` has turned off.
    negated: BTreeSet<Opt>,
    values: Vec<(Opt, OsString)>,
    /// Each switch, once for each time that it was given since its last `--no-OPTION`.
    repeats: Vec<Opt>,
    /// The content of `--files-from`, if it names a file on another host.
    pub(crate) remote_list: Option<Vec<u8>>,
}

impl Settings {
    /// Whether a switch is set, or an option with a value was given.
    pub(crate) fn has(&self, option: Opt) -> bool {
        self.switches.contains(&option) || self.value(option).is_some()
    }

    /// How often a switch was given, as in `-ii`.
    pub(crate) fn count(&self, switch: Opt) -> usize {
        self.repeats.iter().filter(|given| **given == switch).count()
    }

    /// Whether `--no-OPTION` was given, even if the option follows it.
    pub(crate) fn was_negated(&self, switch: Opt) -> bool {
        self.negated.contains(&switch)
    }

    /// The last value of an option.
    pub(crate) fn value(&self, option: Opt) -> Option<&OsStr> {
        self.all(option).last()
    }

    /// All values of an option, in order.
    pub(crate) fn all(&self, option: Opt) -> impl Iterator<Item = &OsStr> {
        self.values.iter().filter(move |(given, _)| *given == option).map(|(_, value)| value.as_os_str())
    }

    /// The same settings with further switches, as if they had been typed.
    pub(crate) fn with(mut self, switches: &[Opt]) -> Self {
        self.switches.extend(switches);
        self
    }
}

/// The names `no-LONG` and `no-SHORT` of each row, which clap needs for the lifetime of the program.
static NEGATIONS: LazyLock<BTreeMap<Names, (String, Option<String>)>> = LazyLock::new(|| {
    let negated = |row: &Row| (format!("no-{}", row.long), row.short.map(|short| format!("no-{short}")));
    rows(SYNC | SEND).map(|row| ((row.long, row.short), negated(row))).collect()
});
type Names = (&'static str, Option<char>);

/// The rows that a command parses. An order parses all those of `send`, so that it can refuse one with a reason.
fn rows(command: u8) -> impl Iterator<Item = &'static Row> {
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
        let mut settings = Settings { is_sync: matches!(COMMAND, SYNC | CHECK), ..Settings::default() };
        if !settings.is_sync {
            settings.switches.extend([Opt::Recursive, Opt::Links, Opt::Perms, Opt::Times]);
        }
        for (_, row, is_negated, value) in given {
            if row.kind != Kind::Switch {
                settings.values.extend(row.sets.iter().map(|option| (*option, value.clone())));
            } else if is_negated {
                settings.switches.retain(|switch| !row.sets.contains(switch));
                settings.repeats.retain(|switch| !row.sets.contains(switch));
                settings.negated.extend(row.sets);
            } else {
                settings.switches.extend(row.sets);
                settings.repeats.extend(row.sets);
            }
        }
        Ok(Self(settings))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

const QUOTE_HELP: &str = "Print the quote, with the ETA, whether the deadline can be promised and what --delete would delete, but submit nothing";
