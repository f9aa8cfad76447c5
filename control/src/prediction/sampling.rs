//! Decides what one second of traffic shows about each link.
//!
//! Only a full path shows its capacity. Any other rate is a lower bound, so that a configured limit or a slow disk
//! cannot make a link look slow. If paths compete with each other, their total rate measures the site's link and not
//! the capacity of any one path.
use std::collections::BTreeMap;

use dwcp_api::{PathLimit, PathMode, PeerPath};
use dwcp_config::{Config, Schedule};

use super::link::ForecastLink;
use crate::util::{Now, week_time};

/// The traffic of one transfer in the last second, in bytes per second.
#[derive(Debug, Clone)]
pub(super) struct Traffic {
    pub(super) link: ForecastLink,
    pub(super) wire: f64,
    /// Wire bytes; infinite if the size is unknown.
    pub(super) bytes_left: f64,
    /// `Full` if the transfer is greedy, which means that this node knows of no limit but the network.
    pub(super) load: Load,
}

/// The state of one busy link in the last second.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Reading {
    /// The transfers' bytes per second on the wire.
    pub(super) wire: f64,
    pub(super) load: Load,
    /// The mode in the dataplane's last report on the path, if there is one.
    pub(super) is_datacenter: Option<bool>,
    pub(super) rtt_min_us: Option<u32>,
    /// The rate of orders on the link. It is part of the link's samples, but not of `wire`, on which ETAs rest.
    pub(super) orders: f64,
    /// Whether `wire` comes from the rate controller, and not from the transfers' counters.
    pub(super) is_reported: bool,
    /// The wire rate according to those counters.
    pub(super) counted: f64,
    /// Whether the link was full, and this node did nothing that could have lowered its rate.
    pub(super) may_be_capacity: bool,
    /// The site's traffic that does not fill this link: that of other paths, or of the paths that are not full.
    pub(super) others: f64,
    /// The number of full paths behind a site's link.
    pub(super) full_paths: usize,
    bytes_left: f64,
}

/// The factor that limits a link's rate, ordered from the most to the least informative.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Load {
    /// The link's own capacity.
    Full,
    /// The capacity of the site's link, which the path shares with others.
    SiteFull,
    /// A rate limit of the node or of its jobs. Other paths can take over the bandwidth that this path frees.
    SiteCapped,
    /// Anything else, such as a disk, the peer's rate limit or slow start.
    #[default]
    Partial,
}

/// The inputs besides the traffic.
pub(super) struct Context<'a> {
    pub(super) paths: &'a BTreeMap<String, PeerPath>,
    /// The rates of orders on the uplink and on the downlink.
    pub(super) order_rates: [f64; 2],
    /// The rate at which orders send to each peer.
    pub(super) order_sends: &'a BTreeMap<String, f64>,
    /// The paths with a job that has just started. Its traffic may not have been reported yet.
    pub(super) starting: &'a [ForecastLink],
    pub(super) config: &'a Config,
    pub(super) now: Now,
    /// The expected capacity of a link, if it was ever measured.
    pub(super) capacity: &'a dyn Fn(&ForecastLink) -> Option<f64>,
}

/// The readings of all links that have a running transfer.
pub(super) fn read(traffic: &[Traffic], context: &Context<'_>) -> BTreeMap<ForecastLink, Reading> {
    let mut readings: BTreeMap<ForecastLink, Reading> = BTreeMap::new();
    for transfer in traffic {
        let reading = readings.entry(transfer.link.clone()).or_default();
        reading.wire += transfer.wire;
        reading.counted += transfer.wire;
        reading.bytes_left += transfer.bytes_left;
        reading.load = reading.load.min(transfer.load);
    }
    for (link, reading) in &mut readings {
        let path = link.peer().and_then(|peer| context.paths.get(peer));
        reading.is_datacenter = path.map(|path| path.mode == PathMode::Datacenter);
        let is_capped = reading.load == Load::SiteCapped;
        if let ForecastLink::ToPeer(peer) = link {
            reading.apply_report(path, peer, context);
        }
        // The lanes run dry one after another while the last transfer ends.
        let is_ending = reading.bytes_left < TAIL_S * reading.wire;
        reading.may_be_capacity =
            reading.load == Load::Full && reading.wire > 0.0 && !is_capped && !is_ending;
    }
    for site in [ForecastLink::Uplink, ForecastLink::Downlink] {
        let reading = read_site(&site, &mut readings, context);
        readings.extend(reading.map(|reading| (site, reading)));
    }
    readings
}

