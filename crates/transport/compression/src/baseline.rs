//! Baselines: content that both nodes have and that blocks can reference. The dataplane implements [`Baseline`] for the
//! files in its store; [`MemoryBaseline`] wraps bytes that are in memory or mapped.
use dwcp_abi::wire::ContentId;

/// Content that blocks are encoded against. The code that opens a baseline must verify it against its content ID.
pub trait Baseline {
    /// The content ID.
    fn id(&self) -> ContentId;

    /// The length in bytes.
    fn length(&self) -> u64;

    /// Fills `out` from `offset`.
    ///
    /// # Errors
    /// Fails if the baseline is too short or its storage fails.
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BaselineError>;

    /// The entire content, if it is in memory. [`dwcp_abi::wire::BlockCodec::Reference`] requires this.
    fn bytes(&self) -> Option<&[u8]> {
        None
    }
}

/// A baseline could not be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{length} bytes of the baseline at {offset} cannot be read")]
pub struct BaselineError {
    /// Offset of the read.
    pub offset: u64,
    /// Bytes requested.
    pub length: usize,
}

/// A baseline in memory.
#[derive(Debug, Clone, Copy)]
pub struct MemoryBaseline<'a> {
    id: ContentId,
    bytes: &'a [u8],
}

impl<'a> MemoryBaseline<'a> {
    /// Hashes `bytes` to compute their content ID.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { id: content_id(bytes), bytes }
    }

    /// Wraps bytes whose content ID is already known.
    #[must_use]
    pub const fn with_id(id: ContentId, bytes: &'a [u8]) -> Self {
        Self { id, bytes }
    }
}

impl Baseline for MemoryBaseline<'_> {
    fn id(&self) -> ContentId {
        self.id
    }

    fn length(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BaselineError> {
        let length = out.len();
        let start = usize::try_from(offset).ok();
        let range = start.and_then(|start| Some(start..start.checked_add(length)?));
        let bytes = range.and_then(|range| self.bytes.get(range)).ok_or(BaselineError { offset, length })?;
        out.copy_from_slice(bytes);
        Ok(())
    }

    fn bytes(&self) -> Option<&[u8]> {
        Some(self.bytes)
    }
}

/// Computes a content ID: the first half of the BLAKE3 digest.
#[must_use]
pub fn content_id(bytes: &[u8]) -> ContentId {
    id_of_digest(blake3::hash(bytes).as_bytes())
}

/// Derives the content ID from a BLAKE3 digest.
#[must_use]
pub fn id_of_digest(digest: &[u8; 32]) -> ContentId {
    let mut id = [0; dwcp_abi::wire::CONTENT_ID_BYTES];
    id.copy_from_slice(&digest[..dwcp_abi::wire::CONTENT_ID_BYTES]);
    ContentId(id)
}
