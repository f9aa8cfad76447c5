//! The node's identity: an Ed25519 key and a self-signed certificate, created at first start and stored in the state
//! directory. Peers identify the node by the certificate's [`Fingerprint`].
//!
//! The dataplane presents it on lanes, and control on cluster connections. Names and dates in the certificate are
//! ignored. There is no certificate authority; an identity is revoked by removing its fingerprint from the peers'
//! configuration.
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use nix::fcntl::{AT_FDCWD, OFlag, RenameFlags, renameat2};
use ring::digest::{SHA256, digest};
use ring::signature::{ED25519, UnparsedPublicKey};
use rustls::SignatureScheme;
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;

use crate::state_dir::{STATE_MODE, make};

/// The default state directory, which holds the persistent data of both daemons.
pub const STATE_DIRECTORY: &str = "/var/lib/dwcp/state";

/// SHA-256 of a node's certificate in DER. Its text form is `sha256:` and 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Fingerprint(pub [u8; 32]);

/// Key and certificate of this node.
#[derive(Debug, Clone)]
pub struct Identity {
    certified: Arc<CertifiedKey>,
    fingerprint: Fingerprint,
}

/// The identity could not be loaded or created.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file operation failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Other users can access the key.
    #[error(
        "{} has mode {mode:04o}: others may read the node's key. `chmod 0600` it; if it may have been read, \
         delete it, restart, and give the new fingerprint to every peer",
        path.display()
    )]
    Exposed {
        /// The key file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// Another user owns the key file and could replace it.
    #[error("{} belongs to user {owner}, not to the user of this process or root", path.display())]
    Owner {
        /// The key file.
        path: PathBuf,
        /// Its owner's user id.
        owner: u32,
    },
    /// The file does not contain an Ed25519 key with a matching certificate.
    #[error(
        "{} does not contain a valid identity ({reason}): restore it from a backup, or delete it, restart, and give the new \
         fingerprint to every peer",
        path.display()
    )]
    Content {
        /// The key file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The key or certificate could not be generated.
    #[error("cannot generate a key and certificate: {0}")]
    Generate(String),
}

/// The text is not a valid fingerprint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a fingerprint is `sha256:` and 64 hexadecimal digits")]
pub struct FingerprintError;

impl Identity {
    /// Loads the identity from `directory`, or creates one if none exists. A missing directory is created with mode
    /// 0700.
    ///
    /// # Errors
    /// Any [`IdentityError`]. An existing file is never replaced.
    pub fn load_or_create(directory: &Path) -> Result<Self, IdentityError> {
        let path = directory.join(FILE_NAME);
        match Self::load(&path) {
            Err(IdentityError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
            loaded => return loaded,
        }
        let warning = make(directory, STATE_MODE).map_err(failed("create the directory", directory))?;
        if let Some(warning) = warning {
            tracing::warn!(directory = %directory.display(), "{warning}");
        }
        let (_, pem) = generate()?;
        store(directory, &path, pem.as_bytes())?;
        Self::load(&path)
    }

    /// Generates an identity without storing it.
    ///
    /// # Errors
    /// [`IdentityError::Generate`].
    pub fn generate() -> Result<Self, IdentityError> {
        generate().map(|(identity, _)| identity)
    }

    /// SHA-256 of the certificate, as listed in the peers' configuration.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// The certificate's bytes.
    #[must_use]
    pub fn certificate_der(&self) -> &[u8] {
        self.certified.cert.first().map_or(&[], |certificate| certificate.as_ref())
    }

    /// Key and certificate for TLS.
    #[must_use]
    pub fn certified(&self) -> &Arc<CertifiedKey> {
        &self.certified
    }

    /// Signs a message; `None` if signing fails. The message must start with a domain separator, so that it cannot be
    /// mistaken for handshake data.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Option<[u8; 64]> {
        let signer = self.certified.key.choose_scheme(&[SignatureScheme::ED25519])?;
        signer.sign(message).ok()?.try_into().ok()
    }

    fn load(path: &Path) -> Result<Self, IdentityError> {
        let pem = read_guarded(path)?;
        Self::from_pem(&pem).map_err(|reason| IdentityError::Content { path: path.to_owned(), reason })
    }

    fn from_pem(pem: &[u8]) -> Result<Self, String> {
        let key = PrivatePkcs8KeyDer::from_pem_slice(pem).map_err(|error| format!("private key: {error}"))?;
        let certificate =
            CertificateDer::from_pem_slice(pem).map_err(|error| format!("certificate: {error}"))?;
        Self::from_der(&key, certificate)
    }

