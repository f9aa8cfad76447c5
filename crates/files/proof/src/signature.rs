//! `statement.sig`: a signature in OpenSSH's format (`PROTOCOL.sshsig`), made with a node's identity. The signed data starts
//! with `SSHSIG` and has a namespace, so it cannot be taken for anything else that the identity signs.
use dwcp_sys::identity::{Identity, has_signed, public_key};
use ring::digest::{SHA512, digest};
use ssh_key::public::{Ed25519PublicKey, KeyData};
use ssh_key::{Algorithm, HashAlg, LineEnding, PublicKey, Signature, SshSig};

/// The value of `ssh-keygen -Y verify -n`.
pub const NAMESPACE: &str = "dwcp-proof";

/// The key of a node's certificate, as in `ssh-ed25519 AAAA…`.
#[must_use]
pub fn ssh_key(certificate: &[u8]) -> Option<String> {
    PublicKey::from(key_data(certificate)?).to_openssh().ok()
}

pub(crate) fn sign(signer: &Identity, message: &[u8]) -> Option<String> {
    let signature = signer.sign(&signed_data(message)?)?;
    envelope(signer.certificate_der(), &signature)?.to_pem(LineEnding::LF).ok()
}

pub(crate) fn is_valid(certificate: &[u8], message: &[u8], armoured: &[u8]) -> bool {
    let Ok(found) = SshSig::from_pem(armoured) else { return false };
    let Ok(signature) = found.signature_bytes().try_into() else { return false };
    // ssh-keygen reads the key, the namespace and the hash from the file, so they must be right too.
    envelope(certificate, signature).as_ref() == Some(&found)
        && signed_data(message).is_some_and(|data| has_signed(certificate, &data, signature))
}

fn envelope(certificate: &[u8], signature: &[u8; 64]) -> Option<SshSig> {
    let signature = Signature::new(Algorithm::Ed25519, *signature).ok()?;
    SshSig::new(key_data(certificate)?, NAMESPACE, HashAlg::Sha512, signature).ok()
}

fn signed_data(message: &[u8]) -> Option<Vec<u8>> {
    SshSig::signed_data_for_prehash(NAMESPACE, HashAlg::Sha512, digest(&SHA512, message).as_ref()).ok()
}

fn key_data(certificate: &[u8]) -> Option<KeyData> {
    public_key(certificate).map(|key| Ed25519PublicKey(*key).into())
}
