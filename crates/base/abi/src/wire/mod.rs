//! The frames that peers exchange on a lane after the handshake.
//!
//! ```text
//!  0       1       2       4        8               16              24           28
//!  ┌───────┬───────┬───────┬────────┬───────────────┬───────────────┬────────────┬────────────┐
//!  │ kind  │ flags │   0   │ length │      job      │   sequence    │ payload CRC│ header CRC │
//!  └───────┴───────┴───────┴────────┴───────────────┴───────────────┴────────────┴────────────┘
//!  then `length` bytes of payload. Integers are little-endian, CRCs are CRC-32C (RFC 3720 B.4).
//! ```
//! A lane is an authenticated byte stream; the CRCs detect corruption by hosts, drivers and our own bugs. Chunks and
//! packs are *tasks*: they have a `sequence` number per lane and direction, and are acknowledged by [`Ack`]. All other
//! frames are small and are not acknowledged.
mod ack;
mod archive;
mod attachment;
mod baseline_hint;
mod block;
mod cause;
mod changes;
mod chmod;
mod chunk;
mod cluster;
mod cluster_commands;
mod cluster_fleet;
mod cluster_non_voters;
mod compare;
mod delta;
mod dictionary;
mod entry;
mod entry_error;
mod entry_extensions;
mod file_list;
mod filter;
mod frame;
pub mod hello;
mod job;
mod long_list;
pub mod manifest;
pub mod options;
mod owner_map;
mod pack;
mod pairing;
mod patch;
mod path;
mod pattern;
mod ranges;
pub mod rdma;
mod report;
mod retention;
mod rule_text;
mod safeguards;
mod schedule;
pub mod signalling;
mod stream;
pub mod swarm;
mod sync;
mod tunnel;
mod watch;

