//! Transfers whose source is in memory, and has no descriptor. The sender is therefore a dataplane inside the test's
//! process. The receiver is a daemon.
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::{Command, Counts, Event, JobOptions, Outcome, SendJob};
use dwcp_abi::shm::RECORD_BYTES_MAX;
use dwcp_abi::wire::TreeOptions;
use dwcp_dataplane::ipc::{Embedded, EmbeddedSettings, Scale};
use dwcp_dataplane::runtime_config::Peer;
use dwcp_dataplane::sync_node::Temporary;
use dwcp_fstree::{FileStamp, MemoryProvider, Provider, ReadAt};
use dwcp_sys::identity::{Fingerprint, Identity};
use dwcp_testkit::address;
use dwcp_testkit::data::random_bytes;
use nix::errno::Errno;
use tempfile::TempDir;

use crate::pair::commands::list;
use crate::pair::node::{CLEAR, Named, Node, WAIT};

#[test]
fn a_provider_of_any_size_arrives() {
    let mut site = Site::new();
    for size in [0, 1, 524_289, 5 << 20] {
        site.deliver(&random_bytes(size, size as u64), TreeOptions::NONE);
    }
}

#[test]
fn the_next_version_of_a_provider_is_a_delta() {
    let mut site = Site::new();
    let old = random_bytes(6 << 20, 1);
    site.deliver(&old, TreeOptions::NONE);
    let new = [&old[..1_000_000], b"inserted", &old[1_000_000..]].concat();
    // With this option, no chunk is sent before the receiver has reported its baseline.
    let changed = site.deliver(&new, TreeOptions::CHECKSUM);
    assert!(changed.bytes_wire < 200_000 && changed.bytes_resumed == 0, "{changed:?}");
    let unchanged = site.deliver(&new, TreeOptions::CHECKSUM);
    assert_eq!(unchanged.bytes_resumed, new.len() as u64);
}

#[test]
fn a_sparse_provider_keeps_its_holes_and_is_compared_by_segments() {
    let mut site = Site::new();
    let mut image = [random_bytes(2 << 20, 1), vec![0; 70 << 20], random_bytes(9, 2)].concat();
    assert!(site.deliver(&image, TreeOptions::NONE).bytes_wire < 8 << 20);
    image[1_000_000] ^= 1;
    let counts = site.deliver(&image, TreeOptions::NONE);
    assert!(counts.bytes_wire < 200_000, "{counts:?}");
    assert!(fs::metadata(site.copy()).unwrap().blocks() * 512 < 8 << 20);
}

#[test]
fn a_provider_that_changes_while_it_is_read_does_not_arrive() {
    let mut site = Site::new();
    let (_, counts) = site.send(Changing(MemoryProvider::new(vec![1; 1 << 20])), TreeOptions::NONE);
    assert_eq!(counts.failures, 1);
    assert!(!site.copy().exists());
}

/// Every read finds a new version.
#[derive(Debug)]
struct Changing(MemoryProvider);

impl ReadAt for Changing {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Errno> {
        self.0.replace(random_bytes(1 << 20, offset));
        self.0.read_at(buffer, offset)
    }
}

impl Provider for Changing {
    fn stamp(&self) -> Result<FileStamp, Errno> {
        self.0.stamp()
    }
}

/// A receiver, and the identity of its senders.
struct Site {
    receiver: Node,
    address: String,
    identity: Identity,
    last_job: u64,
    directory: TempDir,
}

impl Site {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let address = address();
        let identity = Identity::generate().unwrap();
        let mut receiver = Node::start(&directory.path().join("receiver"), CLEAR, &address);
        receiver.enable_deltas();
        receiver.know(&[Named { name: "peer", fingerprint: identity.fingerprint().0, address: "" }]);
        Self { receiver, address, identity, last_job: 0, directory }
    }

    fn copy(&self) -> PathBuf {
        self.receiver.root.join("export/disk")
    }

    #[track_caller]
    fn deliver(&mut self, bytes: &[u8], tree: TreeOptions) -> Counts {
        let (outcome, counts) = self.send(MemoryProvider::new(bytes.to_vec()), tree);
        assert_eq!((outcome, counts.failures), (Outcome::Done, 0));
        assert!(fs::read(self.copy()).unwrap() == bytes);
        counts
    }

    /// Runs one job on a new sender.
    fn send(&mut self, provider: impl Provider + 'static, tree: TreeOptions) -> (Outcome, Counts) {
        let sender = self.start_sender(Arc::new(provider));
        self.last_job += 1;
        let command = Command::Send(SendJob {
            job: self.last_job,
            attempt: 1,
            peer: b"peer",
            destination: b"data/",
            options: JobOptions { streams: 0, is_urgent: false, is_restricted: false, tree },
            filters: &[],
            sources: &list(&[Path::new(SOURCE)]),
        });
        let mut record = vec![0; RECORD_BYTES_MAX];
        let length = command.encode(&mut record).unwrap();
        let worker = &sender.workers()[0];
        let mut events = worker.region.event_consumer().unwrap();
        worker.region.command_producer().unwrap().push(&record[..length]).unwrap();
        worker.command_doorbell.ring().unwrap();
        let mut result = None;
        WAIT.until("the end of the job", || {
            while let Some(length) = events.pop(&mut record).unwrap() {
                if let Event::Finished(end) = Event::decode(&record[..length]).unwrap() {
                    println!("{}", String::from_utf8_lossy(end.text));
                    result = Some((end.outcome, end.counts));
                }
            }
            result.is_some()
        });
        sender.stop();
        result.unwrap()
    }

    fn start_sender(&self, provider: Arc<dyn Provider>) -> Embedded {
        let temporary = Temporary::default();
        temporary.providers.insert(SOURCE.as_bytes(), provider);
        let settings = EmbeddedSettings { temporary, listener: None, scale: Scale::Small };
        let sender = Embedded::start(settings, &self.identity, self.directory.path()).unwrap();
        let peer = Peer {
            name: "peer".into(),
            fingerprint: Fingerprint(self.receiver.named("peer", "").fingerprint),
            address: self.address.clone(),
            further_addresses: Vec::new(),
            pacing_bytes_per_s: 0,
            stay_connected: false,
            is_configured: true,
        };
        sender.set_peer(peer, self.receiver.transport);
        sender
    }
}

const SOURCE: &str = "/in-memory/disk";
