//! An order as a load on links. Its three terms are those of the lower bound for a broadcast (Kumar and Ross, 2006): the
//! source's uplink, each receiver's downlink, and the sum of all uplinks.
use std::collections::BTreeMap;

use super::{Calendar, Demand, PromisedTransfer, Rank, downlink, uplink};

/// The bytes that one order or plain transfer still puts on each link. Links are numbered as in [`Calendar`].
#[derive(Debug, Clone)]
pub(crate) struct Job {
    pub(crate) rank: Rank,
    /// The uplinks of the sites that have all pieces.
    pub(crate) origins: Vec<usize>,
    /// The bytes that no other site has yet.
    pub(crate) origin_bytes: f64,
    /// The uplinks of the other sites that pass pieces on.
    pub(crate) forwarders: Vec<usize>,
    pub(crate) downlinks: Vec<Load>,
    /// The bytes that all uplinks must carry together.
    pub(crate) total_bytes: f64,
    /// The factor by which the job takes longer than its bytes alone would.
    pub(crate) overhead: f64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    pub(crate) link: usize,
    pub(crate) bytes: f64,
}

/// One term of the bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Constraint {
    Link(usize),
    AllUplinks,
}

/// An order's receivers at one site.
#[derive(Default)]
struct Receivers {
    /// The least that a forwarding receiver needs. The others get their pieces from it.
    forwarder_bytes: Option<f64>,
    other_bytes: f64,
}

impl Calendar {
    /// Names that are not members are ignored.
    pub(crate) fn job(&self, demand: &Demand) -> Job {
        let mut sites: BTreeMap<usize, Receivers> = BTreeMap::new();
        let mut most_bytes: f64 = 0.0;
        for (name, &bytes) in &demand.bytes_left {
            let (Some(location), bytes) = (self.members.get(name), bytes as f64) else { continue };
            let site = sites.entry(location.site).or_default();
            if location.forwards {
                site.forwarder_bytes = Some(site.forwarder_bytes.map_or(bytes, |least| least.min(bytes)));
            } else {
                site.other_bytes += bytes;
            }
            most_bytes = most_bytes.max(bytes);
        }
        for location in demand.sources.iter().filter_map(|name| self.members.get(name)) {
            sites.entry(location.site).or_default().forwarder_bytes = Some(0.0);
        }
        let (mut origins, mut forwarders, mut downlinks) = (Vec::new(), Vec::new(), Vec::new());
        for (&site, receivers) in &sites {
            // With a forwarder, each piece enters the site once. Without one, each receiver pulls its own copy.
            let bytes = receivers.forwarder_bytes.unwrap_or(receivers.other_bytes);
            if receivers.forwarder_bytes.is_some() {
                if bytes > 0.0 { &mut forwarders } else { &mut origins }.push(uplink(site));
            }
            if bytes > 0.0 {
                downlinks.push(Load { link: downlink(site), bytes });
            }
        }
        if let (true, Some(&origin)) = (downlinks.is_empty() && most_bytes > 0.0, origins.first()) {
            // Only copies within a site remain. Its own network is not measured, and counts as fast as its connection.
            downlinks.push(Load { link: downlink(origin / 2), bytes: most_bytes });
        }
        // The only receiving site has no other site to forward to, so its uplink adds nothing.
        if downlinks.len() == 1 {
            forwarders.clear();
        }
        let least_bytes = downlinks.iter().map(|load| load.bytes).fold(most_bytes, f64::min);
        Job {
            rank: demand.rank(self.now_ms),
            origin_bytes: if origins.is_empty() { 0.0 } else { least_bytes },
            total_bytes: downlinks.iter().map(|load| load.bytes).sum(),
            origins,
            forwarders,
            downlinks,
            overhead: 1.0,
        }
    }
}

impl Job {
    pub(super) fn of_transfer(site: usize, transfer: PromisedTransfer) -> Self {
        Self {
            rank: Rank::Promised { deadline_ms: transfer.deadline_ms, id: 0 },
            origins: vec![uplink(site)],
            origin_bytes: transfer.bytes_left as f64,
            forwarders: Vec::new(),
            downlinks: Vec::new(),
            total_bytes: transfer.bytes_left as f64,
            overhead: 1.0,
        }
    }

    /// A promised transfer into a site. Its sender reports the load on its own uplink, if it is a member.
    pub(super) fn of_incoming(site: usize, transfer: PromisedTransfer) -> Self {
        Self {
            origins: Vec::new(),
            origin_bytes: 0.0,
            downlinks: vec![Load { link: downlink(site), bytes: transfer.bytes_left as f64 }],
            ..Self::of_transfer(site, transfer)
        }
    }

    /// Whether the job is a transfer that only its receiver reports.
    pub(super) fn is_incoming(&self) -> bool {
        self.senders().next().is_none() && matches!(self.rank, Rank::Promised { id: 0, .. })
    }

    /// The part of the job that an uplink carries if the senders share it equally.
    pub(super) fn bytes_on_uplink(&self, link: usize) -> f64 {
        let share = |links: &[usize], bytes: f64| {
            if links.contains(&link) { bytes / links.len() as f64 } else { 0.0 }
        };
        let senders: Vec<usize> = self.senders().collect();
        share(&self.origins, self.origin_bytes).max(share(&senders, self.total_bytes))
    }

    /// The uplinks that can send the job's pieces.
    pub(crate) fn senders(&self) -> impl Iterator<Item = usize> {
        self.origins.iter().chain(&self.forwarders).copied()
    }

    pub(crate) fn links(&self) -> impl Iterator<Item = usize> {
        self.senders().chain(self.downlinks.iter().map(|load| load.link))
    }

    /// The term of the sites that have all pieces.
    pub(crate) fn origin(&self) -> Constraint {
        match self.origins[..] {
            [link] => Constraint::Link(link),
            _ => Constraint::AllUplinks,
        }
    }

    /// The term of all uplinks, which is that of the source if no other site forwards.
    pub(crate) fn pool(&self) -> Constraint {
        if self.forwarders.is_empty() { self.origin() } else { Constraint::AllUplinks }
    }
}
