//! Attached lanes, which a temporary node gets from its owner instead of dialling them. Such a lane is a Unix socket
//! that leads to the peer inside ssh, or within this process. That channel is already private and authenticated, so the
//! lane has neither a handshake nor TLS records.
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::time::Instant;

use super::event_loop::EventLoop;
use super::incarnation::Process;
use super::{ConnectorConfig, Direction, LaneReady, Purpose};
use crate::network::handover::Handover;
use crate::network::peer::PeerName;

/// One end of an attached lane.
#[derive(Debug)]
pub struct AttachedLane {
    /// The socket, which must be blocking.
    pub socket: UnixStream,
    /// Set if the peer is in this process.
    pub handover: Option<Handover>,
    /// The peer's configured name.
    pub peer: PeerName,
    /// The end that counts as the dialler sends the first frame.
    pub direction: Direction,
    /// The result of [`LaneParameters::agree`].
    pub agreed: LaneParameters,
}

/// The values that a node states in the handshake of a dialled lane. For attached lanes, the owners exchange them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneParameters {
    /// The oldest protocol version that the node speaks.
    pub version_min: u16,
    /// The newest one.
    pub version_max: u16,
    /// Its feature bits for jobs.
    pub features: u64,
    /// Its instance.
    pub instance: u64,
    /// The largest chunk payload that it accepts, in bytes.
    pub chunk_length_max: u32,
}

impl LaneParameters {
    /// The parameters that a connector offers.
    #[must_use]
    pub fn of(config: &ConnectorConfig) -> Self {
        Self {
            version_min: config.versions.min,
            version_max: config.versions.max,
            features: config.features,
            instance: config.instance,
            chunk_length_max: config.chunk_length_max,
        }
    }

    /// The parameters that both nodes support, with the peer's instance. Returns `None` if the nodes have no version in
    /// common, or if their chunks differ in size.
    #[must_use]
    pub fn agree(&self, peer: &Self) -> Option<Self> {
        let version_min = self.version_min.max(peer.version_min);
        let version_max = self.version_max.min(peer.version_max);
        let is_possible = version_min <= version_max && self.chunk_length_max == peer.chunk_length_max;
        let features = self.features & peer.features;
        is_possible.then_some(Self { version_min, version_max, features, ..*peer })
    }
}

impl EventLoop {
    pub(super) fn attach(&mut self, lane: AttachedLane) {
        let AttachedLane { socket, handover, peer, direction, agreed } = lane;
        let Some(fingerprint) = self.peer_config.by_name(&peer).map(|entry| entry.fingerprint) else {
            return;
        };
        let process = Process { identity: fingerprint, instance: agreed.instance };
        let remote = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let incarnation = self.incarnations.register(&peer, process, remote.ip(), Instant::now());
        self.parts.sink.lane_ready(LaneReady {
            fd: socket.into(),
            peer,
            fingerprint,
            direction,
            purpose: Purpose::Jobs,
            instance: agreed.instance,
            incarnation,
            token: 0,
            version: agreed.version_max,
            features: agreed.features,
            chunk_length_max: agreed.chunk_length_max,
            secrets: None,
            pair: None,
            remote,
            endpoints: None,
            path: None,
            label: None,
            is_attached: true,
            handover,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_common_versions_and_features_are_agreed() {
        let own = LaneParameters {
            version_min: 1,
            version_max: 2,
            features: 0b011,
            instance: 7,
            chunk_length_max: 512,
        };
        let peer = LaneParameters { version_min: 2, version_max: 3, features: 0b110, instance: 8, ..own };
        assert_eq!(own.agree(&peer), Some(LaneParameters { version_max: 2, features: 0b010, ..peer }));
        assert_eq!(own.agree(&LaneParameters { version_min: 3, ..peer }), None);
        assert_eq!(own.agree(&LaneParameters { chunk_length_max: 0, ..peer }), None);
    }
}
