//! The HTTP interface of `dwcp-control` as types: requests, responses, routes and a client.
//!
//! `dwcp-control` renders these types, `dwcp` reads them; neither builds JSON by hand. Nothing here decides
//! anything, opens a file or depends on the daemons.
//!
//! A program on the node uses [`client::Client`]. It needs a path dependency on this crate in a clone of the
//! repository, and a tokio runtime:
//!
//! ```toml
//! [dependencies]
//! dwcp-api = { path = "dwcp/crates/base/api" }
//! tokio = { version = "1", features = ["macros", "rt"] }
//! ```
//!
//! ```no_run
//! use std::fs::File;
//! use std::time::Duration;
//!
//! use dwcp_api::client::{Client, Endpoint};
//! use dwcp_api::{Direction, PathText, TransferOptions, TransferRequest};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let client = Client::new(Endpoint::Unix("/run/dwcp/control.sock".into()), Duration::from_secs(10));
//!
//!     // Send a tree. The transfer continues even if this program exits.
//!     let request = TransferRequest {
//!         direction: Direction::Send,
//!         peer: "berlin".to_owned(),
//!         sources: vec![PathText::new("/srv/images")?],
//!         destination: PathText::new("backups/")?,
//!         options: TransferOptions { skip_unchanged: true, ..TransferOptions::default() },
//!     };
//!     let transfer = client.create_transfer(&request).await?;
//!     let ended = client.wait_for(transfer.id).await?;
//!     println!("{} bytes in {} entries", ended.counts.bytes_done, ended.counts.entries_done);
//!
//!     // Send from any reader, and fetch into any writer, which is returned.
//!     client.send_from(File::open("/dev/tape")?, "berlin", PathText::new("backups/tape")?).await?;
//!     let (_, tape) = client.fetch_into(Vec::new(), "berlin", PathText::new("backups/tape")?).await?;
//!     println!("{} bytes came back", tape.len());
//!     Ok(())
//! }
//! ```
mod access;
mod applied;
mod backup;
mod baselines;
mod breaker;
mod cause;
mod certificate;
pub mod client;
mod cluster;
mod config;
mod confirmation;
mod deadline;
mod fleet;
mod health;
mod history;
mod incoming;
mod latency;
mod long_list;
mod mirrored;
mod models;
mod node;
mod pairing;
mod path_text;
pub mod paths;
mod peers;
mod ping;
mod placement;
mod prediction;
mod problem;
mod proof;
mod rights;
mod rollout;
mod roster;
mod safeguards;
mod schedule;
mod schema;
mod selector;
mod stats;
mod status;
mod sync;
mod timestamp;
mod transfer;
mod transfer_report;
mod transfer_request;
mod tunnel;
mod validation;
mod watch;
pub mod watcher;
mod work;
mod yielding;