pub use ack::{Ack, RANGES_MAX, SequenceRange};
pub use archive::{ARCHIVE_BYTES_MAX, ArchiveHead, TOKEN_BYTES_MAX};
pub use attachment::{
    ATTACHMENT_PART_BYTES, ATTACHMENT_WINDOW_PARTS, AttachmentAck, AttachmentKind, AttachmentMessage,
    AttachmentPart,
};
pub use baseline_hint::{BaselineHint, SAMPLED_WINDOWS};
pub use block::{
    BLOCK_HEADER_BYTES, BLOCK_PLAIN_MAX, BLOCK_VERSION, BlockCodec, BlockHeader, BlockReference,
    CONTENT_ID_BYTES, ContentId, REFERENCE_PLAIN_MAX, ZSTD_LEVEL_MAX,
};
pub use cause::{CALL_READS_CAUSES, CALL_REFUSAL_MARK, CAUSES_MARK, CauseKind, CauseRecord};
pub use changes::{
    CHANGED_NAMES_BYTES_MAX, Change, ChangedName, JOB_CHANGES_BYTES_MAX, JobChanges, JobSavings,
    NOTES_BYTES_MAX, changed_names,
};
pub use chmod::{InvalidModeChange, ModeChange, granted_set_id_bits, limit_to_readers, mode_changes};
pub use chunk::{CHUNK_HEAD_BYTES, ChunkHead, Codec, PACK_HEAD_BYTES, PackHead};
pub use cluster::{
    CLUSTER_ALPN, CLUSTER_FRAME_BYTES_MAX, CLUSTER_FRAME_HEADER_BYTES, CLUSTER_REASON_BYTES_MAX,
    CLUSTER_TEXT_BYTES_MAX, ClusterAdmitted, ClusterCall, ClusterCallStatus, ClusterEnroll, ClusterFrameKind,
    ClusterInvite, ClusterJoin, ClusterMembershipProof, ClusterReply, MemberInfo, cluster_frame_header,
    read_cluster_frame_header,
};
pub use cluster_commands::{
    IdentifiedCommand, REPLICATED_KEY_BYTES_MAX, REPLICATED_VALUE_BYTES_MAX, ReplicatedCandidate,
    ReplicatedCommand, ReplicatedMember, ReplicatedNode, ReplicatedProposal, ReplicatedProtocol,
    ReplicatedPut, ReplicatedValue, SnapshotRecord,
};
pub use cluster_fleet::{
    Announcement, AttributeChange, ClusterAction, Credentials, Enrollment, FleetHead, FleetInvitation,
    FleetJoinTime, FleetProfile, FleetRecord, FleetSnapshotRecord, FleetTable, InvitationContact,
    InvitationTerms, InvitationToken, LongBytes, MemberAttributes, RecordContent, RecordName,
    RecordOperation, RecordVersion, RoleChange, SIGNER_OWNER_KEY, SignedAction, SignedInvitation,
    TableVersion,
};
pub use cluster_non_voters::{
    ClusterAttestation, ClusterFollow, ClusterPresence, ClusterRouted, ExcerptChange, ExcerptEntry,
    ExcerptKey, ExcerptProof, ExcerptVersion, ForwardedCommand, ForwardedResponse, ForwardedResult,
};
pub use compare::{
    COMPARED_SEGMENTS_MAX, CompareReply, CompareRequest, SEGMENT_BYTES, SEGMENT_ENTRY_BYTES, SEGMENT_PAGES,
    SEGMENT_SUMS_BYTES, SEGMENT_TAG_BYTES,
};
pub use delta::{
    DELTA_HEAD_BYTES, DELTA_SECTION_BYTES, DELTA_SEGMENT_BYTES_MIN, DeltaHead, DeltaKind, PAGE_BYTES,
    PAGES_MAX, PagesHead, STREAMS, SectionHead, Stream,
};
pub use dictionary::{DICTIONARIES_CACHED_MAX, DictionaryMessage};
pub use entry::{
    COMPONENT_BYTES_MAX, COMPONENTS_MAX, ENTRY_HEADER_BYTES, Entry, EntryHeader, EntryKind, FILE_BYTES_MAX,
    FLAG_CHANGED, FLAG_EXTENSIONS, FLAG_MOUNTED, FLAG_OMITTED, FLAG_ONLY_ENTRY, NAME_BYTES_MAX, SkipReason,
    TEXT_BYTES_MAX, WARNING_NAME, check_name,
};
pub use entry_error::FailedEntry;
pub use entry_extensions::{
    ATTRIBUTE_NAME_BYTES_MAX, AccessTime, Attribute, ContentDigest, EXTENSIONS_BYTES_MAX, EntryExtension,
    Node, NodeKind, OWNER_NAME_BYTES_MAX, OwnerName, extension_records,
};
pub use file_list::{
    FILE_LIST_BYTES_MAX, FILE_LIST_HEAD_BYTES, FILE_LIST_STEP_BYTES, FileListHead, FileListStep, PackBody,
    UNOFFERED_BYTES,
};
pub use filter::{
    FILTER_LIST_BYTES_MAX, FILTER_PATTERN_BYTES_MAX, FILTERS_MAX, FilterAction, FilterRule, filter_rules,
};
pub use frame::{
    CONTROL_PAYLOAD_MAX, FLAG_OWNER, FLAG_SPECULATIVE, FLAG_URGENT, FRAME_HEADER_BYTES, FrameHeader,
    FrameKind, checksum, combine_checksums, frame,
};
pub use job::{
    BaselineRef, Close, ErrorCode, FetchRequest, JOB_PATHS_BYTES_MAX, JobAbort, JobAccept, JobDone, JobEnd,
    JobOpen, JobShare, ObjectDone, ObjectEnd, ObjectOpened, ObjectPlain, OfferReply, Ping,
    SIGNATURE_PART_BYTES, Signature, SignatureRequest,
};
pub use long_list::{
    ALL_SOURCES, LISTED_WITH_DOT, LISTED_WITH_SLASH, LONG_LIST_BYTES_MAX, LONG_LIST_ENTRIES_MAX,
    LongListEntry, LongListId,
};
pub use options::TreeOptions;
pub use owner_map::{InvalidOwnerMapping, MappedOwners, OwnerMapping, owner_mappings};
pub use pack::{PACK_DIGEST_BYTES, Pack, PackWriter, open_pack};
pub use pairing::{
    PAIRING_FRAME_BYTES_MAX, PAIRING_PREFACE, PAIRING_SOCKET, PairingGrant, PairingRequest, PairingToken,
};
pub use patch::{
    BLOCK_SUM_BYTES, OLD_VERSION_SIGNATURE_BYTES, OLD_VERSIONS_HEAD_BYTES, OldVersionSignature,
    OldVersionsHead, PATCH_HEAD_BYTES, PATCH_STEP_BYTES, PATCHED_BYTES_MAX, PatchHead, PatchStep,
};
pub use path::PathLabel;
pub use pattern::{ByteClass, PatternError, PatternText, PatternToken};
pub use ranges::{CHUNK_RANGES_MAX, ChunkRanges};
pub use report::{
    CONTENT_REPORT_BYTES_MAX, FileIdentity, ItemAction, ItemChange, ItemKind, REPORT_BYTES_MAX,
    REPORT_RECORD_BYTES_MAX, RemarkKind, ReportArrival, ReportContent, ReportFailure, ReportItem,
    ReportProof, ReportRecord, ReportRemark, ReportSummary,
};
pub use retention::{
    FLAGS_AGAINST_SNAPSHOTS, KeepRule, Retention, ScheduledRun, SnapshotTerms, UTC_OFFSET_S_MAX,
};
pub use rule_text::{CVS_IGNORED, Modifier, Modifiers, RuleError, RuleKind, RuleText};
pub use safeguards::{ROOT_CHANGED, Safeguards};
pub use schedule::{Consent, Promise, RateGrant, Urgency};
pub use stream::{PART_BYTES, PARTS_MAX, STREAM_CHECKPOINT, StreamPart};
pub use sync::{
    INLINE_LISTS_BYTES_MAX, JOB_SOURCES_MAX, LINK_DEST_MAX, LIST_RECORDS_MAX, LISTS_BYTES_MAX, ListRecord,
    ListedPath, RuleAction, SyncFlag, SyncFlags, SyncOptions, SyncRule, list_records,
};
pub use tunnel::{
    TUNNEL_FLAG_BLOCKED, TUNNEL_FLAG_COMPRESSED, TUNNEL_FLAG_OPENER, TUNNEL_HEADER_BYTES,
    TUNNEL_INITIAL_WINDOW, TUNNEL_PAYLOAD_MAX, TUNNEL_TARGET_MAX, TUNNEL_TEXT_MAX, TunnelAck, TunnelFrame,
    TunnelHeader, TunnelKind, TunnelOpen, TunnelReset, tunnel_frame, write_tunnel_header,
};
pub use watch::{DESTINATION_CHANGED, WatchJob};

