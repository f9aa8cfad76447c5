//! Batch verification of Ed25519 signatures from replicas and clients.
use ed25519_zebra::batch::Verifier;
use rand_core::{CryptoRng, Error, RngCore};

/// A signature to verify, with its key and message.
#[derive(Debug, Clone, Copy)]
pub struct SignedBytes<'a> {
    /// The signer's public key. The caller must reject small-order points, for which anyone can forge a signature.
    pub key: [u8; 32],
    /// The signed bytes.
    pub statement: &'a [u8],
    /// The signature.
    pub signature: [u8; 64],
}

/// Whether all signatures are valid under ZIP 215. This takes a third of the time of separate verification if each
/// signer has many signatures, and half the time if each signer has one.
#[must_use]
pub fn verify_batch(signed: &[SignedBytes<'_>]) -> bool {
    let mut verifier = Verifier::new();
    let mut seen = blake3::Hasher::new();
    for SignedBytes { key, statement, signature } in signed {
        seen.update(key).update(signature).update(&(statement.len() as u64).to_le_bytes()).update(statement);
        verifier.queue(((*key).into(), (*signature).into(), statement));
    }
    verifier.verify(Coefficients(seen.finalize_xof())).is_ok()
}

/// The random coefficients that keep invalid signatures from cancelling out. They are derived from a hash of all
/// inputs, so an attacker cannot choose signatures to fit them, and the replica needs no source of randomness.
struct Coefficients(blake3::OutputReader);

impl CryptoRng for Coefficients {}

impl RngCore for Coefficients {
    fn next_u32(&mut self) -> u32 {
        self.next_u64() as u32
    }

    fn next_u64(&mut self) -> u64 {
        let mut bytes = [0; 8];
        self.fill_bytes(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    fn fill_bytes(&mut self, bytes: &mut [u8]) {
        self.0.fill(bytes);
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Error> {
        self.fill_bytes(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use ed25519_zebra::{SigningKey, VerificationKey};

    use super::*;

    #[test]
    fn one_invalid_signature_fails_the_batch_at_any_index() {
        let keys: Vec<_> = (1..4).map(|number| SigningKey::from([number; 32])).collect();
        let statements: Vec<[u8; 2]> = (0..40).map(|number| [number, 7]).collect();
        let signed: Vec<_> = (0..40)
            .map(|at| {
                let (key, statement) = (&keys[at % 3], &statements[at][..]);
                let signature = key.sign(statement).to_bytes();
                SignedBytes { key: VerificationKey::from(key).into(), statement, signature }
            })
            .collect();
        assert!(verify_batch(&signed));
        for at in 0..40 {
            let mut corrupted = signed.clone();
            corrupted[at].signature[at] ^= 1;
            assert!(!verify_batch(&corrupted), "{at}");
            let mut other = signed.clone();
            other[at].statement = b"other";
            assert!(!verify_batch(&other), "{at}");
        }
    }
}
