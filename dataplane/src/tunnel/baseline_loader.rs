//! Loads baseline files for the tunnel thread, which must not block on a disk. It finds files that were exchanged with
//! a peer and resemble a connection's data ([`super::asking`]), and files that a peer queries ([`super::answering`]).
//! One thread reads them sequentially and enforces the memory limits. Used by [`super::turn`].
use std::cmp::Reverse;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::{io, thread};

use crossbeam_channel::{Receiver, Sender, unbounded};
use dwcp_abi::wire::{BaselineRef, ContentId};
use dwcp_engine::TunnelLane;
use dwcp_hde::Index;
use nix::sys::eventfd::EventFd;

use crate::identity::Fingerprint;
use crate::peer::PeerName;
use crate::shared::SharedState;
use dwcp_baselines::{Features, FileBaseline, ReceivedCatalog, ReceivedFeatures, WHOLE_BYTES_MAX};

/// A handle to the loader thread. Dropping it stops the thread.
pub(super) struct BaselineLoader {
    requests: Sender<QueuedRequest>,
    found: Receiver<(PeerName, TunnelLane, LoadResult)>,
}

/// A lane's request, with the number of its query.
pub(super) enum LoadRequest {
    /// Find a similar file that was exchanged with the peer, except for the listed ones that it lacks.
    Similar(u64, Features, Vec<ContentId>),
    /// Load the file that the peer queried.
    Queried(u64, BaselineRef),
}

/// The result of a request.
pub(super) enum LoadResult {
    Similar(u64, Option<IndexedFile>),
    Queried(u64, Option<Arc<Content>>),
}

/// A file's complete contents.
pub(super) struct Content {
    pub(super) baseline: BaselineRef,
    pub(super) bytes: Vec<u8>,
}

/// A request with its peer, its lane, and a handle that expires with the lane.
type QueuedRequest = (PeerName, TunnelLane, Weak<()>, LoadRequest);

/// A file that both sides have had, with its index.
pub(super) struct IndexedFile {
    pub(super) content: Arc<Content>,
    pub(super) index: Arc<Index>,
}

impl BaselineLoader {
    /// Starts the thread. `wake` is signalled whenever a result is available.
    pub(super) fn start(node: Arc<SharedState>, wake: Arc<EventFd>) -> io::Result<Self> {
        // A lane sends its next request only after a result or a second later, so the queue stays short.
        let (requests, queued) = unbounded::<QueuedRequest>();
        let (answers, found) = unbounded();
        let mut files =
            Files { node, received: ReceivedFeatures::default(), budget: MemoryBudget::default() };
        thread::Builder::new().name("tunnel-files".to_owned()).spawn(move || {
            while let Ok((peer, lane, liveness, request)) = queued.recv() {
                // A peer can open lanes, query and close them faster than files are read.
                if liveness.strong_count() == 0 {
                    continue;
                }
                let answer = files.find(&peer, request);
                // These fail only if the tunnel thread has exited.
                if answers.send((peer, lane, answer)).is_ok() {
                    let _ = wake.write(1);
                }
            }
        })?;
        Ok(Self { requests, found })
    }

    /// Queues a request. It is skipped if `liveness` has expired by then.
    pub(super) fn request(
        &self,
        peer: &PeerName,
        lane: TunnelLane,
        liveness: Weak<()>,
        request: LoadRequest,
    ) {
        // If the thread has exited, frames are sent without a baseline.
        drop(self.requests.send((peer.clone(), lane, liveness, request)));
    }

    /// Returns the next result, if any.
    pub(super) fn take(&self) -> Option<(PeerName, TunnelLane, LoadResult)> {
        self.found.try_recv().ok()
    }
}

/// The loader thread's state.
struct Files {
    node: Arc<SharedState>,
    received: ReceivedFeatures,
    budget: MemoryBudget,
}

impl Files {
    fn find(&mut self, peer: &PeerName, request: LoadRequest) -> LoadResult {
        match request {
            LoadRequest::Similar(number, features, absent) => {
                LoadResult::Similar(number, self.find_similar(peer, &features, &absent))
            }
            LoadRequest::Queried(number, baseline) => {
                LoadResult::Queried(number, self.load_queried(peer, baseline))
            }
        }
    }

    fn find_similar(
        &mut self,
        peer: &PeerName,
        features: &Features,
        absent: &[ContentId],
    ) -> Option<IndexedFile> {
        let Self { node, received, budget } = self;
        let identity = node.config().peer(peer)?.fingerprint;
        let mut find_similar = received.like(&node.received_catalog, identity, features);
        find_similar.extend(
            node.sender_cache.sent_to(identity).into_iter().flat_map(|sent| sent.like_bytes(features)),
        );
        find_similar.retain(|(_, baseline)| {
            !absent.contains(&baseline.content) && budget.has_capacity(peer, baseline.length)
        });
        find_similar.sort_by_key(|(common_bytes, _)| Reverse(*common_bytes));
        find_similar.into_iter().find_map(|(_, baseline)| {
            let (bytes, index) = node.sender_cache.load(baseline).or_else(|| {
                let bytes = load_received(&node.received_catalog, identity, baseline)?;
                let index = Arc::new(Index::new(&bytes));
                Some((bytes, index))
            })?;
            Some(IndexedFile { content: budget.charge(peer, baseline, bytes), index })
        })
    }