/// Sums the paths of one direction. A full path counts as limited by the site's link unless it is the only busy path or
/// has reached its own capacity.
fn read_site(
    site: &ForecastLink,
    paths: &mut BTreeMap<ForecastLink, Reading>,
    context: &Context<'_>,
) -> Option<Reading> {
    let mut paths: Vec<_> = paths.iter_mut().filter(|(link, _)| link.site() == *site).collect();
    let mut total = Reading {
        wire: paths.iter().map(|(_, path)| path.wire).sum(),
        is_datacenter: (!paths.is_empty())
            .then(|| paths.iter().all(|(_, path)| path.is_datacenter == Some(true))),
        orders: context.order_rates[usize::from(*site == ForecastLink::Downlink)],
        counted: paths.iter().map(|(_, path)| path.counted).sum(),
        is_reported: paths.iter().all(|(_, path)| path.is_reported),
        ..Reading::default()
    };
    total.others = total.total();
    for (link, path) in &mut paths {
        path.others = (total.total() - path.total()).max(0.0);
        if path.load != Load::Full {
            continue;
        }
        let is_alone = path.total() >= ALONE_SHARE * total.total();
        if !is_alone && (context.capacity)(link).is_none_or(|own| path.total() < REACHED_SHARE * own) {
            path.load = Load::SiteFull;
            total.load = Load::Full;
            total.may_be_capacity |= path.may_be_capacity;
        }
        total.others -= path.total();
        total.full_paths += usize::from(path.may_be_capacity);
        // A path that is close to its forecast may still lose a little to the others, and must not record that.
        let is_rival = |other: &ForecastLink| other != *link && other.site() == *site;
        path.may_be_capacity &= is_alone && !context.starting.iter().any(is_rival);
    }
    (!paths.is_empty() || total.orders > 0.0).then_some(total)
}

impl Reading {
    /// The rate of transfers and orders together.
    pub(super) fn total(&self) -> f64 {
        self.wire + self.orders
    }

    /// Replaces the transfers' own view with the rate controller's, which knows whether the path is full. Short paths
    /// and RDMA have no such verdict, so they count as full while a transfer is greedy.
    fn apply_report(&mut self, path: Option<&PeerPath>, peer: &str, context: &Context<'_>) {
        let (config, now) = (context.config, context.now);
        let is_set = |schedule: &Schedule| schedule.limit_at(week_time(now.unix_ms / 1000)).is_some();
        let is_peer_capped =
            config.peers.iter().any(|other| other.name == peer && is_set(&other.bandwidth_limit));
        let age_ms = |path: &PeerPath| now.unix_ms.abs_diff(path.measured_at.unix_ms());
        let is_recent = |path: &&PeerPath| age_ms(path) <= REPORT_AGE_MS_MAX;
        let Some(path) = path.filter(is_recent).filter(|path| path.limit != PathLimit::Unknown) else {
            let transport = &config.transport;
            if is_peer_capped || is_set(&transport.bandwidth_limit) || transport.pacing_rate.bytes_per_s() > 0
            {
                self.load = if is_peer_capped { Load::Partial } else { Load::SiteCapped };
            }
            return;
        };
        // The report covers the pieces of orders too.
        let delivered = path.delivered_bytes_per_s as f64;
        self.orders = context.order_sends.get(peer).map_or(0.0, |rate| rate.min(delivered));
        self.wire = delivered - self.orders;
        // The reports end when a path stops sending. Its last rate would count twice once other paths take it over.
        if age_ms(path) > RATE_AGE_MS_MAX {
            self.wire = self.wire.min(self.counted);
        }
        self.is_reported = true;
        self.rtt_min_us = (path.mode == PathMode::Internet).then_some(path.rtt_min_us);
        self.load = match path.limit {
            PathLimit::Queue | PathLimit::Loss | PathLimit::Room | PathLimit::Losses => Load::Full,
            PathLimit::Short | PathLimit::Unknown => self.load,
            PathLimit::Configured if !is_peer_capped => Load::SiteCapped,
            PathLimit::Demand if self.load == Load::SiteCapped => Load::SiteCapped,
            // A silent path may be a stalled peer, so it does not show a capacity of 0.
            PathLimit::Configured
            | PathLimit::Searching
            | PathLimit::Demand
            | PathLimit::Receiver
            | PathLimit::Buffer
            | PathLimit::Silent => Load::Partial,
        };
    }
}

/// A path with this share of the site's traffic counts as the only busy one.
const ALONE_SHARE: f64 = 0.98;
const TAIL_S: f64 = 1.5;
/// A path with this share of its expected capacity is not held back by the others.
const REACHED_SHARE: f64 = 0.85;
/// The dataplane reports a busy path about once a second, and a silent one every two seconds.
const REPORT_AGE_MS_MAX: u64 = 5000;
/// An older report holds only as far as the counters of the transfers confirm its rate.
const RATE_AGE_MS_MAX: u64 = 1500;
