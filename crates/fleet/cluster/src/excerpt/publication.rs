//! A voter's side of excerpts: divides the state by audience, and collects the voters' signatures.
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterAttestation, ExcerptVersion, MemberInfo};
use dwcp_consensus::{Anchor, Wire};

use super::audience::{Audience, PrivateRecords, Readers};
use super::partial::PartialExcerpts;
use super::supplement::Supplement;
use super::tree::Tree;
use super::{
    ANCHOR_KEY, COUNTERS_KEY, Digest, Entry, Excerpt, FRAME_BYTES, INVITATIONS_PREFIX, Scope, Section,
    Signers, leaf, record_key, statement,
};
use crate::fleet_state::{FleetState, snapshot};
use crate::history::History;
use crate::records::Records;
use crate::roster::Roster;
use crate::signature::SecretKey;
use crate::state_machine::{ROLLOUT_PERCENT, State};
use crate::{SETTINGS, text};

/// The excerpts of all members at one version.
#[derive(Debug)]
pub(crate) struct Publication {
    pub(crate) version: ExcerptVersion,
    pub(super) signers: Signers,
    /// The sections that all members have.
    pub(super) common: Excerpt,
    /// Each member's own section and the index of its leaf, by fingerprint.
    pub(super) own: BTreeMap<[u8; 32], (usize, Arc<Section>)>,
    tree: Tree,
    pub(super) root: Digest,
    pub(super) partial: Option<PartialExcerpts>,
    /// The entries of the records by table, serial number and version, so that the next publication can share them.
    records: BTreeMap<(&'static str, u64, u64), Entry>,
}

/// A voter's latest publications, and the signatures that it knows.
#[derive(Debug, Default)]
pub(crate) struct Publications {
    /// Newest first.
    pub(super) recent: VecDeque<Arc<Publication>>,
    /// By public key and scope, newest first. A signature may arrive before this voter has reached its version.
    attestations: BTreeMap<([u8; 32], Scope), VecDeque<ClusterAttestation>>,
    pub(crate) history: History,
    /// It has a stamp once the only voter has caught up.
    pub(crate) supplement: Supplement,
}

impl Publication {
    /// `roster` must be that of `state`. Returns `None` if the cluster has never had a non-voter.
    pub(crate) fn new(
        state: &State,
        roster: &Roster,
        anchor: &Anchor,
        audience: &Audience,
        previous: Option<&Self>,
    ) -> Option<Self> {
        let fleet = state.fleet.as_ref().filter(|fleet| fleet.revision > 0)?;
        let version = ExcerptVersion { epoch: anchor.epoch_config.epoch, revision: fleet.revision };
        let mut sections = Sections::of_members(state, fleet);
        let private = (audience.readers)(fleet.store.records());
        let records = sections.add_records(fleet.store.records(), &private, previous);
        let common =
            [cluster_section(state, fleet, anchor), sections.members, sections.records, Section::default()];
        let mut common = Excerpt { sections: common.map(Arc::new) };
        // An unchanged section is shared, so that the recent publications need little more memory than one.
        for (new, old) in common.sections.iter_mut().zip(previous.iter().flat_map(|it| &it.common.sections)) {
            if new.digest() == old.digest() {
                *new = Arc::clone(old);
            }
        }
        let tree = Tree::new(
            sections.own.iter().map(|(fingerprint, own)| leaf(fingerprint, own.digest())).collect(),
        );
        let root = common.root(version, tree.root()?);
        let own = sections.own.into_iter().enumerate();
        let own = own.map(|(index, (fingerprint, own))| (fingerprint, (index, Arc::new(own)))).collect();
        let signers = Signers::of(&anchor.epoch_config);
        let mut publication = Self { version, signers, common, own, tree, root, partial: None, records };
        if roster.is_large() {
            publication.partial =
                PartialExcerpts::new(&publication, roster, fleet.store.records(), audience, &private);
        }
        Some(publication)
    }

    /// The roots to sign. That of the partial excerpts comes first, because a voter sends a full excerpt if only that has
    /// enough signatures.
    pub(crate) fn roots(&self) -> impl Iterator<Item = (Scope, Digest)> {
        self.partial.iter().map(|partial| (Scope::Partial, partial.root)).chain([(Scope::Full, self.root)])
    }

