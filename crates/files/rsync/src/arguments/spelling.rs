//! Turns parsed options back into words, and words into the arguments of `dwcp sync`. Schedules store their options as
//! words, and a restore is a `dwcp sync` that the command writes itself.
use std::ffi::OsString;
use std::path::absolute;

use clap::{Arg, ArgAction, Args as _, Command, FromArgMatches as _};
use dwcp_abi::options::{Kind, Opt, SEND};
use dwcp_terminal::exit::CliError;

use super::options::Typed;
use super::{RsyncOptions, SyncArguments};

impl<const COMMAND: u8> RsyncOptions<COMMAND> {
    /// One word for each option. The files of lists get absolute paths, so the words mean the same in any directory.
    pub fn words(&self) -> Result<Vec<OsString>, CliError> {
        self.0.typed.iter().map(Typed::word).collect()
    }

    /// Only the words that say how a host is reached. `send` has all the others, and only peers.
    pub fn route_words(&self) -> Result<Vec<OsString>, CliError> {
        self.0.typed.iter().filter(|typed| typed.row.commands & SEND == 0).map(Typed::word).collect()
    }
}

impl Typed {
    fn word(&self) -> Result<OsString, CliError> {
        let long = self.row.long;
        if self.is_negated {
            return Ok(format!("--no-{long}").into());
        }
        if !matches!(self.row.kind, Kind::Value(_)) {
            return Ok(self
                .row
                .short
                .map_or_else(|| format!("--{long}"), |short| format!("-{short}"))
                .into());
        }
        let mut value = self.value.clone();
        if matches!(self.row.sets, [Opt::FilesFrom | Opt::ExcludeFrom | Opt::IncludeFrom]) && value != "-" {
            value = absolute(value).map_err(|error| CliError::usage(format!("--{long}: {error}")))?.into();
        }
        Ok([format!("--{long}").into(), value].join("=".as_ref()))
    }
}

impl SyncArguments {
    /// The arguments of `dwcp sync OPTIONS -- PLACES`. `-v` and `-q` belong to the caller, and are ignored.
    pub fn from_words(options: Vec<OsString>, places: Vec<OsString>) -> Result<Self, CliError> {
        let ignored =
            |long: &'static str, short| Arg::new(long).long(long).short(short).action(ArgAction::Count);
        let command =
            Command::new("sync").no_binary_name(true).args([ignored("verbose", 'v'), ignored("quiet", 'q')]);
        let parsed = Self::augment_args(command)
            .try_get_matches_from(options)
            .and_then(|it| Self::from_arg_matches(&it));
        let arguments = parsed.map_err(|error| {
            let text = error.to_string();
            CliError::usage(text.lines().next().unwrap_or_default().trim_start_matches("error: "))
        })?;
        if let Some(word) = arguments.places.first() {
            return Err(CliError::usage(format!("'{}' is not an option", word.display())));
        }
        Ok(Self { places, ..arguments })
    }
}
