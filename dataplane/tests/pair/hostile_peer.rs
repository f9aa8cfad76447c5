//! A configured but malicious peer. It completes the handshake normally, and then sends arbitrary data or nothing.
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use dwcp_abi::wire::{
    CHUNK_BYTES, FLAG_OWNER, FRAME_HEADER_BYTES, FrameHeader, FrameKind, JobOpen, TreeOptions, checksum,
};
use dwcp_dataplane::connector::{
    Connector, ConnectorConfig, DialFailed, DialRequest, LaneReady, LaneSink, Payload, PeerConfig, PeerEntry,
    Purpose,
};
use dwcp_dataplane::identity::{Fingerprint, Identity};
use dwcp_dataplane::network::peer::PeerName;

use crate::pair::node::{Named, Node, TIMEOUT};

/// The malicious peer.
pub(crate) struct HostilePeer {
    identity: Identity,
    connector: Connector,
    lanes: Receiver<LaneReady>,
}

/// One of its lanes, in plaintext.
pub(crate) struct Line {
    pub(crate) stream: TcpStream,
}

struct Sink(Sender<LaneReady>);

impl LaneSink for Sink {
    fn lane_ready(&mut self, lane: LaneReady) {
        // The test may be over.
        drop(self.0.send(lane));
    }
    fn dial_failed(&mut self, failed: DialFailed) {
        eprintln!("{failed:?}");
    }
}

impl HostilePeer {
    pub(crate) fn new() -> Self {
        let identity = Identity::generate().unwrap();
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let (sender, lanes) = unbounded();
        let instance = u64::from_le_bytes(*identity.fingerprint().0.first_chunk().unwrap());
        let config = ConnectorConfig::new(vec![any_port], instance, CHUNK_BYTES);
        let connector = Connector::open(config, &identity, Box::new(Sink(sender))).unwrap();
        Self { identity, connector, lanes }
    }

    pub(crate) fn named<'a>(&self, address: &'a str) -> Named<'a> {
        Named { name: "stranger", fingerprint: self.identity.fingerprint().0, address }
    }

    pub(crate) fn address(&self) -> String {
        self.connector.addresses()[0].to_string()
    }

    /// Configures a node as this peer's peer, for dialling and accepting.
    pub(crate) fn know(&self, node: &Node, payload: Payload) {
        let peer = PeerEntry {
            name: PeerName::from("victim"),
            fingerprint: Fingerprint(node.attached().fingerprint),
            address: node.address().to_owned(),
        };
        self.connector.handle().set_config(Arc::new(PeerConfig {
            peers: vec![peer],
            payload,
            ..PeerConfig::default()
        }));
    }

    /// Dials a new lane to the victim.
    pub(crate) fn dial(&self) -> Line {
        self.dial_for(Purpose::Jobs)
    }

    pub(crate) fn dial_for(&self, purpose: Purpose) -> Line {
        let request = DialRequest { peer: PeerName::from("victim"), lanes: 1, token: 0, purpose, path: None };
        self.connector.handle().dial(request).unwrap();
        self.line()
    }

    /// Waits for the next established lane.
    pub(crate) fn line(&self) -> Line {
        let lane = self.lanes.recv_timeout(TIMEOUT).unwrap();
        let stream = TcpStream::from(lane.fd);
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(Duration::from_secs(20))).unwrap();
        Line { stream }
    }
}

impl Line {
    pub(crate) fn send_bytes(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
    }

    /// Opens a job that this peer owns.
    pub(crate) fn open(&mut self, job: u64, destination: &str) {
        let open = JobOpen {
            attempt: 1,
            options: TreeOptions::NONE,
            baselines: true,
            packs: 0,
            destination: destination.as_bytes(),
            filters: b"",
        };
        let mut bytes = vec![0; 1024];
        let length =
            dwcp_abi::wire::frame(FrameKind::JobOpen, FLAG_OWNER, job, 1, &open, &mut bytes).unwrap();
        self.send_bytes(&bytes[..length]);
    }

    /// Returns the payload of the next frame of this kind.
    #[track_caller]
    pub(crate) fn receive(&mut self, kind: FrameKind) -> Vec<u8> {
        loop {
            let mut header = [0; FRAME_HEADER_BYTES];
            self.stream.read_exact(&mut header).unwrap();
            let header = FrameHeader::from_bytes(&header).unwrap();
            let mut payload = vec![0; header.length as usize];
            self.stream.read_exact(&mut payload).unwrap();
            if header.kind == kind {
                return payload;
            }
        }
    }

    /// Waits until the victim closes the lane, discarding any data.
    #[track_caller]
    pub(crate) fn assert_closed(&mut self, what: &str) {
        let mut buffer = [0; 4096];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => return,
                Ok(_) => {}
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return,
                Err(error) => panic!("{what}: {error}"),
            }
        }
    }
}

/// A frame with an arbitrary payload and correct checksums.
pub(crate) fn frame(kind: FrameKind, job: u64, sequence: u64, payload: &[u8]) -> Vec<u8> {
    let mut bytes = header(kind, job, sequence, payload).to_vec();
    bytes.extend(payload);
    bytes
}

/// Like [`frame`], for a job that the victim owns.
pub(crate) fn answer(kind: FrameKind, job: u64, sequence: u64, payload: &[u8]) -> Vec<u8> {
    let (length, payload_crc) = (payload.len() as u32, checksum(payload));
    let header = FrameHeader { kind, flags: 0, length, job, sequence, payload_crc };
    [&header.to_bytes()[..], payload].concat()
}

pub(crate) fn header(kind: FrameKind, job: u64, sequence: u64, payload: &[u8]) -> [u8; FRAME_HEADER_BYTES] {
    let (length, payload_crc) = (payload.len() as u32, checksum(payload));
    FrameHeader { kind, flags: FLAG_OWNER, length, job, sequence, payload_crc }.to_bytes()
}
