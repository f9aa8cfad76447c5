//! An epoch's configuration: protocol, members and committee. It is identical on all replicas of the epoch, and every
//! signature covers its digest. It comes from the initial setup, from a member's proposal, or from committee rotation.
pub(crate) mod trust;

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::epoch_config::trust::Trust;
use crate::types::{Committee, Digest, REPLICAS_MAX, ReplicaId, domain};
use crate::wire::{Reader, Wire, WireError, wire_struct};

/// The protocols.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProtocolKind {
    /// Practical Byzantine Fault Tolerance.
    Pbft,
    /// Bullshark over a certified DAG.
    Bullshark,
    /// PBFT with a committee that is redrawn by trust for each epoch.
    TPbft,
    /// PBFT with early probabilistic results from sampled quorums.
    ProBft,
    /// Raft, which tolerates only crash faults.
    Raft,
}

impl ProtocolKind {
    /// All of them.
    pub const ALL: [Self; 5] = [Self::Pbft, Self::Bullshark, Self::TPbft, Self::ProBft, Self::Raft];

    /// The name used in configuration and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Pbft => "pbft",
            Self::Bullshark => "bullshark",
            Self::TPbft => "tpbft",
            Self::ProBft => "probft",
            Self::Raft => "raft",
        }
    }
}

impl Wire for ProtocolKind {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        let tag = u8::read(input)?;
        Self::ALL.into_iter().find(|kind| *kind as u8 == tag).ok_or(WireError::Invalid)
    }
}

wire_struct! {
    /// The configuration of one epoch.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct EpochConfig list 128 {
        /// The epoch number, starting at 0.
        pub epoch: u64,
        /// The ordering protocol.
        pub protocol: ProtocolKind,
        /// All members, sorted by ID.
        pub members: Vec<Member>,
        /// The voting members, in leader order.
        pub committee: Vec<ReplicaId>,
        /// Committee rotation. Required for [`ProtocolKind::TPbft`], and invalid for other protocols.
        pub rotation: Option<Rotation>,
    }
}

wire_struct! {
    /// A voting or non-voting replica of the cluster.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Member list 128 {
        /// The member's ID, which may be reassigned after the member leaves.
        pub replica: ReplicaId,
        /// Its public keys.
        pub keys: PublicKeys,
        /// Opaque contact information for the driver. At most [`ABOUT_BYTES_MAX`] bytes.
        pub about: Arc<[u8]>,
    }
}

wire_struct! {
    /// Parameters of automatic committee rotation.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Rotation {
        /// Positions after which an epoch ends.
        pub positions: u64,
        /// The committee size, if there are enough members.
        pub seats: u16,
    }
}

/// Longest [`Member::about`].
pub const ABOUT_BYTES_MAX: usize = 512;

impl EpochConfig {
    /// Creates a configuration in which all members vote. With rotation, the committee is instead drawn with equal
    /// trust for all members. Returns `None` if the configuration is invalid.
    #[must_use]
    pub fn new(
        epoch: u64,
        protocol: ProtocolKind,
        members: Vec<Member>,
        rotation: Option<Rotation>,
    ) -> Option<Self> {
        let committee = members.iter().map(|member| member.replica).collect();
        let rotation = if protocol == ProtocolKind::TPbft { rotation } else { None };
        let mut epoch_config = Self { epoch, protocol, members, committee, rotation };
        if !epoch_config.is_valid() {
            return None;
        }
        if epoch_config.rotation.is_some() {
            let rng = Digest::of(domain::LOTTERY, &epoch_config.encoded());
            epoch_config.committee = Trust::default().next_committee(&epoch_config, &rng);
        }
        Some(epoch_config)
    }

    /// Whether the configuration is valid.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let rising = self.members.windows(2).all(|pair| pair[0].replica < pair[1].replica);
        let short = self.members.iter().all(|member| member.about.len() <= ABOUT_BYTES_MAX);
        let seated = self.committee.iter().all(|seat| self.contains(*seat));
        let rotation = self.rotation.is_none_or(|rotation| rotation.positions > 0 && rotation.seats > 0);
        rising
            && short
            && seated
            && rotation
            && self.rotation.is_some() == (self.protocol == ProtocolKind::TPbft)
            && self.members.len() <= REPLICAS_MAX
            && Committee::new(self.committee.clone()).is_some()
    }

    /// Whether a replica is a member.
    #[must_use]
    pub fn contains(&self, replica: ReplicaId) -> bool {
        self.members.binary_search_by_key(&replica, |member| member.replica).is_ok()
    }

    /// The committee, with this protocol's fault model. Returns `None` if it is empty or has duplicates.
    #[must_use]
    pub fn voters(&self) -> Option<Committee> {
        let committee = Committee::new(self.committee.clone())?;
        Some(if self.protocol == ProtocolKind::Raft { committee.with_crash_faults_only() } else { committee })
    }

    /// Digest of this configuration and the epoch's initial state. Every signature of the epoch is bound to it.
    #[must_use]
    pub fn binding(&self, origin: &Digest) -> Digest {
        let mut bytes = self.encoded();
        origin.write(&mut bytes);
        Digest::of(domain::EPOCH_CONFIG, &bytes)
    }
}

/// A replica's public signature key and public VRF key.
pub type PublicKeys = ([u8; 32], [u8; 32]);

#[cfg(test)]
mod tests {
    use super::*;

    fn epoch_config() -> EpochConfig {
        let member =
            |number| Member { replica: ReplicaId(number), keys: ([1; 32], [2; 32]), about: [][..].into() };
        EpochConfig::new(0, ProtocolKind::Pbft, (0..4).map(member).collect(), None).expect("valid")
    }

    #[test]
    fn invalid_epoch_configs_are_rejected() {
        let sound = epoch_config();
        let spoil = |change: fn(&mut EpochConfig)| {
            let mut epoch_config = sound.clone();
            change(&mut epoch_config);
            epoch_config.is_valid()
        };
        assert!(spoil(|_| {}));
        assert!(!spoil(|epoch_config| epoch_config.members.swap(0, 1)));
        assert!(!spoil(|epoch_config| epoch_config.committee.push(ReplicaId(9))));
        assert!(!spoil(|epoch_config| epoch_config.committee.push(ReplicaId(0))));
        assert!(!spoil(|epoch_config| epoch_config.committee.clear()));
        assert!(!spoil(|epoch_config| epoch_config.protocol = ProtocolKind::TPbft));
        assert!(!spoil(|epoch_config| epoch_config.rotation = Some(Rotation { positions: 1, seats: 1 })));
        assert!(!spoil(
            |epoch_config| epoch_config.members[0].about = alloc::vec![0; ABOUT_BYTES_MAX + 1].into()
        ));
    }

    #[test]
    fn epoch_config_round_trips() {
        let epoch_config = epoch_config();
        assert_eq!(EpochConfig::decoded(&epoch_config.encoded()), Ok(epoch_config));
    }
}
