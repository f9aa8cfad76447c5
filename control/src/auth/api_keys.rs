//! Roles, API keys and audit records for the HTTP API. Only a digest of each key is stored; the key itself is shown
//! once, at creation.
use std::collections::BTreeMap;

use dwcp_api::{Role, Timestamp};

/// An API key as it is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ApiKey {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) role: Role,
    /// BLAKE3 of the whole key. The key has 256 random bits, so a slow password hash would add nothing.
    pub(crate) digest: [u8; 32],
    pub(crate) created_ms: u64,
    pub(crate) expires_ms: Option<u64>,
}

/// All keys that have not been revoked.
#[derive(Debug, Default)]
pub(crate) struct ApiKeys {
    by_id: BTreeMap<String, ApiKey>,
}

impl ApiKeys {
    pub(crate) fn new(keys: Vec<ApiKey>) -> Self {
        Self { by_id: keys.into_iter().map(|key| (key.id.clone(), key)).collect() }
    }

    pub(crate) fn list(&self) -> impl Iterator<Item = &ApiKey> {
        self.by_id.values()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.by_id.len() >= KEYS_MAX
    }

    pub(crate) fn insert(&mut self, key: ApiKey) {
        self.by_id.insert(key.id.clone(), key);
    }

    pub(crate) fn remove(&mut self, id: &str) -> Option<ApiKey> {
        self.by_id.remove(id)
    }

    /// Looks up the key for `text`. Returns `None` if it is unknown or expired.
    pub(crate) fn verify(&self, text: &str, now_ms: u64) -> Option<&ApiKey> {
        let id = text.strip_prefix(PREFIX)?.split('_').next()?;
        let key = self.by_id.get(id)?;
        // Digests compare in constant time.
        let is_match = blake3::hash(text.as_bytes()) == blake3::Hash::from_bytes(key.digest);
        (is_match && key.expires_ms.is_none_or(|expires| now_ms < expires)).then_some(key)
    }
}

/// Builds a key and its secret text from `random`.
pub(crate) fn new_key(
    name: String,
    role: Role,
    expires_ms: Option<u64>,
    random: &[u8; RANDOM_BYTES],
    created_ms: u64,
) -> (ApiKey, String) {
    let id = hex::encode(&random[..ID_BYTES]);
    let text = format!("{PREFIX}{id}_{}", hex::encode(&random[ID_BYTES..]));
    let digest = *blake3::hash(text.as_bytes()).as_bytes();
    (ApiKey { id, name, role, digest, created_ms, expires_ms }, text)
}

/// One entry of the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AuditRecord {
    /// Assigned by the store.
    pub(crate) number: u64,
    pub(crate) at_ms: u64,
    pub(crate) who: String,
    pub(crate) role: String,
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) status: u16,
    pub(crate) request_id: String,
    /// What was changed.
    pub(crate) detail: String,
}

impl AuditRecord {
    pub(crate) fn document(self) -> dwcp_api::AuditEntry {
        let Self { number: _, at_ms, who, role, method, path, status, request_id, detail } = self;
        let timestamp = Timestamp::from_unix_ms(at_ms);
        // Version 0.1.0 recorded PostgreSQL URLs with their passwords.
        let has_url = detail.contains(dwcp_config::PostgresUrl::KEY);
        let detail = if has_url { dwcp_config::mask_passwords(&detail) } else { detail };
        // Versions up to 0.6.0 recorded the URLs of webhooks and collectors. The changes are separated by semicolons.
        let detail = detail.split("; ").map(dwcp_config::mask_secret_settings).collect::<Vec<_>>().join("; ");
        dwcp_api::AuditEntry { timestamp, who, role, method, path, status, request_id, detail }
    }
}

const PREFIX: &str = "dwcp_";
const ID_BYTES: usize = 6;
pub(crate) const RANDOM_BYTES: usize = ID_BYTES + 32;
pub(crate) const KEYS_MAX: usize = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    fn keys() -> (ApiKeys, String) {
        let (key, text) = new_key("ci".into(), Role::Operate, Some(1000), &[7; RANDOM_BYTES], 5);
        assert!(!format!("{key:?}").contains(&text[20..]), "the secret must not be stored");
        (ApiKeys::new(vec![key]), text)
    }

    #[test]
    fn only_exact_unexpired_keys_are_accepted() {
        let (mut keys, text) = keys();
        assert_eq!(keys.verify(&text, 999).unwrap().role, Role::Operate);
        assert_eq!(keys.verify(&text, 1000), None);
        for wrong in
            ["", "dwcp_", &text[1..], &text[..text.len() - 1], &format!("{text}0"), &text.to_uppercase()]
        {
            assert_eq!(keys.verify(wrong, 0), None, "{wrong}");
        }
        let id = keys.list().next().unwrap().id.clone();
        assert!(keys.remove(&id).is_some() && keys.verify(&text, 0).is_none());
    }
}
