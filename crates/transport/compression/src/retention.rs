//! Retention policy of the baseline store: which versions to keep, and in what form. It does no I/O. The driver asks
//! for the next step, performs it and reports the result. Records read from disk are untrusted.
//!
//! Within the size limit, every version is stored in full. Above it, [`Versions::next_eviction`] first deletes versions
//! that were quickly superseded, then converts older versions to deltas against the newest of the same object, and
//! finally evicts the least recently used.
//!
//! Transfers wait for these calls, so none of them may take quadratic time in the number of versions.
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::wire::ContentId;

/// Maximum number of versions, however small. Each record takes a few hundred bytes of memory.
const VERSIONS_MAX: usize = 1 << 16;

/// The configured limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionRules {
    /// Maximum number of deltas between a stored version and a full one (`compression.max_delta_chain`).
    pub chain_max: u32,
    /// Of versions stored closer together than this, only the newest is needed (`compression.baseline_interval`).
    pub interval: Duration,
    /// Size limit of the store (`compression.baseline_store_size`).
    pub bytes_max: u64,
}

/// A version on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionRecord {
    /// Its content ID.
    pub content: ContentId,
    /// The object that it is a version of, such as a path; empty if unknown.
    pub object: Arc<[u8]>,
    /// The version that it is a delta against; `None` if it is stored in full.
    pub parent: Option<ContentId>,
    /// Bytes on disk.
    pub stored_bytes: u64,
    /// When it was stored, on the driver's clock.
    pub kept_at: Duration,
    /// When it was last used, on the driver's clock.
    pub used_at: Duration,
}

/// A step that shrinks the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Eviction {
    /// Delete these versions. Their records have already been removed.
    Delete(Vec<ContentId>),
    /// Store `version` as a delta against `newest`, then call [`Versions::insert`]. If the delta is no smaller, call
    /// [`Versions::remove`].
    Pack {
        /// An older version that is stored in full.
        version: ContentId,
        /// The newest version of the same object.
        newest: ContentId,
    },
}

/// Selects the versions to prune.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Discard<'a> {
    /// Only versions of this object or of paths below it; empty selects all.
    pub object: &'a [u8],
    /// Only versions that have not been used since this time.
    pub unused_since: Duration,
    /// Stop once the store is no larger than this.
    pub keep_bytes: u64,
}

/// Totals over all versions of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectStats {
    /// The object; empty for versions whose object is unknown.
    pub object: Arc<[u8]>,
    /// Number of versions.
    pub versions: u32,
    /// Number of versions stored as deltas.
    pub packed: u32,
    /// Bytes on disk.
    pub stored_bytes: u64,
    /// When the newest version was stored.
    pub kept_at: Duration,
    /// When any version was last used.
    pub used_at: Duration,
}

/// Why a version cannot be reconstructed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// The version or one of its ancestors is missing.
    #[error("version {0:?} is not in the store")]
    Missing(ContentId),
    /// The delta chain has a cycle.
    #[error("the delta chain of version {0:?} has a cycle")]
    Cycle(ContentId),
    /// The delta chain exceeds the limit.
    #[error("the delta chain of version {content:?} is longer than {chain_max}")]
    TooLong {
        /// The requested version.
        content: ContentId,
        /// The limit.
        chain_max: u32,
    },
}

/// The versions of a store.
#[derive(Debug)]
pub struct Versions {
    rules: VersionRules,
    records: BTreeMap<ContentId, VersionRecord>,
    /// A `(parent, child)` pair for each version that is stored as a delta.
    children: BTreeSet<(ContentId, ContentId)>,
    /// Total of all records. It is 128 bits wide because lengths read from disk may have any value.
    stored_bytes: u128,
}

impl Versions {
    /// An empty store.
    #[must_use]
    pub const fn new(rules: VersionRules) -> Self {
        Self { rules, records: BTreeMap::new(), children: BTreeSet::new(), stored_bytes: 0 }
    }

    /// The current limits.
    #[must_use]
    pub const fn rules(&self) -> VersionRules {
        self.rules
    }

    /// Changes the limits for future decisions.
    pub const fn set_rules(&mut self, rules: VersionRules) {
        self.rules = rules;
    }

    /// Number of versions on disk.
    #[must_use]
    pub fn count(&self) -> usize {
        self.records.len()
    }

