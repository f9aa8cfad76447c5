//! The signing and verification interface, and quorum certificates. The driver supplies the keys.
//! [`Ed25519`](crate::Ed25519) is the production implementation; the simulator has a cheaper one.
use alloc::vec::Vec;
use core::fmt;

use crate::batch::Batch;
use crate::types::{Committee, ReplicaId};
use crate::wire::{Reader, Wire, WireError, wire_struct};

/// A signature's bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Signature(pub [u8; 64]);

impl fmt::Debug for Signature {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:02x}{:02x}", self.0[0], self.0[1])
    }
}

impl Wire for Signature {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok(Self(Wire::read(input)?))
    }
}

/// Proof of a verifiable random function's output (RFC 9381).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RandomProof(pub [u8; 80]);

impl fmt::Debug for RandomProof {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:02x}{:02x}", self.0[0], self.0[1])
    }
}

impl Wire for RandomProof {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok(Self(Wire::read(input)?))
    }
}

/// One signature to be checked.
#[derive(Debug, Clone, Copy)]
pub struct Check<'a> {
    /// The claimed signer.
    pub signer: ReplicaId,
    /// The signed bytes.
    pub statement: &'a [u8],
    /// The signature.
    pub signature: &'a Signature,
}

/// One replica's secret keys and all members' public keys. All methods are deterministic.
pub trait Crypto: fmt::Debug {
    /// This replica's signature of a statement.
    fn sign(&self, statement: &[u8]) -> Signature;

    /// Whether a signature is the signer's.
    fn verify(&self, check: Check<'_>) -> bool;

    /// Whether all signatures are valid. Uses batch verification if the scheme supports it.
    fn verify_all(&self, checks: &[Check<'_>]) -> bool {
        checks.iter().all(|check| self.verify(*check))
    }

    /// Whether a batch's transactions are authentic. Called once, before the replica acknowledges the batch.
    fn admit(&self, batch: &Batch) -> bool;

    /// This replica's VRF output and proof for an input.
    fn random(&self, input: &[u8]) -> ([u8; 64], RandomProof);

    /// Verifies a replica's VRF proof and returns its output, or `None` if the proof is invalid.
    fn check_random(&self, replica: ReplicaId, input: &[u8], proof: &RandomProof) -> Option<[u8; 64]>;
}

/// Returns the validity of each signature. Verifies them as a batch and bisects on failure, so one bad signature costs
/// a logarithmic number of extra checks.
pub(crate) fn verify_each(crypto: &dyn Crypto, checks: &[Check<'_>]) -> Vec<bool> {
    if crypto.verify_all(checks) {
        return alloc::vec![true; checks.len()];
    }
    if checks.len() == 1 {
        return alloc::vec![false];
    }
    let (left, right) = checks.split_at(checks.len() / 2);
    let mut good = verify_each(crypto, left);
    good.extend(verify_each(crypto, right));
    good
}

wire_struct! {
    /// One member's signature within a certificate.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct Signed list 128 {
        /// The signer.
        pub signer: ReplicaId,
        /// The signature.
        pub signature: Signature,
    }
}

wire_struct! {
    /// Signatures of one statement by distinct members, sorted by replica ID.
    #[derive(Debug, Clone, PartialEq, Eq, Default)]
    pub struct Certificate {
        /// The signatures.
        pub signatures: Vec<Signed>,
    }
}

impl Certificate {
    /// Whether a quorum of the committee signed the statement, each once.
    pub(crate) fn verifies(&self, crypto: &dyn Crypto, committee: &Committee, statement: &[u8]) -> bool {
        let rising = self.signatures.windows(2).all(|pair| pair[0].signer < pair[1].signer);
        let members = self.signatures.iter().all(|signed| committee.contains(signed.signer));
        if !rising || !members || self.signatures.len() < committee.quorum() {
            return false;
        }
        let checks: Vec<_> = self
            .signatures
            .iter()
            .map(|signed| Check { signer: signed.signer, statement, signature: &signed.signature })
            .collect();
        crypto.verify_all(&checks)
    }
}

/// Test implementation that accepts every signature.
#[cfg(test)]
#[derive(Debug)]
pub(crate) struct AcceptAllCrypto;

#[cfg(test)]
impl AcceptAllCrypto {
    /// A certificate of these members.
    pub(crate) fn certificate(signers: impl Iterator<Item = u16>) -> Certificate {
        let signed = |signer| Signed { signer: ReplicaId(signer), signature: Signature([0; 64]) };
        Certificate { signatures: signers.map(signed).collect() }
    }
}

#[cfg(test)]
impl Crypto for AcceptAllCrypto {
    fn sign(&self, _statement: &[u8]) -> Signature {
        Signature([0; 64])
    }

    fn verify(&self, _check: Check<'_>) -> bool {
        true
    }

    fn admit(&self, _batch: &Batch) -> bool {
        true
    }

    fn random(&self, _input: &[u8]) -> ([u8; 64], RandomProof) {
        ([0; 64], RandomProof([0; 80]))
    }

    fn check_random(&self, _replica: ReplicaId, _input: &[u8], _proof: &RandomProof) -> Option<[u8; 64]> {
        Some([0; 64])
    }
}
