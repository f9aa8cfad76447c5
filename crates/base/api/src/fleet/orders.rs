//! Orders: transfers between members of a cluster, which any member can submit and follow.
use std::fmt;
use std::ops::Not;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::schema::documents;
use crate::{
    OrderEta, OrderOutlook, Priority, Release, ReleaseOptions, Safeguards, SchemaName, SyncOptions,
    Timestamp, TransferFailure, TransferOptions,
};

documents!(Order = "dwcp.order/1", OrderList = "dwcp.orders/1");

/// An order without safeguards. [`OrderRequest::with_safeguards`] adds them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct OrderRequest {
    /// Name of the member that has the data.
    pub source: String,
    /// A file or directory at the source: `EXPORT/subdir`, or an absolute path inside an export.
    pub path: String,
    /// The receivers: `all`, names separated by commas, or `key=value` terms that must all hold. The source is never a
    /// receiver.
    pub to: String,
    /// The destination at each receiver, in the same form as `path`.
    pub into: String,
    /// The deadline: an RFC 3339 time, a time of day at this node, or a duration such as `90m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Priority relative to other orders and transfers.
    #[serde(default)]
    pub priority: Priority,
    /// Accept the order even if its deadline cannot be promised.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub best_effort: bool,
    /// What happens when the deadline passes.
    #[serde(default)]
    pub on_miss: OnMiss,
    /// In the transferred directories, delete each receiver's entries that the source does not have.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub delete: bool,
}

/// Body of `POST /api/v1/dwcp/orders`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", schema(as = OrderRequest))]
#[non_exhaustive]
pub struct SafeguardedOrderRequest {
    /// Name of the member that has the data.
    pub source: String,
    /// A file or directory at the source: `EXPORT/subdir`, or an absolute path inside an export.
    pub path: String,
    /// The receivers: `all`, names separated by commas, or `key=value` terms that must all hold. The source is never a
    /// receiver.
    pub to: String,
    /// The destination at each receiver, in the same form as `path`.
    pub into: String,
    /// The deadline: an RFC 3339 time, a time of day at this node, or a duration such as `90m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Priority relative to other orders and transfers.
    #[serde(default)]
    pub priority: Priority,
    /// Accept the order even if its deadline cannot be promised.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub best_effort: bool,
    /// What happens when the deadline passes.
    #[serde(default)]
    pub on_miss: OnMiss,
    /// In the transferred directories, delete each receiver's entries that the source does not have.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub delete: bool,
    /// Limits on what the order may destroy at each receiver.
    #[serde(default, skip_serializing_if = "Safeguards::is_empty")]
    pub safeguards: Safeguards,
    /// Filters, preserved metadata and the bandwidth limit, as in a transfer.
    /// An option that does not apply to an order is refused.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: TransferOptions,
    /// Further options of rsync, under the same conditions.
    #[serde(default, skip_serializing_if = "SyncOptions::is_empty")]
    pub sync: SyncOptions,
    /// The previous version of the source at each receiver, in the same form as `into`. By default, the participants
    /// derive it from earlier orders.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<String>,
    /// Each receiver builds the tree beside the current one, switches to it in one step, and keeps the previous one.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub atomic: bool,
    /// With `atomic`: no receiver switches before this percentage of them has the whole tree.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_percent: Option<u8>,
    /// The order stays in force until it is cancelled or replaced: members that `to` selects later get the data too.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub keep: bool,
    /// As `keep`, and each change of the source replaces the order with a new one. This node must be the source.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub watch: bool,
    /// With `atomic`: the release's name, and when the sites switch.
    #[serde(default, skip_serializing_if = "ReleaseOptions::is_empty")]
    pub release: ReleaseOptions,
}

pub(super) fn is_default(options: &TransferOptions) -> bool {
    *options == TransferOptions::default()
}

impl OrderRequest {
    /// Adds safeguards, for [`crate::client::Client::create_safeguarded_order`].
    #[must_use]
    pub fn with_safeguards(self, safeguards: Safeguards) -> SafeguardedOrderRequest {
        let Self { source, path, to, into, by, priority, best_effort, on_miss, delete } = self;
        SafeguardedOrderRequest {
            source,
            path,
            to,
            into,
            by,
            priority,
            best_effort,
            on_miss,
            delete,
            safeguards,
            options: TransferOptions::default(),
            sync: SyncOptions::default(),
            base: None,
            atomic: false,
            ready_percent: None,
            keep: false,
            watch: false,
            release: ReleaseOptions::default(),
        }
    }
}

