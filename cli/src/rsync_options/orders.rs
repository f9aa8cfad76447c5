//! The options of `send` that apply to orders. An option applies only if it is listed here, so a new one is refused
//! by default.
use clap::error::Error;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use super::table::{Effect, Row};
use super::{Field, Resolved, RsyncOptions, SEND, Settings, Switch, rows};
use crate::exit::CliError;

/// The options of `send`, with a help that lists only those that apply. `ORDER` is [`COPY`] or [`STORE`].
#[derive(Debug, Clone, Default)]
pub(crate) struct OrderRsyncOptions<const ORDER: u8>(pub(crate) Settings);

/// `dwcp copy` and `dwcp replicate`.
pub(crate) const COPY: u8 = 1;
/// `dwcp store`.
pub(crate) const STORE: u8 = 2;
/// `dwcp fetch @NAME`.
pub(crate) const FETCH_DATASET: u8 = 4;

impl Settings {
    /// As [`Settings::resolve`], but refuses the options that do not apply to this kind of order.
    pub(crate) fn resolve_for_order(&self, order: u8) -> Result<Resolved, CliError> {
        for switch in &self.switches {
            // A row may set several switches, and is named after the last one.
            let is_its_row = |row: &Row| matches!(row.effect, Effect::Sets([.., last]) if last == switch);
            of_switch(*switch).check(order, is_its_row)?;
        }
        for (field, _) in &self.values {
            let is_its_row =
                |row: &Row| matches!(row.effect, Effect::Value(_, own) | Effect::Marks(own) if own == *field);
            of_field(*field).check(order, is_its_row)?;
        }
        self.resolve()
    }
}

