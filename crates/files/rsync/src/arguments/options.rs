//! The parser's result for rsync's options, and the queries that the plan makes.
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};

use dwcp_abi::options::{Opt, Row};

/// The switches that are set in the end, and all values in order.
#[derive(Debug, Clone, Default)]
pub(crate) struct ParsedOptions {
    /// rsync's defaults apply.
    pub(crate) is_sync: bool,
    pub(crate) switches: BTreeSet<Opt>,
    /// The switches that a `--no-OPTION` has turned off.
    pub(super) negated: BTreeSet<Opt>,
    pub(crate) values: Vec<(Opt, OsString)>,
    /// Each switch, once for each time that it was given since its last `--no-OPTION`.
    pub(super) repeats: Vec<Opt>,
    /// The options as they were typed, in order.
    pub(super) typed: Vec<Typed>,
}

/// One option of a command line.
#[derive(Debug, Clone)]
pub(super) struct Typed {
    pub(super) row: &'static Row,
    pub(super) is_negated: bool,
    pub(super) value: OsString,
}

impl ParsedOptions {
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

    /// The same options with further switches, as if they had been typed.
    pub(crate) fn with(mut self, switches: &[Opt]) -> Self {
        self.switches.extend(switches);
        self
    }
}