    /// The content IDs of all versions.
    pub fn contents(&self) -> impl Iterator<Item = ContentId> + '_ {
        self.records.keys().copied()
    }

    /// Records a version that is on disk.
    pub fn insert(&mut self, record: VersionRecord) {
        self.take(record.content);
        self.stored_bytes += u128::from(record.stored_bytes);
        self.children.extend(record.parent.map(|parent| (parent, record.content)));
        self.records.insert(record.content, record);
    }

    /// Removes one record, but not its descendants.
    fn take(&mut self, content: ContentId) -> Option<VersionRecord> {
        let record = self.records.remove(&content)?;
        self.stored_bytes -= u128::from(record.stored_bytes);
        if let Some(parent) = record.parent {
            self.children.remove(&(parent, content));
        }
        Some(record)
    }

    /// Returns a version's record.
    #[must_use]
    pub fn record(&self, content: ContentId) -> Option<&VersionRecord> {
        self.records.get(&content)
    }

    /// Marks a version and its ancestors as used.
    pub fn touch(&mut self, content: ContentId, now: Duration) {
        for content in self.chain(content).unwrap_or_default() {
            if let Some(record) = self.records.get_mut(&content) {
                record.used_at = record.used_at.max(now);
            }
        }
    }

    /// Returns the versions to read, from the full one to `content`.
    ///
    /// # Errors
    /// [`ChainError`] if the version is unusable. [`Self::remove`] then returns what to delete.
    pub fn chain(&self, content: ContentId) -> Result<Vec<ContentId>, ChainError> {
        let mut chain = Vec::new();
        let mut seen = HashSet::new();
        let mut next = Some(content);
        while let Some(id) = next {
            if !seen.insert(id) {
                return Err(ChainError::Cycle(id));
            }
            if chain.len() > self.rules.chain_max as usize {
                return Err(ChainError::TooLong { content, chain_max: self.rules.chain_max });
            }
            next = self.records.get(&id).ok_or(ChainError::Missing(id))?.parent;
            chain.push(id);
        }
        chain.reverse();
        Ok(chain)
    }

    /// Removes an unusable version and its descendants. Returns the versions to delete from disk.
    pub fn remove(&mut self, content: ContentId) -> Vec<ContentId> {
        let (mut removed, mut next) = (Vec::new(), vec![content]);
        while let Some(content) = next.pop() {
            next.extend(self.children(content));
            if self.take(content).is_some() {
                removed.push(content);
            }
        }
        removed
    }

    /// Whether the store exceeds its size or version limit.
    #[must_use]
    pub fn is_too_large(&self) -> bool {
        self.stored_bytes() > self.rules.bytes_max || self.records.len() > VERSIONS_MAX
    }

    /// Returns the next step to shrink the store, or `None` if it is within its limits. Never deletes a version that
    /// others depend on.
    pub fn next_eviction(&mut self) -> Option<Eviction> {
        if !self.is_too_large() {
            return None;
        }
        let (superseded, older) = self.candidates();
        if superseded.is_empty()
            && let Some(pack) = self.next_pack(&older)
        {
            return Some(pack);
        }
        let removed =
            if superseded.is_empty() { self.evict(&older) } else { self.evict_superseded(superseded) };
        (!removed.is_empty()).then_some(Eviction::Delete(removed))
    }

    /// Picks the least recently used older version that can become a delta.
    fn next_pack(&self, older: &DeltaCandidates) -> Option<Eviction> {
        let packable = older.iter().filter(|(version, _)| self.may_pack(**version));
        let (version, newest) = packable.min_by_key(|(version, _)| self.records.get(*version).map(by_use))?;
        Some(Eviction::Pack { version: *version, newest: *newest })
    }

    /// Converting to a delta lengthens chains and does not reduce the number of versions.
    fn may_pack(&self, whole: ContentId) -> bool {
        self.records.len() <= VERSIONS_MAX && self.depth_below(whole) < self.rules.chain_max
    }

    fn evict_superseded(&mut self, superseded: ByUse) -> Vec<ContentId> {
        let mut removed = Vec::new();
        for (_, content) in superseded {
            if !self.is_too_large() {
                break;
            }
            self.take(content);
            removed.push(content);
        }
        removed
    }

    /// Evicts versions without dependants in LRU order. Stops when the store is within its limits, or when a chain has
    /// become short enough for its full version to be converted to a delta instead.
    fn evict(&mut self, older: &DeltaCandidates) -> Vec<ContentId> {
        let free = self.records.values().filter(|record| !self.is_needed(record.content));
        let (mut free, mut removed) = (free.map(by_use).collect::<ByUse>(), Vec::new());
        while self.is_too_large()
            && let Some((_, content)) = free.pop_first()
        {
            let parent = self.take(content).and_then(|record| record.parent);
            removed.push(content);
            // A full version belongs to no other chain, so its removal changes nothing else.
            let Some(parent) = parent else { continue };
            let whole = self.chain(parent).ok().and_then(|chain| chain.first().copied());
            // Converting the full version frees space without losing another version.
            if whole.is_some_and(|whole| older.contains_key(&whole) && self.may_pack(whole)) {
                break;
            }
            // The parent has lost its last dependant, so it may be evicted too.
            if !self.is_needed(parent) {
                free.extend(self.records.get(&parent).map(by_use));
            }
        }
        removed
    }

    /// Removes the selected versions in LRU order, with their descendants. Returns the versions to delete from disk.
    pub fn discard(&mut self, request: Discard<'_>) -> Vec<ContentId> {
        let is_selected = |record: &&VersionRecord| {
            record.used_at <= request.unused_since && is_within(&record.object, request.object)
        };
        let selected: ByUse = self.records.values().filter(is_selected).map(by_use).collect();
        let mut removed = Vec::new();
        for (_, content) in selected {
            if self.stored_bytes() <= request.keep_bytes {
                break;
            }
            removed.extend(self.remove(content));
        }
        removed
    }

    /// Returns totals per object, most recently used first.
    #[must_use]
    pub fn stats(&self) -> Vec<ObjectStats> {
        let mut all: HashMap<&Arc<[u8]>, ObjectStats> = HashMap::new();
        for record in self.records.values() {
            let stats = all.entry(&record.object).or_insert_with(|| ObjectStats {
                object: Arc::clone(&record.object),
                versions: 0,
                packed: 0,
                stored_bytes: 0,
                kept_at: Duration::ZERO,
                used_at: Duration::ZERO,
            });
            stats.versions += 1;
            stats.packed += u32::from(record.parent.is_some());
            stats.stored_bytes = stats.stored_bytes.saturating_add(record.stored_bytes);
            stats.kept_at = stats.kept_at.max(record.kept_at);
            stats.used_at = stats.used_at.max(record.used_at);
        }
        let mut all: Vec<_> = all.into_values().collect();
        all.sort_by(|a, b| b.used_at.cmp(&a.used_at).then_with(|| a.object.cmp(&b.object)));
        all
    }

    /// Bytes on disk.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        u64::try_from(self.stored_bytes).unwrap_or(u64::MAX)
    }

    /// The versions of each known object, oldest first.
    fn objects(&self) -> BTreeMap<&[u8], Vec<&VersionRecord>> {
        let mut objects: BTreeMap<&[u8], Vec<&VersionRecord>> = BTreeMap::new();
        for record in self.records.values().filter(|record| !record.object.is_empty()) {
            objects.entry(&record.object).or_default().push(record);
        }
        objects
            .values_mut()
            .for_each(|versions| versions.sort_by_key(|record| (record.kept_at, record.content)));
        objects
    }

    /// Returns the versions that can be deleted immediately, and those that can become deltas if their chains are short
    /// enough.
    fn candidates(&self) -> (ByUse, DeltaCandidates) {
        let (mut superseded, mut older) = (ByUse::new(), DeltaCandidates::new());
        for versions in self.objects().values() {
            superseded.extend(self.superseded(versions));
            older.extend(self.older(versions));
        }
        (superseded, older)
    }

    /// Versions that were stored less than [`VersionRules::interval`] after the previous retained version, and have
    /// since been superseded.
    fn superseded(&self, versions: &[&VersionRecord]) -> Vec<(Duration, ContentId)> {
        let [first, between @ .., _newest] = versions else { return Vec::new() };
        let (mut superseded, mut before) = (Vec::new(), first.kept_at);
        for record in between {
            let is_superseded = record.kept_at.saturating_sub(before) < self.rules.interval;
            if is_superseded && !self.is_needed(record.content) {
                superseded.push(by_use(record));
            } else {
                before = record.kept_at;
            }
        }
        superseded
    }

    /// An object's older versions that are stored in full, each paired with the newest.
    fn older(&self, versions: &[&VersionRecord]) -> Vec<(ContentId, ContentId)> {
        let Some((newest, older)) = versions.split_last() else { return Vec::new() };
        if newest.parent.is_some() || newest.stored_bytes > self.rules.bytes_max {
            return Vec::new();
        }
        let whole = older.iter().filter(|record| record.parent.is_none());
        whole.map(|record| (record.content, newest.content)).collect()
    }

    /// The versions that are direct deltas against `content`.
    fn children(&self, content: ContentId) -> impl Iterator<Item = ContentId> + '_ {
        let all = (content, ContentId([0; 16]))..=(content, ContentId([u8::MAX; 16]));
        self.children.range(all).map(|(_, child)| *child)
    }

    fn is_needed(&self, content: ContentId) -> bool {
        self.children(content).next().is_some()
    }

    /// Depth of the delta tree below a full version. It has no cycles, because the root has no parent and every other
    /// version has one.
    fn depth_below(&self, whole: ContentId) -> u32 {
        let (mut level, mut depth) = (vec![whole], 0);
        loop {
            level = level.iter().flat_map(|content| self.children(*content)).collect();
            if level.is_empty() {
                return depth;
            }
            depth += 1;
        }
    }
}

