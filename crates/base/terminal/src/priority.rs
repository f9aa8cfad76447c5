//! The value of `--priority`.
use clap::builder::{PossibleValuesParser, TypedValueParser};
use dwcp_api::Priority;

/// Parses the name of a priority, and lists the names in the help.
pub fn priority_parser() -> impl TypedValueParser<Value = Priority> {
    PossibleValuesParser::new(Priority::ALL.map(Priority::name)).map(|name| {
        // The preceding parser accepts only valid names.
        Priority::ALL.into_iter().find(|priority| priority.name() == name).unwrap_or_default()
    })
}
