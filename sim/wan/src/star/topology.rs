//! The parameters of a star: one [`Spec`] per hop, and the rules in text form that set them.
use crate::spec::{Spec, SpecError};

/// The hops of a star. Sites are numbered from 0 in code, and from 1 in text, like their addresses.
#[derive(Debug, Clone)]
pub struct Topology {
    sites: usize,
    /// Indexed by [`Hop::index`].
    specs: Vec<Spec>,
    /// Random seed. Each hop derives its own random streams from it.
    pub seed: u64,
    /// Largest IP packet on the wire in bytes. The relay's CPU time is proportional to the number of packets.
    pub mtu_bytes: u16,
}

/// One of the three stages between two sites.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hop {
    /// Carries everything that a site sends.
    Uplink(usize),
    /// Carries what one site sends to one other site.
    Path {
        /// The sending site.
        from: usize,
        /// The receiving site.
        to: usize,
    },
    /// Carries everything that a site receives.
    Downlink(usize),
}

/// Why a star is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TopologyError {
    /// The number of sites is out of range.
    #[error("a star has 2 to {SITES_MAX} sites")]
    Size,
    /// A rule names a site that does not exist.
    #[error("'{0}' is not a site: the sites are numbered 1 to {1}, and only a path takes two different ones")]
    Site(String, usize),
    /// A rule is not for an uplink, a downlink or a path.
    #[error("unknown hop '{0}'; expected up, down or path")]
    Kind(String),
    /// The link specification in a rule is invalid.
    #[error(transparent)]
    Spec(#[from] SpecError),
}

impl Topology {
    /// Creates a star without limits, delay or loss.
    ///
    /// # Errors
    /// Fails if the number of sites is out of range.
    pub fn new(sites: usize) -> Result<Self, TopologyError> {
        if !(2..=SITES_MAX).contains(&sites) {
            return Err(TopologyError::Size);
        }
        Ok(Self { sites, specs: vec![Spec::default(); sites * (sites + 2)], seed: 1, mtu_bytes: 1_500 })
    }

    /// The number of sites.
    #[must_use]
    pub fn sites(&self) -> usize {
        self.sites
    }

    /// Applies a rule to the hops that it selects, and keeps their other keys; see [`Self::select`].
    ///
    /// # Errors
    /// Fails if the rule is invalid.
    pub fn apply(&mut self, kind: &str, rule: &str) -> Result<(), TopologyError> {
        let (hops, text) = self.select(kind, rule)?;
        Ok(hops.into_iter().try_for_each(|hop| self.spec_mut(hop).extend(text))?)
    }

    /// Splits a rule into its hops and its link specification. `kind` is `up`, `down` or `path`. The rule `LINK` selects
    /// all hops of that kind, `3:LINK` those of site 3, and `1-3:LINK` both paths between two sites.
    ///
    /// # Errors
    /// Fails if the kind or a site is invalid.
    pub fn select<'a>(&self, kind: &str, rule: &'a str) -> Result<(Vec<Hop>, &'a str), TopologyError> {
        // The name of a trace file may contain a colon.
        let (selector, text) =
            rule.split_once(':').filter(|(start, _)| !start.contains('=')).unwrap_or(("", rule));
        if !["up", "down", "path"].contains(&kind) {
            return Err(TopologyError::Kind(kind.to_owned()));
        }
        let invalid = || TopologyError::Site(selector.to_owned(), self.sites);
        let number =
            |word: &str| word.trim().parse::<usize>().ok()?.checked_sub(1).filter(|&site| site < self.sites);
        let named: Option<Vec<usize>> = selector.split_terminator('-').map(number).collect();
        let named = named.filter(|named| named.len() < 2 || named[0] != named[1]).ok_or_else(invalid)?;
        let is_selected = |hop: &Hop| match *hop {
            Hop::Uplink(site) => kind == "up" && named.iter().all(|&named| named == site),
            Hop::Downlink(site) => kind == "down" && named.iter().all(|&named| named == site),
            Hop::Path { from, to } => {
                kind == "path" && from != to && named.iter().all(|named| [from, to].contains(named))
            }
        };
        let hops: Vec<Hop> = Hop::all(self.sites).filter(is_selected).collect();
        if hops.is_empty() { Err(invalid()) } else { Ok((hops, text)) }
    }

    /// The parameters of a hop.
    ///
    /// # Panics
    /// Panics if a site does not exist.
    #[must_use]
    pub fn spec(&self, hop: Hop) -> &Spec {
        &self.specs[hop.index(self.sites)]
    }

    /// The parameters of a hop, for changing them.
    ///
    /// # Panics
    /// Panics if a site does not exist.
    pub fn spec_mut(&mut self, hop: Hop) -> &mut Spec {
        &mut self.specs[hop.index(self.sites)]
    }

    /// The longest base RTT of the connections that cross a hop. It sizes a buffer that is specified in BDPs.
    pub(super) fn round_trip_ns(&self, hop: Hop) -> u64 {
        let one_way = |from, to| {
            let hops = [Hop::Uplink(from), Hop::Path { from, to }, Hop::Downlink(to)];
            hops.into_iter().map(|hop| self.spec(hop).delay_ns).sum::<u64>()
        };
        let between = |one, other| one_way(one, other) + one_way(other, one);
        match hop {
            Hop::Path { from, to } => between(from, to),
            Hop::Uplink(site) | Hop::Downlink(site) => (0..self.sites)
                .filter(|&other| other != site)
                .map(|other| between(site, other))
                .max()
                .unwrap_or(0),
        }
    }
}