    fn from_der(key: &PrivatePkcs8KeyDer<'_>, certificate: CertificateDer<'static>) -> Result<Self, String> {
        let fingerprint = Fingerprint::of_certificate(&certificate);
        let key = any_eddsa_type(key).map_err(|error| format!("private key: {error}"))?;
        let certified = CertifiedKey::new(vec![certificate], key);
        certified.keys_match().map_err(|error| format!("key and certificate: {error}"))?;
        Ok(Self { certified: Arc::new(certified), fingerprint })
    }
}

/// Verifies a signature with the key of a DER certificate. The caller must check the certificate's fingerprint.
#[must_use]
pub fn has_signed(certificate: &[u8], message: &[u8], signature: &[u8; 64]) -> bool {
    public_key(certificate)
        .is_some_and(|key| UnparsedPublicKey::new(&ED25519, key).verify(message, signature).is_ok())
}

/// The Ed25519 key of a DER certificate.
#[must_use]
pub fn public_key(certificate: &[u8]) -> Option<&[u8; 32]> {
    let at = certificate.windows(KEY_HEAD.len()).position(|bytes| bytes == KEY_HEAD)?;
    certificate[at + KEY_HEAD.len()..].first_chunk()
}

impl Fingerprint {
    /// Fingerprint of a certificate in DER.
    #[must_use]
    pub fn of_certificate(der: &[u8]) -> Self {
        let mut bytes = [0; 32];
        bytes.copy_from_slice(digest(&SHA256, der).as_ref());
        Self(bytes)
    }
}

impl Fingerprint {
    /// The first eight bytes in hexadecimal, enough to distinguish the nodes on one host.
    #[must_use]
    pub fn short(&self) -> String {
        hex::encode(&self.0[..8])
    }
}

impl std::fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(PREFIX)?;
        f.write_str(&hex::encode(self.0))
    }
}

impl std::fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

impl FromStr for Fingerprint {
    type Err = FingerprintError;

    fn from_str(text: &str) -> Result<Self, FingerprintError> {
        let digits = text.strip_prefix(PREFIX).ok_or(FingerprintError)?;
        hex::FromHex::from_hex(digits).map(Self).map_err(|_| FingerprintError)
    }
}

fn generate() -> Result<(Identity, String), IdentityError> {
    let failed = |error: rcgen::Error| IdentityError::Generate(error.to_string());
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).map_err(failed)?;
    let mut parameters = rcgen::CertificateParams::default();
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters.distinguished_name.push(rcgen::DnType::CommonName, "DWCP node");
    let certificate = parameters.self_signed(&key).map_err(failed)?;
    let pem = key.serialize_pem() + &certificate.pem();
    let identity = Identity::from_pem(pem.as_bytes()).map_err(IdentityError::Generate)?;
    Ok((identity, pem))
}

/// Reads the key file, and refuses it if other users could have read or written it. The checks use the open descriptor,
/// so the file cannot be swapped in between.
fn read_guarded(path: &Path) -> Result<Vec<u8>, IdentityError> {
    let flags = (OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits();
    let opened = OpenOptions::new().read(true).custom_flags(flags).open(path);
    let file = opened.map_err(failed("open", path))?;
    let metadata = file.metadata().map_err(failed("inspect", path))?;
    if !metadata.is_file() {
        let reason = "it is not a regular file".to_owned();
        return Err(IdentityError::Content { path: path.to_owned(), reason });
    }
    let owner = metadata.uid();
    if owner != 0 && owner != nix::unistd::geteuid().as_raw() {
        return Err(IdentityError::Owner { path: path.to_owned(), owner });
    }
    let mode = metadata.mode() & 0o7777;
    if mode & 0o077 != 0 {
        return Err(IdentityError::Exposed { path: path.to_owned(), mode });
    }
    let mut pem = Vec::new();
    file.take(FILE_LENGTH_MAX).read_to_end(&mut pem).map_err(failed("read", path))?;
    Ok(pem)
}

/// Stores key and certificate in one file, so that a crash cannot separate them. If another process created the file
/// first, that file wins.
fn store(directory: &Path, path: &Path, pem: &[u8]) -> Result<(), IdentityError> {
    let temporary = directory.join(format!("{FILE_NAME}.{}.new", std::process::id()));
    crate::fs::remove_if_present(&temporary).map_err(failed("remove", &temporary))?;
    let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary);
    let mut file = created.map_err(failed("create", &temporary))?;
    file.write_all(pem).map_err(failed("write", &temporary))?;
    file.sync_all().map_err(failed("sync", &temporary))?;
    match renameat2(AT_FDCWD, &temporary, AT_FDCWD, path, RenameFlags::RENAME_NOREPLACE) {
        Ok(()) => {}
        Err(nix::Error::EEXIST) => fs::remove_file(&temporary).map_err(failed("remove", &temporary))?,
        Err(error) => return Err(failed("create", path)(error.into())),
    }
    let opened = File::open(directory).and_then(|directory| directory.sync_all());
    opened.map_err(failed("sync", directory))
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    let path = path.to_owned();
    move |source| IdentityError::Io { action, path, source }
}

