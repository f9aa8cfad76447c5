//! The *supplement*: the part of the state that a full excerpt lacks. These are the values, and the records that concern
//! only some members. A cluster's only voter gives it to its custodians, so that a restore loses neither. This module
//! does no I/O.
//!
//! Each entry is sealed with ChaCha20-Poly1305 (RFC 8439) under a key that only the voter's replica key yields. Its name
//! and nonce are a keyed hash of its content, so an unchanged entry is neither sealed nor sent again.
//!
//! ```text
//! stamp: | epoch | revision | position | digest of the entries | signature |
//!        |   8   |    8     |    8     |          32           |    64     |
//! ```
use std::collections::BTreeMap;
use std::sync::Arc;

use dwcp_abi::wire::{ClusterFrameKind, ExcerptVersion};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};

use super::publication::Publication;
use super::subscriber::Update;
use super::{Digest, Entry, Excerpt, OWN, Section};
use crate::escrow::ReplicaKeys;
use crate::kv::Values;
use crate::signature::{Purpose, SecretKey, Statement};
use crate::state_machine::{SNAPSHOT_BYTES_MAX, State, append_value, is_common};

/// One version of the supplement. The default is that of a member that is no custodian. Cloning is cheap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Supplement {
    /// The entries are in one section of an excerpt, so that they are sent and stored by the same code.
    pub(crate) entries: Excerpt,
    pub(crate) stamp: Option<Stamp>,
}

/// Identifies a supplement. It is untrusted until [`Stamp::is_signed_by`] confirms it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// The version of the excerpts when the content last changed.
    pub(crate) version: ExcerptVersion,
    /// The position in the log at that time. A value can change without a new version.
    position: u64,
    content: Digest,
    signature: [u8; 64],
}

/// Assembles a supplement from frames.
#[derive(Debug, Default)]
pub(crate) struct SupplementReceiver {
    pub(crate) accepted: Supplement,
    /// The entries with the changes that have no stamp yet.
    pending: Excerpt,
    pending_bytes: usize,
}

impl Supplement {
    /// The supplement of the state that `publication` and `values` are from. Returns `None` if `self` has its content.
    pub(crate) fn next(
        &self,
        publication: &Publication,
        values: &Values,
        position: u64,
        keys: &ReplicaKeys,
    ) -> Option<Self> {
        let values = values.iter().filter(|(key, _)| !is_common(key.as_bytes())).map(|(key, value)| {
            let mut bytes = Vec::new();
            append_value(&mut bytes, key, value);
            Entry::new(&bytes)
        });
        let cipher = cipher(keys);
        let naming_key = blake3::derive_key("dwcp cluster supplement name", &keys.signing);
        let mut sealed = BTreeMap::new();
        for plain in values.chain(publication.private_records().cloned()) {
            let name = blake3::keyed_hash(&naming_key, &plain.digest).as_bytes()[..NAME_BYTES].to_vec();
            let known = self.entries.sections[OWN].entries.get(&name).cloned();
            let entry = known.unwrap_or_else(|| seal(&cipher, &name, &plain.value));
            sealed.insert(name, entry);
        }
        let mut entries = Excerpt::default();
        entries.sections[OWN] = Arc::new(Section { entries: sealed, ..Section::default() });
        let content = content_of(&entries);
        if self.stamp.is_some_and(|stamp| stamp.content == content) {
            return None;
        }
        let mut stamp = Stamp { version: publication.version, position, content, signature: [0; 64] };
        stamp.signature = SecretKey(keys.signing).sign(&stamp.statement(&keys.cluster));
        Some(Self { entries, stamp: Some(stamp) })
    }

    /// Joins entries and an encoded stamp, which is empty if there is no supplement. Returns `None` unless they match.
    pub(crate) fn new(entries: Excerpt, stamp: &[u8]) -> Option<Self> {
        if stamp.is_empty() {
            return Some(Self::default());
        }
        let stamp = Stamp::decode(stamp).filter(|stamp| stamp.content == content_of(&entries))?;
        Some(Self { entries, stamp: Some(stamp) })
    }

    pub(crate) fn encoded_stamp(&self) -> Vec<u8> {
        self.stamp.map(|stamp| stamp.encode()).unwrap_or_default()
    }

    /// The frames that turn `base` into this supplement. Without a base, they replace whatever the receiver has.
    pub(crate) fn frames(&self, base: Option<&Self>) -> Vec<(ClusterFrameKind, Vec<u8>)> {
        let update =
            Update::new(base.map(|base| base.entries.clone()), self.entries.clone(), self.encoded_stamp());
        let kind_of = |kind| if kind == ClusterFrameKind::Excerpt { SUPPLEMENT } else { SUPPLEMENT_STAMP };
        update.frames().map(|(kind, body)| (kind_of(kind), body)).collect()
    }

    /// Whether this supplement has the same entries as the one with `stamp`.
    pub(crate) fn has_content_of(&self, stamp: &Stamp) -> bool {
        self.stamp.is_some_and(|own| own.content == stamp.content)
    }

