//! The options that `sync`, `send`, `fetch` and `check` share with rsync. As in rsync, their order matters: a later
//! `--no-OPTION` undoes an earlier option, and filter rules apply in order. clap's derive would lose that order, so the
//! options are defined by a [table](table).
mod extra;
mod lists;
mod orders;
mod prepare;
mod request;
mod rules;
mod super_user;
mod table;
mod values;

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::sync::LazyLock;

use clap::builder::OsStringValueParser;
use clap::error::{Error, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

pub(crate) use orders::{COPY, FETCH_DATASET, OrderRsyncOptions, STORE};
pub(crate) use prepare::{prepare, subcommand};
pub(crate) use request::{Resolved, deletion_pass};
pub(crate) use super_user::without_fake_super;
use table::{Effect, OPTIONS, REFUSED, Row};
pub(crate) use table::{Field, Switch};
pub(crate) use values::bandwidth_limit;

/// The options of a command line. `COMMAND` is [`SYNC`], [`SEND`] or [`CHECK`].
#[derive(Debug, Clone, Default)]
pub(crate) struct RsyncOptions<const COMMAND: u8>(pub(crate) Settings);

/// `dwcp sync`, which has rsync's defaults.
pub(crate) const SYNC: u8 = 1;
/// `dwcp send` and `dwcp fetch`, which always recurse and preserve links, modes and times.
pub(crate) const SEND: u8 = 2;
/// `dwcp check` and `dwcp ls`, which only select entries.
pub(crate) const CHECK: u8 = 4;

/// The switches that are set in the end, and all values in order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Settings {
    /// rsync's defaults apply.
    is_sync: bool,
    switches: BTreeSet<Switch>,
    /// The switches that a `--no-OPTION` has turned off.
    negated: BTreeSet<Switch>,
    values: Vec<(Field, OsString)>,
    /// Each switch, once for each time that it was given since its last `--no-OPTION`.
    repeats: Vec<Switch>,
    /// The content of `--files-from`, if it names a file on another host.
    pub(crate) remote_list: Option<Vec<u8>>,
}

impl Settings {
    pub(crate) fn has(&self, switch: Switch) -> bool {
        self.switches.contains(&switch)
    }

    /// How often a switch was given, as in `-ii`.
    pub(crate) fn count(&self, switch: Switch) -> usize {
        self.repeats.iter().filter(|given| **given == switch).count()
    }

    /// Whether `--no-OPTION` was given, even if the option follows it.
    pub(crate) fn was_negated(&self, switch: Switch) -> bool {
        self.negated.contains(&switch)
    }

    /// The last value of an option.
    pub(crate) fn value(&self, field: Field) -> Option<&OsStr> {
        self.all(field).last()
    }

    /// All values of an option, in order.
    pub(crate) fn all(&self, field: Field) -> impl Iterator<Item = &OsStr> {
        self.values.iter().filter(move |(given, _)| *given == field).map(|(_, value)| value.as_os_str())
    }

    /// The same settings with further switches, as if they had been typed.
    pub(crate) fn with(mut self, switches: &[Switch]) -> Self {
        self.switches.extend(switches);
        self
    }
}

/// The names `no-LONG` and `no-SHORT` of each row, which clap needs for the lifetime of the program.
static NEGATIONS: LazyLock<Vec<(String, Option<String>)>> = LazyLock::new(|| {
    let names = |row: &Row| (format!("no-{}", row.long), row.short.map(|short| format!("no-{short}")));
    OPTIONS.iter().map(names).collect()
});

fn rows(command: u8) -> impl Iterator<Item = (&'static Row, &'static (String, Option<String>))> {
    OPTIONS.iter().zip(NEGATIONS.iter()).filter(move |(row, _)| row.commands & command != 0)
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
        for (row, (no_long, no_short)) in rows(COMMAND) {
            let argument = match row.effect {
                Effect::Value(name, _) => {
                    occurrences(row.long, row.short).value_name(name).allow_hyphen_values(true)
                }
                Effect::Marks(_) => switch(row.long, row.short),
                Effect::Sets(_) => {
                    command = command.arg(switch(no_long, None).alias(no_short.as_deref()).hide(true));
                    switch(row.long, row.short)
                }
            };
            let is_hidden = row.help.is_empty() || row.is_inert && COMMAND != SYNC;
            let heading =
                if row.is_inert { "Options of rsync that change no result" } else { "Options of rsync" };
            command = command.arg(argument.help(row.help).hide(is_hidden).help_heading(heading));
        }
        for (long, short, _) in REFUSED.iter().filter(|_| COMMAND != CHECK) {
            command = command.arg(switch(long, *short).num_args(0..=1).require_equals(true).hide(true));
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
        for (row, (no_long, _)) in rows(COMMAND) {
            let is_switch = matches!(row.effect, Effect::Sets(_));
            for (name, is_negated) in
                [(row.long, false), (no_long, true)].into_iter().take(1 + usize::from(is_switch))
            {
                let values = matches.get_many::<OsString>(name).into_iter().flatten();
                let places = matches.indices_of(name).into_iter().flatten();
                given.extend(places.zip(values).map(|(place, value)| (place, row, is_negated, value)));
            }
        }
        given.sort_by_key(|(place, ..)| *place);
        let mut settings = Settings { is_sync: COMMAND != SEND, ..Settings::default() };
        settings.switches.extend(Switch::SEND_DEFAULTS.iter().filter(|_| COMMAND == SEND));
        for (_, row, is_negated, value) in given {
            match row.effect {
                Effect::Value(_, field) | Effect::Marks(field) => {
                    settings.values.push((field, value.clone()))
                }
                Effect::Sets(switches) if is_negated => {
                    settings.switches.retain(|switch| !switches.contains(switch));
                    settings.repeats.retain(|switch| !switches.contains(switch));
                    settings.negated.extend(switches);
                }
                Effect::Sets(switches) => {
                    settings.switches.extend(switches);
                    settings.repeats.extend(switches);
                }
            }
        }
        Ok(Self(settings))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
