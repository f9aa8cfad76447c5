//! The partial excerpts of one version. Each looks like the full excerpt of a smaller cluster.
//!
//! A member's *bundle* is its entry in the roster and its personal records. The section of members consists of whole bundles,
//! and is hashed bundle by bundle. A voter thus hashes each record once, and assembles an excerpt only to send it.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dwcp_consensus::ReplicaId;

use super::audience::{Audience, PrivateRecords};
use super::publication::Publication;
use super::tree::Tree;
use super::visibility::{Directory, Visibility};
use super::{
    CLUSTER, COUNTERS_KEY, Digest, Entry, Excerpt, INVITATIONS_PREFIX, MEMBERS, OWN, PARTIAL_KEY, RECORDS,
    Section, digest_of, record_key,
};
use crate::contacts;
use crate::records::Records;
use crate::roster::Roster;

#[derive(Debug)]
pub(super) struct PartialExcerpts {
    /// The sections that all members have.
    common: Excerpt,
    /// See [`common_content`].
    common_content: Digest,
    /// In the order of the roster.
    bundles: Vec<Bundle>,
    /// By fingerprint. A member that needs a full excerpt is missing.
    holders: BTreeMap<[u8; 32], Holder>,
    tree: Tree,
    pub(super) root: Digest,
}

#[derive(Debug)]
struct Bundle {
    replica: ReplicaId,
    fingerprint: [u8; 32],
    is_public: bool,
    /// Each key starts with the fingerprint.
    section: Section,
}

#[derive(Debug)]
struct Holder {
    leaf_index: usize,
    own: Arc<Section>,
    /// The indexes of its bundles, in the order of their fingerprints.
    bundles: Vec<usize>,
}

/// One member's partial excerpt before it is assembled.
pub(super) struct Selection<'a> {
    excerpts: &'a PartialExcerpts,
    fingerprint: &'a [u8; 32],
    holder: &'a Holder,
}

/// Identifies a partial excerpt regardless of its version.
pub(crate) type ContentId = [u8; 16];

impl PartialExcerpts {
    /// Returns `None` if every member needs a full excerpt.
    pub(super) fn new(
        full: &Publication,
        roster: &Roster,
        records: &Records,
        audience: &Audience,
        private: &PrivateRecords,
    ) -> Option<Self> {
        let directory = Directory::new(roster);
        let Visibility { public, known } =
            Visibility::new(&directory, records, private, &(audience.interests)(records, private))?;
        let mut bundles = bundles(full, roster, &public);
        let shared = divide_records(full, records, audience, &directory, &mut bundles);
        let mut holders = BTreeMap::new();
        let mut leaves = Vec::new();
        for (index, known) in known.into_iter().enumerate() {
            let fingerprint = bundles[index].fingerprint;
            let Some((mut known, (_, own))) = known.zip(full.own.get(&fingerprint)) else { continue };
            known.insert(index);
            let mut indexes: Vec<usize> = known.union(&public).copied().collect();
            indexes.sort_by_key(|index| &bundles[*index].fingerprint);
            let digests: Vec<Digest> =
                indexes.iter().map(|index| *bundles[*index].section.digest()).collect();
            holders.insert(
                fingerprint,
                Holder { leaf_index: leaves.len(), own: Arc::clone(own), bundles: indexes },
            );
            leaves.push(leaf(&fingerprint, own.digest(), &digests));
        }
        let common = Excerpt {
            sections: [cluster_section(full), Section::default(), shared, Section::default()].map(Arc::new),
        };
        let tree = Tree::new(leaves);
        let root = common.root(full.version, tree.root()?);
        Some(Self { common_content: common_content(&common), common, bundles, holders, tree, root })
    }

    pub(super) fn select(&self, fingerprint: &[u8; 32]) -> Option<Selection<'_>> {
        let (fingerprint, holder) = self.holders.get_key_value(fingerprint)?;
        Some(Selection { excerpts: self, fingerprint, holder })
    }
}

