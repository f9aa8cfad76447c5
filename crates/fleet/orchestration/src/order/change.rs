//! Changes to an order's terms. The author writes them to its own record. The holder of the owner key writes them to the
//! record of any member, with a signature.
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::ledger::Membership;
use super::record::{Intent, OrderId, Terms};

/// The domain in which the owner key signs changes.
pub const SIGNATURE_DOMAIN: &str = "order change";

/// New terms for an order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// One more than the revision of the terms that it replaces.
    pub revision: u64,
    /// The complete new terms.
    pub terms: Terms,
    /// The owner key's signature; empty in a change by the author.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub signature: Vec<u8>,
}

impl Change {
    /// An unsigned change.
    pub fn new(revision: u64, terms: Terms) -> Self {
        Self { revision, terms, signature: Vec::new() }
    }

    /// Adds the signature that `sign` makes with the owner key.
    #[must_use]
    pub fn signed(self, id: OrderId, sign: impl FnOnce(&[u8]) -> [u8; 64]) -> Self {
        let signature = sign(&signed_bytes(id, self.revision, &self.terms));
        Self { signature: signature.to_vec(), ..self }
    }
}

/// Whether the owner key has signed the [`Change`] that is the value of a record.
///
/// The signature is checked against the terms as they are stored. Parsing would drop the fields of a later version.
pub(super) fn is_signed_by_owner(value: &[u8], id: OrderId, membership: &impl Membership) -> bool {
    #[derive(Deserialize)]
    struct Stored<'a> {
        revision: u64,
        #[serde(borrow)]
        terms: &'a RawValue,
        signature: Vec<u8>,
    }
    let Ok(stored) = serde_json::from_slice::<Stored<'_>>(value) else { return false };
    let Ok(signature) = <[u8; 64]>::try_from(stored.signature) else { return false };
    membership.is_signed_by_owner(&signed_bytes(id, stored.revision, &stored.terms), &signature)
}

/// The ID and the revision are signed too, so a signature cannot be replayed for another order or at a later time.
fn signed_bytes(id: OrderId, revision: u64, terms: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(&(id, revision, terms)).unwrap_or_default()
}

/// The key of a [`Change`] in the table of parts.
pub fn change_key(id: OrderId) -> String {
    format!("{id}.terms")
}

/// The change that applies: a cancellation, which is final, or else the first with the highest revision.
pub(super) fn current(submitted: Change, changes: impl Iterator<Item = Change>) -> Change {
    let rank = |change: &Change| (change.terms.intent == Intent::Cancel, change.revision);
    changes.fold(submitted, |best, change| if rank(&change) > rank(&best) { change } else { best })
}
