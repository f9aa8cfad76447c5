//! Quotes, promises and ETAs of orders.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{PathText, SchemaName, Timestamp};

documents!(OrderQuote = "dwcp.order-quote/1", OrderExplanation = "dwcp.order-explanation/1");

/// The response of `POST /api/v1/dwcp/orders/quote`. It reserves nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OrderQuote {
    /// `dwcp.order-quote/1`.
    pub schema: SchemaName,
    /// The size of one copy.
    pub bytes_total: u64,
    /// The number of files.
    pub entries_total: u64,
    /// The members that the selector matches.
    pub receivers: Vec<String>,
    /// The requested deadline.
    pub deadline: Option<Timestamp>,
    /// Whether it can be promised; null without a deadline.
    pub verdict: Option<QuoteVerdict>,
    /// Why the deadline cannot be promised.
    pub reason: Option<String>,
    /// The earliest deadline that can be promised, if the requested one cannot.
    pub earliest_at: Option<Timestamp>,
    /// The end of the last receiver; null if a link has not been measured.
    pub eta: Option<OrderEta>,
    /// The link that limits the order, such as `downlink of lima`; null without an ETA.
    pub bottleneck: Option<String>,
    /// What each receiver would delete, if the order deletes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deletions: Vec<OrderDeletions>,
    /// What would make receivers wait, such as a lack of disk space.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The entries that one receiver of an order would delete.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OrderDeletions {
    /// The receiver's name.
    pub member: String,
    /// The number of entries; null if it is not known, for the reason in `notes`.
    pub count: Option<u64>,
    /// The first of them, relative to the destination.
    pub paths: Vec<PathText>,
    /// Whether `count` exceeds `max_delete`, so that the receiver would delete nothing and fail.
    pub exceeds_max_delete: bool,
    /// Warnings.
    pub notes: Vec<String>,
}

/// Whether a deadline can be promised.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum QuoteVerdict {
    /// The order fits at the low forecasts, and so do all earlier promises.
    Promised,
    /// The order is expected in time, but that cannot be promised.
    AtRisk,
    /// The order is expected to be late.
    Infeasible,
    /// A link could not be measured, or a participant is unreachable.
    Unknown,
}

/// An expected end with a 95 % interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OrderEta {
    /// The median.
    pub expected_at: Timestamp,
    /// The early end of the interval.
    pub low_at: Timestamp,
    /// The late end of the interval.
    pub high_at: Timestamp,
}

/// The promise and the prospects of an order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OrderOutlook {
    /// Null if no deadline was promised, or if the order was cancelled before it.
    pub promise: Option<PromiseState>,
    /// Why the promise is at risk.
    pub risk: Option<String>,
    /// The end of the last receiver; null if the order is paused or has ended, or if nothing has been measured yet.
    pub eta: Option<OrderEta>,
    /// The ETA at submission.
    pub first_eta: Option<OrderEta>,
    /// The link that limits the order according to the forecasts.
    pub bottleneck: Option<String>,
}

/// The state of a promised deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum PromiseState {
    /// The order is on course.
    Promised,
    /// The order may be late.
    AtRisk,
    /// Every receiver that has not withdrawn finished in time.
    Kept,
    /// The deadline has passed, or a receiver has failed.
    Broken,
}

impl PromiseState {
    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Promised => "promised",
            Self::AtRisk => "at_risk",
            Self::Kept => "kept",
            Self::Broken => "broken",
        }
    }
}

/// The response of `GET /api/v1/dwcp/orders/{id}/explanation`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OrderExplanation {
    /// `dwcp.order-explanation/1`.
    pub schema: SchemaName,
    /// The order's ID.
    pub id: u64,
    /// The order's promise and prospects.
    pub outlook: OrderOutlook,
    /// The planner's and the calendar's choices, one sentence each.
    pub choices: Vec<String>,
    /// The sources, then the receivers that have not failed or withdrawn.
    pub participants: Vec<ExplainedParticipant>,
}

/// One participant's links and partners.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ExplainedParticipant {
    /// The member's name.
    pub name: String,
    /// The member's site.
    pub site: String,
    /// The sending direction.
    pub uplink: LinkCapacity,
    /// The receiving direction.
    pub downlink: LinkCapacity,
    /// The members from which it requests pieces.
    pub upstream: Vec<String>,
}

/// What a member knows about one direction of its site's connection. The forecast is null if it was never measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LinkCapacity {
    /// The low end of the forecast's 95 % interval.
    pub low_bytes_per_s: Option<u64>,
    /// The median of the forecast.
    pub bytes_per_s: Option<u64>,
    /// The high end of the interval.
    pub high_bytes_per_s: Option<u64>,
    /// The link was never full, so it may be much faster.
    pub lower_bound: bool,
    /// The configured limit at present.
    pub limit_bytes_per_s: Option<u64>,
}
