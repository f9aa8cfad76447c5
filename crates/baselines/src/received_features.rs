//! A similarity index of files received from peers. The peer may have stored a file that it sent, so tunnel data to
//! that peer can be encoded against it. Files are read on demand, because [`super::stock`] records only their metadata.
use dwcp_abi::wire::BaselineRef;

use crate::metadata::path_of;
use crate::sender_cache::KEPT_BYTES_MIN;
use crate::sent_catalog::{Features, SentCatalog, Tag};
use crate::{ReceivedCatalog, WHOLE_BYTES_MAX};
use dwcp_sys::identity;

/// Sketches of the received files that have been read so far, for all peers.
#[derive(Default)]
pub struct ReceivedFeatures {
    /// Reuses the sent catalog's structure; here a file's peer is its sender.
    seen: SentCatalog,
}

/// Read budget of one query, which bounds its latency. Later queries read the remaining files.
const READ_BYTES_MAX: u64 = 128 << 20;

impl ReceivedFeatures {
    /// Returns the peer's unmodified files that resemble `features`, best first, each with the estimated bytes in
    /// common.
    #[must_use]
    pub fn like(
        &self,
        stock: &ReceivedCatalog,
        peer: identity::Fingerprint,
        features: &Features,
    ) -> Vec<(u64, BaselineRef)> {
        let (tag, mut read_bytes, mut present) = (Tag::of(&peer.0), 0, Vec::new());
        // The sender does not store smaller files, and larger ones are not loaded into memory.
        let is_eligible = |held: BaselineRef| (KEPT_BYTES_MIN..=WHOLE_BYTES_MAX).contains(&held.length);
        for (held, file) in stock.from_peer(peer, is_eligible) {
            if read_bytes < READ_BYTES_MAX && !self.seen.knows(tag, held.content) {
                read_bytes += held.length;
                let noted = self.seen.note(tag, (&file, &path_of(&file), held.length), held.content);
                if let Err(error) = noted {
                    tracing::debug!(%error, "cannot read a received file");
                }
            }
            present.push(held);
        }
        let mut like = self.seen.like(tag, features);
        like.retain(|(_, held)| present.contains(held));
        like
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::fd::OwnedFd;
    use std::path::Path;

    use super::*;
    use crate::test_data::random_bytes;

    const PEER: identity::Fingerprint = identity::Fingerprint([1; 32]);
    const OTHER: identity::Fingerprint = identity::Fingerprint([2; 32]);

    fn receive(
        stock: &ReceivedCatalog,
        peer: identity::Fingerprint,
        path: &Path,
        bytes: &[u8],
    ) -> BaselineRef {
        fs::write(path, bytes).unwrap();
        let held = BaselineRef { content: dwcp_hde::content_id(bytes), length: bytes.len() as u64 };
        stock.note(peer, &OwnedFd::from(File::open(path).unwrap()), Some(held.content));
        held
    }

    #[test]
    fn only_existing_files_from_the_same_peer_match() {
        let space = tempfile::tempdir().unwrap();
        let directory = space.path().canonicalize().unwrap();
        let path = directory.join("file");
        let (stock, received) = (ReceivedCatalog::open(&directory), ReceivedFeatures::default());
        let (first, second) = (random_bytes(900_000, 1), random_bytes(1_200_000, 2));
        let one = receive(&stock, PEER, &path, &first);
        let other = receive(&stock, OTHER, &directory.join("other"), &second);
        let like = |peer, bytes: &[u8]| {
            let mut features = Features::default();
            features.add(bytes);
            let like = received.like(&stock, peer, &features);
            like.into_iter().map(|(_, held)| held).collect::<Vec<_>>()
        };
        assert_eq!(like(PEER, &first[200_000..]), [one]);
        assert_eq!(like(PEER, &second), [], "another peer sent that");
        assert_eq!(like(OTHER, &second), [other]);
        let next = [&first[..500_000], &random_bytes(300_000, 3)].concat();
        let next = receive(&stock, PEER, &path, &next);
        assert_eq!(like(PEER, &first), [next], "the old file was replaced");
        fs::remove_file(&path).unwrap();
        assert_eq!(like(PEER, &first), []);
    }
}