/// What happens to an order when its deadline passes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum OnMiss {
    /// The order continues.
    #[default]
    Continue,
    /// The unfinished receivers stop.
    Cancel,
}

/// Body of `PATCH /api/v1/dwcp/orders/{id}`. Omitted fields are unchanged.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct OrderChange {
    /// As in [`OrderRequest`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<Priority>,
    /// As in [`OrderRequest`]; `none` removes the deadline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// As in [`OrderRequest`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub best_effort: Option<bool>,
    /// As in [`OrderRequest`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_miss: Option<OnMiss>,
    /// Run, pause or cancel the order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<OrderAction>,
    /// The text of the cluster's owner key file. It is needed at any member but the order's author, unless that member
    /// stores the key and the caller has the role admin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner_key: Option<String>,
}

impl fmt::Debug for OrderChange {
    /// Omits the owner key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OrderChange")
            .field("priority", &self.priority)
            .field("by", &self.by)
            .field("best_effort", &self.best_effort)
            .field("on_miss", &self.on_miss)
            .field("action", &self.action)
            .finish_non_exhaustive()
    }
}

/// A change of an order's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum OrderAction {
    /// Stop moving data, and keep the partial files.
    Pause,
    /// Continue a paused order.
    Resume,
    /// End the order, and remove the partial files.
    Cancel,
}

/// An order and the state of each participant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Order {
    /// `dwcp.order/1`.
    pub schema: SchemaName,
    /// The ID, which is the same at every member.
    pub id: u64,
    /// The command that created the order.
    pub purpose: OrderPurpose,
    /// The state of the order as a whole.
    pub state: OrderState,
    /// Why the order waits, or why it has not succeeded.
    pub notice: Option<String>,
    /// The member at which the order was submitted, and whose rights it uses.
    pub author: String,
    /// The idempotency key of the submission, if it had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// The path at the source, or `@NAME` for a data set in a pool.
    pub path: String,
    /// The destination at each receiver, or `@NAME` for a data set in a pool.
    pub into: String,
    /// The name of the data set that is transferred, if any.
    pub dataset: Option<String>,
    /// Whether receivers delete entries that the source does not have.
    pub delete: bool,
    /// A receiver that would delete more entries than this deletes none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_delete: Option<u64>,
    /// The directory in which receivers keep replaced and deleted entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_dir: Option<String>,
    /// The fields of the request's `options` that differ from their defaults.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Object))]
    pub options: Map<String, Value>,
    /// The same for the request's `sync`.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Object))]
    pub sync: Map<String, Value>,
    /// The previous version at each receiver, if the request has named it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<String>,
    /// Whether each receiver switches to the new tree in one step.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub atomic: bool,
    /// The release that an atomic order delivers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<Release>,
    /// The percentage of the receivers that must have the whole tree before any switches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_percent: Option<u8>,
    /// The order whose switch this one undoes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reverts: Option<u64>,
    /// The selector of a standing order, for as long as the order is in force. A member that it selects later becomes a
    /// receiver, and the order then runs again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_force_for: Option<String>,
    /// If the source is watched, the order that sent its first version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_version: Option<u64>,
    /// Priority relative to other orders and transfers.
    pub priority: Priority,
    /// When every receiver should have finished.
    pub deadline: Option<Timestamp>,
    /// What happens when the deadline passes.
    pub on_miss: OnMiss,
    /// The promise and the ETA.
    #[serde(default)]
    pub outlook: OrderOutlook,
    /// The size of one copy.
    pub bytes_total: u64,
    /// The number of files at submission.
    pub entries_total: u64,
    /// The mean of `bytes_done` over the receivers that are unfinished or done.
    pub bytes_done: u64,
    /// When the order was submitted.
    pub created_at: Timestamp,
    /// When its last part ended; null while it runs, or if it was cancelled on request.
    pub ended_at: Option<Timestamp>,
    /// If this node has no quorum, the seconds for which it has had none. Later changes are then not shown.
    pub stale_s: Option<u64>,
    /// The members that have the data.
    pub sources: Vec<OrderPart>,
    /// The members that receive it.
    pub receivers: Vec<OrderPart>,
}

/// The command that created an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum OrderPurpose {
    /// `dwcp copy` or `dwcp replicate`.
    Copy,
    /// The first copies of a data set.
    Store,
    /// The replacement of a lost copy.
    Repair,
    /// The move of a copy to another pool.
    Move,
    /// The retrieval of a data set.
    Fetch,
}

