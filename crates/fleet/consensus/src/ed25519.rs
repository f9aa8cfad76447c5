//! Production cryptography: Ed25519 signatures (RFC 8032) and the ristretto255 VRF (RFC 9381). The driver generates and
//! stores the keys, because this crate has no source of randomness.
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use curve25519_dalek::edwards::CompressedEdwardsY;
use ed25519_zebra::{SigningKey, VerificationKey};
use vrf_r255::{Proof, PublicKey as RandomPublicKey, SecretKey as RandomSecretKey};

use crate::batch::Batch;
use crate::batch_verify::{SignedBytes, verify_batch};
use crate::crypto::{Check, Crypto, RandomProof, Signature};
use crate::epoch_config::{Member, PublicKeys};
use crate::types::ReplicaId;

/// One replica's keys, and the public keys of all replicas of its epoch.
#[derive(Debug)]
pub struct Ed25519 {
    signing: SigningKey,
    random: RandomSecretKey,
    members: BTreeMap<ReplicaId, (VerificationKey, RandomPublicKey)>,
    admission: fn(&Batch) -> bool,
}

/// The bytes are not a valid key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BadKey;

impl Ed25519 {
    /// Creates the keys from their bytes. `members` holds all public keys, and `admission` checks that a batch's
    /// transactions are authentic.
    ///
    /// # Errors
    /// [`BadKey`] if a key is invalid or a public key has small order.
    pub fn new(
        signing: &[u8; 32],
        random: &[u8; 32],
        members: &[Member],
        admission: fn(&Batch) -> bool,
    ) -> Result<Self, BadKey> {
        let random: Option<_> = RandomSecretKey::from_bytes(*random).into();
        let members = members.iter().map(|member| {
            let (signature, random) = &member.keys;
            let key = signature_key(signature).ok_or(BadKey)?;
            let random = RandomPublicKey::from_bytes(*random).ok_or(BadKey)?;
            Ok((member.replica, (key, random)))
        });
        Ok(Self {
            signing: SigningKey::from(*signing),
            random: random.ok_or(BadKey)?,
            members: members.collect::<Result<_, _>>()?,
            admission,
        })
    }

    /// Whether both public keys are valid. One member with an invalid key would make [`Self::new`] fail for the whole
    /// epoch.
    #[must_use]
    pub fn are_valid_keys(keys: &PublicKeys) -> bool {
        signature_key(&keys.0).is_some() && RandomPublicKey::from_bytes(keys.1).is_some()
    }

    /// Derives the public keys from the secret keys.
    #[must_use]
    pub fn public_keys(signing: &[u8; 32], random: &[u8; 32]) -> Option<PublicKeys> {
        let random: Option<RandomSecretKey> = RandomSecretKey::from_bytes(*random).into();
        let random = RandomPublicKey::from(random?);
        Some((VerificationKey::from(&SigningKey::from(*signing)).into(), random.to_bytes()))
    }

    fn replica(&self, replica: ReplicaId) -> Option<&(VerificationKey, RandomPublicKey)> {
        self.members.get(&replica)
    }
}

impl Crypto for Ed25519 {
    fn sign(&self, statement: &[u8]) -> Signature {
        Signature(self.signing.sign(statement).to_bytes())
    }

    /// Follows ZIP 215, under which single and batch verification always agree. All replicas must reach the same result
    /// for a certificate, even if a signer used non-canonical or small-order points.
    fn verify(&self, check: Check<'_>) -> bool {
        self.replica(check.signer)
            .is_some_and(|(key, _)| key.verify(&check.signature.0.into(), check.statement).is_ok())
    }

