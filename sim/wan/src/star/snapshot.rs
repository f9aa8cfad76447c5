//! The counters of a star, and the check that the emulator kept up.
use serde_json::{Value, json};

use crate::counters::Counters;

/// The counters of all sites and the emulator's CPU time, at one moment or over a period.
#[derive(Debug, Clone, Default)]
pub struct StarSnapshot {
    /// Nanoseconds since the start, or the length of the period.
    pub at_ns: u64,
    /// By site.
    pub sites: Vec<SiteCounters>,
    /// Unicast packets that were discarded because no site has their destination address.
    pub unroutable: u64,
    /// CPU time of the relay thread in nanoseconds, including the kernel's processing of delivered packets.
    pub cpu_ns: u64,
}

/// The counters of one site.
#[derive(Debug, Clone, Default)]
pub struct SiteCounters {
    /// `delivered_bytes` is what has left the site.
    pub uplink: Counters,
    /// The paths from this site, by receiving site.
    pub paths: Vec<Counters>,
    /// `delivered_bytes` is what has reached the site.
    pub downlink: Counters,
}

impl StarSnapshot {
    /// Returns the change since an earlier snapshot.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let sites = self.sites.iter().zip(&earlier.sites).map(|(now, before)| SiteCounters {
            uplink: now.uplink.since(&before.uplink),
            paths: now.paths.iter().zip(&before.paths).map(|(now, before)| now.since(before)).collect(),
            downlink: now.downlink.since(&before.downlink),
        });
        Self {
            at_ns: self.at_ns - earlier.at_ns,
            sites: sites.collect(),
            unroutable: self.unroutable - earlier.unroutable,
            cpu_ns: self.cpu_ns - earlier.cpu_ns,
        }
    }

    /// Returns the reason if the emulator fell behind, which makes the measurements invalid.
    #[must_use]
    pub fn void(&self) -> Option<String> {
        let refused: u64 = self.sites.iter().map(|site| site.uplink.refused + site.downlink.refused).sum();
        if refused > 0 {
            return Some(format!("void: the emulator could not carry {refused} packets"));
        }
        let late_ns = self.lateness_mean_ns();
        (late_ns > LATENESS_MEAN_NS_MAX)
            .then(|| format!("void: segments left {:.2} ms late in the mean", late_ns as f64 / 1e6))
    }

    /// How late the emulator delivered a segment, in the mean over all sites.
    #[must_use]
    pub fn lateness_mean_ns(&self) -> u64 {
        let downlinks = || self.sites.iter().map(|site| &site.downlink);
        let sum_ns: u64 = downlinks().map(|downlink| downlink.late.mean_ns() * downlink.delivered).sum();
        sum_ns.checked_div(downlinks().map(|downlink| downlink.delivered).sum()).unwrap_or(0)
    }

    /// As JSON. Sites are numbered from 1, and only the paths that were used are listed.
    #[must_use]
    pub fn json(&self) -> Value {
        let sites = (1..).zip(&self.sites).map(|(number, site)| {
            let used = (1..).zip(&site.paths).filter(|(_, path)| path.segments > 0);
            let paths = used.map(|(to, path)| {
                json!({"to": to, "delivered_bytes": path.delivered_bytes, "lost": path.lost, "dropped": path.dropped})
            });
            json!({
                "site": number, "uplink": site.uplink.json(), "downlink": site.downlink.json(),
                "paths": paths.collect::<Vec<_>>(),
            })
        });
        json!({
            "seconds": self.at_ns as f64 / 1e9, "cpu_seconds": self.cpu_ns as f64 / 1e9, "void": self.void(),
            "late_ms": self.lateness_mean_ns() as f64 / 1e6, "unroutable": self.unroutable,
            "sites": sites.collect::<Vec<_>>(),
        })
    }
}

/// Twice the relay's polling interval, which by itself makes segments half an interval late in the mean.
const LATENESS_MEAN_NS_MAX: u64 = 1_000_000;
