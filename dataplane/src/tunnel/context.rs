//! The compression context that both sides of a lane share: each connection's history ([`super::history`]) and a baseline
//! file that the receiver has ([`super::baseline_query`], [`super::baseline_reply`]). [`super::peer`] keeps one per lane, and
//! [`super::compression`] uses it.
use std::sync::{Arc, Weak};
use std::time::Instant;

use dwcp_abi::codec::{CodecError, Encoded as _};
use dwcp_abi::wire::hello::{FEATURE_HISTORY, FEATURE_SEEK};
use dwcp_abi::wire::{BaselineRef, BlockCodec, TunnelFrame, TunnelKind};
use dwcp_hde::{Encoded, Encoder, MemoryBaseline};

use super::baseline_loader::{LoadRequest, LoadResult};
use super::baseline_query::BaselineQueries;
use super::baseline_reply::BaselineReplies;
use super::history::{Histories, Key};

/// The compression context of one lane.
#[derive(Default)]
pub(super) struct LaneContext {
    /// History of the compressed frames that were sent.
    pub(super) sent: Histories,
    /// History of the compressed frames that were received.
    pub(super) received: Histories,
    /// `None` if the peer does not support baseline queries.
    files: Option<Files>,
    /// Dropped with the lane; see [`Self::liveness`].
    liveness: Arc<()>,
}

#[derive(Default)]
struct Files {
    queries: BaselineQueries,
    replies: BaselineReplies,
}

impl LaneContext {
    /// Creates the context for the negotiated features. Returns `None` if the peer keeps no history.
    pub(super) fn of(features: u64) -> Option<Self> {
        let files = (features & FEATURE_SEEK != 0).then(Files::default);
        (features & FEATURE_HISTORY != 0).then(|| Self { files, ..Self::default() })
    }

    /// Delta-encodes a frame. Returns `None` if there is no baseline or it does not help.
    pub(super) fn encode(
        &mut self,
        key: Key,
        plain: &[u8],
        encoder: &mut Encoder,
        out: &mut [u8],
    ) -> Option<Encoded> {
        self.files.as_mut()?.queries.encode(key, plain, encoder, out)
    }

