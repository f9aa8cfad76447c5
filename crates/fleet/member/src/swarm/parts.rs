//! The parts that control declares to the dataplane, and the statuses and query results that it gets back.
use std::path::PathBuf;
use std::time::Duration;

pub use dwcp_abi::ipc::swarm::{PARTS_MAX, PartState, Presence, Role, Totals};
use dwcp_abi::wire::{ErrorCode, TreeOptions};
use dwcp_orchestration::order::{End, Outcome, ReportedCause};
use dwcp_outcome::{Cause, CauseKind, Side, list, released};

/// Identifies an order in the dataplanes of all its participants. It is never reused.
pub type OrderKey = [u8; 16];

/// The digest that identifies a manifest.
pub type ManifestRoot = [u8; 32];

/// This node's part in an order. `participants`, `forwards`, `paused` and `weight` can change within an attempt, and
/// another `path` restarts it. Members have their peer names from the runtime configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredPart {
    pub key: OrderKey,
    /// Another number restarts the part, which then resumes.
    pub attempt: u32,
    pub role: Role,
    pub path: LocalPath,
    /// At the source, the order's destination, which selects the previous version for deltas. At a receiver, the
    /// order's source path, whose name is the only one accepted; empty for a data set.
    pub remote_path: Vec<u8>,
    pub options: PartOptions,
    pub origin: Origin,
    /// All other participants. No other peer is served.
    pub participants: Vec<String>,
    /// This node's index among the receivers. Without partners, the first eight pull from the source.
    pub rank: u16,
    /// Set if `path` names a copy in a pool.
    pub stored: Option<Stored>,
    /// Whether a receiver or a holder serves pieces to others.
    pub forwards: bool,
    /// The most bytes per second that the part sends, whatever a [`Lease`] allows.
    pub rate_limit: Option<u64>,
    pub paused: bool,
    /// The part's share relative to other parts, from 1 to 16.
    pub weight: u8,
    pub versions: Versions,
}

/// How a part's tree relates to the trees of other orders; see [`dwcp_abi::ipc::swarm::Versions`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Versions {
    pub own: [u8; 16],
    pub base: [u8; 16],
    pub base_path: Option<LocalPath>,
    pub release: Vec<u8>,
    pub is_archived: bool,
    pub restores: Option<[u8; 32]>,
    pub restored_order: Option<OrderKey>,
    pub keeps_copy: bool,
    pub is_repair: bool,
    pub watch_key: Option<u64>,
}

/// The entry that an atomic order replaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    pub directory: LocalPath,
    pub name: Vec<u8>,
    /// The order's source path.
    pub source_path: Vec<u8>,
}

/// The manifest that receivers accept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// One that the source has signed for this order.
    Member { name: String, fingerprint: [u8; 32] },
    /// That of a stored data set or of an earlier release, from any holder.
    Stored { root: ManifestRoot },
}

/// The terms of a copy in a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// Stored next to the data. The dataplane does not interpret it.
    pub rule: Vec<u8>,
    /// The most content that the receiver accepts.
    pub bytes_max: u64,
}

/// A local path, with the rights that the order's author has there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalPath {
    /// The directory of the export or pool that confines `path`. Without one, `path` is absolute.
    pub export: Option<PathBuf>,
    pub path: Vec<u8>,
    pub privileged: bool,
    /// If false, existing files are not compared with, announced or served.
    pub may_read: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartOptions {
    pub tree: TreeOptions,
    /// The options with values and the filter rules, as in a job's `filters` field.
    pub filters: Vec<u8>,
}

/// Rate limits of a part. They expire, so that they do not survive control.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lease {
    pub send_bytes_per_s: Option<u64>,
    pub receive_bytes_per_s: Option<u64>,
    pub duration: Duration,
}

