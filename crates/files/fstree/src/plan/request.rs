//! A job's options as its owner has given them.
use std::fmt::Debug;

use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::{ErrorCode, Safeguards, SyncOptions, TreeOptions};
use dwcp_outcome::Cause;

use crate::filters::{Filters, Side};
use crate::sync_spec::SyncSpec;

/// The options. The default is a plain copy.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// The options that every job has.
    pub tree: TreeOptions,
    /// The further options, if `tree` has [`TreeOptions::SYNC`].
    pub sync: SyncSpec,
    /// The plain include and exclude rules, as in [`dwcp_abi::wire::filter_rules`].
    pub rules: Vec<u8>,
    /// The value of `--max-delete`.
    pub max_delete: Option<u64>,
    /// The value of `--backup-dir`; empty = none.
    pub backup_dir: Vec<u8>,
}

impl Request {
    /// Decodes the options of an order. They have the format of a job's `filters` field, except that attached lists follow
    /// their [`SyncOptions`] directly.
    ///
    /// # Errors
    /// The options are damaged or invalid.
    pub fn of_order(tree: TreeOptions, field: &[u8]) -> Result<Self, Cause> {
        let unusable = |error: CodecError| invalid(format!("the order's options cannot be used: {error}"));
        let (safeguards, rest) = Safeguards::split(tree, field).map_err(unusable)?;
        let (record, rest) = SyncOptions::split(tree, rest).map_err(unusable)?;
        let (attached, rules) = rest
            .split_at_checked(record.attached_bytes as usize)
            .ok_or_else(|| unusable(CodecError::Truncated))?;
        let mut sync = SyncSpec::parse(&record).map_err(invalid)?;
        sync.lists.extend_from_slice(attached);
        Ok(Self {
            tree,
            sync,
            rules: rules.to_vec(),
            max_delete: safeguards.limit(),
            backup_dir: safeguards.backup_dir.to_vec(),
        })
    }

    /// The filter rules that apply to one side.
    ///
    /// # Errors
    /// A rule is invalid.
    pub fn filters(&self, side: Side) -> Result<Filters, Cause> {
        Filters::for_side(side, &self.sync, &self.rules).map_err(invalid)
    }
}

pub(super) fn invalid(text: String) -> Cause {
    Cause::new(ErrorCode::Protocol, text)
}
