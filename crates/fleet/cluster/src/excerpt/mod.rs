//! Excerpts: the parts of the replicated state that non-voters hold. This module does no I/O.
//!
//! An excerpt has three sections that are the same for all members, and one that is the member's own. The own sections
//! are the leaves of a Merkle tree (RFC 9162 section 2.1), so one signature of each voter covers all excerpts of a
//! version. A section is hashed as a whole, so a voter can neither alter an entry nor leave one out.
//!
//! In a large cluster, most non-voters hold a [`partial`] excerpt, whose section of members is also part of their leaf.
//!
//! A voter builds excerpts with [`publication`] and serves them with [`subscriber`]. A non-voter checks them with [`receiver`].
//! The [`supplement`] has what a restore needs in addition to a full excerpt.
pub(crate) mod audience;
pub(crate) mod partial;
pub(crate) mod publication;
pub(crate) mod receipt;
pub(crate) mod receiver;
pub(crate) mod request;
pub(crate) mod subscriber;
pub(crate) mod supplement;
mod tree;
mod visibility;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use dwcp_abi::codec::{Encoded, Reader};
use dwcp_abi::wire::{ExcerptChange, ExcerptEntry, ExcerptKey, ExcerptProof, ExcerptVersion, LongBytes};
use dwcp_consensus::EpochConfig;

use crate::signature::{Purpose, Statement};

type Digest = [u8; 32];

/// One member's part of the state. Cloning is cheap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Excerpt {
    /// Indexed by [`CLUSTER`], [`MEMBERS`], [`RECORDS`] and [`OWN`].
    sections: [Arc<Section>; 4],
}

/// Which members an excerpt includes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// Only those that its holder works with.
    Partial,
    #[default]
    Full,
}

/// The epoch's anchor, the owner key, the settings and the tables' versions.
const CLUSTER: usize = 0;
const MEMBERS: usize = 1;
/// The records that concern every member.
const RECORDS: usize = 2;
/// The member's sequence number, and the other records that concern it.
const OWN: usize = 3;
/// The key of the anchor. Every other entry holds snapshot records.
const ANCHOR_KEY: &[u8] = b"anchor";
/// The key of the revision and the tables' versions, which change with every write.
const COUNTERS_KEY: &[u8] = b"counters";
/// The key of an empty entry that marks a partial excerpt.
const PARTIAL_KEY: &[u8] = b"partial";
/// The prefix of the keys of used invitations.
const INVITATIONS_PREFIX: &[u8] = b"invitations/";
/// Takes the place of the members' digest in the root of partial excerpts.
const NO_DIGEST: Digest = [0; 32];
/// Changes are sent in frames of about this size, so that a call need not wait for a whole excerpt.
const FRAME_BYTES: usize = 32 << 10;

#[derive(Debug, Clone, Default)]
struct Section {
    entries: BTreeMap<Vec<u8>, Entry>,
    digest: OnceLock<Digest>,
}

#[derive(Debug, Clone)]
struct Entry {
    value: Arc<[u8]>,
    digest: Digest,
}

/// The voters that a non-voter knows, and the number of them that must sign an excerpt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Signers {
    pub(crate) keys: BTreeSet<[u8; 32]>,
    pub(crate) needed: usize,
}

impl Excerpt {
    pub(crate) fn scope(&self) -> Scope {
        if self.sections[CLUSTER].entries.contains_key(PARTIAL_KEY) { Scope::Partial } else { Scope::Full }
    }

    /// The changes that turn `base` into this excerpt.
    pub(crate) fn changes_since<'a>(&'a self, base: &'a Self) -> impl Iterator<Item = ExcerptChange<'a>> {
        let pairs = (0..).zip(self.sections.iter().zip(&base.sections));
        let changed = pairs.filter(|(_, (new, old))| new.digest() != old.digest());
        changed.flat_map(|(section, (new, old))| new.changes_since(old, section))
    }

    /// Whether the members or any records differ from those of `other`.
    pub(crate) fn differs_in_content(&self, other: &Self) -> bool {
        [MEMBERS, RECORDS, OWN]
            .into_iter()
            .any(|section| self.sections[section].digest() != other.sections[section].digest())
    }

    /// Returns `None` if the change names an unknown section.
    pub(crate) fn apply(&mut self, change: &ExcerptChange<'_>) -> Option<()> {
        match change {
            ExcerptChange::Clear(_) => *self = Self::default(),
            ExcerptChange::Put(ExcerptEntry { name, value }) => {
                self.section_mut(name)?.entries.insert(name.key.to_vec(), Entry::new(value.0));
            }
            ExcerptChange::Delete(name) => drop(self.section_mut(name)?.entries.remove(name.key)),
        }
        Some(())
    }

