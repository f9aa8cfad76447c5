//! Basic types: replica and transaction IDs, digests, and the committee with its quorum sizes.
use alloc::vec::Vec;
use core::fmt;

use crate::wire::{Reader, Wire, WireError, wire_struct};

/// A point in time: nanoseconds since the driver's own start. Never compared between replicas.
pub type Time = u64;

/// A replica's number within its epoch, from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId(pub u16);

/// Maximum number of replicas in an epoch.
pub const REPLICAS_MAX: usize = 128;

impl Wire for ReplicaId {
    const LIST_MAX: usize = REPLICAS_MAX;

    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        let id = u16::read(input)?;
        if usize::from(id) < REPLICAS_MAX { Ok(Self(id)) } else { Err(WireError::Invalid) }
    }
}

/// A domain-separated BLAKE3-256 digest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// Hashes `bytes` with a domain tag, so that equal bytes in different roles have different digests.
    #[must_use]
    pub fn of(domain: u8, bytes: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&[domain]);
        hasher.update(bytes);
        Self(*hasher.finalize().as_bytes())
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, ..] = self.0;
        write!(formatter, "{a:02x}{b:02x}{c:02x}{d:02x}")
    }
}

impl Wire for Digest {
    const LIST_MAX: usize = 256;

    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok(Self(Wire::read(input)?))
    }
}

/// Domain separation tags.
pub(crate) mod domain {
    pub(crate) const BATCH: u8 = 1;
    pub(crate) const BLOCK: u8 = 2;
    pub(crate) const CHAIN: u8 = 3;
    pub(crate) const SNAPSHOT: u8 = 4;
    pub(crate) const CONTEXT: u8 = 5;
    pub(crate) const HEADER: u8 = 6;
    pub(crate) const NEW_VIEW: u8 = 7;
    pub(crate) const EPOCH_CONFIG: u8 = 8;
    pub(crate) const LOTTERY: u8 = 9;
    pub(crate) const BOUNDARY: u8 = 10;
    pub(crate) const SAMPLE: u8 = 11;
}

/// The voting replicas and their quorum size.
///
/// With `c` members, of which at most `f = (c - 1) / 3` are Byzantine, any two quorums of `ceil((c + f + 1) / 2)` share
/// a correct member (Castro and Liskov, OSDI 1999, for `c = 3f + 1`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committee {
    members: Vec<ReplicaId>,
    /// The number of Byzantine members tolerated.
    byzantine_max: usize,
}

impl Committee {
    /// Creates a committee from members in leader order. Returns `None` if the list is empty, too long or has
    /// duplicates.
    #[must_use]
    pub fn new(members: Vec<ReplicaId>) -> Option<Self> {
        let mut sorted = members.clone();
        sorted.sort_unstable();
        sorted.dedup();
        let sound = !members.is_empty() && members.len() <= REPLICAS_MAX && sorted.len() == members.len();
        let byzantine_max = members.len().saturating_sub(1) / 3;
        sound.then_some(Self { members, byzantine_max })
    }

    /// The same members under a crash fault model: a majority is a quorum, and `f` is 0.
    #[must_use]
    pub fn with_crash_faults_only(self) -> Self {
        Self { byzantine_max: 0, ..self }
    }

    /// A committee of the replicas `0..count`.
    #[must_use]
    pub fn of_all(count: u16) -> Option<Self> {
        Self::new((0..count).map(ReplicaId).collect())
    }

    /// The members, in leader order.
    #[must_use]
    pub fn members(&self) -> &[ReplicaId] {
        &self.members
    }

    /// Whether a replica's votes count.
    #[must_use]
    pub fn contains(&self, replica: ReplicaId) -> bool {
        self.members.contains(&replica)
    }

    /// The number of Byzantine members tolerated, `f`.
    #[must_use]
    pub fn faulty_max(&self) -> usize {
        self.byzantine_max
    }

    /// How many votes make a quorum.
    #[must_use]
    pub fn quorum(&self) -> usize {
        (self.members.len() + self.faulty_max() + 2) / 2
    }

    /// `f + 1`: the smallest number of members that must include a correct one.
    #[must_use]
    pub fn one_correct(&self) -> usize {
        self.faulty_max() + 1
    }

    /// The leader of a view or wave.
    #[must_use]
    pub fn leader(&self, number: u64) -> ReplicaId {
        self.members[(number % self.members.len() as u64) as usize]
    }
}

wire_struct! {
    /// A transaction's client and sequence number. Each ID is applied at most once.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub struct TransactionId {
        /// The client ID assigned by the driver.
        pub client: u64,
        /// The client's sequence number, starting at 1.
        pub sequence: u64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorums_intersect_in_a_correct_member() {
        for count in 1..=100_u16 {
            let committee = Committee::of_all(count).expect("valid");
            let (n, f, quorum) = (usize::from(count), committee.faulty_max(), committee.quorum());
            assert!(2 * quorum > n + f, "{n}: two quorums share more than f members");
            assert!(quorum <= n - f, "{n}: the correct members form a quorum");
        }
        assert_eq!(Committee::of_all(10).expect("valid").quorum(), 7);
    }

    #[test]
    fn crash_fault_quorum_is_a_majority() {
        let quorum = |count| Committee::of_all(count).expect("valid").with_crash_faults_only().quorum();
        assert_eq!([1, 2, 3, 4, 5, 7].map(quorum), [1, 2, 2, 3, 3, 4]);
    }

    #[test]
    fn duplicate_or_empty_committee_is_rejected() {
        assert!(Committee::new(alloc::vec![ReplicaId(1), ReplicaId(1)]).is_none());
        assert!(Committee::new(Vec::new()).is_none());
    }
}
