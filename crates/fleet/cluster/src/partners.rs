//! The overlay in which the members of a large cluster supply each other. It is a union of random rings, which is an expander
//! (Law and Siu, "Distributed Construction of Random Expander Networks", 2003).
//!
//! A new member changes only the partners of its neighbours. A member finds the same partners in every roster that
//! includes them, so a partial roster is enough.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_config::MemberSelector;

use crate::roster::{Roster, RosterMember};

impl Roster {
    /// The partners of each member that a selector matches, by name. The relation is symmetric.
    pub fn partners(&self, selector: &str) -> BTreeMap<&str, BTreeSet<&str>> {
        let mut partners = BTreeMap::<&str, BTreeSet<&str>>::new();
        for pair in self.partner_pairs(selector) {
            let [one, other] = pair.map(|index| self.members[index].name.as_str());
            partners.entry(one).or_default().insert(other);
            partners.entry(other).or_default().insert(one);
        }
        partners
    }

    /// The edges of the overlay, as indexes of `members`.
    pub(crate) fn partner_pairs(&self, selector: &str) -> Vec<[usize; 2]> {
        let mut group: Vec<usize> = self.matching(selector).collect();
        let mut pairs = Vec::new();
        for ring in 0..RINGS {
            group.sort_by_key(|index| position(&self.members[*index], ring));
            let successors = group.iter().cycle().skip(1);
            pairs.extend(group.iter().zip(successors).map(|(one, other)| [*one, *other]));
        }
        // The members of a site form a chain, so that each piece crosses the site's link once. It bridges one absent member.
        let site = |index: &usize| &self.members[*index].site;
        group.sort_by_key(|index| (site(index), &self.members[*index].name));
        for distance in 1..=2 {
            let near = group.iter().zip(group.iter().skip(distance));
            pairs.extend(
                near.filter(|(one, other)| site(one) == site(other)).map(|(one, other)| [*one, *other]),
            );
        }
        pairs.retain(|[one, other]| one != other);
        pairs
    }

    /// The indexes of the members that a selector matches; none if it is malformed.
    pub(crate) fn matching(&self, selector: &str) -> impl Iterator<Item = usize> + use<'_> {
        let selector = selector.parse::<MemberSelector>().ok();
        (0..self.members.len()).filter(move |index| {
            let RosterMember { name, site, region, labels, .. } = &self.members[*index];
            selector.as_ref().is_some_and(|selector| selector.matches(name, site, region, labels))
        })
    }
}

/// Each ring is ordered by another part of the fingerprint. The first keeps the members of a region together.
fn position(member: &RosterMember, ring: usize) -> (&str, &[u8]) {
    (if ring == 0 { &member.region } else { "" }, &member.fingerprint[8 * ring..])
}

const RINGS: usize = 3;