    /// Applies the body of an `Excerpt` frame. Returns `None` if it is malformed.
    pub(crate) fn apply_frame(&mut self, body: &[u8]) -> Option<()> {
        let mut reader = Reader::new(body);
        while reader.remaining() > 0 {
            self.apply(&ExcerptChange::read(&mut reader).ok()?)?;
        }
        Some(())
    }

    fn section_mut(&mut self, name: &ExcerptKey<'_>) -> Option<&mut Section> {
        let section = Arc::make_mut(self.sections.get_mut(usize::from(name.section))?);
        section.digest.take();
        Some(section)
    }

    /// The digest that the voters sign. `tree` is the root of the tree of own sections.
    fn root(&self, version: ExcerptVersion, tree: &Digest) -> Digest {
        root(version, tree, &self.common_digests())
    }

    fn common_digests(&self) -> [Digest; 3] {
        let members = match self.scope() {
            Scope::Full => *self.sections[MEMBERS].digest(),
            Scope::Partial => NO_DIGEST,
        };
        [*self.sections[CLUSTER].digest(), members, *self.sections[RECORDS].digest()]
    }

    /// The holder's leaf in the signed tree.
    fn leaf(&self, holder: &[u8; 32]) -> Digest {
        let own = self.sections[OWN].digest();
        match self.scope() {
            Scope::Full => leaf(holder, own),
            Scope::Partial => partial::leaf(holder, own, &partial::bundle_digests(&self.sections[MEMBERS])),
        }
    }
}

impl Section {
    fn digest(&self) -> &Digest {
        self.digest.get_or_init(|| digest_of(&self.entries))
    }

    fn changes_since<'a>(&'a self, base: &'a Self, section: u8) -> impl Iterator<Item = ExcerptChange<'a>> {
        let removed = base.entries.keys().filter(|key| !self.entries.contains_key(*key));
        let deletes = removed.map(move |key| ExcerptChange::Delete(ExcerptKey { section, key }));
        let puts = self.entries.iter().filter_map(move |(key, entry)| {
            let is_new = base.entries.get(key).is_none_or(|old| old.digest != entry.digest);
            let name = ExcerptKey { section, key };
            is_new.then_some(ExcerptChange::Put(ExcerptEntry { name, value: LongBytes(&entry.value) }))
        });
        deletes.chain(puts)
    }
}

impl Entry {
    fn new(value: &[u8]) -> Self {
        Self { value: value.into(), digest: blake3::hash(value).into() }
    }
}

impl Signers {
    /// Any f + 1 members of an epoch include an honest one, which signs only states that consensus has produced.
    pub(crate) fn of(epoch_config: &EpochConfig) -> Self {
        // All members count, because a rotating committee would soon have none of those that a non-voter knows.
        let committee = epoch_config.members.iter().map(|member| member.replica).collect();
        let all = EpochConfig { committee, ..epoch_config.clone() }.voters();
        Self {
            keys: epoch_config.members.iter().map(|member| member.keys.0).collect(),
            needed: all.map_or(1, |all| all.one_correct()),
        }
    }
}

fn digest_of<'a>(entries: impl IntoIterator<Item = (&'a Vec<u8>, &'a Entry)>) -> Digest {
    let mut hasher = blake3::Hasher::new();
    for (key, entry) in entries {
        hasher.update(&(key.len() as u64).to_le_bytes()).update(key).update(&entry.digest);
    }
    hasher.finalize().into()
}

fn record_key(table: &str, serial: u64) -> Vec<u8> {
    [table.as_bytes(), b"/", &serial.to_be_bytes()].concat()
}

fn root(version: ExcerptVersion, tree: &Digest, common: &[Digest; 3]) -> Digest {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&version.epoch.to_le_bytes()).update(&version.revision.to_le_bytes());
    hasher.update(tree).update(common.as_flattened()).finalize().into()
}

/// The pairs of public key and signature in a proof.
fn signatures<'a>(proof: &ExcerptProof<'a>) -> impl Iterator<Item = (&'a [u8; 32], &'a [u8; 64])> + use<'a> {
    let pairs = proof.signatures.as_chunks::<96>().0.iter();
    pairs.filter_map(|pair| pair.first_chunk().zip(pair.last_chunk()))
}

fn leaf(fingerprint: &[u8; 32], own: &Digest) -> Digest {
    blake3::Hasher::new().update(&[0]).update(fingerprint).update(own).finalize().into()
}

/// The children are sorted, so that an audit path needs no index.
fn parent(one: &Digest, other: &Digest) -> Digest {
    blake3::Hasher::new().update(&[1]).update(one.min(other)).update(one.max(other)).finalize().into()
}

fn statement(cluster: &[u8; 32], scope: Scope, root: &Digest) -> Statement {
    let purpose = match scope {
        Scope::Full => Purpose::Excerpt,
        Scope::Partial => Purpose::PartialExcerpt,
    };
    Statement::new(purpose, &[cluster, root])
}
