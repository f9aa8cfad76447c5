//! Validates the placement records and combines them into a catalog of data sets. A malformed record counts as absent.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::record::{COPIES_MAX, CopyRecord, EVACUATE_KEY, Entry, LEAVING_KEY, Policy, Rule, hex, is_digest};

/// A set of members' names.
pub type Names = BTreeSet<String>;

/// All data sets and their copies, according to the records.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    /// The data sets by ID, including removed ones whose copies are still being deleted.
    pub sets: BTreeMap<String, DataSet>,
    /// The members that move all their copies away.
    pub evacuating: Names,
    /// The members that are about to leave the cluster.
    pub leaving: Names,
    /// The total size of each member's recorded copies.
    pub stored_bytes: BTreeMap<String, u64>,
    /// The version of the table of pools from which `evacuating` and `leaving` were read.
    pub pools_version: u64,
    /// The ID of the data set that each valid record describes, by the record's serial number.
    by_serial: BTreeMap<u64, String>,
}

/// One data set.
#[derive(Debug, Clone)]
pub struct DataSet {
    /// The digest of its rule.
    pub id: String,
    /// Its rule as it was stored. Decisions use `policy` instead of the fields that can change.
    pub rule: Rule,
    /// Its current policy. After a rescan, it has no lifetime until an amendment sets one.
    pub policy: Policy,
    /// Whether its entry has the policy as an amendment. Otherwise the policy is a remembered one, or the rule's own.
    pub is_amended: bool,
    /// The serial number of the record that lists it, by which orders refer to it.
    pub serial: u64,
    /// The version of that record.
    pub version: u64,
    /// The fingerprint of that record's owner.
    pub sponsor_fingerprint: [u8; 32],
    /// The owner of that record, unless it has left the cluster. A pool takes a copy only if it admits this member.
    pub sponsor: Option<String>,
    /// The rule's author, unless it has left the cluster. It differs from the sponsor only after a rescan.
    pub author: Option<String>,
    /// The digest that a valid copy has; `None` until the source has been hashed.
    pub manifest: Option<String>,
    /// Whether its author or the owner key has removed it.
    pub is_removed: bool,
    /// The members that may hold copies.
    pub eligible: Arc<Names>,
    /// The members that may fetch it, in addition to its author.
    pub readers: Arc<Names>,
    /// The copies of current members, oldest first.
    pub copies: Vec<RecordedCopy>,
}

/// A copy according to its holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedCopy {
    /// The member that has it.
    pub holder: String,
    /// The serial number of its record.
    pub serial: u64,
    /// The version of its record.
    pub version: u64,
    /// The record's value.
    pub record: CopyRecord,
}

/// A record as the cluster stores it.
#[derive(Debug, Clone, Copy)]
pub struct RawRecord<'a> {
    /// The owner's name; `None` if the owner has left the cluster.
    pub owner: Option<&'a str>,
    /// The owner's fingerprint.
    pub fingerprint: [u8; 32],
    /// The record's key.
    pub key: &'a str,
    /// The record's serial number in its table.
    pub serial: u64,
    /// The record's version.
    pub version: u64,
    /// Whether the owner key, and not the record's owner, wrote the value.
    pub is_by_owner_key: bool,
    /// The untrusted value.
    pub value: &'a [u8],
}

/// The records of one state of the cluster.
#[derive(Debug, Clone, Default)]
pub struct Tables<'a> {
    /// The table of data sets.
    pub datasets: Vec<RawRecord<'a>>,
    /// The table of copies.
    pub copies: Vec<RawRecord<'a>>,
    /// The table of pools.
    pub pools: Vec<RawRecord<'a>>,
    /// The version of the table of pools.
    pub pools_version: u64,
    /// The name of each member, by its fingerprint in hexadecimal.
    pub members: BTreeMap<String, &'a str>,
    /// The amendments that the reader has seen earlier, possibly in another cluster, by the ID of the data set.
    pub remembered: BTreeMap<String, Policy>,
}

impl Catalog {
    /// Reads the tables. `select` gives the members that a selector matches, or `None` if it is malformed.
    pub fn read(mut tables: Tables<'_>, select: impl Fn(&str) -> Option<Names>) -> Self {
        let mut catalog = Self { pools_version: tables.pools_version, ..Self::default() };
        let mut selections = BTreeMap::<String, Option<Arc<Names>>>::new();
        let mut select = |text: &str| {
            selections.entry(text.to_owned()).or_insert_with(|| select(text).map(Arc::new)).clone()
        };
        tables.datasets.sort_by_key(|record| record.serial);
        for record in &tables.datasets {
            catalog.add_entry(record, tables.remembered.get(record.key), &mut select);
        }
        tables.copies.sort_by_key(|record| record.serial);
        for record in &tables.copies {
            catalog.add_copy(record);
        }
        for set in catalog.sets.values_mut() {
            set.author = tables.members.get(&set.rule.author).map(|name| (*name).to_owned());
            set.manifest = set.manifest.take().or_else(|| set.most_common_manifest());
        }
        for record in &tables.pools {
            let Some(owner) = record.owner else { continue };
            if record.key == EVACUATE_KEY {
                catalog.evacuating.insert(owner.to_owned());
            } else if record.key == LEAVING_KEY {
                catalog.leaving.insert(owner.to_owned());
            }
        }
        catalog
    }

    /// The data set that an order refers to.
    pub fn by_serial(&self, serial: u64) -> Option<&DataSet> {
        self.sets.get(self.by_serial.get(&serial)?)
    }

