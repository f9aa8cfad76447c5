//! On-disk formats: the resume map of a [`partial`] file, the metadata of a stored [`version`], a job's pinned roots,
//! the files of [`orders`], due [`hooks`], peers' [`schedules`], and the header of an [`encrypted`] file. Data on disk
//! may be torn, foreign or forged, and is validated like a peer's input.
mod encrypted;
mod hooks;
mod orders;
mod partial;
mod passes;
mod pins;
mod schedules;
mod version;

pub use encrypted::{
    SEALED_HEADER_BYTES, SEALED_ITERATIONS, SEALED_SEGMENT_BYTES, SEALED_TAG_BYTES, SealedHeader,
};
pub use hooks::{DUE_HOOKS_DIRECTORY, DueHook};
pub use orders::{
    HISTORY_MAGIC, HISTORY_SLOT_BYTES, HISTORY_TABLE_AT, HistoryHeader, HistorySlot, INVENTORY_ENTRY_BYTES,
    InventoryEntry, MANIFEST_MAGIC, POOL_OWNER_FILE, PieceMark, RELEASE_RULES_BYTES, RULE_MAGIC,
    ReceiverResult, ReleaseRecord, ReleaseRules,
};
pub use partial::{
    CHUNK_WRITTEN, PARTIAL_CHUNKS_MAX, PARTIAL_CHUNKS_MIN, PARTIAL_HEADER_BYTES, PARTIAL_VERSION,
    PartialHeader, PartialLayout, written_runs,
};
pub use passes::{PassRecord, RuleFileRecord};
pub use pins::{PINS_MAGIC, PinRecord, PinnedLocation, PinnedMount, PinnedRoot};
pub use schedules::{EXPECTED_SCHEDULE_EXTENSION, EXPECTED_SCHEDULES_DIRECTORY, ExpectedSchedule};
pub use version::{VERSION_METADATA_BYTES_MAX, VersionMetadata};
