//! Short-lived tokens that grant a role, and their signing keys. Each node stores its own keys in a file in the state
//! directory. Backups exclude that file, so a restore cannot revive revoked tokens. The key is rotated monthly, and
//! tokens signed with the old key stay valid until they expire. If an operator rotates the key, they become invalid
//! immediately.
mod jws;

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dwcp_sys::fs::{Durability, PRIVATE, replace};
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde::{Deserialize, Serialize};

pub(crate) use jws::{Claims, TokenError};

/// The signing keys in use.
#[derive(Debug, Default)]
pub(crate) struct Keyring {
    file: PathBuf,
    current: Option<Signer>,
    /// The previous key, used only for verification.
    previous: Option<Signer>,
    /// Why the key file cannot be used.
    load_error: Option<String>,
}

#[derive(Debug)]
struct Signer {
    id: String,
    pair: Ed25519KeyPair,
    pkcs8: Secret,
    created_ms: u64,
}

/// Bytes that `Debug` does not print.
struct Secret(Vec<u8>);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("secret")
    }
}

/// The public metadata of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyInfo {
    pub(crate) id: String,
    pub(crate) created_ms: u64,
    pub(crate) signs: bool,
}

/// The parameters of a token to issue.
#[derive(Debug, Clone)]
pub(crate) struct TokenParams {
    pub(crate) issuer: String,
    pub(crate) subject: String,
    pub(crate) role: dwcp_api::Role,
    pub(crate) lifetime_s: u64,
}

/// Why a token cannot be issued or a key cannot be created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyringError {
    #[error("{file} cannot be used: {reason}; `dwcp auth rotate` recreates it and invalidates all tokens")]
    Unusable { file: String, reason: String },
    #[error("{file} cannot be written: {error}")]
    Unwritable { file: String, error: std::io::Error },
    #[error("cannot get random bytes from the kernel")]
    NoRandom,
}

impl Keyring {
    /// Loads the keys from a state directory; none exist before the first token. An unreadable file disables only
    /// tokens.
    pub(crate) fn open(state_directory: &Path) -> Self {
        let file = state_directory.join(FILE_NAME);
        let mut keyring = Self { file, current: None, previous: None, load_error: None };
        match read(&keyring.file) {
            Ok(None) => {}
            Ok(Some(stored)) => match stored.signers() {
                Some((current, previous)) => (keyring.current, keyring.previous) = (Some(current), previous),
                None => keyring.load_error = Some("it contains no usable keys".into()),
            },
            Err(reason) => keyring.load_error = Some(reason),
        }
        keyring
    }

    /// The error that makes all tokens invalid, if any.
    pub(crate) fn load_error(&self) -> Option<&str> {
        self.load_error.as_deref()
    }

    /// Issues a token, first generating a key if none exists or the current one is a month old.
    pub(crate) fn issue(
        &mut self,
        request: TokenParams,
        now_ms: u64,
    ) -> Result<(String, Claims), KeyringError> {
        if let Some(reason) = &self.load_error {
            return Err(KeyringError::Unusable { file: self.name(), reason: reason.clone() });
        }
        let is_old = |signer: &Signer| now_ms.saturating_sub(signer.created_ms) >= KEY_AGE_MS_MAX;
        if self.current.as_ref().is_none_or(is_old) {
            let new = Signer::generate(now_ms)?;
            self.persist(Some(&new), self.current.as_ref())?;
            self.previous = self.current.replace(new);
        }
        let now_s = now_ms / 1000;
        let mut number = [0; NUMBER_BYTES];
        SystemRandom::new().fill(&mut number).map_err(|_| KeyringError::NoRandom)?;
        let claims = Claims {
            iss: request.issuer,
            aud: jws::AUDIENCE.into(),
            sub: request.subject,
            role: request.role,
            iat: now_s,
            exp: now_s + request.lifetime_s,
            jti: hex::encode(number),
        };
        let signer = self.current.as_ref().ok_or(KeyringError::NoRandom)?;
        Ok((jws::sign(&claims, &signer.id, &signer.pair), claims))
    }