    /// A state with only the values and records of the supplement. Returns `None` unless these keys have sealed them.
    pub(crate) fn open(&self, keys: &ReplicaKeys) -> Option<State> {
        let cipher = cipher(keys);
        let mut snapshot = Vec::new();
        for (name, entry) in &self.entries.sections[OWN].entries {
            let mut bytes = entry.value.to_vec();
            let nonce = Nonce::try_assume_unique_for_key(name).ok()?;
            snapshot.extend_from_slice(cipher.open_in_place(nonce, Aad::empty(), &mut bytes).ok()?);
        }
        State::from_snapshot(&snapshot).ok()
    }
}

impl Stamp {
    /// Sorts the stamps of one log from old to new.
    pub(crate) fn rank(&self) -> (u64, u64, u64) {
        (self.version.epoch, self.version.revision, self.position)
    }

    /// The digest that the voter signs, and records in its history.
    pub(crate) fn root(&self) -> Digest {
        blake3::derive_key("dwcp cluster supplement root", &self.unsigned())
    }

    pub(crate) fn is_signed_by(&self, cluster: &[u8; 32], key: &[u8; 32]) -> bool {
        self.statement(cluster).is_signed_by(key, &self.signature)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (numbers, rest) = bytes.split_first_chunk::<24>()?;
        let &[epoch, revision, position] = numbers.as_chunks::<8>().0 else { return None };
        let (content, signature) = rest.split_first_chunk()?;
        Some(Self {
            version: ExcerptVersion {
                epoch: u64::from_le_bytes(epoch),
                revision: u64::from_le_bytes(revision),
            },
            position: u64::from_le_bytes(position),
            content: *content,
            signature: signature.try_into().ok()?,
        })
    }

    fn encode(&self) -> Vec<u8> {
        [&self.unsigned()[..], &self.signature].concat()
    }

    fn unsigned(&self) -> Vec<u8> {
        let numbers = [self.version.epoch, self.version.revision, self.position].map(u64::to_le_bytes);
        [numbers.as_flattened(), &self.content].concat()
    }

    fn statement(&self, cluster: &[u8; 32]) -> Statement {
        Statement::new(Purpose::Supplement, &[cluster, &self.root()])
    }
}

impl SupplementReceiver {
    pub(crate) fn new(accepted: Supplement) -> Self {
        Self { pending: accepted.entries.clone(), accepted, pending_bytes: 0 }
    }

    /// Discards the changes of a connection that has ended.
    pub(crate) fn begin(&mut self) {
        *self = Self::new(self.accepted.clone());
    }

    /// Handles a frame of changes. Returns `None` if it is malformed.
    pub(crate) fn handle_changes(&mut self, body: &[u8]) -> Option<()> {
        self.pending_bytes += body.len();
        if self.pending_bytes > SNAPSHOT_BYTES_MAX {
            return None;
        }
        self.pending.apply_frame(body)
    }

    /// Handles the frame that ends an update. Returns `None` if the stamp is not that of the entries.
    pub(crate) fn handle_stamp(&mut self, body: &[u8]) -> Option<()> {
        let entries = self.pending.sections.iter().flat_map(|section| &section.entries);
        // Many small updates must not add up to more than a state.
        if entries.map(|(name, entry)| name.len() + entry.value.len()).sum::<usize>() > SNAPSHOT_BYTES_MAX {
            return None;
        }
        *self = Self::new(Supplement::new(self.pending.clone(), body)?);
        Some(())
    }
}

fn content_of(entries: &Excerpt) -> Digest {
    blake3::hash(entries.sections.each_ref().map(|section| *section.digest()).as_flattened()).into()
}

fn cipher(keys: &ReplicaKeys) -> LessSafeKey {
    let key = blake3::derive_key("dwcp cluster supplement key", &keys.signing);
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).expect("the key has 32 bytes"))
}

fn seal(cipher: &LessSafeKey, name: &[u8], plain: &[u8]) -> Entry {
    let nonce = Nonce::try_assume_unique_for_key(name).expect("a name is as long as a nonce");
    let mut bytes = plain.to_vec();
    cipher
        .seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes)
        .expect("an entry is far below the cipher's limit");
    Entry::new(&bytes)
}

/// Changes of a [`Supplement`], in the form of an `Excerpt` frame. Only a non-voter that has sent a stamp gets them. Both
/// kinds otherwise never travel on its connection, so earlier releases ignore them.
pub(crate) const SUPPLEMENT: ClusterFrameKind = ClusterFrameKind::Join;
/// The stamp of a [`Supplement`], or nothing if there is none. It ends the changes, and a non-voter's opening.
pub(crate) const SUPPLEMENT_STAMP: ClusterFrameKind = ClusterFrameKind::Enroll;
const NAME_BYTES: usize = ring::aead::NONCE_LEN;