impl<const ORDER: u8> Args for OrderRsyncOptions<ORDER> {
    fn augment_args(command: Command) -> Command {
        let mut command = RsyncOptions::<SEND>::augment_args(command);
        for (row, _) in rows(SEND).filter(|(row, _)| !applies(row, ORDER)) {
            command = command.mut_arg(row.long, |argument| argument.hide(true));
        }
        if ORDER != COPY {
            return command;
        }
        command.mut_arg("dry-run", |argument| {
            argument.help(DRY_RUN_HELP).conflicts_with_all([
                "detach",
                "idempotency_key",
                "progress",
                "cancel_on_interrupt",
            ])
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const ORDER: u8> FromArgMatches for OrderRsyncOptions<ORDER> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        RsyncOptions::<SEND>::from_arg_matches(matches).map(|options| Self(options.0))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn applies(row: &Row, order: u8) -> bool {
    match row.effect {
        Effect::Sets(switches) => switches.iter().all(|switch| of_switch(*switch).orders & order != 0),
        Effect::Value(_, field) | Effect::Marks(field) => of_field(field).orders & order != 0,
    }
}

/// The kinds of order to which an option applies, and the reason why it does not apply to the others.
#[derive(Clone, Copy)]
struct Support {
    orders: u8,
    reason: &'static str,
}

impl Support {
    fn check(self, order: u8, is_its_row: impl Fn(&Row) -> bool) -> Result<(), CliError> {
        if self.orders & order != 0 {
            return Ok(());
        }
        // Aliases and abbreviations such as `--archive` set more switches than the option's own row.
        let switches = |row: &&Row| if let Effect::Sets(switches) = row.effect { switches.len() } else { 1 };
        let row = rows(SEND).map(|(row, _)| row).filter(|row| is_its_row(row)).min_by_key(switches);
        let name = row.map_or_else(|| "an option".to_owned(), |row| format!("--{}", row.long));
        let command = match order {
            STORE => "`dwcp store`",
            FETCH_DATASET => "the fetch of a data set",
            _ => "an order",
        };
        Err(CliError::usage(format!("{name} does not apply to {command}: {}", self.reason)))
    }
}

fn of_switch(switch: Switch) -> Support {
    use Switch as S;
    match switch {
        S::Recursive | S::ExplicitRecursive | S::Links | S::Perms | S::Times | S::HumanReadable => ALWAYS,
        S::SecludedArgs | S::EightBitOutput | S::Compress => ALWAYS,
        S::Owner | S::Group | S::NumericIds | S::Acls | S::Xattrs => ALWAYS,
        // An order always compares content, so it does what these ask for.
        S::Checksum | S::SkipUnchanged | S::IgnoreTimes => ALWAYS,
        S::Dirs | S::Relative | S::From0 | S::IgnoreMissing | S::OneFileSystem | S::PruneEmptyDirs => READING,
        S::CopyLinks | S::CopyDirlinks | S::Sparse | S::WholeFile => READING,
        S::Executability | S::OmitDirTimes | S::OmitLinkTimes | S::KeepDirlinks => WRITING,
        S::Delete | S::DeleteExcluded | S::Force | S::Backup => WRITING,
        S::HardLinks | S::Devices | S::Specials => Support {
            reason: "a pool holds only files, directories and symbolic links; write -og instead of -a",
            ..WRITING
        },
        S::DryRun => Support { orders: COPY, reason: "only `dwcp copy` and `dwcp replicate` have a dry run" },
        S::Update | S::SizeOnly | S::Existing | S::IgnoreExisting => SKIPPING,
        S::DeleteBefore => {
            never("receivers build new files from their old ones, and delete at the end; use --delete")
        }
        S::Inplace => never("pieces arrive in any order, and are verified before a file gets its name"),
        S::RemoveSourceFiles => never("the source must keep its files until the last receiver has them"),
        S::Itemize | S::Stats => REPORTING,
        _ => UNLISTED,
    }
}

fn of_field(field: Field) -> Support {
    use Field as F;
    match field {
        F::Unneeded | F::ChecksumChoice => ALWAYS,
        F::Exclude | F::Include | F::ExcludeFrom | F::IncludeFrom | F::Filter | F::FilesFrom => READING,
        F::MinSize | F::MaxSize => READING,
        F::Chown | F::Chmod | F::MaxDelete | F::BackupDir | F::Suffix => WRITING,
        F::ModifyWindow | F::LinkDest => SKIPPING,
        F::LogFile => REPORTING,
        _ => UNLISTED,
    }
}

const fn never(reason: &'static str) -> Support {
    Support { orders: 0, reason }
}

const ALWAYS: Support = Support { orders: COPY | STORE | FETCH_DATASET, reason: "" };
const READING: Support = Support {
    orders: COPY | STORE,
    reason: "a data set arrives as it was stored; pass the option to `dwcp store`",
};
const WRITING: Support = Support {
    orders: COPY | FETCH_DATASET,
    reason: "it decides how files are written at a destination; pass it to `dwcp fetch @NAME`",
};
const SKIPPING: Support = never(
    "receivers forward the files to each other, so each must verify their content and end with the source's version",
);
const REPORTING: Support = never("receivers report only counts and failures; see `dwcp orders show`");
const UNLISTED: Support = never("only transfers support it; use `dwcp send`");
const DRY_RUN_HELP: &str = "Print the quote, with the ETA, whether the deadline can be promised and what --delete would delete, but submit nothing";

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(words: &str, order: u8) -> Result<Resolved, CliError> {
        let command = RsyncOptions::<SEND>::augment_args(Command::new("test").no_binary_name(true));
        let matches = command.try_get_matches_from(words.split(' ')).unwrap();
        RsyncOptions::<SEND>::from_arg_matches(&matches).unwrap().0.resolve_for_order(order)
    }

    #[test]
    fn an_option_that_cannot_work_is_refused_by_name() {
        for (words, order, start) in [
            ("-au", COPY, "--update does not apply to an order: receivers forward"),
            ("--del", COPY, "--delete-before does not apply"),
            ("--link-dest=old", COPY, "--link-dest does not apply"),
            ("--partial-dir=x", COPY, "--partial-dir does not apply"),
            ("-a", STORE, "--devices does not apply to `dwcp store`"),
            ("--delete", STORE, "--delete does not apply"),
            ("--exclude=x", FETCH_DATASET, "--exclude does not apply to the fetch"),
        ] {
            let message = resolve(words, order).unwrap_err().message;
            assert!(message.starts_with(start), "{words}: {message}");
        }
        assert!(resolve("-aHAXLxz --delete-excluded --chmod=go-w --max-size=1M", COPY).is_ok());
    }
}
