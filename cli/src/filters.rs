//! `--exclude` and `--include`: two options that form one list, in command-line order. clap's derive would lose that
//! order.
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::error::Error;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use dwcp_api::{Filter, PathText};

/// Filter rules in command-line order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Filters(pub(crate) Vec<Filter>);

impl FromArgMatches for Filters {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let mut rules = Vec::new();
        for (option, rule) in RULES {
            let places = matches.indices_of(option).into_iter().flatten();
            let patterns = matches.get_many::<PathText>(option).into_iter().flatten();
            rules.extend(places.zip(patterns.map(|pattern| rule(pattern.clone()))));
        }
        rules.sort_by_key(|(place, _)| *place);
        Ok(Self(rules.into_iter().map(|(_, rule)| rule).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for Filters {
    fn augment_args(command: Command) -> Command {
        command
            .arg(option("exclude").help(
                "Exclude names that match an rsync pattern: *, **, ?, [a-z]; a leading / anchors it at the \
                 transfer root, and a trailing / matches only directories. Repeatable",
            ))
            .arg(
                option("include").help(
                    "Include matching names despite a later --exclude: the first matching pattern decides",
                ),
            )
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn option(name: &'static str) -> Arg {
    let pattern = OsStringValueParser::new().try_map(|text: OsString| {
        let bytes = text.into_vec();
        if bytes.starts_with(b"+ ") || bytes.starts_with(b"- ") {
            // In rsync this prefix is not part of the pattern: it selects include or exclude.
            return Err(
                "remove the prefix: use --include for `+ ` rules and --exclude for `- ` rules".to_owned()
            );
        }
        let pattern = PathText::new(bytes).map_err(|error| error.to_string())?;
        let refused = Filter::Exclude(pattern.clone()).check();
        refused.map(|()| pattern).map_err(|refused| refused.reason.to_string())
    });
    Arg::new(name).long(name).value_name("PATTERN").action(ArgAction::Append).value_parser(pattern)
}

type Make = fn(PathText) -> Filter;

const RULES: [(&str, Make); 2] = [("exclude", Filter::Exclude), ("include", Filter::Include)];