    /// The baseline that a received frame may reference.
    pub(super) fn baseline(&self, key: Key, codec: BlockCodec) -> Option<MemoryBaseline<'_>> {
        match codec {
            BlockCodec::Reference => Some(MemoryBaseline::new(self.received.of(key))),
            BlockCodec::Same | BlockCodec::Delta => self.files.as_ref()?.replies.baseline(),
            BlockCodec::Raw
            | BlockCodec::Lz4
            | BlockCodec::Snappy
            | BlockCodec::Zstd
            | BlockCodec::Archive => None,
        }
    }

    /// Whether frames of this length are currently delta-encoded.
    pub(super) fn has_file(&self, length: usize) -> bool {
        self.files.as_ref().is_some_and(|files| files.queries.has_file(length))
    }

    /// Handles a baseline query or reply, and returns true. Other frames return false and go to the core.
    pub(super) fn handle_frame(&mut self, frame: &TunnelFrame<'_>) -> Result<bool, CodecError> {
        let (Some(files), number) = (&mut self.files, frame.header.offset) else { return Ok(false) };
        match frame.header.kind {
            TunnelKind::Seek => files.replies.handle_query(number, BaselineRef::decode(frame.payload)?),
            TunnelKind::Found => files.queries.handle_reply(number, BaselineRef::decode(frame.payload)?),
            TunnelKind::Open
            | TunnelKind::Accept
            | TunnelKind::Data
            | TunnelKind::Fin
            | TunnelKind::Ack
            | TunnelKind::Reset
            | TunnelKind::Ping
            | TunnelKind::Pong => return Ok(false),
        }
        Ok(true)
    }

    /// Handles a result from the loader.
    pub(super) fn handle_found(&mut self, found: LoadResult) {
        let Some(files) = &mut self.files else { return };
        match found {
            LoadResult::Similar(number, version) => files.queries.handle_found(number, version),
            LoadResult::Queried(number, content) => files.replies.handle_found(number, content),
        }
    }

    pub(super) fn handle_time(&mut self, now: Instant) {
        if let Some(files) = &mut self.files {
            files.queries.handle_time(now);
        }
    }

    /// A handle that expires with the lane, so that the loader can skip its requests.
    pub(super) fn liveness(&self) -> Weak<()> {
        Arc::downgrade(&self.liveness)
    }

    /// Returns the next request for the loader.
    pub(super) fn poll_request(&mut self) -> Option<LoadRequest> {
        let Files { queries, replies } = self.files.as_mut()?;
        replies.poll_request().or_else(|| queries.poll_request())
    }

    /// Writes the next baseline query or reply. It must be sent before any frame that is encoded later.
    pub(super) fn poll_frame(&mut self, bytes: &mut [u8]) -> Option<usize> {
        let Files { queries, replies } = self.files.as_mut()?;
        replies.poll_frame(bytes).or_else(|| queries.poll_frame(bytes))
    }

    /// Memory usage in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let files = |files: &Files| files.queries.memory_bytes() + files.replies.memory_bytes();
        self.sent.memory_bytes() + self.received.memory_bytes() + self.files.as_ref().map_or(0, files)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dwcp_abi::ipc::Transport;
    use dwcp_abi::wire::{TUNNEL_HEADER_BYTES, TUNNEL_PAYLOAD_MAX, tunnel_seal};
    use dwcp_hde::{Index, content_id};

    use super::super::baseline_loader::{Content, IndexedFile};
    use super::super::compression::{Compressor, DecompressError};
    use super::*;
    use crate::runtime_config::RuntimeConfig;
    use crate::shared::random_bytes;

    /// One side of a lane, with an optional file.
    struct End {
        compressor: Compressor,
        context: LaneContext,
        file: Option<Vec<u8>>,
        /// The length of the absent list in each search.
        absent: Vec<usize>,
    }

    impl End {
        fn new(features: u64, file: Option<&[u8]>) -> Self {
            let mut compressor = Compressor::new();
            compressor.configure(&Transport { codec: 3, deltas: true, ..RuntimeConfig::default().transport });
            let (context, file) = (LaneContext::of(features).unwrap(), file.map(<[u8]>::to_vec));
            Self { compressor, context, file, absent: Vec::new() }
        }

        /// Answers each load request with this side's file, unless it is listed as absent. Returns the number of
        /// requests.
        fn read(&mut self) -> usize {
            let mut requests = 0;
            while let Some(request) = self.context.poll_request() {
                let content = self.file.as_ref().map(|bytes| {
                    let baseline = BaselineRef { content: content_id(bytes), length: bytes.len() as u64 };
                    Arc::new(Content { baseline, bytes: bytes.clone() })
                });
                let version = |content: Arc<Content>| IndexedFile {
                    index: Arc::new(Index::new(&content.bytes)),
                    content,
                };
                self.context.handle_found(match request {
                    LoadRequest::Similar(number, _, absent) => {
                        self.absent.push(absent.len());
                        let content = content.filter(|content| !absent.contains(&content.baseline.content));
                        LoadResult::Similar(number, content.map(version))
                    }
                    LoadRequest::Queried(number, _) => LoadResult::Queried(number, content),
                });
                requests += 1;
            }
            requests
        }

        /// Delivers pending queries and replies to the other side.
        fn deliver(&mut self, other: &mut Self) {
            let mut bytes = [0; 100];
            while let Some(length) = self.context.poll_frame(&mut bytes) {
                let frame = TunnelFrame::decode_front(&bytes[..length]).unwrap().unwrap();
                assert!(other.context.handle_frame(&frame).unwrap());
            }
        }

        fn encode(&mut self, connection: u32, payload: &[u8]) -> Vec<u8> {
            let mut bytes = [&[0; TUNNEL_HEADER_BYTES][..], payload].concat();
            let length = tunnel_seal(TunnelKind::Data, 1, connection, 0, payload.len(), &mut bytes).unwrap();
            let length = self.compressor.encode(&mut bytes, length, Some(&mut self.context));
            bytes.truncate(length);
            bytes
        }

        fn decode(&mut self, bytes: &[u8]) -> Result<Vec<u8>, DecompressError> {
            let frame = TunnelFrame::decode_front(bytes).unwrap().unwrap();
            self.compressor.decode(&frame, Some(&mut self.context)).map(|frame| frame.payload.to_vec())
        }

        /// Sends a connection's data, and returns its size on the wire.
        fn send(&mut self, connection: u32, plain: &[u8], other: &mut Self) -> usize {
            let frames = plain.chunks(TUNNEL_PAYLOAD_MAX).map(|payload| {
                let bytes = self.encode(connection, payload);
                assert!(other.decode(&bytes).unwrap() == payload, "the decoded payload differs");
                bytes.len()
            });
            frames.sum()
        }
    }

    const KNOWS_FILES: u64 = FEATURE_HISTORY | FEATURE_SEEK;

    #[test]
    fn a_shared_file_is_the_baseline_from_confirmation_until_the_connection_idles() {
        let file = random_bytes(2_000_000, 1);
        let (mut near, mut far) = (End::new(KNOWS_FILES, Some(&file)), End::new(KNOWS_FILES, Some(&file)));
        let mut changed = file.clone();
        changed[1_500_000] ^= 1;
        assert!(near.send(7, &changed[..600_000], &mut far) > 600_000);
        assert_eq!(near.read(), 1);
        assert!(near.send(7, &changed[..50_000], &mut far) > 50_000, "the peer has not confirmed the file");
        near.deliver(&mut far);
        assert_eq!(far.read(), 1);
        far.deliver(&mut near);
        let length = near.send(7, &changed[600_000..], &mut far);
        assert!(length < 20_000, "{length}");
        assert!(
            near.send(8, &file[..200_000], &mut far) > 200_000,
            "another connection does not use the baseline"
        );
        assert!(near.context.has_file(TUNNEL_PAYLOAD_MAX) && far.context.memory_bytes() > file.len());
        assert!(!near.context.has_file(100), "short messages are not delta-encoded");

        let late = near.encode(7, &file[..10_000]);
        let now = Instant::now();
        near.context.handle_time(now);
        near.context.handle_time(now + Duration::from_secs(2));
        assert!(!near.context.has_file(TUNNEL_PAYLOAD_MAX));
        near.deliver(&mut far);
        assert!(far.context.memory_bytes() < file.len() && near.context.memory_bytes() < file.len());
        assert!(
            matches!(far.decode(&late), Err(DecompressError::Block(_))),
            "the baseline was already released"
        );
    }

    #[test]
    fn a_connection_that_switches_files_is_sampled_again() {
        let (first, second) = (random_bytes(1_500_000, 1), random_bytes(3_000_000, 2));
        let (mut near, mut far) = (End::new(KNOWS_FILES, Some(&first)), End::new(KNOWS_FILES, Some(&first)));
        for file in [&first, &second] {
            (near.file, far.file) = (Some(file.clone()), Some(file.clone()));
            assert!(near.send(7, &file[..700_000], &mut far) > 500_000);
            assert_eq!(near.read(), 1);
            near.deliver(&mut far);
            far.read();
            far.deliver(&mut near);
            assert!(near.send(7, &file[700_000..], &mut far) < 20_000);
        }
    }

    #[test]
    fn sampling_pauses_after_the_peer_lacks_the_file() {
        let file = random_bytes(6_000_000, 1);
        let (mut near, mut far) = (End::new(KNOWS_FILES, Some(&file)), End::new(KNOWS_FILES, None));
        near.send(7, &file[..600_000], &mut far);
        near.read();
        near.deliver(&mut far);
        assert_eq!(far.read(), 1);
        far.deliver(&mut near);
        assert!(near.context.memory_bytes() < file.len(), "the file was released");
        assert!(near.send(7, &file[..4_000_000], &mut far) > 4_000_000);
        assert_eq!(near.read(), 0);
        near.send(7, &file[..1_000_000], &mut far);
        assert_eq!(near.read(), 1);
        assert!(near.context.poll_frame(&mut [0; 100]).is_none(), "the peer is not asked for the same again");
        near.send(7, &file, &mut far);
        assert_eq!(near.read(), 1);
        assert!(near.context.poll_frame(&mut [0; 100]).is_some(), "there was no other candidate");
        assert_eq!(near.absent, [0, 1, 0]);
    }

    #[test]
    fn an_older_peer_gets_no_baseline_queries() {
        let file = random_bytes(1_500_000, 1);
        let (mut near, mut far) =
            (End::new(FEATURE_HISTORY, Some(&file)), End::new(FEATURE_HISTORY, Some(&file)));
        assert!(near.send(7, &file, &mut far) > file.len());
        assert_eq!((near.read(), near.context.poll_frame(&mut [0; 100])), (0, None));
        let mut bytes = [0; 100];
        let length =
            dwcp_abi::wire::tunnel_frame(TunnelKind::Seek, 0, 0, 1, &BaselineRef::NOTHING, &mut bytes);
        let frame = TunnelFrame::decode_front(&bytes[..length.unwrap()]).unwrap().unwrap();
        assert!(!far.context.handle_frame(&frame).unwrap(), "the core refuses it");
        assert!(LaneContext::of(0).is_none());
    }
}
