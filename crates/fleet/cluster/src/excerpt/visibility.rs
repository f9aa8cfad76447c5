//! Decides which members each partial excerpt includes. Members are given by their indexes in the roster.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dwcp_config::MemberSelector;

use super::audience::{Interests, PrivateRecords, Readers};
use crate::contacts;
use crate::records::Records;
use crate::roster::Roster;

pub(super) struct Visibility {
    /// The members in every excerpt.
    pub(super) public: BTreeSet<usize>,
    /// The further members in each member's excerpt. It is `None` if the member needs a full one.
    pub(super) known: Vec<Option<BTreeSet<usize>>>,
}

/// Finds members in a roster.
pub(super) struct Directory<'a> {
    pub(super) roster: &'a Roster,
    names: BTreeMap<&'a str, usize>,
    fingerprints: BTreeMap<&'a [u8; 32], usize>,
}

impl Visibility {
    /// Returns `None` if partial excerpts would save little.
    pub(super) fn new(
        directory: &Directory<'_>,
        records: &Records,
        private: &PrivateRecords,
        interests: &Interests,
    ) -> Option<Self> {
        let roster = directory.roster;
        let mut visibility =
            Self { public: BTreeSet::new(), known: vec![Some(BTreeSet::new()); roster.members.len()] };
        let coordinators = interests.coordinators.iter().filter_map(|it| directory.find(it));
        coordinators
            .chain(directory.named(&interests.named_coordinators))
            .for_each(|it| visibility.add_coordinator(it));
        visibility.add_contacts(directory, records);
        if visibility.public.len() > KNOWN_MAX {
            return None;
        }
        let voters = (0..roster.members.len()).filter(|index| roster.members[*index].is_voter());
        voters.for_each(|voter| visibility.add_coordinator(voter));
        visibility.public.extend(interests.reporters.iter().filter_map(|it| directory.find(it)));
        visibility.add_readers(directory, private);
        for pair in interests.groups.iter().flat_map(|selector| roster.partner_pairs(selector)) {
            visibility.introduce(&pair);
        }
        for barrier in &interests.barriers {
            let is_waiting = |index: &usize| !barrier.passed.contains(&roster.members[*index].fingerprint);
            roster
                .matching(&barrier.selector)
                .filter(is_waiting)
                .for_each(|index| visibility.known[index] = None);
        }
        Some(visibility)
    }

    fn add_coordinator(&mut self, member: usize) {
        self.public.insert(member);
        self.known[member] = None;
    }

    fn add_contacts(&mut self, directory: &Directory<'_>, records: &Records) {
        // Most members of a fleet have the same selectors.
        let mut resolved = BTreeMap::new();
        for record in contacts::all(records) {
            let Some(owner) = directory.find(&record.owner) else { continue };
            for selector in contacts::selectors(record) {
                match resolved.entry(selector).or_insert_with(|| directory.few(selector)) {
                    None => self.known[owner] = None,
                    Some(few) if directory.roster.members[owner].is_voter() => {
                        few.iter().for_each(|it| self.add_coordinator(*it))
                    }
                    Some(few) => few.iter().for_each(|contact| self.introduce(&[owner, *contact])),
                }
            }
        }
    }

    fn add_readers(&mut self, directory: &Directory<'_>, private: &PrivateRecords) {
        // Related records share one list, which is read only once.
        let mut seen = BTreeSet::new();
        for readers in private.values().filter(|it| seen.insert((it.author, Arc::as_ptr(&it.names).addr()))) {
            let count = if readers.names.len() > Readers::ACQUAINTED_MAX { 1 } else { readers.names.len() };
            let (first, others) = readers.names.split_at(count);
            let acquainted = Vec::from_iter(directory.named(first).chain(directory.find(&readers.author)));
            self.introduce(&acquainted);
            directory.named(others).for_each(|other| self.introduce(&[&acquainted[..], &[other]].concat()));
        }
    }

    /// Lets these members know each other.
    fn introduce(&mut self, members: &[usize]) {
        for member in members {
            let known = &mut self.known[*member];
            known.iter_mut().for_each(|known| known.extend(members));
            known.take_if(|known| known.len() > KNOWN_MAX);
        }
    }
}

impl<'a> Directory<'a> {
    pub(super) fn new(roster: &'a Roster) -> Self {
        Self {
            roster,
            names: roster.members.iter().map(|member| member.name.as_str()).zip(0..).collect(),
            fingerprints: roster.members.iter().map(|member| &member.fingerprint).zip(0..).collect(),
        }
    }

    pub(super) fn find(&self, fingerprint: &[u8; 32]) -> Option<usize> {
        self.fingerprints.get(fingerprint).copied()
    }

    fn named<'n>(&self, names: impl IntoIterator<Item = &'n String>) -> impl Iterator<Item = usize> {
        names.into_iter().filter_map(|name| self.names.get(name.as_str()).copied())
    }

    /// The members that a selector matches, unless they are too many for a partial excerpt.
    fn few(&self, selector: &str) -> Option<Vec<usize>> {
        let members: Vec<usize> = match selector.parse() {
            Ok(MemberSelector::All) => return None,
            Ok(MemberSelector::Names(names)) => self.named(&names).collect(),
            Ok(MemberSelector::Terms(_)) => self.roster.matching(selector).take(KNOWN_MAX + 1).collect(),
            Err(_) => Vec::new(),
        };
        (members.len() <= KNOWN_MAX).then_some(members)
    }
}

/// A member that must know more members than this gets a full excerpt.
const KNOWN_MAX: usize = 64;
