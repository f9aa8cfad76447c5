//! The request for a new release, and the fields of an order that mean the same.
use std::ops::Not;

use serde::{Deserialize, Serialize};

use super::orders::is_default;
use crate::{Priority, ReleaseOptions, SafeguardedOrderRequest, SyncOptions, TransferOptions};

/// Body of `POST /api/v1/dwcp/releases`. The response is the order that carries the release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ReleaseRequest {
    /// Name of the member that has the build.
    pub source: String,
    /// The build, such as `builds/v42/`. With the trailing slash, it replaces `into`. Without it, it arrives under its name.
    pub path: String,
    /// The sites, including later ones: `all`, names separated by commas, or `key=value` terms that must all hold.
    pub to: String,
    /// The destination at each site, such as `data/live`.
    pub into: String,
    /// Priority relative to other orders and transfers.
    #[serde(default)]
    pub priority: Priority,
    /// Filters, preserved metadata and the bandwidth limit, as in an order.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: TransferOptions,
    /// Further options of rsync, as in an order.
    #[serde(default, skip_serializing_if = "SyncOptions::is_empty")]
    pub sync: SyncOptions,
    /// No site switches before this percentage of them has the whole tree.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_percent: Option<u8>,
    /// Each change of the build becomes a new release. This node must be the source.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub watch: bool,
    /// The release's name, and when the sites switch.
    #[serde(default, skip_serializing_if = "ReleaseOptions::is_empty")]
    pub release: ReleaseOptions,
}

impl ReleaseRequest {
    /// Checks that the options apply to a new tree.
    ///
    /// # Errors
    /// The text names the option to omit.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.options.delete { Err(NO_DELETION) } else { Ok(()) }
    }
}

impl SafeguardedOrderRequest {
    /// The release that this request asks for, if it is atomic and stays in force. Waves, a window and repairs imply the latter.
    ///
    /// # Errors
    /// The request has fields of different kinds of orders. The text names them.
    pub fn to_release(&self) -> Result<Option<ReleaseRequest>, &'static str> {
        if !self.atomic {
            if self.ready_percent.is_some() {
                return Err("ready_percent needs atomic");
            }
            if !self.release.is_empty() {
                return Err("a name, waves, a time for the switch and repairs need --atomic");
            }
            return Ok(None);
        }
        if self.delete || self.options.delete || !self.safeguards.is_empty() {
            return Err(NO_DELETION);
        }
        if self.base.is_some() {
            return Err("--base cannot be combined with --atomic, whose base is the current release");
        }
        let of_single_order = ReleaseOptions {
            name: self.release.name.clone(),
            switch_at: self.release.switch_at.clone(),
            ..ReleaseOptions::default()
        };
        if !self.keep && !self.watch && self.release == of_single_order {
            return Ok(None);
        }
        if self.by.is_some() {
            return Err("a standing order has no end, so it cannot have a deadline");
        }
        let Self { source, path, to, into, priority, options, sync, ready_percent, watch, release, .. } =
            self.clone();
        Ok(Some(ReleaseRequest {
            source,
            path,
            to,
            into,
            priority,
            options,
            sync,
            ready_percent,
            watch,
            release,
        }))
    }
}

const NO_DELETION: &str = "--atomic replaces the whole tree and keeps the previous one, so omit --delete, --max-delete and --backup-dir";
