//! Refuses the options of `send` that do not apply to an order.
use dwcp_abi::options::{FETCH_DATASET, Opt, STORE};
use dwcp_terminal::exit::CliError;

use super::ResolvedOptions;
use crate::arguments::RsyncOptions;

impl<const COMMAND: u8> RsyncOptions<COMMAND> {
    /// As [`RsyncOptions::resolve`], but refuses the options that do not apply to this kind of order.
    pub fn resolve_for_order(&self, order: u8) -> Result<ResolvedOptions, CliError> {
        let parsed = &self.0;
        let given = parsed.switches.iter().chain(parsed.values.iter().map(|(option, _)| option));
        // --delete implies --force, so the request does not have that flag.
        let effective = given.filter(|option| **option != Opt::Force || !parsed.has(Opt::Delete));
        let Some(row) = effective.map(|option| option.row()).find(|row| row.orders.commands & order == 0)
        else {
            return parsed.resolve(None);
        };
        let command = match order {
            STORE => "`dwcp store`",
            FETCH_DATASET => "the fetch of a data set",
            _ => "an order",
        };
        Err(CliError::usage(format!("--{} does not apply to {command}: {}", row.long, row.orders.reason)))
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command, FromArgMatches as _};
    use dwcp_abi::options::{COPY, SEND};

    use super::*;

    fn resolve(words: &str, order: u8) -> Result<ResolvedOptions, CliError> {
        let command = RsyncOptions::<SEND>::augment_args(Command::new("test").no_binary_name(true));
        let matches = command.try_get_matches_from(words.split(' ')).unwrap();
        RsyncOptions::<SEND>::from_arg_matches(&matches).unwrap().resolve_for_order(order)
    }

    #[test]
    fn an_option_that_cannot_work_is_refused_by_name() {
        for (words, order, start) in [
            ("-au", COPY, "--update does not apply to an order: receivers forward"),
            ("--del", COPY, "--delete-before does not apply"),
            ("--force", COPY, "--force does not apply to an order: only --delete"),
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
        assert!(resolve("--force --delete", COPY).unwrap().sync.is_empty());
    }
}
