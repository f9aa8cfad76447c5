//! Compresses a voter's frames to a non-voter with Zstandard (RFC 8878). The dictionary of each frame is the end of those
//! before it, so a record or a fact that has changed little costs little. Unlike a stream, this needs no context per link.
use std::cell::RefCell;

use dwcp_abi::wire::{
    CLUSTER_FRAME_HEADER_BYTES, ClusterFrameKind, cluster_frame_header, read_cluster_frame_header,
};
use zstd_safe::{CCtx, DCtx};

/// The latest frames that were sent compressed. Both sides of a link keep one.
#[derive(Debug, Default)]
pub(crate) struct Window(Vec<u8>);

impl Window {
    /// Compresses a frame with its header. Returns `None` if it should be sent as it is.
    pub(crate) fn compress(&mut self, kind: ClusterFrameKind, body: &[u8]) -> Option<Vec<u8>> {
        // A non-voter reads the first `Presence` frame before it has a window.
        if kind == ClusterFrameKind::Presence || !(BODY_BYTES_MIN..=BODY_BYTES_MAX).contains(&body.len()) {
            return None;
        }
        let frame = [&cluster_frame_header(kind, body.len()).ok()?, body].concat();
        let mut compressed = Vec::with_capacity(zstd_safe::compress_bound(frame.len()));
        COMPRESSOR
            .with_borrow_mut(|it| it.compress_using_dict(&mut compressed, &frame, &self.0, LEVEL))
            .ok()?;
        self.push(&frame);
        Some(compressed)
    }

    /// Returns the kind and the body of a frame, or `None` if it is malformed or too long.
    pub(crate) fn decompress(&mut self, compressed: &[u8]) -> Option<(ClusterFrameKind, Vec<u8>)> {
        let mut frame = Vec::with_capacity(CLUSTER_FRAME_HEADER_BYTES + BODY_BYTES_MAX);
        DCtx::try_create()?.decompress_using_dict(&mut frame, compressed, &self.0).ok()?;
        self.push(&frame);
        let (header, body) = frame.split_first_chunk()?;
        let (kind, length) = read_cluster_frame_header(header).ok()?;
        (length == body.len()).then(|| (kind, body.to_vec()))
    }

    fn push(&mut self, frame: &[u8]) {
        let new = &frame[frame.len().saturating_sub(WINDOW_BYTES)..];
        self.0.drain(..(self.0.len() + new.len()).saturating_sub(WINDOW_BYTES));
        self.0.reserve_exact(new.len());
        self.0.extend_from_slice(new);
    }
}

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
}

/// It must hold the record of a release until that changes again.
const WINDOW_BYTES: usize = 32 << 10;
const BODY_BYTES_MIN: usize = 128;
const BODY_BYTES_MAX: usize = 100 << 10;
const LEVEL: i32 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_costs_only_its_difference_from_a_recent_one() {
        let [mut voter, mut non_voter] = [Window::default(), Window::default()];
        let mut record = vec![0; 8000];
        blake3::Hasher::new().finalize_xof().fill(&mut record);
        for change in 0..10 {
            record[700 * change] ^= 1;
            let compressed = voter.compress(ClusterFrameKind::Excerpt, &record).unwrap();
            assert!(change == 0 || compressed.len() < 100, "{}", compressed.len());
            assert_eq!(non_voter.decompress(&compressed[..compressed.len() - 1]), None);
            assert_eq!(non_voter.decompress(&compressed), Some((ClusterFrameKind::Excerpt, record.clone())));
        }
    }
}
