//! The requests to store, fetch and change a data set. The released request types cannot gain fields, because callers
//! build them with literals.
use std::fmt;
use std::ops::Not;

use serde::{Deserialize, Serialize};

use super::orders::is_default;
use crate::{DatasetFetch, Priority, Safeguards, Spread, StoreRequest, SyncOptions, TransferOptions};

/// Body of `POST /api/v1/dwcp/datasets`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", schema(as = StoreRequest))]
#[non_exhaustive]
pub struct ExtendedStoreRequest {
    /// Absolute path of a file or directory on this node.
    pub path: String,
    /// Name of the new data set: up to 64 letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// Selector of the members that may hold copies; by default those that have a pool now.
    #[serde(default, rename = "where", skip_serializing_if = "Option::is_none")]
    pub holders: Option<String>,
    /// Number of copies, from 1 to 16; by default 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<u8>,
    /// What must differ between the holders.
    #[serde(default)]
    pub spread: Spread,
    /// Selector of the members that may fetch it, in addition to this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readers: Option<String>,
    /// Seconds after which all copies are deleted; by default never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifetime_s: Option<u64>,
    /// The deadline of the first copies, as for an order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Store it even if the deadline cannot be promised.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub best_effort: bool,
    /// Priority of the first copies.
    #[serde(default)]
    pub priority: Priority,
    /// The filters, the metadata that is recorded for a later fetch, and the bandwidth limit of the first copies.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: TransferOptions,
    /// Further options of rsync that select entries.
    #[serde(default, skip_serializing_if = "SyncOptions::is_empty")]
    pub sync: SyncOptions,
}

impl From<StoreRequest> for ExtendedStoreRequest {
    fn from(request: StoreRequest) -> Self {
        let StoreRequest {
            path,
            name,
            holders,
            copies,
            spread,
            readers,
            lifetime_s,
            by,
            best_effort,
            priority,
        } = request;
        Self {
            path,
            name,
            holders,
            copies,
            spread,
            readers,
            lifetime_s,
            by,
            best_effort,
            priority,
            ..Self::default()
        }
    }
}

/// Body of `POST /api/v1/dwcp/datasets/{name}/fetch`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", schema(as = DatasetFetch))]
#[non_exhaustive]
pub struct ExtendedDatasetFetch {
    /// Absolute path of the destination on this node.
    pub into: String,
    /// Priority relative to other orders and transfers.
    #[serde(default)]
    pub priority: Priority,
    /// Deletion, the metadata that is restored, and the bandwidth limit. Filters do not apply.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: TransferOptions,
    /// Limits on what the fetch may destroy.
    #[serde(default, skip_serializing_if = "Safeguards::is_empty")]
    pub safeguards: Safeguards,
    /// Further options of rsync that decide how entries are stored.
    #[serde(default, skip_serializing_if = "SyncOptions::is_empty")]
    pub sync: SyncOptions,
}

impl From<DatasetFetch> for ExtendedDatasetFetch {
    fn from(request: DatasetFetch) -> Self {
        Self { into: request.into, priority: request.priority, ..Self::default() }
    }
}

/// Body of `POST /api/v1/dwcp/datasets/{name}/change`. Omitted fields are unchanged.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct DatasetChange {
    /// Selector of the members that may hold copies.
    #[serde(rename = "where", skip_serializing_if = "Option::is_none")]
    pub holders: Option<String>,
    /// Number of copies, from 1 to 16.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies: Option<u8>,
    /// What must differ between the holders.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spread: Option<Spread>,
    /// Selector of the members that may fetch it, in addition to its author; empty for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub readers: Option<String>,
    /// Seconds from now after which all copies are deleted; 0 for never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lifetime_s: Option<u64>,
    /// The text of the cluster's owner key, to change a data set that another member stored. By default, this node's
    /// own key file is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner_key: Option<String>,
}

impl fmt::Debug for DatasetChange {
    /// Omits the owner key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DatasetChange")
            .field("holders", &self.holders)
            .field("copies", &self.copies)
            .field("spread", &self.spread)
            .field("readers", &self.readers)
            .field("lifetime_s", &self.lifetime_s)
            .finish_non_exhaustive()
    }
}