/// Protocol versions that this build supports.
pub const VERSIONS: core::ops::RangeInclusive<u16> = 1..=1;

/// The uncompressed size of a full chunk. It is a power of two and a multiple of 1024, so that a chunk is a complete
/// BLAKE3 subtree.
pub const CHUNK_BYTES: u32 = 512 * 1024;

/// The smallest slice into which a chunk is split, except at the end of an object. Slices shrink when little data is
/// left to send, so that all lanes finish together. It is a power of two and a multiple of 1024.
pub const SLICE_BYTES: u32 = 64 * 1024;

/// Maximum length of one [`Codec::Hole`] chunk of a sparse object ([`FrameKind::SparseOpened`]).
pub const HOLE_BYTES_MAX: u32 = 1 << 31;

/// The number of a job's packs that may arrive before the receiver has accepted it. If packs overtake [`JobOpen`], the
/// receiver holds them until the job exists.
pub const EARLY_PACKS_MAX: u64 = 24;

/// The number of early packs that a sender uses on any path.
pub const EARLY_PACKS_MIN: u64 = 2;

/// Maximum payload of a task: a chunk, its header, and a codec's worst-case expansion.
pub const TASK_PAYLOAD_MAX: u32 = CHUNK_BYTES + 4096 - FRAME_HEADER_BYTES as u32;
