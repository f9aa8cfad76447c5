//! Checks a source that is sent as a stream, part by part. A second read covers the whole source and follows the last
//! part, because the parts must also match each other.
use std::collections::BTreeMap;

use dwcp_abi::wire::{PART_BYTES, StreamPart};
use dwcp_engine::{FinalCheck, Hash};

use super::content::Content;

/// The digests of the parts that have been read.
#[derive(Debug, Default)]
pub struct StreamedVersion {
    digests: BTreeMap<StreamPart, Hash>,
}

impl StreamedVersion {
    /// Checks the source after the part with this object number was read and had this BLAKE3 digest.
    #[must_use]
    pub fn check_part(&mut self, content: &Content, object: u64, digest: Hash) -> FinalCheck {
        self.digests.extend(StreamPart::new(object).map(|part| (part, digest)));
        let is_last = self.digests.len() as u64 >= content.size().div_ceil(PART_BYTES);
        if !is_last {
            // The check of the last part settles any doubt.
            return content.check_with(|| true);
        }
        let mut buffer = Vec::new();
        let matches = |(part, digest): (&StreamPart, &Hash)| {
            buffer.resize(part.length(content.size()) as usize, 0);
            content.read_buffered(&mut buffer, part.start()) == Ok(buffer.len())
                && blake3::hash(&buffer) == *digest
        };
        content.check_by(|| self.digests.iter().all(matches))
    }
}
