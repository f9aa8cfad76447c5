//! A proof of delivery: the digests of the files that a transfer has delivered, signed by the receiving node. It is a
//! directory with the three [`FILE_NAMES`], in formats that `sha256sum -c` and `ssh-keygen -Y verify` check.
mod archive;
mod signature;
mod statement;
mod sums;

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

pub use archive::Archive;
use dwcp_sys::identity::{Fingerprint, Identity};
pub use signature::{NAMESPACE, ssh_key};
pub use statement::{Completeness, Statement, Terms};
pub use sums::{Digest, LIST_BYTES_MAX, Sums, digest_of};

/// The names of a proof's files, in the order of [`Proof::files`].
pub const FILE_NAMES: [&str; 3] = ["SHA256SUMS", "statement.json", "statement.sig"];

/// The contents of a proof's files. Nothing about them is known before [`Proof::verify`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Proof {
    /// The list, the statement and its signature.
    pub files: [Vec<u8>; 3],
}

/// What a valid proof says.
#[derive(Debug)]
pub struct Verified {
    /// The signed statement.
    pub statement: Statement,
    /// The path and the digest of each file.
    pub files: Vec<(Vec<u8>, Digest)>,
    /// The receiver's public key, in OpenSSH's format.
    pub ssh_key: String,
}

/// Why a proof is not valid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// The statement cannot be parsed.
    #[error("statement.json is no statement of delivery: {0}")]
    Statement(String),
    /// Another node has signed it.
    #[error("it claims to be signed by {0}, which is another node")]
    Signer(Fingerprint),
    /// The signature is malformed or wrong.
    #[error("statement.sig is not the receiver's signature of statement.json")]
    Signature,
    /// The list is not the signed one, or it is malformed.
    #[error("SHA256SUMS is not the list that statement.json describes")]
    List,
}

impl Proof {
    /// Signs a list as the receiver. Returns `None` if the key cannot sign.
    #[must_use]
    pub fn sign(receiver: &Identity, terms: &Terms, sums: Sums, result: Completeness) -> Option<Self> {
        let statement = Statement::new(receiver, terms, &sums, result);
        let statement = serde_json::to_string_pretty(&statement).ok()? + "\n";
        let signature = signature::sign(receiver, statement.as_bytes())?;
        Some(Self { files: [sums.text, statement.into(), signature.into()] })
    }

    /// Checks that `signer` has signed the statement, and that the list belongs to it.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn verify(&self, signer: Fingerprint) -> Result<Verified, Invalid> {
        let [list, signed, signature] = &self.files;
        let statement: Statement =
            serde_json::from_slice(signed).map_err(|error| Invalid::Statement(error.to_string()))?;
        let certificate = hex::decode(&statement.receiver_certificate).map_err(|_| Invalid::Signature)?;
        let presented = Fingerprint::of_certificate(&certificate);
        if presented != signer {
            return Err(Invalid::Signer(presented));
        }
        if statement.receiver != signer.to_string() || !signature::is_valid(&certificate, signed, signature) {
            return Err(Invalid::Signature);
        }
        let is_signed = statement.sha256sums == hex::encode(sums::digest_of_bytes(list));
        let files = sums::parse(list).filter(|files| is_signed && files.len() as u64 == statement.files);
        let ssh_key = ssh_key(&certificate).ok_or(Invalid::Signature)?;
        Ok(Verified { statement, files: files.ok_or(Invalid::List)?, ssh_key })
    }

    /// Reads a proof's directory.
    ///
    /// # Errors
    /// The system's error, with the name of the file.
    pub fn read(directory: &Path) -> io::Result<Self> {
        let mut proof = Self::default();
        for (name, content) in FILE_NAMES.iter().zip(&mut proof.files) {
            // A longer file is cut off, and so fails the verification.
            let read = File::open(directory.join(name))
                .and_then(|file| file.take(LIST_BYTES_MAX as u64 + 1).read_to_end(content));
            read.map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
        }
        Ok(proof)
    }

    /// Creates a proof's directory, which gets its name only once it is complete and durable.
    ///
    /// # Errors
    /// The system's error. A directory that exists and has entries is never replaced.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        let parent = dwcp_sys::fs::parent(directory);
        let mut builder = tempfile::Builder::new();
        let builder = builder.prefix(".dwcp-proof-").permissions(fs::Permissions::from_mode(0o777));
        let mut temporary = builder.tempdir_in(parent)?;
        for (name, content) in FILE_NAMES.iter().zip(&self.files) {
            let mut file = File::create(temporary.path().join(name))?;
            file.write_all(content)?;
            file.sync_all()?;
        }
        File::open(temporary.path())?.sync_all()?;
        fs::rename(temporary.path(), directory)?;
        temporary.disable_cleanup(true);
        File::open(parent)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_unchanged_proof_of_the_expected_signer_is_valid() {
        let (receiver, sender) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        let terms = Terms { sender: sender.fingerprint(), transfer: 7, destination: "in/\"x\"".to_owned() };
        let mut sums = Sums::default();
        assert!(sums.push(b"a", &[1; 32], 5));
        let proof = Proof::sign(&receiver, &terms, sums, Completeness::Partial).unwrap();
        let verified = proof.verify(receiver.fingerprint()).unwrap();
        assert!(verified.statement.is_about(&terms));
        assert_eq!(verified.files, [(b"a".to_vec(), [1; 32])]);
        assert_eq!(proof.verify(sender.fingerprint()).unwrap_err(), Invalid::Signer(receiver.fingerprint()));

        let edited = |index: usize, from: &str, to: &str| {
            let mut proof = proof.clone();
            proof.files[index] = String::from_utf8_lossy(&proof.files[index]).replacen(from, to, 1).into();
            proof.verify(receiver.fingerprint()).unwrap_err()
        };
        assert_eq!(edited(0, "01", "02"), Invalid::List);
        assert_eq!(edited(1, "partial", "complete"), Invalid::Signature);
        let mut forged = proof.clone();
        forged.files[2] = signature::sign(&sender, &proof.files[1]).unwrap().into();
        assert_eq!(forged.verify(receiver.fingerprint()).unwrap_err(), Invalid::Signature);
    }
}
