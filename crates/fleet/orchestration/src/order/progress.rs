//! The progress that each member gossips about its own parts. It is advice: no right and no recorded end depends on it.
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::record::{End, OrderId};
use super::report::Report;

/// The domain in which a participant signs the end that it gossips.
pub const END_DOMAIN: &str = "order end";

/// The progress of one part. The names on the wire are short because every member receives them each second.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// What the part is doing.
    #[serde(rename = "p")]
    pub phase: Phase,
    /// The verified bytes that a receiver has.
    #[serde(rename = "b")]
    pub bytes_done: u64,
    /// The size of one copy; 0 until the participant knows it.
    #[serde(rename = "n")]
    pub bytes_total: u64,
    /// The rate at which a receiver receives, or a source sends.
    #[serde(rename = "r")]
    pub rate_bytes_per_s: u64,
    /// The bytes sent to other participants.
    #[serde(rename = "s")]
    pub bytes_sent: u64,
    /// The share of the pieces that this participant or one of its partners has, in thousandths.
    #[serde(rename = "a")]
    pub available_permille: u16,
    /// The earlier order for which a queued part waits.
    #[serde(rename = "w", skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<OrderId>,
    /// The receiver has the whole tree of a release, and may switch to it.
    #[serde(rename = "y", skip_serializing_if = "std::ops::Not::not")]
    pub is_ready: bool,
    /// The receiver's wave has come, and it is about to switch or has switched.
    #[serde(rename = "x", skip_serializing_if = "std::ops::Not::not")]
    pub is_switching: bool,
    /// The order's time of submission. It tells orders apart if a restored voter has used their ID twice.
    #[serde(rename = "c", skip_serializing_if = "Option::is_none")]
    pub created_ms: Option<u64>,
    /// Why a receiver of a standing order does not grant its author the right so far.
    #[serde(rename = "d", skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// Why the part waits, such as a missing route or an unmounted source.
    #[serde(rename = "o", skip_serializing_if = "Option::is_none")]
    pub route_error: Option<String>,
    /// The name of the kind of `route_error`.
    #[serde(rename = "k", skip_serializing_if = "Option::is_none")]
    pub route_error_kind: Option<String>,
    /// The end of the part. It lets the other members see an end that cannot be recorded without a quorum.
    #[serde(rename = "e", skip_serializing_if = "Option::is_none")]
    pub end: Option<End>,
    /// The participant's signature of `end`.
    #[serde(rename = "g", skip_serializing_if = "Vec::is_empty")]
    pub signature: Vec<u8>,
    /// The report of `end`. It travels outside the signed bytes, which every member must compute alike.
    #[serde(rename = "t", skip_serializing_if = "Report::is_empty")]
    pub report: Report,
    /// The time since the participant was last heard from. The reader fills it in.
    #[serde(skip)]
    pub age_ms: u64,
}

impl Progress {
    /// Adds the signature that `sign` makes of the end, if the part has ended.
    #[must_use]
    pub fn signed(mut self, id: OrderId, sign: impl FnOnce(&[u8]) -> [u8; 64]) -> Self {
        if let Some(end) = &mut self.end {
            self.report = std::mem::take(&mut end.report);
            self.signature = sign(&signed_bytes(id, &*end)).to_vec();
        }
        self
    }
}

/// The end in a gossiped [`Progress`], in the bytes that its participant signed. Parsing would drop the fields of a
/// later version.
#[derive(Debug, Deserialize)]
pub struct SignedEnd {
    #[serde(rename = "e")]
    end: Box<RawValue>,
    #[serde(rename = "g")]
    signature: Vec<u8>,
    #[serde(rename = "t", default)]
    report: Report,
    /// As in [`Progress`].
    #[serde(rename = "c", default)]
    pub created_ms: Option<u64>,
}

impl SignedEnd {
    /// Returns the end if `is_signed` accepts the signature of its bytes.
    pub fn verify(self, id: OrderId, is_signed: impl FnOnce(&[u8], &[u8; 64]) -> bool) -> Option<End> {
        let signature = <[u8; 64]>::try_from(self.signature).ok()?;
        let end = serde_json::from_str(self.end.get()).ok()?;
        is_signed(&signed_bytes(id, &self.end), &signature).then_some(End { report: self.report, ..end })
    }
}

fn signed_bytes(id: OrderId, end: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(&(id, end)).unwrap_or_default()
}

/// What an unfinished part is doing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// It is starting, or waits for the manifest.
    #[default]
    Starting,
    /// It moves data.
    Running,
    /// It waits for disk space.
    DiskFull,
    /// It has not started, because the node runs as many parts as it can, or because of [`Progress::waits_for`].
    Queued,
    /// It has not started, because the node is draining or disabled.
    Held,
    /// Its dataplane is not running.
    NoDataplane,
}