/// The state of an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum OrderState {
    /// At least one receiver is starting or receiving.
    Running,
    /// No receiver can make progress; `notice` says why.
    Waiting,
    /// Paused until it is resumed.
    Paused,
    /// Ended: every receiver has everything.
    Done,
    /// Ended: only some receivers have finished, or entries were left out.
    Partial,
    /// Ended: no receiver has finished.
    Failed,
    /// Ended: cancelled on request or because of its deadline.
    Cancelled,
}

impl OrderState {
    /// Every state, in lifecycle order.
    pub const ALL: [Self; 7] = [
        Self::Running,
        Self::Waiting,
        Self::Paused,
        Self::Done,
        Self::Partial,
        Self::Failed,
        Self::Cancelled,
    ];

    /// Whether the order has ended.
    #[must_use]
    pub fn is_final(self) -> bool {
        !matches!(self, Self::Running | Self::Waiting | Self::Paused)
    }

    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Paused => "paused",
            Self::Done => "done",
            Self::Partial => "partial",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

/// One participant's part of an order.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OrderPart {
    /// The member's name.
    pub name: String,
    /// The state of the part.
    pub state: OrderPartState,
    /// The verified bytes that a receiver has.
    pub bytes_done: u64,
    /// The rate at which a receiver receives, or a source sends.
    pub rate_bytes_per_s: u64,
    /// The compressed bytes that the member has sent to other participants.
    pub bytes_sent: u64,
    /// Why the part waits or has not succeeded.
    pub error: Option<String>,
    /// The cause of `error`; absent without an error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<crate::Cause>,
    /// When an unfinished receiver is expected to end.
    pub eta: Option<OrderEta>,
    /// When the part ended, by the member's clock.
    pub ended_at: Option<Timestamp>,
    /// Whether the end of the part is in the cluster's records. Without a quorum it is known only by gossip.
    pub is_recorded: bool,
    /// The number of entries that a receiver has deleted. It is absent unless the order deletes and the part has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted: Option<u64>,
    /// The number of entries that the source has left out, such as named pipes and files that vanished.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left_out: u64,
    /// The first of those entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<TransferFailure>,
    /// The cause of each of `failures`, in the same order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failure_causes: Vec<crate::Cause>,
    /// The first warnings of a receiver that is done.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The cause of each of `notes`, in the same order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub note_causes: Vec<crate::Cause>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The state of a participant's part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum OrderPartState {
    /// The part is starting.
    Pending,
    /// The part moves data.
    Running,
    /// The part cannot make progress; `error` says why.
    Waiting,
    /// The order is paused.
    Paused,
    /// The member has not been heard from for several seconds.
    Unreachable,
    /// Ended: a receiver has everything that was not left out, or a source is no longer needed.
    Done,
    /// Ended: the author does not have the right.
    Denied,
    /// Ended: `error` gives the cause.
    Failed,
    /// Ended: the member's operator withdrew it.
    Withdrawn,
    /// Ended: the order was cancelled.
    Cancelled,
}

impl OrderPartState {
    /// Whether the part has ended.
    #[must_use]
    pub fn is_final(self) -> bool {
        matches!(self, Self::Done | Self::Denied | Self::Failed | Self::Withdrawn | Self::Cancelled)
    }

    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Paused => "paused",
            Self::Unreachable => "unreachable",
            Self::Done => "done",
            Self::Denied => "denied",
            Self::Failed => "failed",
            Self::Withdrawn => "withdrawn",
            Self::Cancelled => "cancelled",
        }
    }
}

/// The response of `GET /api/v1/dwcp/orders`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OrderList {
    /// `dwcp.orders/1`.
    pub schema: SchemaName,
    /// The orders that are unfinished or in force, then the others; each group has the newest first.
    pub orders: Vec<Order>,
    /// The number of matching orders that `limit` cut off.
    pub omitted: u64,
    /// As in [`Order`].
    pub stale_s: Option<u64>,
}

/// The query of `GET /api/v1/dwcp/orders`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct OrderQuery {
    /// Only orders in this state.
    pub state: Option<OrderState>,
    /// Only orders in which this member is a source or a receiver.
    pub member: Option<String>,
    /// Only orders in which this node is a source or a receiver.
    pub local: Option<bool>,
    /// The maximum number of orders; the default is 50.
    #[cfg_attr(feature = "openapi", param(minimum = 1, maximum = 1000))]
    pub limit: Option<u16>,
}

impl OrderQuery {
    /// The default of `limit`.
    pub const LIMIT_DEFAULT: u16 = 50;
    /// The maximum of `limit`.
    pub const LIMIT_MAX: u16 = 1000;
}