    /// Loads a file only if the peer has exchanged it with this node or may read it, so that the reply leaks nothing.
    fn load_queried(&mut self, peer: &PeerName, baseline: BaselineRef) -> Option<Arc<Content>> {
        let Self { node, budget, .. } = self;
        let plan = node.config();
        if !plan.transport.deltas || !budget.has_capacity(peer, baseline.length) {
            return None;
        }
        let identity = plan.peer(peer)?.fingerprint;
        let sent = node.sender_cache.sent_to(identity).filter(|sent| sent.includes(baseline));
        let sent = sent.and_then(|_| node.sender_cache.load(baseline)).map(|(bytes, _)| bytes);
        let bytes =
            sent.or_else(|| load_received(&node.received_catalog, identity, baseline)).or_else(|| {
                // Ignore copies that the peer may not read: it must not learn that they exist.
                let paths = node.received_catalog.find(baseline.content);
                load(paths.iter().filter_map(|path| plan.source(peer, path).ok()?.open_if_file()), baseline)
            })?;
        Some(budget.charge(peer, baseline, bytes))
    }
}

/// Loads a file that a peer sent, if it still exists.
fn load_received(stock: &ReceivedCatalog, peer: Fingerprint, baseline: BaselineRef) -> Option<Vec<u8>> {
    load(stock.from_peer(peer, |known| known == baseline).map(|(_, file)| file), baseline)
}

fn load(files: impl Iterator<Item = OwnedFd>, baseline: BaselineRef) -> Option<Vec<u8>> {
    let read = |file| FileBaseline::new(file, baseline.content, baseline.length).load_verified();
    files.take(COPIES_MAX).find_map(read)
}

/// Accounts for the files that lanes hold in memory, by peer and size.
#[derive(Default)]
struct MemoryBudget(Vec<(PeerName, u64, Weak<Content>)>);

impl MemoryBudget {
    /// Whether a peer's lanes may hold `length` more bytes.
    fn has_capacity(&mut self, peer: &PeerName, length: u64) -> bool {
        self.0.retain(|(_, _, content)| content.strong_count() > 0);
        let all: u64 = self.0.iter().map(|(_, bytes, _)| bytes).sum();
        let own: u64 = self.0.iter().filter(|(owner, ..)| owner == peer).map(|(_, bytes, _)| bytes).sum();
        own.saturating_add(length) <= PEER_BYTES_MAX && all.saturating_add(length) <= BYTES_MAX
    }

    fn charge(&mut self, peer: &PeerName, baseline: BaselineRef, bytes: Vec<u8>) -> Arc<Content> {
        let content = Arc::new(Content { baseline, bytes });
        self.0.push((peer.clone(), baseline.length, Arc::downgrade(&content)));
        content
    }
}

