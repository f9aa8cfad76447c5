//! The replicated record of one destination and selector, and its stored form.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::candidate::Candidate;
use super::failure::Failure;
use super::selector::canonical;
use crate::order::{Delivered, Ledger, Order, OrderId, is_digest};

/// The table of the records and of the sites' reports. Released versions reject a write to a table that they do not know,
/// but in this one they skip every value that is not a rollout.
pub const TABLE: &str = "rollouts";
/// The start of the key of each [`Record`].
pub const RECORD_PREFIX: &str = "release/";
/// The maximum number of sites in each list of a record.
pub const SITES_MAX: usize = 128;

/// What the sites that one selector matches should run at one path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The path at each site.
    pub path: String,
    /// The selector in its canonical form.
    pub selector: String,
    /// The latest order that the record includes. Every reader applies the later ones itself.
    pub last_order: OrderId,
    /// The release of each site that is not admitted to the candidate.
    pub stable: Option<Release>,
    /// The release that is passing through its waves.
    pub candidate: Option<Candidate>,
    /// The sites that keep their present trees, and since when, in milliseconds since the Unix epoch.
    pub holds: BTreeMap<String, u64>,
    /// The earlier releases, the newest first.
    pub history: Vec<Release>,
    /// Since when an operator holds the waves, while there is no candidate to carry that hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waves_held_at_ms: Option<u64>,
    /// Who has submitted the order that follows `last_order`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitted_by: Option<String>,
    /// The stamp of that order's source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitted_stamp: Option<u64>,
}

/// One tree, and the order that carries it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The order's ID.
    pub id: OrderId,
    /// If several selectors match a site, it follows the release with the highest precedence. That is the order's ID,
    /// except that a rollback inherits the value of the stable release, and so takes no site from another group.
    pub precedence: OrderId,
    /// The order without its receivers. A rollback needs it after the order's own record has gone.
    pub order: Order,
    /// The filters of `order` did not fit into the record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_abridged: bool,
    /// The tree, once a site has reported it. Version 0.3.0 reports none.
    pub tree: Option<Delivered>,
    /// Whether a site has switched to it.
    pub has_arrived: bool,
    /// Why it is in the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fate: Option<Fate>,
    /// The order that has undone it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rolled_back_by: Option<OrderId>,
    /// The operator that has submitted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The operator that has aborted it or rolled it back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_by: Option<String>,
    /// Why it has failed at some sites.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
}

/// Why a release is no longer the stable one or the candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fate {
    /// It was stable until a later release became stable.
    Superseded,
    /// It was stable until a rollback.
    RolledBack,
    /// It was stable until its order was cancelled.
    Ended,
    /// It was the candidate until a later release was submitted.
    Replaced,
    /// It was the candidate until an abort or a rollback.
    Aborted,
    /// It was the candidate until its order was cancelled, or its source failed.
    Cancelled,
}

impl Record {
    /// A record without releases.
    pub fn new(path: String, selector: &str) -> Self {
        Self { path, selector: canonical(selector), ..Self::default() }
    }

    /// Its key in [`TABLE`]. A path may be longer than a key.
    pub fn key(&self) -> String {
        hashed_key(RECORD_PREFIX, &format!("{}\n{}", self.path, self.selector))
    }

    /// The release that all sites should run in the end.
    pub fn desired(&self) -> Option<&Release> {
        self.active().next()
    }

    /// The candidate, then the stable release.
    pub fn active(&self) -> impl Iterator<Item = &Release> {
        self.candidate.iter().map(|candidate| &candidate.release).chain(&self.stable)
    }

    /// The active releases, then the history.
    pub fn releases(&self) -> impl Iterator<Item = &Release> {
        self.active().chain(&self.history)
    }

    pub(super) fn releases_mut(&mut self) -> impl Iterator<Item = &mut Release> {
        let candidate = self.candidate.iter_mut().map(|candidate| &mut candidate.release);
        candidate.chain(&mut self.stable).chain(&mut self.history)
    }

