//! The parts that control declares to the dataplane, and the statuses and query results that it gets back.
use std::path::PathBuf;
use std::time::Duration;

pub(crate) use dwcp_abi::ipc::swarm::{PARTS_MAX, PartState, Role, Totals};
use dwcp_abi::wire::{ErrorCode, TreeOptions};
use dwcp_orchestration::order::{End, Outcome, ReportedCause};
use dwcp_outcome::{Cause, CauseKind, Side, list, released};

/// Identifies an order in the dataplanes of all its participants. It is never reused.
pub(crate) type OrderKey = [u8; 16];

/// The digest that identifies a manifest.
pub(crate) type ManifestRoot = [u8; 32];

/// This node's part in an order. `participants`, `forwards`, `paused` and `weight` can change within an attempt, and
/// another `path` restarts it. Members have their peer names from the runtime configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DeclaredPart {
    pub(crate) key: OrderKey,
    /// Another number restarts the part, which then resumes.
    pub(crate) attempt: u32,
    pub(crate) role: Role,
    pub(crate) path: LocalPath,
    /// At the source, the order's destination, which selects the previous version for deltas. At a receiver, the
    /// order's source path, whose name is the only one accepted; empty for a data set.
    pub(crate) remote_path: Vec<u8>,
    pub(crate) options: PartOptions,
    pub(crate) origin: Origin,
    /// All other participants. No other peer is served.
    pub(crate) participants: Vec<String>,
    /// This node's index among the receivers. Without partners, the first eight pull from the source.
    pub(crate) rank: u16,
    /// Set if `path` names a copy in a pool.
    pub(crate) stored: Option<Stored>,
    /// Whether a receiver or a holder serves pieces to others.
    pub(crate) forwards: bool,
    /// The most bytes per second that the part sends, whatever a [`Lease`] allows.
    pub(crate) rate_limit: Option<u64>,
    pub(crate) paused: bool,
    /// The part's share relative to other parts, from 1 to 16.
    pub(crate) weight: u8,
    pub(crate) versions: Versions,
}

/// How a part's tree relates to the trees of other orders; see [`dwcp_abi::ipc::swarm::Versions`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Versions {
    pub(crate) own: [u8; 16],
    pub(crate) base: [u8; 16],
    pub(crate) base_path: Option<LocalPath>,
    pub(crate) release: Vec<u8>,
    pub(crate) is_archived: bool,
    pub(crate) restores: Option<[u8; 32]>,
    pub(crate) restored_order: Option<OrderKey>,
    pub(crate) keeps_copy: bool,
    pub(crate) is_repair: bool,
    pub(crate) watch_key: Option<u64>,
}

/// The entry that an atomic order replaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Release {
    pub(crate) directory: LocalPath,
    pub(crate) name: Vec<u8>,
    /// The order's source path.
    pub(crate) source_path: Vec<u8>,
}

/// The manifest that receivers accept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    /// One that the source has signed for this order.
    Member { name: String, fingerprint: [u8; 32] },
    /// That of a stored data set or of an earlier release, from any holder.
    Stored { root: ManifestRoot },
}

/// The terms of a copy in a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stored {
    /// Stored next to the data. The dataplane does not interpret it.
    pub(crate) rule: Vec<u8>,
    /// The most content that the receiver accepts.
    pub(crate) bytes_max: u64,
}

/// A local path, with the rights that the order's author has there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalPath {
    /// The directory of the export or pool that confines `path`. Without one, `path` is absolute.
    pub(crate) export: Option<PathBuf>,
    pub(crate) path: Vec<u8>,
    pub(crate) privileged: bool,
    /// If false, existing files are not compared with, announced or served.
    pub(crate) may_read: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PartOptions {
    pub(crate) tree: TreeOptions,
    /// The options with values and the filter rules, as in a job's `filters` field.
    pub(crate) filters: Vec<u8>,
}

/// Rate limits of a part. They expire, so that they do not survive control.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) send_bytes_per_s: Option<u64>,
    pub(crate) receive_bytes_per_s: Option<u64>,
    pub(crate) duration: Duration,
}