    /// Replaces all keys with a new one, which invalidates every existing token.
    pub(crate) fn rotate(&mut self, now_ms: u64) -> Result<(), KeyringError> {
        let new = Signer::generate(now_ms)?;
        self.persist(Some(&new), None)?;
        (self.current, self.previous, self.load_error) = (Some(new), None, None);
        Ok(())
    }

    /// Verifies a token and returns its claims.
    pub(crate) fn verify(&self, text: &str, issuer: &str, now_ms: u64) -> Result<Claims, TokenError> {
        let keys = || self.current.iter().chain(&self.previous);
        jws::verify(text, issuer, now_ms / 1000, |id| {
            let signer = keys().find(|signer| signer.id == id)?;
            Some(signer.pair.public_key().as_ref())
        })
    }

    /// The keys that valid tokens may be signed with.
    pub(crate) fn keys(&self) -> Vec<KeyInfo> {
        let info =
            |signer: &Signer, signs| KeyInfo { id: signer.id.clone(), created_ms: signer.created_ms, signs };
        let current = self.current.iter().map(|signer| info(signer, true));
        current.chain(self.previous.iter().map(|signer| info(signer, false))).collect()
    }

    fn persist(&self, current: Option<&Signer>, previous: Option<&Signer>) -> Result<(), KeyringError> {
        let keys = current.into_iter().chain(previous).map(Signer::stored).collect();
        let stored = Stored { schema: SCHEMA.into(), keys };
        replace(&self.file, &serde_json::to_vec(&stored).unwrap_or_default(), PRIVATE, Durability::Synced)
            .map_err(|error| KeyringError::Unwritable { file: self.name(), error })
    }

    fn name(&self) -> String {
        self.file.display().to_string()
    }
}

impl Signer {
    fn generate(created_ms: u64) -> Result<Self, KeyringError> {
        let pkcs8 =
            Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).map_err(|_| KeyringError::NoRandom)?;
        Self::new(pkcs8.as_ref().to_vec(), created_ms).ok_or(KeyringError::NoRandom)
    }

    fn new(pkcs8: Vec<u8>, created_ms: u64) -> Option<Self> {
        let pair = Ed25519KeyPair::from_pkcs8(&pkcs8).ok()?;
        let id = hex::encode(&blake3::hash(pair.public_key().as_ref()).as_bytes()[..ID_BYTES]);
        Some(Self { id, pair, pkcs8: Secret(pkcs8), created_ms })
    }

    fn stored(&self) -> StoredKey {
        StoredKey { pkcs8: STANDARD.encode(&self.pkcs8.0), created_ms: self.created_ms }
    }
}

/// The format of the key file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    schema: String,
    /// The current key, then the previous one.
    keys: Vec<StoredKey>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredKey {
    /// RFC 8410, in base64.
    pkcs8: String,
    created_ms: u64,
}

impl Stored {
    fn signers(&self) -> Option<(Signer, Option<Signer>)> {
        if self.schema != SCHEMA || self.keys.len() > 2 {
            return None;
        }
        let signer = |key: &StoredKey| Signer::new(STANDARD.decode(&key.pkcs8).ok()?, key.created_ms);
        let mut signers = self.keys.iter().map(signer).collect::<Option<Vec<_>>>()?.into_iter();
        Some((signers.next()?, signers.next()))
    }
}

fn read(file: &Path) -> Result<Option<Stored>, String> {
    use std::io::Read;
    let opened = match std::fs::File::open(file) {
        Ok(opened) => opened,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.to_string()),
    };
    let mut bytes = Vec::new();
    opened.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    // The parser's error could quote key material.
    serde_json::from_slice(&bytes).map(Some).map_err(|_| "it is damaged".into())
}

