//! What stays on disk: the map of a [`partial`] file and the note of a kept [`version`], which the dataplane leaves for its
//! next life, and the head of a [`sealed`] file. Whatever is found there may be torn, foreign or forged, and is checked like a peer's bytes.
mod partial;
mod pins;
mod sealed;
mod version;

pub use partial::{
    CHUNK_WRITTEN, PARTIAL_CHUNKS_MAX, PARTIAL_CHUNKS_MIN, PARTIAL_HEADER_BYTES, PARTIAL_VERSION,
    PartialHeader, PartialLayout, written_runs,
};
pub use pins::{PINS_MAGIC, PinRecord, PinnedLocation, PinnedMount, PinnedRoot};
pub use sealed::{
    SEALED_HEADER_BYTES, SEALED_ITERATIONS, SEALED_SEGMENT_BYTES, SEALED_TAG_BYTES, SealedHeader,
};
pub use version::{VERSION_NOTE_BYTES_MAX, VersionNote};