    /// The entries of the records that concern only some members.
    pub(super) fn private_records(&self) -> impl Iterator<Item = &Entry> {
        let common = &self.common.sections[super::RECORDS].entries;
        let private = self
            .records
            .iter()
            .filter(|((table, serial, _), _)| !common.contains_key(&record_key(table, *serial)));
        private.map(|(_, entry)| entry)
    }

    /// A member's full excerpt and the audit path of its own section.
    pub(super) fn excerpt(&self, fingerprint: &[u8; 32]) -> Option<(Excerpt, Vec<u8>)> {
        let (index, own) = self.own.get(fingerprint)?;
        let mut excerpt = self.common.clone();
        excerpt.sections[super::OWN] = Arc::clone(own);
        Some((excerpt, self.tree.audit_path(*index)))
    }
}

/// The sections of a publication while it is built.
#[derive(Default)]
struct Sections {
    members: Section,
    records: Section,
    own: BTreeMap<[u8; 32], Section>,
    fingerprints: BTreeMap<String, [u8; 32]>,
}

impl Sections {
    fn of_members(state: &State, fleet: &FleetState) -> Self {
        let mut sections = Self::default();
        for member in state.members.values() {
            let Ok(MemberInfo { fingerprint, name, .. }) = MemberInfo::decode(&member.about) else {
                continue;
            };
            let Some(profile) = fleet.profiles.get(&fingerprint) else { continue };
            // The sequence numbers change with each write, and only the member itself needs its last one.
            let mut public = Vec::new();
            crate::state_machine::append_member(&mut public, member);
            snapshot::append_profile(&mut public, &fingerprint, profile, &[]);
            sections.members.entries.insert(fingerprint.to_vec(), Entry::new(&public));
            let last_sequence = profile.sequences.iter().next_back().unwrap_or(0);
            let mut private = Vec::new();
            snapshot::append_profile(&mut private, &fingerprint, profile, &last_sequence.to_le_bytes());
            sections.own.entry(fingerprint).or_default().entries.insert(Vec::new(), Entry::new(&private));
            sections.fingerprints.insert(text::clean(name), fingerprint);
        }
        sections
    }

    /// Adds each record to the sections of its audience. Returns the entries of all records.
    fn add_records(
        &mut self,
        records: &Records,
        private: &PrivateRecords,
        previous: Option<&Publication>,
    ) -> BTreeMap<(&'static str, u64, u64), Entry> {
        let mut entries = BTreeMap::new();
        for (table, content) in &records.tables {
            for record in content.records.values() {
                let id = (*table, record.serial, record.version);
                let known = previous.and_then(|previous| previous.records.get(&id).cloned());
                let entry = known.unwrap_or_else(|| {
                    let mut bytes = Vec::new();
                    snapshot::append_record(&mut bytes, table, record);
                    Entry::new(&bytes)
                });
                let key = record_key(table, record.serial);
                match private.get(&(*table, record.serial)) {
                    Some(readers) => self.add_for(readers, &record.owner, &key, &entry),
                    None => drop(self.records.entries.insert(key, entry.clone())),
                }
                entries.insert(id, entry);
            }
        }
        entries
    }

    fn add_for(&mut self, readers: &Readers, owner: &[u8; 32], key: &[u8], entry: &Entry) {
        let named = readers.names.iter().filter_map(|name| self.fingerprints.get(name));
        for fingerprint in named.chain([owner, &readers.author]) {
            // The owner or the author may have left the cluster.
            if let Some(own) = self.own.get_mut(fingerprint) {
                own.entries.insert(key.to_vec(), entry.clone());
            }
        }
    }
}

fn cluster_section(state: &State, fleet: &FleetState, anchor: &Anchor) -> Section {
    let mut head = Vec::new();
    state.append_protocol(&mut head);
    fleet.append_head(&mut head);
    let mut settings = Vec::new();
    let is_setting = |key: &str| key.starts_with(SETTINGS) || key == ROLLOUT_PERCENT;
    for (key, value) in state.values.iter().filter(|(key, _)| is_setting(key)) {
        crate::state_machine::append_value(&mut settings, key, value);
    }
    let mut counters = Vec::new();
    fleet.append_revision(&mut counters);
    for (name, table) in &fleet.store.records().tables {
        snapshot::append_table(&mut counters, name, table);
    }
    let entries = [(ANCHOR_KEY, anchor.encoded()), (b"head", head), (COUNTERS_KEY, counters)];
    let mut entries: BTreeMap<_, _> =
        entries.iter().map(|(key, value)| (key.to_vec(), Entry::new(value))).collect();
    // The settings can exceed the size of a frame. Their fragments are joined again in the order of the keys.
    for (index, fragment) in (0_u32..).zip(settings.chunks(FRAME_BYTES)) {
        entries.insert([&b"settings/"[..], &index.to_be_bytes()].concat(), Entry::new(fragment));
    }
    // After a restore from this excerpt, a removed member must not be able to use its invitation again. Release 0.3.0
    // omits these entries, so the signatures of several voters might not match with them.
    if anchor.epoch_config.members.len() == 1 {
        for (expires_at, key) in fleet.invitations.iter() {
            let mut bytes = Vec::new();
            snapshot::append_invitation(&mut bytes, expires_at, key);
            entries.insert([INVITATIONS_PREFIX, &key].concat(), Entry::new(&bytes));
        }
    }
    Section { entries, ..Section::default() }
}

impl Publications {
    pub(crate) fn latest(&self) -> Option<&Arc<Publication>> {
        self.recent.front()
    }

