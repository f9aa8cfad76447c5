//! A voter's side of excerpts: divides the state by audience, collects the voters' signatures, and selects the changes
//! that a non-voter lacks.
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    ClusterAttestation, ClusterFollow, ClusterFrameKind, ExcerptChange, ExcerptProof, ExcerptVersion,
    MemberInfo,
};
use dwcp_consensus::{Anchor, Wire};

use super::{ANCHOR_KEY, Digest, Entry, Excerpt, Section, Signers, leaf, parent, statement};
use crate::encoding::{append, to_vec};
use crate::fleet_state::{FleetState, snapshot};
use crate::history::{History, is_older};
use crate::records::Records;
use crate::signature::SecretKey;
use crate::state_machine::{ROLLOUT_PERCENT, State};
use crate::{SETTINGS, text};

/// Names the members that some records concern, by table and serial number. A record that is not listed concerns every
/// member, and each record concerns its owner. The result must depend only on the records, because the voters'
/// signatures have to match.
pub type Audience = fn(&Records) -> BTreeMap<(&'static str, u64), Readers>;

/// The members that a record concerns, in addition to its owner.
#[derive(Debug, Clone)]
pub struct Readers {
    /// The fingerprint of one member, such as the owner of a related record.
    pub author: [u8; 32],
    /// The names of the others.
    pub names: Arc<[String]>,
}

/// The excerpts of all members at one version.
#[derive(Debug)]
pub(crate) struct Publication {
    pub(crate) version: ExcerptVersion,
    signers: Signers,
    /// The sections that all members have.
    common: Excerpt,
    /// Each member's own section and the index of its leaf, by fingerprint.
    own: BTreeMap<[u8; 32], (usize, Arc<Section>)>,
    /// The levels of the tree, from the leaves up to its root.
    levels: Vec<Vec<Digest>>,
    pub(crate) root: Digest,
    /// The entries of the records by table, serial number and version, so that the next publication can share them.
    records: BTreeMap<(&'static str, u64, u64), Entry>,
}

/// A voter's latest publications, and the signatures that it knows.
#[derive(Debug, Default)]
pub(crate) struct Publications {
    /// Newest first.
    recent: VecDeque<Arc<Publication>>,
    /// By public key, newest first. A signature may arrive before this voter has reached its version.
    attestations: BTreeMap<[u8; 32], VecDeque<ClusterAttestation>>,
    pub(crate) history: History,
}

/// A voter's knowledge of one non-voter.
#[derive(Debug)]
pub(crate) struct Subscriber {
    fingerprint: [u8; 32],
    version: ExcerptVersion,
    signers: Signers,
    /// The excerpt that the non-voter has, if this voter knows it.
    excerpt: Option<Excerpt>,
}

/// The step from a non-voter's excerpt to a newer one.
#[derive(Debug)]
pub(crate) struct Update {
    base: Excerpt,
    excerpt: Excerpt,
    /// Whether the non-voter must discard its excerpt first.
    is_complete: bool,
    proof: Vec<u8>,
}

impl Publication {
    /// Returns `None` if the cluster has never had a non-voter.
    pub(crate) fn new(
        state: &State,
        anchor: &Anchor,
        audience: Audience,
        previous: Option<&Self>,
    ) -> Option<Self> {
        let fleet = state.fleet.as_ref().filter(|fleet| fleet.revision > 0)?;
        let version = ExcerptVersion { epoch: anchor.epoch_config.epoch, revision: fleet.revision };
        let mut sections = Sections::of_members(state, fleet);
        let records = sections.add_records(fleet.store.records(), audience, previous);
        let common =
            [cluster_section(state, fleet, anchor), sections.members, sections.records, Section::default()];
        let mut common = Excerpt { sections: common.map(Arc::new) };
        // An unchanged section is shared, so that the recent publications need little more memory than one.
        for (new, old) in common.sections.iter_mut().zip(previous.iter().flat_map(|it| &it.common.sections)) {
            if new.digest() == old.digest() {
                *new = Arc::clone(old);
            }
        }
        let levels = tree(sections.own.iter().map(|(fingerprint, own)| leaf(fingerprint, own)).collect());
        let root = common.root(version, levels.last()?.first()?);
        let own = sections.own.into_iter().enumerate();
        let own = own.map(|(index, (fingerprint, own))| (fingerprint, (index, Arc::new(own)))).collect();
        Some(Self { version, signers: Signers::of(&anchor.epoch_config), common, own, levels, root, records })
    }

    /// A member's excerpt and the audit path of its own section.
    fn excerpt(&self, fingerprint: &[u8; 32]) -> Option<(Excerpt, Vec<u8>)> {
        let (index, own) = self.own.get(fingerprint)?;
        let mut excerpt = self.common.clone();
        excerpt.sections[super::OWN] = Arc::clone(own);
        let siblings =
            self.levels.iter().enumerate().filter_map(|(height, level)| level.get((index >> height) ^ 1));
        Some((excerpt, siblings.flatten().copied().collect()))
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
        audience: Audience,
        previous: Option<&Publication>,
    ) -> BTreeMap<(&'static str, u64, u64), Entry> {
        let audiences = audience(records);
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
                let key = [table.as_bytes(), b"/", &record.serial.to_be_bytes()].concat();
                match audiences.get(&(*table, record.serial)) {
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
    let entries = [(ANCHOR_KEY, anchor.encoded()), (b"head", head), (b"counters", counters)];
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
            entries.insert([&b"invitations/"[..], &key].concat(), Entry::new(&bytes));
        }
    }
    Section { entries, ..Section::default() }
}

/// Builds the levels of a Merkle tree. A node without a sibling moves up unchanged.
fn tree(leaves: Vec<Digest>) -> Vec<Vec<Digest>> {
    let mut levels = vec![leaves];
    while let Some(level) = levels.last().filter(|level| level.len() > 1) {
        let combine = |pair: &[Digest]| pair.get(1).map_or(pair[0], |second| parent(&pair[0], second));
        levels.push(level.chunks(2).map(combine).collect());
    }
    levels
}

impl Publications {
    pub(crate) fn latest(&self) -> Option<&Arc<Publication>> {
        self.recent.front()
    }

    /// Whether a recent publication has this root.
    pub(crate) fn has_recent(&self, root: &Digest) -> bool {
        self.recent.iter().any(|publication| publication.root == *root)
    }

    /// Adds and signs a publication of this voter. Returns the signature for the other voters.
    pub(crate) fn add(
        &mut self,
        publication: Publication,
        cluster: &[u8; 32],
        key: &SecretKey,
    ) -> ClusterAttestation {
        let root = publication.root;
        let attestation = ClusterAttestation { root, signature: key.sign(&statement(cluster, &root)) };
        self.attestations.retain(|key, _| publication.signers.keys.contains(key));
        self.insert(key.public(), attestation);
        self.recent.truncate(RECENT_MAX - 1);
        self.recent.push_front(Arc::new(publication));
        attestation
    }

    /// The latest signature that was made with this key.
    pub(crate) fn attestation_by(&self, key: &[u8; 32]) -> Option<ClusterAttestation> {
        self.attestations.get(key)?.front().copied()
    }

    /// Stores another voter's signature. Returns whether it is valid and new.
    pub(crate) fn handle_attestation(
        &mut self,
        cluster: &[u8; 32],
        key: [u8; 32],
        attestation: ClusterAttestation,
    ) -> bool {
        let is_new = self.attestation_by(&key) != Some(attestation);
        let is_useful =
            is_new && statement(cluster, &attestation.root).is_signed_by(&key, &attestation.signature);
        if is_useful {
            self.insert(key, attestation);
        }
        is_useful
    }

    fn insert(&mut self, key: [u8; 32], attestation: ClusterAttestation) {
        let attestations = self.attestations.entry(key).or_default();
        attestations.truncate(2 * RECENT_MAX - 1);
        attestations.push_front(attestation);
    }

    /// The keys and signatures that convince `signers` of `root`, if there are enough.
    fn signatures(&self, root: &Digest, signers: &Signers) -> Option<Vec<u8>> {
        let signed = signers.keys.iter().filter_map(|key| {
            let attestation = self.attestations.get(key)?.iter().find(|it| it.root == *root)?;
            Some([&key[..], &attestation.signature].concat())
        });
        let signed: Vec<Vec<u8>> = signed.take(signers.needed).collect();
        (signed.len() == signers.needed).then(|| signed.concat())
    }
}

impl Subscriber {
    pub(crate) fn new(
        fingerprint: [u8; 32],
        request: &ClusterFollow<'_>,
        publications: &Publications,
    ) -> Self {
        let keys = request.keys.as_chunks().0.iter().copied().collect();
        let signers = Signers { keys, needed: request.needed.into() };
        let base = publications.recent.iter().find(|it| request.has_excerpt && it.version == request.version);
        let excerpt = base.and_then(|base| base.excerpt(&fingerprint)).map(|(excerpt, _)| excerpt);
        Self { fingerprint, version: request.version, signers, excerpt }
    }

    /// Returns the step to the newest excerpt that the non-voter would accept, unless it has that one.
    pub(crate) fn poll_update(&mut self, publications: &Publications) -> Option<Update> {
        let is_wanted = |publication: &&Arc<Publication>| {
            is_older(self.version, publication.version)
                || self.version == publication.version && self.excerpt.is_none()
        };
        let mut wanted = publications.recent.iter().filter(is_wanted);
        let (publication, signatures) =
            wanted.find_map(|it| Some((it, publications.signatures(&it.root, &self.signers)?)))?;
        let (excerpt, path) = publication.excerpt(&self.fingerprint)?;
        let proof =
            to_vec(&ExcerptProof { version: publication.version, path: &path, signatures: &signatures });
        self.version = publication.version;
        self.signers.clone_from(&publication.signers);
        let base = self.excerpt.replace(excerpt.clone());
        Some(Update { is_complete: base.is_none(), base: base.unwrap_or_default(), excerpt, proof })
    }
}

impl Update {
    /// The update that sends a whole excerpt.
    pub(crate) fn complete(excerpt: Excerpt, proof: Vec<u8>) -> Self {
        Self { base: Excerpt::default(), excerpt, is_complete: true, proof }
    }

    /// Whether the update changes the members or any records that the non-voter has.
    pub(crate) fn has_content(&self) -> bool {
        self.excerpt.differs_in_content(&self.base)
    }

    /// The frames to send, in order.
    pub(crate) fn frames(&self) -> impl Iterator<Item = (ClusterFrameKind, Vec<u8>)> {
        let clear = self.is_complete.then_some(ExcerptChange::Clear(0));
        let mut changes: Box<dyn Iterator<Item = ExcerptChange<'_>> + Send> =
            Box::new(clear.into_iter().chain(self.excerpt.changes_since(&self.base)));
        let frames = std::iter::from_fn(move || {
            let mut body = Vec::new();
            while body.len() < FRAME_BYTES
                && let Some(change) = changes.next()
            {
                append(&mut body, &change);
            }
            (!body.is_empty()).then_some((ClusterFrameKind::Excerpt, body))
        });
        frames.chain([(ClusterFrameKind::Proof, self.proof.clone())])
    }
}

/// The voters publish at their own pace, so they keep several versions in order to have one in common.
const RECENT_MAX: usize = 8;
/// Changes are sent in frames of about this size, so that a call need not wait for a whole excerpt.
const FRAME_BYTES: usize = 32 << 10;
