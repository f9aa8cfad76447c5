//! Messages and on-disk records for epoch changes.
use alloc::sync::Arc;

use crate::epoch_config::EpochConfig;
use crate::io::StableCheckpoint;
use crate::types::Digest;
use crate::wire::{wire_enum, wire_struct};

wire_enum! {
    /// A message about epochs.
    #[derive(Debug, Clone)]
    pub(crate) enum Message {
        /// The last checkpoint of the epoch that the receiver is still in.
        0 => Link(StableCheckpoint),
        /// Requests a part of an epoch's initial state.
        1 => FetchOrigin(OriginRequest),
        /// The response to `FetchOrigin`.
        2 => Origin(OriginPart),
        /// Requests the last checkpoint of the sender's epoch.
        3 => QueryEpoch(u8),
    }
}

wire_struct! {
    #[derive(Debug, Clone, Copy)]
    pub(crate) struct OriginRequest {
        pub(crate) digest: Digest,
        pub(crate) offset: u32,
    }
}

wire_struct! {
    #[derive(Debug, Clone)]
    pub(crate) struct OriginPart {
        pub(crate) digest: Digest,
        pub(crate) offset: u32,
        pub(crate) total: u32,
        pub(crate) bytes: Arc<[u8]>,
    }
}

wire_struct! {
    /// The starting point of an epoch. A replica can join with this and the state that matches `origin`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Anchor {
        /// The epoch's configuration.
        pub epoch_config: EpochConfig,
        /// The last position of the previous epoch.
        pub position: u64,
        /// Digest of the initial state, or zero if that state is empty.
        pub origin: Digest,
    }
}

wire_struct! {
    /// On-disk record of the current epoch, and of whether this replica may have forgotten votes in it.
    #[derive(Debug, Clone)]
    pub(crate) struct EpochRecord {
        pub(crate) anchor: Anchor,
        pub(crate) lost: bool,
    }
}

/// An epoch end with forged signatures, for simulated Byzantine replicas.
#[cfg(feature = "mutations")]
pub(crate) fn forged_epoch_end(core: &crate::core::Core) -> crate::shared_bytes::Bytes {
    use crate::crypto::{Certificate, Signature, Signed};
    use crate::wire::Wire;
    let epoch_config = &core.config.epoch_config;
    let mut successor = EpochConfig { epoch: epoch_config.epoch + 1, ..epoch_config.clone() };
    successor.committee.reverse();
    let mut signers = epoch_config.committee.clone();
    signers.sort_unstable();
    let signatures = signers.into_iter().map(|signer| Signed { signer, signature: Signature([5; 64]) });
    let certificate = Certificate { signatures: signatures.collect() };
    let digest = Digest([6; 32]);
    let link = StableCheckpoint {
        position: core.ledger.position(),
        digest,
        successor: Some(successor),
        certificate,
    };
    let mut bytes = epoch_config.epoch.encoded();
    bytes.push(super::PLANE);
    Message::Link(link).write(&mut bytes);
    bytes.into()
}

/// If the message carries a part of an initial state, returns a corrupted copy. For simulated Byzantine replicas.
#[cfg(feature = "mutations")]
#[must_use]
pub fn falsify_origin(bytes: &[u8]) -> Option<alloc::vec::Vec<u8>> {
    let is_origin = bytes.get(8) == Some(&super::PLANE) && bytes.get(9) == Some(&2);
    if !is_origin {
        return None;
    }
    let mut other = bytes.to_vec();
    *other.last_mut()? ^= 1;
    Some(other)
}
