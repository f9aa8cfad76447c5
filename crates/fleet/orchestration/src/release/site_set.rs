//! A set of sites that fits into a record even if it has thousands. It stores a short hash of each name.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::rollout::steps::rank;

/// The sites of a wave. In JSON it is one string, with ten hexadecimal digits for each site.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SiteSet(BTreeSet<u64>);

impl SiteSet {
    /// Whether it has the site with this name.
    pub fn contains(&self, site: &str) -> bool {
        self.0.contains(&hash(site))
    }
}

/// Two of 3,000 names have the same hash in one of 240,000 fleets. They then always switch in the same wave.
fn hash(site: &str) -> u64 {
    rank(0, site) >> (64 - 4 * DIGITS)
}

impl<'a> FromIterator<&'a str> for SiteSet {
    fn from_iter<I: IntoIterator<Item = &'a str>>(sites: I) -> Self {
        Self(sites.into_iter().map(hash).collect())
    }
}

impl From<SiteSet> for String {
    fn from(set: SiteSet) -> Self {
        set.0.iter().map(|hash| format!("{hash:0DIGITS$x}")).collect()
    }
}

impl TryFrom<String> for SiteSet {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let parse = |at| u64::from_str_radix(text.get(at..at + DIGITS)?, 16).ok();
        let hashes: Option<_> = (0..text.len()).step_by(DIGITS).map(parse).collect();
        hashes.map(Self).ok_or("the set of sites is malformed")
    }
}

const DIGITS: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_survives_its_text_and_no_other_text_is_accepted() {
        let text = String::from(SiteSet::from_iter(["lyon", "oslo"]));
        let set = SiteSet::try_from(text.clone()).unwrap();
        assert_eq!(["lyon", "oslo", "lima"].map(|site| set.contains(site)), [true, true, false]);
        for malformed in [&text[1..], "012345678é012345678", "012345678g"] {
            assert!(SiteSet::try_from(malformed.to_owned()).is_err(), "{malformed}");
        }
    }
}
