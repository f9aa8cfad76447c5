//! A member's site, region and labels. They are replicated, because exports grant access by them.
use std::collections::BTreeMap;
use std::fmt;

use dwcp_abi::wire::MemberAttributes;

use crate::text::{clean, printable};

/// The properties by which selectors match a member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The site; if it is empty, the member is a site by itself.
    pub site: String,
    /// The region; may be empty.
    pub region: String,
    /// The labels.
    pub labels: BTreeMap<String, String>,
}

impl Attributes {
    /// Checks the attributes against their limits.
    ///
    /// # Errors
    /// States the rule that they break.
    pub fn validate(&self) -> Result<(), &'static str> {
        if !self.site.is_empty() && !is_word(&self.site) {
            return Err("a site is 1 to 64 letters, digits and `._-`");
        }
        if printable(self.region.as_bytes()).is_none() {
            return Err("a region is at most 128 bytes of printable text");
        }
        if self.labels.len() > LABELS_MAX {
            return Err("a member has at most 16 labels");
        }
        if !self.labels.iter().all(|(key, value)| is_word(key) && is_word(value)) {
            return Err("a label is KEY=VALUE, and each part is 1 to 64 letters, digits and `._-`");
        }
        if RESERVED_KEYS.iter().any(|key| self.labels.contains_key(*key)) {
            return Err("`name`, `site` and `region` are not labels; use --node-id, --site or --region");
        }
        Ok(())
    }

    /// Whether the owner key has set the region of a member that stated `stated` when it joined.
    ///
    /// The replicated attributes hold the stated region unless the owner key has set another. If the owner key sets the
    /// same one, a label records that. Only the owner key writes labels.
    pub(crate) fn is_region_confirmed(&self, stated: &str) -> bool {
        self.region.is_empty() || self.region != stated || self.labels.contains_key(REGION_LABEL)
    }

    /// Records that the owner key has set the region of a member that stated `stated`.
    pub(crate) fn confirm_region(&mut self, stated: &str) {
        self.labels.remove(REGION_LABEL);
        if !self.is_region_confirmed(stated) {
            self.labels.insert(REGION_LABEL.to_owned(), "confirmed".to_owned());
        }
    }

    /// Converts the wire form without validating it.
    pub(crate) fn from_wire(wire: &MemberAttributes<'_>) -> Self {
        let labels = String::from_utf8_lossy(wire.labels);
        let pairs = labels.split_terminator(',').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let labels = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        Self { site: clean(wire.site), region: clean(wire.region), labels }
    }

    /// Passes the wire form to `work`.
    pub(crate) fn with_wire<T>(&self, work: impl FnOnce(MemberAttributes<'_>) -> T) -> T {
        let labels: Vec<String> = self.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let labels = labels.join(",");
        let (site, region) = (self.site.as_bytes(), self.region.as_bytes());
        work(MemberAttributes { site, region, labels: labels.as_bytes() })
    }
}

/// Formats the attributes as `key=value` terms.
impl fmt::Display for Attributes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "site={} region={}", self.site, self.region)?;
        self.labels.iter().try_for_each(|(key, value)| write!(formatter, " {key}={value}"))
    }
}

fn is_word(text: &str) -> bool {
    (1..=WORD_BYTES_MAX).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

/// The label that confirms a region which the member has also stated itself.
pub(crate) const REGION_LABEL: &str = "dwcp.region";
const WORD_BYTES_MAX: usize = 64;
const LABELS_MAX: usize = 16;
/// Selectors use these keys for a member's other properties.
const RESERVED_KEYS: [&str; 3] = ["name", "site", "region"];