pub use access::{
    AuditEntry, AuditList, AuditQuery, KeyCreated, KeyList, KeyRequest, KeyStats, Role, TokenIssued,
    TokenKey, TokenKeyList, TokenRequest,
};
pub use applied::{Applied, UNCHANGED_HEADER};
pub use backup::{BackupCheck, PausedWork};
pub use baselines::{BaselineList, BaselineObject, BaselineQuery};
pub use breaker::{BreakerReset, BreakerResetQuery, BreakerStats, CircuitBreakers, PeerBreaker};
pub use cause::{Cause, CauseKind, CauseSide};
pub use certificate::{
    CERTIFICATE_RENEWAL_UNIT, CERTIFICATE_WARNING_DAYS, CertificateCheck, CertificateFinding,
    CertificateList, CertificateStats,
};
pub use cluster::{
    ClusterJoinRequest, ClusterLeaveQuery, ClusterMember, ClusterMembers, ClusterNode, ClusterNodeState,
    ClusterPut, ClusterState, ClusterToken, ClusterValue, ConsensusChange, ConsensusMessages,
    ConsensusStatus, ConsensusSuspects, ExchangeStats, NodeFreshness, NodePresence, NodeReport,
};
pub use config::{
    ConfigChange, ConfigChangeQuery, ConfigCheck, ConfigDocument, ConfigQuery, ConfigSection, ConfigText,
    KeyChange,
};
pub use confirmation::Confirmation;
pub use deadline::{DeadlineState, TransferDeadline, TransferQuote};
pub use dwcp_abi::wire::{FILTER_LIST_BYTES_MAX, FILTERS_MAX, LIST_RECORDS_MAX, LISTS_BYTES_MAX};
pub use fleet::candidates::{
    ReleaseAction, ReleaseCandidate, ReleaseChange, ReleaseChanged, ReleaseHalt, ReleaseHaltCause,
    ReleaseOutcome, ReleaseState,
};
pub use fleet::dataset_requests::{DatasetChange, ExtendedDatasetFetch, ExtendedStoreRequest};
pub use fleet::deadlines::{
    ExplainedParticipant, LinkCapacity, OrderDeletions, OrderEta, OrderExplanation, OrderOutlook, OrderQuote,
    PromiseState, QuoteVerdict,
};
pub use fleet::effects::{ReleaseChangeTime, ReleaseCommand, ReleaseEffect, ReleaseSiteChange, ReleaseWork};
pub use fleet::orders::{
    OnMiss, Order, OrderAction, OrderChange, OrderList, OrderPart, OrderPartState, OrderPurpose, OrderQuery,
    OrderRequest, OrderState, SafeguardedOrderRequest,
};
pub use fleet::placement::{
    CopyMove, CopyState, CopyStats, CopyVerification, CopyVerificationState, Dataset, DatasetCopy,
    DatasetFetch, DatasetList, DatasetRemoval, DatasetState, DatasetVerification, DatasetVerifyRequest,
    PlacementCounts, PoolChange, PoolList, PoolRescan, PoolState, PoolStatus, Rebalance, RebalanceRequest,
    RebalanceStrategy, Spread, StoreRequest,
};
pub use fleet::release_request::ReleaseRequest;
pub use fleet::releases::{
    Release, ReleaseDestination, ReleaseFailure, ReleaseList, ReleaseOptions, ReleaseSite, ReleaseSiteState,
    ReleaseStep, RepairAction, RepairRequest, RepairResult, RollbackRequest,
};
pub use fleet::view::{FleetMember, FleetMemberState, FleetView, MemberTraffic};
pub use health::{
    BreakerState, ComponentHealth, ComponentState, Components, ConfigurationStatus, Health, HealthStatus,
    LatencyMs, Live, PartHealth, Performance, Ready, RecentError,
};
pub use history::{
    AllocationChange, AllocationHistory, AllocationQuery, PerformanceHistory, PerformancePoint,
    PerformanceQuery, RateHistory,
};
pub use incoming::{IncomingDirection, IncomingId, IncomingIdError, IncomingList, IncomingTransfer};
pub use latency::{ChunkTimes, LatencyBreakdown, LatencyQuery, LatencyReport, StageTimes};
pub use long_list::LongList;
pub use models::{
    LearnedComponent, ModelBytes, ModelExport, ModelImport, ModelInfo, ModelList, RetrainRequest,
    TrainingJob, TrainingResult, TrainingState, ValidationLosses,
};
pub use node::{
    ActiveTransfer, AlgorithmStats, ComponentList, ComponentStats, CompressionStats, DrainStatus, EventList,
    EventQuery, LogLines, ModeDocument, NodeEvent,
};
pub use pairing::{
    ClusterInvitationQuery, ClusterInvitationTerms, InvitationText, Pairing, PairingRequest, PeerInvitation,
    PeerInvitationList, PeerInvitationQuery, PeerInvitationRequest, PeerInvitationState, RequestedExport,
};
pub use path_text::{PATH_BYTES_MAX, PathText, PathTextError, STREAM_PATH, needs_escape};
pub use peers::network_path::{NetworkPath, PathFault, PathRoute, PathState};
pub use peers::{PacingMethod, PathLimit, PathMode, PeerList, PeerPath, PeerState, PeerStats, SenderLimit};
pub use ping::PingResponse;
pub use placement::{DeadlineCounts, PlacementStats, TransferAllocation};
pub use prediction::{
    EtaBasis, ForecastScores, LinkForecast, PredictionStats, RateForecast, RateTrace, RateTraceList,
    TransferEta,
};
pub use problem::Problem;
pub use proof::ProofList;
pub use rights::{AccessList, AccessRight, NodeAccess};
pub use rollout::{
    Rollout, RolloutEvent, RolloutGroup, RolloutPercentage, RolloutReport, RolloutRequest, RolloutStatus,
};
pub use roster::{
    ClusterAdmission, ClusterAdmissionRequest, ClusterAttributes, ClusterBootstrapRequest, ClusterContact,
    ClusterEntryRequest, ClusterFinding, ClusterInvitationRequest, ClusterInvitations, ClusterMemberChange,
    ClusterOwnerKey, ClusterOwnerKeyRequest, ClusterPurge, ClusterPurgeRequest, ClusterRemovalQuery,
    ClusterRemovalRequest, ClusterRestore, ClusterRestoreRequest, ClusterRoleChange, ClusterRoster,
    ClusterRosterMember, OwnerKeySecret,
};
pub use safeguards::{RuleFile, SafeguardedRequest, Safeguards};
pub use schedule::{IncomingSchedule, RunState, Schedule, ScheduleList, ScheduleRun};
pub use schema::{Document, SchemaName};
pub use selector::{CodecRequest, CodecSelection, SelectorHealth};
pub use stats::{
    BpfClass, BpfStats, CoreStats, FlowList, FlowStats, KernelEntry, KernelReport, Stats, TransportMode,
    TransportReport,
};
pub use status::{CoreStatus, DataplaneStatus, Feature, FeatureState, Mode, PeersTotal, Status};
pub use sync::{
    RuleAction, ScheduleMark, SyncExtraFlag, SyncFlag, SyncOptions, SyncRule, WatchMark, chmod_grants_set_id,
    rule_syntax,
};
pub use timestamp::{Timestamp, TimestampError};
pub use transfer::{
    Change, ChangedName, Changes, Counts, EVENT_FINISHED, EVENT_PROGRESS, FAILURES_MAX, Savings, Transfer,
    TransferFailure, TransferId, TransferList, TransferQuery, TransferState,
};
pub use transfer_report::{
    DetailedReport, ItemAction, ItemChange, ItemKind, RemarkKind, ReportContent, ReportFailure, ReportItem,
    ReportRemark, ReportSummary, TransferReport, TransferReportQuery,
};
pub use transfer_request::{
    Direction, Filter, PatternRefused, Priority, SOURCES_MAX, TransferChange, TransferOptions,
    TransferRequest, is_stream,
};
pub use tunnel::{
    TunnelList, TunnelOrigin, TunnelPeer, TunnelQuery, TunnelRequest, TunnelResponse, TunnelState,
    TunnelStats,
};
pub use validation::{
    DeploymentEnvironment, ExpectedSettings, Installation, NodeValidation, StoreIntegrity, ValidationCheck,
    ValidationRequest, ValidationStatus,
};
pub use watch::{ChangeBatch, Watch, WatchList, WatchState};
pub use work::WorkReport;
pub use yielding::{Yield, YieldingWork};

/// In a request, this header says that the members which a non-voter knows are enough. In a response, it says that other
/// members are missing.
pub const PARTIAL_ROSTER_HEADER: &str = "dwcp-partial-roster";
