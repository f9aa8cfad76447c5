//! Listed paths that are too many for a request. The node gets them as a file, which the request names by its digest.
use std::fs::File;
use std::sync::Arc;

use dwcp_abi::wire::{LONG_LIST_BYTES_MAX, LongListId};
use serde::{Deserialize, Serialize};

/// A long list of paths. It is also the response of `POST /api/v1/dwcp/transfers/lists`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct LongList {
    /// BLAKE3 of its file, in hexadecimal.
    pub digest: String,
    /// The size of its file.
    pub bytes: u64,
    /// Its file, which the client uploads if the node lacks it.
    #[serde(skip)]
    pub file: Option<Arc<File>>,
}

impl LongList {
    /// The list with this size and digest.
    #[must_use]
    pub fn new(id: LongListId, file: Option<File>) -> Self {
        Self { digest: hex::encode(id.digest), bytes: id.bytes, file: file.map(Arc::new) }
    }

    /// Its size and digest.
    ///
    /// # Errors
    /// A message that names the invalid field.
    pub fn id(&self) -> Result<LongListId, String> {
        let mut digest = [0; 32];
        hex::decode_to_slice(&self.digest, &mut digest)
            .map_err(|_| "sync.long_list.digest must be 64 hexadecimal digits")?;
        if self.bytes > LONG_LIST_BYTES_MAX {
            return Err(format!("sync.long_list exceeds the limit of {} GiB", LONG_LIST_BYTES_MAX >> 30));
        }
        Ok(LongListId { bytes: self.bytes, digest })
    }
}

impl PartialEq for LongList {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest && self.bytes == other.bytes
    }
}

impl Eq for LongList {}