/// The limit per peer for both directions: the largest file that is searched as a whole.
const PEER_BYTES_MAX: u64 = WHOLE_BYTES_MAX;
/// The limit for all peers.
const BYTES_MAX: u64 = 2 * PEER_BYTES_MAX;
/// Copies to try before giving up on finding an unchanged one.
const COPIES_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::path::Path;
    use std::time::{Duration, Instant};

    use dwcp_abi::ipc::{Access, Transport};

    use super::*;
    use crate::runtime_config::{Export, Peer, RuntimeConfig};
    use crate::shared::random_bytes;
    use dwcp_fstree;

    const PEER: Fingerprint = Fingerprint([1; 32]);
    const OTHER: Fingerprint = Fingerprint([2; 32]);

    fn files(directory: &Path) -> Files {
        Files {
            node: SharedState::for_tests(directory),
            received: ReceivedFeatures::default(),
            budget: MemoryBudget::default(),
        }
    }

    /// A configuration with two peers that have access to the directory.
    fn plan(directory: &Path, access: Access, deltas: bool) -> Arc<RuntimeConfig> {
        let (name, path) = (b"data".to_vec(), directory.as_os_str().as_encoded_bytes().to_vec());
        let export = Export { name, path, access, peers: Vec::new(), privileged: false };
        let peers = [("peer", PEER), ("other", OTHER)].map(|(name, fingerprint)| Peer {
            name: PeerName::from(name),
            fingerprint,
            address: String::new(),
            pacing_bytes_per_s: 0,
            stay_connected: false,
        });
        let transport =
            Transport { deltas, baseline_store_bytes: 1 << 30, ..RuntimeConfig::default().transport };
        Arc::new(RuntimeConfig {
            exports: vec![export],
            peers: peers.into(),
            transport,
            ..RuntimeConfig::default()
        })
    }

    fn put(path: &Path, bytes: &[u8]) -> (OwnedFd, BaselineRef) {
        fs::write(path, bytes).unwrap();
        let baseline = BaselineRef { content: dwcp_hde::content_id(bytes), length: bytes.len() as u64 };
        (File::open(path).unwrap().into(), baseline)
    }

    #[test]
    fn a_peer_gets_only_unchanged_files_that_it_may_read() {
        let (space, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let directory = space.path().canonicalize().unwrap();
        let (mut files, path) = (files(&directory), directory.join("file"));
        let mut baseline = BaselineRef::NOTHING;
        // The peer may not read the latest copy, which must not hide the other one.
        for path in [&path, &elsewhere.path().join("copy")] {
            let (file, content) = put(path, b"content");
            files.node.received_catalog.note(OTHER, &file, Some(content.content));
            baseline = content;
        }
        let mut ask = |access, deltas| {
            files.node.set_config(plan(&directory, access, deltas));
            files.load_queried(&PeerName::from("peer"), baseline).map(|content| content.bytes.clone())
        };
        assert_eq!(ask(Access::Read, true).as_deref(), Some(&b"content"[..]));
        assert_eq!(ask(Access::Write, true), None);
        assert_eq!(ask(Access::Read, false), None);
        fs::write(&path, b"changed").unwrap();
        assert_eq!(ask(Access::Read, true), None);
    }

    #[test]
    fn exchanged_files_are_found_only_for_the_same_peer() {
        let space = tempfile::tempdir().unwrap();
        let directory = space.path().canonicalize().unwrap();
        let (mut files, [peer, other]) = (files(&directory), ["peer", "other"].map(PeerName::from));
        // No peer has read access.
        files.node.set_config(plan(&directory, Access::Write, true));
        let (sent, received_bytes) = (random_bytes(700_000, 1), random_bytes(900_000, 2));
        let (file, sent_ref) = put(&directory.join("went"), &sent);
        let seen = tree::FileStamp::of_file(&file).unwrap();
        files.node.sender_cache.keep(PEER, Arc::new(file), seen, sent_ref.content);
        let (file, received_ref) = put(&directory.join("came"), &received_bytes);
        files.node.received_catalog.note(PEER, &file, Some(received_ref.content));
        let start = Instant::now();
        while files.node.sender_cache.figures().kept == 0 {
            assert!(start.elapsed() < Duration::from_secs(20), "the baseline was not stored");
            thread::sleep(Duration::from_millis(5));
        }
        fs::remove_file(directory.join("went")).unwrap();

        let find_similar = |files: &mut Files, peer: &PeerName, bytes: &[u8], absent: &[ContentId]| {
            let mut features = Features::default();
            features.add(bytes);
            files.find_similar(peer, &features, absent).map(|version| version.content.baseline)
        };
        for (baseline, bytes) in [(sent_ref, &sent), (received_ref, &received_bytes)] {
            assert!(files.load_queried(&peer, baseline).is_some_and(|content| content.bytes == *bytes));
            assert!(files.load_queried(&other, baseline).is_none());
            assert_eq!(find_similar(&mut files, &peer, bytes, &[]), Some(baseline));
            assert_eq!(
                find_similar(&mut files, &peer, bytes, &[baseline.content]),
                None,
                "the peer does not have it"
            );
            assert_eq!(find_similar(&mut files, &other, bytes, &[]), None);
        }
        fs::write(directory.join("came"), b"changed").unwrap();
        assert!(
            files.load_queried(&peer, received_ref).is_none()
                && find_similar(&mut files, &peer, &received_bytes, &[]).is_none()
        );
    }

    #[test]
    fn nothing_is_read_for_a_lane_that_is_gone() {
        let space = tempfile::tempdir().unwrap();
        let reader =
            BaselineLoader::start(SharedState::for_tests(space.path()), Arc::new(EventFd::new().unwrap()))
                .unwrap();
        let (peer, liveness) = (PeerName::from("peer"), Arc::new(()));
        reader.request(&peer, TunnelLane(1), Weak::new(), LoadRequest::Queried(1, BaselineRef::NOTHING));
        reader.request(
            &peer,
            TunnelLane(2),
            Arc::downgrade(&liveness),
            LoadRequest::Queried(2, BaselineRef::NOTHING),
        );
        let (_, lane, found) = reader.found.recv().unwrap();
        assert!(lane == TunnelLane(2) && matches!(found, LoadResult::Queried(2, None)));
    }

    #[test]
    fn memory_is_limited_per_peer_and_in_total() {
        let (mut budget, [a, b, c]) = (MemoryBudget::default(), ["a", "b", "c"].map(PeerName::from));
        let baseline = BaselineRef { length: PEER_BYTES_MAX, ..BaselineRef::NOTHING };
        assert!(!budget.has_capacity(&a, PEER_BYTES_MAX + 1) && !budget.has_capacity(&a, u64::MAX));
        let first = budget.charge(&a, baseline, Vec::new());
        assert!(!budget.has_capacity(&a, 1) && budget.has_capacity(&b, PEER_BYTES_MAX));
        let second = budget.charge(&b, baseline, Vec::new());
        assert!(!budget.has_capacity(&c, 1));
        drop(first);
        assert!(budget.has_capacity(&a, PEER_BYTES_MAX) && !budget.has_capacity(&b, 1));
        drop(second);
    }
}