/// The key file in the state directory.
const FILE_NAME: &str = "token-keys.json";
const SCHEMA: &str = "dwcp.token-keys/1";
const FILE_BYTES_MAX: u64 = 64 << 10;
const ID_BYTES: usize = 8;
const NUMBER_BYTES: usize = 8;
const KEY_AGE_MS_MAX: u64 = 30 * 24 * 3600 * 1000;
/// The previous key must be retained until the last token that it signed has expired.
const _: () = assert!(KEY_AGE_MS_MAX > (jws::LIFETIME_S_MAX + jws::SKEW_S) * 1000);

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use dwcp_api::Role;

    use super::*;

    fn request() -> TokenParams {
        TokenParams { issuer: "node-1".into(), subject: "ci".into(), role: Role::Read, lifetime_s: 3600 }
    }

    const NOW: u64 = 1_800_000_000_000;

    #[test]
    fn tokens_survive_a_restart_but_not_a_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let mut keyring = Keyring::open(directory.path());
        assert_eq!(keyring.keys(), []);
        let (token, claims) = keyring.issue(request(), NOW).unwrap();
        let mode = std::fs::metadata(directory.path().join(FILE_NAME)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let mut keyring = Keyring::open(directory.path());
        assert_eq!(keyring.verify(&token, "node-1", NOW), Ok(claims));
        assert_eq!(keyring.verify(&token, "node-2", NOW), Err(TokenError::Issuer));
        keyring.rotate(NOW).unwrap();
        assert_eq!(keyring.verify(&token, "node-1", NOW), Err(TokenError::Key));
        assert_eq!(Keyring::open(directory.path()).verify(&token, "node-1", NOW), Err(TokenError::Key));
        let (next, _) = keyring.issue(request(), NOW).unwrap();
        assert!(keyring.verify(&next, "node-1", NOW).is_ok());
    }

    #[test]
    fn monthly_rotation_keeps_existing_tokens_valid() {
        let directory = tempfile::tempdir().unwrap();
        let mut keyring = Keyring::open(directory.path());
        let (_, _) = keyring.issue(request(), NOW).unwrap();
        let almost = NOW + KEY_AGE_MS_MAX - 1000;
        let (last, _) = keyring.issue(request(), almost).unwrap();
        assert_eq!(keyring.keys().len(), 1);
        let (first, _) = keyring.issue(request(), NOW + KEY_AGE_MS_MAX).unwrap();
        let signs: Vec<bool> = keyring.keys().iter().map(|key| key.signs).collect();
        assert_eq!(signs, [true, false]);
        let keyring = Keyring::open(directory.path());
        let later = NOW + KEY_AGE_MS_MAX + 1000;
        assert!(keyring.verify(&last, "node-1", later).is_ok());
        assert!(keyring.verify(&first, "node-1", later).is_ok());
        // A backward clock jump does not trigger a rotation.
        let mut keyring = keyring;
        keyring.issue(request(), 5).unwrap();
        assert_eq!(keyring.keys().len(), 2);
    }

    #[test]
    fn corrupt_key_file_is_reported_and_replaced_only_on_request() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(FILE_NAME);
        let many = format!(
            r#"{{"schema":"{SCHEMA}","keys":[{}]}}"#,
            [r#"{"pkcs8":"","created_ms":1}"#; 3].join(",")
        );
        for text in ["", "{}", "[1]", &format!(r#"{{"schema":"{SCHEMA}","keys":[]}}"#), &many] {
            std::fs::write(&file, text).unwrap();
            let mut keyring = Keyring::open(directory.path());
            assert!(keyring.load_error().is_some(), "{text}");
            let error = keyring.issue(request(), NOW).unwrap_err().to_string();
            assert!(error.contains("token-keys.json") && error.contains("dwcp auth rotate"), "{error}");
            assert_eq!(std::fs::read_to_string(&file).unwrap(), text, "it was overwritten");
            keyring.rotate(NOW).unwrap();
            assert!(
                keyring.issue(request(), NOW).is_ok()
                    && Keyring::open(directory.path()).load_error().is_none()
            );
        }
    }

    #[test]
    fn key_that_cannot_be_stored_is_not_used() {
        let mut keyring = Keyring::open(Path::new("/proc/none"));
        assert!(matches!(keyring.issue(request(), NOW), Err(KeyringError::Unwritable { .. })));
        assert!(matches!(keyring.rotate(NOW), Err(KeyringError::Unwritable { .. })));
        assert_eq!(keyring.keys(), []);
    }
}