    /// Whether a recent publication has this root.
    pub(crate) fn has_recent(&self, root: &Digest) -> bool {
        self.recent.iter().any(|publication| publication.root == *root)
    }

    /// Adds and signs a publication of this voter. Returns the signatures for the other voters.
    pub(crate) fn add(
        &mut self,
        publication: Publication,
        cluster: &[u8; 32],
        key: &SecretKey,
    ) -> Vec<ClusterAttestation> {
        self.attestations.retain(|(key, _), _| publication.signers.keys.contains(key));
        let public = key.public();
        for (scope, root) in publication.roots() {
            self.insert(
                public,
                scope,
                ClusterAttestation { root, signature: key.sign(&statement(cluster, scope, &root)) },
            );
        }
        self.recent.truncate(RECENT_MAX - 1);
        self.recent.push_front(Arc::new(publication));
        self.attestations_by(&public)
    }

    /// The latest signatures that were made with this key, in the order of [`Publication::roots`].
    pub(crate) fn attestations_by(&self, key: &[u8; 32]) -> Vec<ClusterAttestation> {
        let lists = self.attestations.range((*key, Scope::Partial)..=(*key, Scope::Full));
        lists.filter_map(|(_, list)| list.front().copied()).collect()
    }

    /// Stores another voter's signature. Returns whether it is valid and new.
    pub(crate) fn handle_attestation(
        &mut self,
        cluster: &[u8; 32],
        key: [u8; 32],
        attestation: ClusterAttestation,
    ) -> bool {
        if self.attestations_by(&key).contains(&attestation) {
            return false;
        }
        let is_signed = |scope: &Scope| {
            statement(cluster, *scope, &attestation.root).is_signed_by(&key, &attestation.signature)
        };
        let Some(scope) = [Scope::Full, Scope::Partial].into_iter().find(is_signed) else { return false };
        self.insert(key, scope, attestation);
        true
    }

    fn insert(&mut self, key: [u8; 32], scope: Scope, attestation: ClusterAttestation) {
        let attestations = self.attestations.entry((key, scope)).or_default();
        attestations.truncate(2 * RECENT_MAX - 1);
        attestations.push_front(attestation);
    }

    /// Whether every voter that signs full excerpts also signs partial ones. A voter that needs an upgrade does not.
    pub(super) fn is_partial_supported(&self) -> bool {
        self.attestations.keys().all(|(key, _)| self.attestations.contains_key(&(*key, Scope::Partial)))
    }

    /// The keys and signatures that convince `signers` of `root`, if there are enough.
    pub(super) fn signatures(&self, scope: Scope, root: &Digest, signers: &Signers) -> Option<Vec<u8>> {
        let signed = signers.keys.iter().filter_map(|key| {
            let attestation = self.attestations.get(&(*key, scope))?.iter().find(|it| it.root == *root)?;
            Some([&key[..], &attestation.signature].concat())
        });
        let signed: Vec<Vec<u8>> = signed.take(signers.needed).collect();
        (signed.len() == signers.needed).then(|| signed.concat())
    }
}

/// The voters publish at their own pace, so they keep several versions in order to have one in common.
const RECENT_MAX: usize = 8;