    /// The candidate, if the order `id` carries it.
    pub fn candidate_of(&self, id: OrderId) -> Option<&Candidate> {
        self.candidate.as_ref().filter(|candidate| candidate.release.id == id)
    }

    /// Whether an operator holds the waves of the candidate, or of the next one.
    pub fn are_waves_held(&self) -> bool {
        self.candidate.as_ref().map_or(self.waves_held_at_ms, |candidate| candidate.held_at_ms).is_some()
    }

    /// The latest release, if it was aborted without a new order.
    pub fn aborted(&self) -> Option<&Release> {
        self.history
            .first()
            .filter(|release| release.id == self.last_order && release.fate == Some(Fate::Aborted))
    }

    /// The stored value. To fit the cluster's limit, the oldest releases lose their filters first, and then their entries.
    pub fn encode(&self) -> Vec<u8> {
        let mut record = self.clone();
        loop {
            let value = serde_json::to_vec(&record).unwrap_or_default();
            if value.len() <= BYTES_MAX || !record.shorten() {
                return value;
            }
        }
    }

    fn shorten(&mut self) -> bool {
        let has_filters =
            |it: &&mut Release| !it.order.options.transfer.is_empty() || !it.order.options.sync.is_empty();
        let Some(oldest) = self.releases_mut().filter(has_filters).last() else {
            return self.history.pop().is_some();
        };
        let options = &mut oldest.order.options;
        options.transfer.clear();
        options.sync.clear();
        oldest.is_abridged = true;
        true
    }

    /// Parses and checks an untrusted value.
    pub fn decode(key: &str, value: &[u8]) -> Option<Self> {
        let record: Self = serde_json::from_slice(value).ok()?;
        let is_valid = |release: &Release| {
            let order = &release.order;
            release.precedence <= release.id
                && release.id <= record.last_order
                && order.is_atomic()
                && order.arrival_path().as_ref() == Some(&record.path)
                && order.selector().map(canonical).as_ref() == Some(&record.selector)
                && order.check_plan().is_ok()
                && release.digest().is_none_or(is_digest)
        };
        let is_text = [&record.path, &record.selector].iter().all(|text| !text.contains(char::is_control));
        let is_valid = is_text
            && record.holds.len() <= SITES_MAX
            && record.key() == key
            && record.releases().all(is_valid);
        is_valid.then_some(record)
    }
}

impl Release {
    /// The release that an atomic order carries.
    pub fn of(ledger: &Ledger) -> Self {
        Self {
            id: ledger.id,
            precedence: ledger.id,
            order: Order { receivers: Vec::new(), ..ledger.order.clone() },
            is_abridged: false,
            tree: ledger.delivered.clone(),
            has_arrived: ledger.delivered.is_some() || ledger.done_receivers().next().is_some(),
            fate: None,
            rolled_back_by: None,
            created_by: None,
            ended_by: None,
            failure: None,
        }
    }

    /// Its name, if it has one.
    pub fn name(&self) -> Option<&str> {
        self.order.release_name()
    }

    /// The digest of its tree, if that is known.
    pub fn digest(&self) -> Option<&str> {
        self.tree.as_ref().map(|tree| tree.digest.as_str())
    }

    /// Whether an operator can mean it by this name, order ID or start of a digest.
    pub fn is_called(&self, text: &str) -> bool {
        let has_digest =
            |digest: &str| text.len() >= super::DIGEST_DIGITS_MIN && digest.starts_with(&text.to_lowercase());
        self.name() == Some(text) || text.parse() == Ok(self.id) || self.digest().is_some_and(has_digest)
    }

    /// Whether both are known to have the same tree.
    pub fn has_tree_of(&self, other: &Self) -> bool {
        self.id == other.id || (self.digest().is_some() && self.digest() == other.digest())
    }
}

pub(super) fn hashed_key(prefix: &str, text: &str) -> String {
    format!("{prefix}{}", &blake3::hash(text.as_bytes()).to_hex()[..32])
}

/// The cluster's limit on a value.
const BYTES_MAX: usize = 64 << 10;