/// The DER prefix of an Ed25519 public key in a certificate (RFC 8410, section 4).
const KEY_HEAD: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
const FILE_NAME: &str = "identity.pem";
const FILE_LENGTH_MAX: u64 = 64 * 1024;
const PREFIX: &str = "sha256:";

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn an_identity_is_made_once_and_then_reloaded() {
        let directory = tempfile::tempdir().expect("directory");
        let state = directory.path().join("state/dwcp");
        let first = Identity::load_or_create(&state).expect("made");
        let second = Identity::load_or_create(&state).expect("loaded");
        assert_eq!(first.fingerprint(), second.fingerprint());
        assert_eq!(first.certificate_der(), second.certificate_der());
        assert_eq!(Fingerprint::of_certificate(first.certificate_der()), first.fingerprint());
        let mode = fs::metadata(state.join(FILE_NAME)).expect("file").mode();
        assert_eq!(mode & 0o7777, 0o600);
        assert_eq!(fs::read_dir(&state).expect("listing").count(), 1, "nothing but the key remains");
    }

    #[test]
    fn signatures_verify_against_the_certificate() {
        let [one, other] = [1, 2].map(|_| Identity::generate().expect("made"));
        let signature = one.sign(b"message").expect("signed");
        assert!(has_signed(one.certificate_der(), b"message", &signature));
        assert!(!has_signed(one.certificate_der(), b"massage", &signature));
        assert!(!has_signed(other.certificate_der(), b"message", &signature));
        assert!(!has_signed(b"no certificate", b"message", &signature));
    }

    #[test]
    fn a_key_that_others_may_read_is_refused() {
        let directory = tempfile::tempdir().expect("directory");
        Identity::load_or_create(directory.path()).expect("made");
        let path = directory.path().join(FILE_NAME);
        for mode in [0o640, 0o604, 0o620] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).expect("chmod");
            let refused = Identity::load_or_create(directory.path()).expect_err("refused");
            assert!(matches!(refused, IdentityError::Exposed { .. }), "{refused}");
            assert!(refused.to_string().contains("chmod 0600"), "{refused}");
        }
    }

    #[test]
    fn damaged_or_foreign_content_is_refused_and_kept() {
        let directory = tempfile::tempdir().expect("directory");
        Identity::load_or_create(directory.path()).expect("made");
        let path = directory.path().join(FILE_NAME);
        let pem = fs::read(&path).expect("read");
        let (_, other) = generate().expect("other");
        let foreign = other.find("-----BEGIN CERT").map(|at| &other.as_bytes()[at..]).expect("certificate");
        let key_end = pem.windows(14).position(|window| window == b"-----BEGIN CER").expect("certificate");
        let mixed = [&pem[..key_end], foreign].concat();
        for content in [&b""[..], b"garbage", &pem[..key_end], &pem[key_end..], &mixed] {
            fs::write(&path, content).expect("written");
            let refused = Identity::load_or_create(directory.path()).expect_err("refused");
            assert!(matches!(refused, IdentityError::Content { .. }), "{refused}");
            assert_eq!(fs::read(&path).expect("read"), content);
        }
    }

    #[test]
    fn links_and_pipes_are_refused() {
        let directory = tempfile::tempdir().expect("directory");
        let elsewhere = tempfile::tempdir().expect("directory");
        Identity::load_or_create(elsewhere.path()).expect("made");
        symlink(elsewhere.path().join(FILE_NAME), directory.path().join(FILE_NAME)).expect("link");
        assert!(Identity::load_or_create(directory.path()).is_err());
        fs::remove_file(directory.path().join(FILE_NAME)).expect("removed");
        let mode = nix::sys::stat::Mode::from_bits_truncate(0o600);
        nix::unistd::mkfifo(&directory.path().join(FILE_NAME), mode).expect("pipe");
        assert!(matches!(Identity::load_or_create(directory.path()), Err(IdentityError::Content { .. })));
    }

    #[test]
    fn fingerprints_round_trip() {
        let fingerprint = Fingerprint::of_certificate(b"certificate");
        let text = fingerprint.to_string();
        assert_eq!(text.len(), 7 + 64);
        assert_eq!(text.parse(), Ok(fingerprint));
        assert_eq!(text.to_uppercase().replace("SHA256", "sha256").parse(), Ok(fingerprint));
        let no_digit = format!("{}g", &text[..70]);
        for wrong in ["", "sha256:", &text[7..], &text[..70], &format!("{text}0"), &no_digit] {
            assert_eq!(Fingerprint::from_str(wrong), Err(FingerprintError), "{wrong}");
        }
    }
}
