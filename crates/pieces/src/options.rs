//! Parses an order's options, for both the source and the receivers. They have the format of a job's `filters` field,
//! except that attached lists follow their [`SyncOptions`] directly.
use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::{ErrorCode, Safeguards, SyncOptions, TreeOptions};
use dwcp_fstree::{Filters, Side, SyncSpec};

use crate::error::Error;

/// The options that have values.
pub(crate) struct ParsedOptions<'a> {
    pub(crate) safeguards: Safeguards<'a>,
    pub(crate) sync: SyncSpec,
    /// The plain include and exclude rules, as in [`dwcp_abi::wire::filter_rules`].
    pub(crate) rules: &'a [u8],
}

impl<'a> ParsedOptions<'a> {
    pub(crate) fn parse(options: TreeOptions, field: &'a [u8]) -> Result<Self, Error> {
        let unusable = |error: CodecError| invalid(format!("the order's options cannot be used: {error}"));
        let (safeguards, rest) = Safeguards::split(options, field).map_err(unusable)?;
        let (record, rest) = SyncOptions::split(options, rest).map_err(unusable)?;
        let (attached, rules) = rest
            .split_at_checked(record.attached_bytes as usize)
            .ok_or_else(|| unusable(CodecError::Truncated))?;
        let mut sync = SyncSpec::parse(&record).map_err(invalid)?;
        sync.lists.extend_from_slice(attached);
        Ok(Self { safeguards, sync, rules })
    }

    /// The filter rules that apply to one side.
    pub(crate) fn filters(&self, side: Side) -> Result<Filters, Error> {
        Filters::for_side(side, &self.sync, self.rules).map_err(invalid)
    }
}

pub(crate) fn invalid(text: String) -> Error {
    Error::new(ErrorCode::Protocol, text)
}