impl Hop {
    /// All hops, in the order of their indices. The path from a site to itself is included, but carries nothing.
    pub(super) fn all(sites: usize) -> impl Iterator<Item = Self> {
        let paths = (0..sites * sites).map(move |pair| Self::Path { from: pair / sites, to: pair % sites });
        (0..sites).map(Self::Uplink).chain((0..sites).map(Self::Downlink)).chain(paths)
    }

    pub(super) fn index(self, sites: usize) -> usize {
        let (row, site) = match self {
            Self::Uplink(site) => (0, site),
            Self::Downlink(site) => (1, site),
            Self::Path { from, to } => (2 + from, to),
        };
        assert!(row < 2 + sites && site < sites, "{self:?} is not part of a star of {sites} sites");
        row * sites + site
    }
}

/// The number of paths grows with the square of this.
const SITES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_select_hops_and_add_to_earlier_rules() {
        let mut topology = Topology::new(3).unwrap();
        let rules = [
            ("up", "rate=50mbit,delay=1ms"),
            ("up", "2:rate=5mbit"),
            ("path", "delay=10ms"),
            ("path", "3:delay=30ms"),
            ("path", "1-3:rate=1mbit"),
        ];
        rules.into_iter().for_each(|(kind, rule)| topology.apply(kind, rule).unwrap());
        for (hop, expected) in [
            (Hop::Uplink(0), "rate=50mbit,delay=1ms"),
            (Hop::Uplink(1), "rate=5mbit,delay=1ms"),
            (Hop::Downlink(1), ""),
            (Hop::Path { from: 0, to: 1 }, "delay=10ms"),
            (Hop::Path { from: 2, to: 1 }, "delay=30ms"),
            (Hop::Path { from: 0, to: 2 }, "delay=30ms,rate=1mbit"),
            (Hop::Path { from: 2, to: 0 }, "delay=30ms,rate=1mbit"),
        ] {
            assert_eq!(topology.spec(hop), &expected.parse().unwrap(), "{hop:?}");
        }
        assert_eq!(topology.round_trip_ns(Hop::Path { from: 0, to: 1 }), 22_000_000);
        assert_eq!(topology.round_trip_ns(Hop::Downlink(0)), 62_000_000);
        assert!(Hop::all(3).enumerate().all(|(index, hop)| hop.index(3) == index));
    }

    #[test]
    fn invalid_rules_are_rejected() {
        assert!(Topology::new(1).is_err() && Topology::new(65).is_err());
        let mut topology = Topology::new(3).unwrap();
        for (kind, sites) in
            [("up", "0"), ("up", "4"), ("down", "1-2"), ("path", "2-2"), ("path", "1-2-3"), ("up", "x")]
        {
            let result = topology.apply(kind, &format!("{sites}:delay=1ms"));
            assert_eq!(result, Err(TopologyError::Site(sites.to_owned(), 3)));
        }
        assert!(matches!(topology.apply("side", ""), Err(TopologyError::Kind(_))));
        assert!(matches!(topology.apply("up", "1:rate=fast"), Err(TopologyError::Spec(_))));
    }
}