/// Versions in LRU order.
type ByUse = BTreeSet<(Duration, ContentId)>;
/// Maps older full versions to the newest version of the same object.
type DeltaCandidates = HashMap<ContentId, ContentId>;

fn by_use(record: &VersionRecord) -> (Duration, ContentId) {
    (record.used_at, record.content)
}

/// Whether `path` is `top` or below it.
fn is_within(path: &[u8], top: &[u8]) -> bool {
    let top = top.strip_suffix(b"/").unwrap_or(top);
    path.strip_prefix(top).is_some_and(|rest| top.is_empty() || rest.is_empty() || rest[0] == b'/')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(number: u32, parent: Option<u32>, stored_bytes: u64) -> VersionRecord {
        let (object, at) = (Arc::from(&b""[..]), Duration::from_secs(number.into()));
        let (content, parent) = (id(number), parent.map(id));
        VersionRecord { content, object, parent, stored_bytes, kept_at: at, used_at: at }
    }

    fn id(number: u32) -> ContentId {
        ContentId(u128::from(number).to_be_bytes())
    }

    const EVERYTHING: VersionRules =
        VersionRules { chain_max: 10, interval: Duration::ZERO, bytes_max: u64::MAX };

    /// A quadratic algorithm would take minutes here.
    #[test]
    fn many_versions_are_evicted_in_one_step() {
        let mut versions = Versions::new(EVERYTHING);
        for number in 0..VERSIONS_MAX as u32 + 1000 {
            let parent = number.is_multiple_of(2).then_some(number + 1);
            versions.insert(record(number, parent, 10));
        }
        assert_eq!(
            versions.next_eviction(),
            Some(Eviction::Delete((0..1000).map(id).collect())),
            "over the version limit"
        );
        assert_eq!(versions.next_eviction(), None);
        versions.set_rules(VersionRules { bytes_max: 400_000, ..EVERYTHING });
        let Some(Eviction::Delete(removed)) = versions.next_eviction() else {
            panic!("expected eviction by size")
        };
        assert_eq!((removed.len(), versions.count()), (VERSIONS_MAX - 40_000, 40_000));
        assert_eq!(versions.next_eviction(), None);
        let removed = versions.discard(Discard { object: b"", unused_since: Duration::MAX, keep_bytes: 100 });
        assert_eq!((removed.len(), versions.count(), versions.stored_bytes()), (39_990, 10, 100));
    }

    #[test]
    fn size_accounting_survives_huge_and_replaced_records() {
        let mut versions = Versions::new(EVERYTHING);
        versions.insert(record(1, None, u64::MAX));
        versions.insert(record(2, Some(1), 5));
        assert_eq!(versions.stored_bytes(), u64::MAX);
        versions.insert(record(1, None, 7));
        assert_eq!(versions.stored_bytes(), 12);
        assert_eq!(versions.remove(id(2)), [id(2)]);
        assert_eq!(versions.stored_bytes(), 7);
    }
}