/// The dataplane's latest report on a part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartStatus {
    pub(crate) state: PartState,
    pub(crate) failure: Option<SwarmError>,
    /// Set once the manifest is complete.
    pub(crate) root: Option<ManifestRoot>,
    pub(crate) total_bytes: u64,
    pub(crate) files: u64,
    /// Content that is hashed or verified here, including resumed and unchanged data.
    pub(crate) verified_bytes: u64,
    /// Bytes as coded, since this dataplane started the part.
    pub(crate) sent_bytes: u64,
    pub(crate) received_bytes: u64,
    pub(crate) send_bytes_per_s: u64,
    pub(crate) receive_bytes_per_s: u64,
    pub(crate) pieces: u32,
    pub(crate) pieces_held: u32,
    /// At a receiver, the pieces that it or a connected partner has. At the source, those that forwarders have.
    pub(crate) pieces_available: u32,
    /// The manifest and every piece have left the source.
    pub(crate) source_can_leave: bool,
    /// The number of links on which the network limited sending.
    pub(crate) blocked_links: u16,
    pub(crate) partners: Vec<PartnerStatus>,
    /// What a finished receiver has deleted and left out.
    pub(crate) report: dwcp_orchestration::order::Report,
    /// The time since the report. It grows while the dataplane is down.
    pub(crate) age: Duration,
}

/// A part's exchange with one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartnerStatus {
    pub(crate) name: String,
    pub(crate) is_connected: bool,
    pub(crate) sent_bytes: u64,
    pub(crate) received_bytes: u64,
    pub(crate) send_bytes_per_s: u64,
    pub(crate) receive_bytes_per_s: u64,
    pub(crate) rtt_us: u32,
    /// The member has served a piece that failed verification.
    pub(crate) is_banned: bool,
}

/// A position in the listing of a dry run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ListingPosition {
    pub(crate) listing: [u8; 16],
    pub(crate) offset: u32,
}

/// The size of a source tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Scan {
    pub(crate) bytes: u64,
    pub(crate) files: u64,
    pub(crate) is_directory: bool,
    /// The sampled size as coded, in thousandths of `bytes`.
    pub(crate) coded_thousandths: u16,
    /// It changes whenever the tree does.
    pub(crate) stamp: u64,
}

/// The size of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Space {
    pub(crate) free_bytes: u64,
    pub(crate) total_bytes: u64,
}

/// Whether this node sends or receives during a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeDirection {
    Send,
    Receive,
}

/// The result of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProbeResult {
    pub(crate) bytes_per_s: u64,
    pub(crate) rtt_us: u32,
}

/// A copy that was found in a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredCopy {
    pub(crate) name: String,
    pub(crate) rule: Vec<u8>,
    /// `None` if the copy is incomplete.
    pub(crate) root: Option<ManifestRoot>,
    /// When it was last verified in full, in milliseconds since the Unix epoch.
    pub(crate) verified_ms: u64,
    pub(crate) bytes: u64,
    pub(crate) files: u64,
}

/// Why a part or a query failed. [`ErrorCode::Again`] means that the dataplane is not running.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub(crate) struct SwarmError {
    pub(crate) code: ErrorCode,
    pub(crate) text: String,
    pub(crate) cause: ReportedCause,
}

impl SwarmError {
    pub(crate) fn new(code: ErrorCode, text: impl Into<String>) -> Self {
        Self::of(code, &Cause::new(code, text))
    }

    /// The error in a report of the dataplane.
    pub(super) fn decode(code: ErrorCode, causes: &[u8]) -> Self {
        let causes = list::decode(causes, released::Origin::Code(code));
        causes.first().map_or_else(|| Self::new(code, ""), |cause| Self::of(code, cause))
    }

    pub(super) fn of(code: ErrorCode, cause: &Cause) -> Self {
        let reported = ReportedCause {
            kind: cause.kind.name().to_owned(),
            errno: cause.errno,
            is_at_source: cause.side == Some(Side::Sender),
            path: String::from_utf8(cause.path.to_vec()).ok().filter(|path| !path.is_empty()),
        };
        Self { code, text: cause.to_string(), cause: reported }
    }

    /// The end of a part that this error has stopped.
    pub(crate) fn end(&self, outcome: Outcome, now_ms: u64) -> End {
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
    pub(super) fn failed(failure: SwarmError) -> Self {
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