/// The dataplane's latest report on a part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartStatus {
    pub state: PartState,
    pub failure: Option<SwarmError>,
    /// Set once the manifest is complete.
    pub root: Option<ManifestRoot>,
    pub total_bytes: u64,
    pub files: u64,
    /// Content that is hashed or verified here, including resumed and unchanged data.
    pub verified_bytes: u64,
    /// Bytes as coded, since this dataplane started the part.
    pub sent_bytes: u64,
    pub received_bytes: u64,
    pub send_bytes_per_s: u64,
    pub receive_bytes_per_s: u64,
    pub pieces: u32,
    pub pieces_held: u32,
    /// At a receiver, the pieces that it or a connected partner has. At the source, those that forwarders have.
    pub pieces_available: u32,
    /// The manifest and every piece have left the source.
    pub source_can_leave: bool,
    /// The number of links on which the network limited sending.
    pub blocked_links: u16,
    pub partners: Vec<PartnerStatus>,
    /// What a finished receiver has deleted and left out.
    pub report: dwcp_orchestration::order::Report,
    /// The time since the report. It grows while the dataplane is down.
    pub age: Duration,
}

/// A part's exchange with one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartnerStatus {
    pub name: String,
    pub is_connected: bool,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    pub send_bytes_per_s: u64,
    pub receive_bytes_per_s: u64,
    pub rtt_us: u32,
    /// The member has served a piece that failed verification.
    pub is_banned: bool,
}

/// A position in the listing of a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListingPosition {
    pub listing: [u8; 16],
    pub offset: u32,
}

/// The size of a source tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scan {
    pub bytes: u64,
    pub files: u64,
    pub is_directory: bool,
    /// The sampled size as coded, in thousandths of `bytes`.
    pub coded_thousandths: u16,
    /// It changes whenever the tree does.
    pub stamp: u64,
}

/// The size of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// Whether this node sends or receives during a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeDirection {
    Send,
    Receive,
}

/// The result of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeResult {
    pub bytes_per_s: u64,
    pub rtt_us: u32,
}

/// A copy that was found in a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredCopy {
    pub name: String,
    pub rule: Vec<u8>,
    /// `None` if the copy is incomplete.
    pub root: Option<ManifestRoot>,
    /// When it was last verified in full, in milliseconds since the Unix epoch.
    pub verified_ms: u64,
    pub bytes: u64,
    pub files: u64,
}

/// Why a part or a query failed. [`ErrorCode::Again`] means that the dataplane is not running.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct SwarmError {
    pub code: ErrorCode,
    pub text: String,
    pub cause: ReportedCause,
}

impl SwarmError {
    pub fn new(code: ErrorCode, text: impl Into<String>) -> Self {
        Self::of(code, &Cause::new(code, text))
    }

    /// The error in a report of the dataplane.
    pub fn decode(code: ErrorCode, causes: &[u8]) -> Self {
        let causes = list::decode(causes, released::Origin::Code(code));
        causes.first().map_or_else(|| Self::new(code, ""), |cause| Self::of(code, cause))
    }

    pub fn of(code: ErrorCode, cause: &Cause) -> Self {
        let reported = ReportedCause {
            kind: cause.kind.name().to_owned(),
            errno: cause.errno,
            is_at_source: cause.side == Some(Side::Sender),
            path: String::from_utf8(cause.path.to_vec()).ok().filter(|path| !path.is_empty()),
        };
        Self { code, text: cause.to_string(), cause: reported }
    }

    /// The end of a part that this error has stopped.
    pub fn end(&self, outcome: Outcome, now_ms: u64) -> End {
        let mut end = End::new(outcome, now_ms, &self.text);
        end.report.cause = Some(self.cause.clone());
        end.sanitized()
    }
}

impl From<SwarmError> for Cause {
    fn from(error: SwarmError) -> Self {
        Self { errno: error.cause.errno, ..Self::new(CauseKind::from_name(&error.cause.kind), error.text) }
    }
}

impl PartStatus {
    /// The status of a part that control could not give to the dataplane.
    pub fn failed(failure: SwarmError) -> Self {
        Self {
            state: PartState::Failed,
            failure: Some(failure),
            root: None,
            total_bytes: 0,
            files: 0,
            verified_bytes: 0,
            sent_bytes: 0,
            received_bytes: 0,
            send_bytes_per_s: 0,
            receive_bytes_per_s: 0,
            pieces: 0,
            pieces_held: 0,
            pieces_available: 0,
            source_can_leave: false,
            blocked_links: 0,
            partners: Vec::new(),
            report: Default::default(),
            age: Duration::ZERO,
        }
    }
}