    fn verify_all(&self, checks: &[Check<'_>]) -> bool {
        if let [check] = checks {
            return self.verify(*check);
        }
        let signed = checks.iter().map(|check| {
            let (key, _) = self.replica(check.signer)?;
            Some(SignedBytes { key: (*key).into(), statement: check.statement, signature: check.signature.0 })
        });
        signed.collect::<Option<Vec<_>>>().is_some_and(|signed| verify_batch(&signed))
    }

    fn admit(&self, batch: &Batch) -> bool {
        (self.admission)(batch)
    }

    fn random(&self, input: &[u8]) -> ([u8; 64], RandomProof) {
        let proof = self.random.prove(input);
        let output: Option<[u8; 64]> = RandomPublicKey::from(self.random).verify(input, &proof).into();
        (output.expect("a locally generated VRF proof verifies"), RandomProof(proof.to_bytes()))
    }

    fn check_random(&self, replica: ReplicaId, input: &[u8], proof: &RandomProof) -> Option<[u8; 64]> {
        let proof = Proof::from_bytes(proof.0)?;
        self.replica(replica)?.1.verify(input, &proof).into()
    }
}

/// Parses a public key. Rejects small-order points, for which anyone can forge a signature, and non-canonical
/// encodings.
fn signature_key(bytes: &[u8; 32]) -> Option<VerificationKey> {
    let written = CompressedEdwardsY(*bytes);
    let point = written.decompress()?;
    let is_sound = !point.is_small_order() && point.compress() == written;
    if is_sound { VerificationKey::try_from(*bytes).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use alloc::sync::Arc;

    use super::*;
    use crate::types::ReplicaId;

    fn bytes<const N: usize>(text: &str) -> [u8; N] {
        hex::decode(text).unwrap().try_into().unwrap()
    }

    fn keys(random: &[u8; 32], me: u16) -> Ed25519 {
        let member = |number: u16, random: &[u8; 32]| Member {
            replica: ReplicaId(number),
            keys: Ed25519::public_keys(&[number as u8 + 1; 32], random).expect("keys"),
            about: Arc::from([]),
        };
        let other = [7; 32].map(|byte: u8| byte % 8);
        let members = [member(0, random), member(1, &other)];
        let own = if me == 0 { random } else { &other };
        Ed25519::new(&[me as u8 + 1; 32], own, &members, |_| true).expect("keys")
    }

    /// The published test vector of ECVRF-RISTRETTO255-SHA512 (c2sp.org/vrf-r255), the RFC 9381 suite used here.
    #[test]
    fn vrf_matches_the_published_vector() {
        let secret = bytes("3431c2b03533e280b23232e280b34e2c3132c2b03238e280b23131e280b34500");
        let keys = keys(&secret, 0);
        let public = Ed25519::public_keys(&[1; 32], &secret).expect("keys").1;
        assert_eq!(public, bytes("54136cd90d99fbd1d4e855d9556efea87ba0337f2a6ce22028d0f5726fcb854e"));
        let input = *b"c2sp.org/vrf-r255";
        let (output, proof) = keys.random(&input);
        assert_eq!(
            proof.0,
            bytes(
                "0a97d961262fb549b4175c5117860f42ae44a123f93c476c439eddd1c0cff9265c805525233e2284\
             dbed45e593b8eea31d5ca9734d72bcbba9738d5237f955f3b2422351149d1312503b6441a47c940c"
            )
        );
        assert_eq!(
            output,
            bytes(
                "dd653f0879b48c3ef69e13551239bec4cbcc1c18fe8894de2e9e1c790e18273603bf1c6c25d7a797\
             aeff3c43fd32b974d3fcbd4bcce916007097922a3ea3a794"
            )
        );
        assert_eq!(keys.check_random(ReplicaId(0), &input, &proof), Some(output));
    }

    #[test]
    fn small_order_and_non_canonical_keys_are_rejected() {
        let random = Ed25519::public_keys(&[1; 32], &[7; 32]).expect("keys").1;
        let is_key = |first: u8, middle: u8, last: u8| {
            let mut bytes = [middle; 32];
            (bytes[0], bytes[31]) = (first, last);
            Ed25519::are_valid_keys(&(bytes, random))
        };
        assert!(is_key(3, 0, 0));
        // The same point, encoded as 3 plus the field prime 2^255 - 19.
        assert!(!is_key(0xed + 3, 0xff, 0x7f));
        assert!(!is_key(1, 0, 0), "anyone can sign for the identity point");
    }

    #[test]
    fn vrf_proof_is_bound_to_key_and_input_and_is_not_malleable() {
        let keys = keys(&[3; 32].map(|byte: u8| byte % 16), 0);
        let (output, proof) = keys.random(b"input");
        assert_eq!(keys.check_random(ReplicaId(0), b"input", &proof), Some(output));
        assert_eq!(keys.check_random(ReplicaId(0), b"other", &proof), None);
        assert_eq!(keys.check_random(ReplicaId(1), b"input", &proof), None);
        assert_eq!(keys.check_random(ReplicaId(2), b"input", &proof), None);
        for bit in 0..proof.0.len() * 8 {
            let mut corrupted = proof;
            corrupted.0[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(keys.check_random(ReplicaId(0), b"input", &corrupted), None, "bit {bit}");
        }
    }
}