impl Selection<'_> {
    /// The excerpt and the audit path of its leaf.
    pub(super) fn assemble(&self) -> (Excerpt, Vec<u8>) {
        let entries = self.bundles().flat_map(|bundle| bundle.section.entries.clone()).collect();
        let mut excerpt = self.excerpts.common.clone();
        excerpt.sections[MEMBERS] = Arc::new(Section { entries, ..Section::default() });
        excerpt.sections[OWN] = Arc::clone(&self.holder.own);
        (excerpt, self.excerpts.tree.audit_path(self.holder.leaf_index))
    }

    pub(super) fn members(&self) -> Vec<ReplicaId> {
        self.bundles().map(|bundle| bundle.replica).collect()
    }

    pub(super) fn content_id(&self) -> ContentId {
        combine(&self.excerpts.common_content, self.excerpts.tree.leaf(self.holder.leaf_index))
    }

    /// Identifies the content without the personal records of partners, for which the holder can wait.
    pub(super) fn urgent_id(&self) -> ContentId {
        let digests = self.bundles().filter_map(|bundle| {
            if bundle.is_public || bundle.fingerprint == *self.fingerprint {
                return Some(*bundle.section.digest());
            }
            Some(bundle.section.entries.get(&bundle.fingerprint[..])?.digest)
        });
        combine(
            &self.excerpts.common_content,
            &leaf(self.fingerprint, self.holder.own.digest(), &Vec::from_iter(digests)),
        )
    }

    fn bundles(&self) -> impl Iterator<Item = &Bundle> {
        self.holder.bundles.iter().map(|index| &self.excerpts.bundles[*index])
    }
}

/// The bundles without their records.
fn bundles(full: &Publication, roster: &Roster, public: &BTreeSet<usize>) -> Vec<Bundle> {
    let bundles = roster.members.iter().enumerate().map(|(index, member)| {
        let listed = full.common.sections[MEMBERS].entries.get(&member.fingerprint[..]);
        let entries = listed.map(|entry| (member.fingerprint.to_vec(), entry.clone())).into_iter().collect();
        let section = Section { entries, ..Section::default() };
        Bundle {
            replica: member.replica,
            fingerprint: member.fingerprint,
            is_public: public.contains(&index),
            section,
        }
    });
    bundles.collect()
}

/// Adds the personal records to their bundles, and returns the other records that a full excerpt has for every member.
fn divide_records(
    full: &Publication,
    records: &Records,
    audience: &Audience,
    directory: &Directory<'_>,
    bundles: &mut [Bundle],
) -> Section {
    let mut shared = Section::default();
    for (table, content) in &records.tables {
        for record in content.records.values() {
            let key = record_key(table, record.serial);
            let Some(entry) = full.common.sections[RECORDS].entries.get(&key).cloned() else { continue };
            if !contacts::is_record(table, record) && !(audience.is_personal)(table, record) {
                shared.entries.insert(key, entry);
            } else if let Some(owner) = directory.find(&record.owner) {
                bundles[owner].section.entries.insert([&record.owner, &key[..]].concat(), entry);
            }
        }
    }
    shared
}

/// Only a restore needs the used invitations, and it needs a full excerpt.
fn cluster_section(full: &Publication) -> Section {
    let entries =
        full.common.sections[CLUSTER].entries.iter().filter(|(key, _)| !key.starts_with(INVITATIONS_PREFIX));
    let entries = entries.map(|(key, entry)| (key.clone(), entry.clone()));
    Section {
        entries: entries.chain([(PARTIAL_KEY.to_vec(), Entry::new(&[]))]).collect(),
        ..Section::default()
    }
}

/// The digests of the bundles in a section of members.
pub(super) fn bundle_digests(members: &Section) -> Vec<Digest> {
    let entries = Vec::from_iter(&members.entries);
    let bundles = entries.chunk_by(|one, other| one.0.first_chunk::<32>() == other.0.first_chunk());
    bundles.map(|bundle| digest_of(bundle.iter().copied())).collect()
}

pub(super) fn leaf(holder: &[u8; 32], own: &Digest, bundles: &[Digest]) -> Digest {
    super::leaf(
        holder,
        blake3::Hasher::new().update(own).update(bundles.as_flattened()).finalize().as_bytes(),
    )
}

/// The same as [`Selection::content_id`], for an assembled excerpt.
pub(super) fn content_id(excerpt: &Excerpt, holder: &[u8; 32]) -> ContentId {
    combine(&common_content(excerpt), &excerpt.leaf(holder))
}

/// A digest of the common sections without the counters.
fn common_content(excerpt: &Excerpt) -> Digest {
    let cluster = excerpt.sections[CLUSTER].entries.iter().filter(|(key, _)| *key != COUNTERS_KEY);
    digest_of(cluster.chain(&excerpt.sections[RECORDS].entries))
}

fn combine(common: &Digest, leaf: &Digest) -> ContentId {
    let mut id = ContentId::default();
    blake3::Hasher::new().update(common).update(leaf).finalize_xof().fill(&mut id);
    id
}
