//! Parses an order's filter rules and safeguards, for both the source and the receivers.
use dwcp_abi::wire::{ErrorCode, Safeguards, TreeOptions};
use dwcp_fstree::Filters;

use crate::error::Error;

/// Parses a job's `filters` field.
pub(crate) fn parse_filters(options: TreeOptions, field: &[u8]) -> Result<(Safeguards<'_>, Filters), Error> {
    let invalid = |text: String| Error::new(ErrorCode::Protocol, text);
    let (safeguards, rules) = Safeguards::split(options, field)
        .map_err(|error| invalid(format!("the order's options cannot be used: {error}")))?;
    Ok((safeguards, Filters::parse(rules).map_err(invalid)?))
}