    /// The data set that has this name or ID at the time `agreed_ms`. If two have the same name, the older one has it.
    pub fn named(&self, name: &str, agreed_ms: u64) -> Option<&DataSet> {
        let current = || self.sets.values().filter(|set| !set.has_ended(agreed_ms));
        let by_name = current().filter(|set| set.rule.name == name).min_by_key(|set| set.serial);
        current().find(|set| set.id == name).or(by_name)
    }

    fn add_entry(
        &mut self,
        record: &RawRecord<'_>,
        remembered: Option<&Policy>,
        select: &mut impl FnMut(&str) -> Option<Arc<Names>>,
    ) -> Option<()> {
        let Entry { rule, manifest, removed_ms, amendment, is_from_rescan } =
            serde_json::from_slice(record.value).ok()?;
        if !rule.is_valid() || rule.id() != record.key {
            return None;
        }
        let is_listed_by_author = hex(&record.fingerprint) == rule.author;
        // Any holder can list a data set again, and must not gain control of it that way.
        let is_authorized = is_listed_by_author || record.is_by_owner_key;
        let is_valid = |policy: &Policy| (1..=COPIES_MAX).contains(&policy.copies);
        let amendment = amendment.filter(|policy| is_authorized && is_valid(policy));
        let is_amended = amendment.is_some();
        // A rescan lists the original rule, whose lifetime or number of copies could make the holders delete data.
        let mut policy =
            amendment.or_else(|| remembered.cloned().filter(is_valid)).unwrap_or_else(|| rule.policy());
        // The lifetime may have been extended without this member's knowledge, for example before it was re-installed.
        // Only an amendment in this cluster confirms a lifetime.
        if !is_amended && (is_from_rescan || !is_authorized) {
            policy.expires_ms = None;
        }
        let set = DataSet {
            id: record.key.to_owned(),
            serial: record.serial,
            version: record.version,
            sponsor_fingerprint: record.fingerprint,
            sponsor: record.owner.map(str::to_owned),
            author: None,
            manifest: manifest.filter(|digest| is_digest(digest)),
            is_removed: removed_ms.is_some() && is_authorized,
            eligible: select(&policy.holders)?,
            readers: if policy.readers.is_empty() { Arc::default() } else { select(&policy.readers)? },
            copies: Vec::new(),
            rule,
            policy,
            is_amended,
        };
        self.by_serial.insert(record.serial, set.id.clone());
        let earlier = self.sets.remove(&set.id);
        let is_removed = set.is_removed || earlier.as_ref().is_some_and(|earlier| earlier.is_removed);
        let set = if is_listed_by_author { set } else { earlier.unwrap_or(set) };
        self.sets.insert(set.id.clone(), DataSet { is_removed, ..set });
        Some(())
    }

    fn add_copy(&mut self, raw: &RawRecord<'_>) -> Option<()> {
        let (set, holder) = (self.sets.get_mut(raw.key)?, raw.owner?.to_owned());
        let record: CopyRecord = serde_json::from_slice(raw.value).ok()?;
        let stored = self.stored_bytes.entry(holder.clone()).or_default();
        *stored = stored.saturating_add(set.rule.bytes);
        set.copies.push(RecordedCopy { holder, serial: raw.serial, version: raw.version, record });
        Some(())
    }
}

impl DataSet {
    /// Whether the data set was removed, or has expired at the time [`super::View::agreed_ms`].
    pub fn has_ended(&self, agreed_ms: u64) -> bool {
        self.is_removed || self.policy.expires_ms.is_some_and(|expires_ms| agreed_ms >= expires_ms)
    }

    /// The copy that a member has recorded.
    pub fn copy_at(&self, member: &str) -> Option<&RecordedCopy> {
        self.copies.iter().find(|copy| copy.holder == member)
    }

    /// Whether a copy has this data set's whole content, according to its holder.
    pub fn is_genuine(&self, copy: &RecordedCopy) -> bool {
        self.manifest.as_ref() == Some(&copy.record.manifest) && copy.record.damage.is_none()
    }

    /// Whether a member has reported its own copy as damaged.
    pub fn is_damaged_at(&self, member: &str) -> bool {
        self.copy_at(member).is_some_and(|copy| copy.record.damage.is_some())
    }

    /// Whether a copy can supply pieces. A damaged copy still has most of them.
    pub fn has_pieces(&self, copy: &RecordedCopy) -> bool {
        self.is_genuine(copy) || copy.record.damage.is_some()
    }

    /// Whether a member may fetch the data set.
    pub fn is_reader(&self, member: &str) -> bool {
        self.readers.contains(member) || self.author.as_deref() == Some(member)
    }

    /// The number of holders that distrust a member's copy. Only members that the rule selects have a say.
    pub fn distrust_of(&self, member: &str) -> usize {
        let counts = |copy: &&RecordedCopy| self.eligible.contains(&copy.holder) && self.is_genuine(copy);
        self.copies.iter().filter(counts).filter(|copy| copy.record.distrusts.contains(member)).count()
    }

    /// The member whose right to store counts if `mover` creates a copy. A data set outlives its sponsor's membership.
    pub fn requester<'a>(&'a self, mover: &'a str) -> &'a str {
        self.sponsor.as_deref().unwrap_or(mover)
    }

    /// The source may fail before it records the digest. Its receivers have checked the manifest's signature, so their
    /// digest is used instead.
    fn most_common_manifest(&self) -> Option<String> {
        let digests = || {
            let eligible = self.copies.iter().filter(|copy| self.eligible.contains(&copy.holder));
            eligible.map(|copy| &copy.record.manifest).filter(|digest| is_digest(digest))
        };
        digests()
            .min_by_key(|digest| std::cmp::Reverse(digests().filter(|other| other == digest).count()))
            .cloned()
    }
}
