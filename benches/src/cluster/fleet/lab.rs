//! The star and the directories of one trial, and the interface through which a trial drives a tool. Site 0 is the
//! source.
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use dwcp_testkit::Process;
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::process::family;
use dwcp_wan::Counters;
use dwcp_wan::star::{Star, Topology};

use crate::harness::link;
use crate::harness::measure::{family_cpu_s, peak_resident_bytes};
use crate::runner::setting;

/// A tool that runs at every site and is ready to copy [`Lab::payload`] from the source to the others.
pub(crate) trait Distributor {
    /// Starts the copy, including any scanning and hashing. It is called again for a next version.
    fn begin(&mut self) -> Result<()>;

    /// The receivers that have all the data.
    fn done(&mut self) -> Result<Vec<usize>>;

    /// The tool's process ID at each site.
    fn pids(&self) -> Vec<u32>;

    fn kill(&mut self, site: usize) {
        dwcp_testkit::process::kill_family(self.pids()[site]);
    }

    fn cpu_s(&mut self) -> f64 {
        self.pids().into_iter().map(family_cpu_s).sum()
    }

    fn peak_bytes(&mut self) -> u64 {
        let of_site = |pid| family(pid).into_iter().filter_map(|pid| peak_resident_bytes(pid).ok()).sum();
        self.pids().into_iter().map(of_site).max().unwrap_or(0)
    }
}

/// The links of a star.
#[derive(Debug, Clone)]
pub(crate) struct Network {
    pub(crate) sites: Vec<Site>,
    pub(crate) rtt_ms: u64,
    /// The share of packets that each direction loses at random.
    pub(crate) loss_percent: u32,
    mtu_bytes: u16,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Site {
    pub(crate) uplink_mbit_per_s: u64,
    pub(crate) downlink_mbit_per_s: u64,
}

/// A running star. Dropping it removes the sites' files.
pub(crate) struct Lab {
    pub(crate) network: Network,
    pub(crate) star: Star,
    directory: Scratch,
}

impl Network {
    /// Two sites whose links all have one rate.
    pub(crate) fn pair(mbit_per_s: u64, rtt_ms: u64, loss_percent: u32) -> Self {
        let site = Site { uplink_mbit_per_s: mbit_per_s, downlink_mbit_per_s: mbit_per_s };
        Self { rtt_ms, loss_percent, ..Self::new(vec![site; 2]) }
    }

    pub(crate) fn new(sites: Vec<Site>) -> Self {
        let mtu_bytes = setting("DWCP_BENCH_MTU", 1_500).clamp(1_280, 9_000) as u16;
        Self { sites, rtt_ms: RTT_MS, loss_percent: 0, mtu_bytes }
    }

    /// The TCP payload that a link carries, in bytes per second.
    pub(crate) fn goodput(&self, mbit_per_s: u64) -> f64 {
        mbit_per_s as f64 * 1e6 / 8.0 * (1.0 - HEADER_BYTES as f64 / f64::from(self.mtu_bytes))
    }

    /// The time that no schedule can beat (Kumar and Ross: Peer-Assisted File Distribution: The Minimum Distribution
    /// Time, 2006).
    pub(crate) fn bound_s(&self, bytes: u64) -> f64 {
        let receivers = &self.sites[1..];
        let slowest = receivers.iter().map(|site| site.downlink_mbit_per_s).min().unwrap_or(u64::MAX);
        let all_uplinks = self.goodput(self.sites.iter().map(|site| site.uplink_mbit_per_s).sum());
        let rate = self.goodput(slowest.min(self.sites[0].uplink_mbit_per_s));
        bytes as f64 / rate.min(all_uplinks / receivers.len() as f64)
    }
}

impl Lab {
    pub(crate) fn start(network: Network) -> Result<Self> {
        link::require_emulator()?;
        let mut topology = Topology::new(network.sites.len())?;
        topology.mtu_bytes = network.mtu_bytes;
        topology.apply("path", &format!("delay={}ms,loss={}%", network.rtt_ms / 2, network.loss_percent))?;
        for (number, site) in (1..).zip(&network.sites) {
            topology.apply("up", &format!("{number}:rate={}mbit", site.uplink_mbit_per_s))?;
            topology.apply("down", &format!("{number}:rate={}mbit", site.downlink_mbit_per_s))?;
        }
        let lab = Self { star: Star::start(&topology)?, network, directory: Scratch::new()? };
        (0..lab.sites()).try_for_each(|site| fs::create_dir_all(lab.data(site)))?;
        Ok(lab)
    }

    pub(crate) fn sites(&self) -> usize {
        self.network.sites.len()
    }

    /// The directory for a site's configuration and state.
    pub(crate) fn home(&self, site: usize) -> PathBuf {
        self.directory.path().join(site.to_string())
    }

    /// The directory that a site shares.
    pub(crate) fn data(&self, site: usize) -> PathBuf {
        self.home(site).join("data")
    }

    /// The file or tree that is copied.
    pub(crate) fn payload(&self, site: usize) -> PathBuf {
        self.data(site).join(PAYLOAD)
    }

    /// Starts a program in a site's namespace. Its errors go to the site's log.
    pub(crate) fn spawn(&self, site: usize, command: &mut Command) -> Result<Process> {
        command.env("HOME", self.home(site)).stderr(self.log(site)?);
        self.star.site(site).run(|| Process::spawn(command))
    }

    /// Opens a site's log for appending.
    pub(crate) fn log(&self, site: usize) -> Result<File> {
        Ok(File::options().create(true).append(true).open(self.home(site).join("log"))?)
    }

    /// The last lines of every site's log, for an error message.
    pub(crate) fn log_ends(&self) -> String {
        let mut text = String::new();
        for site in 0..self.sites() {
            let log = fs::read_to_string(self.home(site).join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let end = &lines[lines.len().saturating_sub(LOG_LINES)..];
            text.extend(end.iter().map(|line| format!("  site {site}: {line}\n")));
        }
        text
    }
}

/// The TCP payload that has passed a hop.
pub(crate) fn payload_bytes(hop: &Counters) -> u64 {
    hop.delivered_bytes.saturating_sub(hop.delivered * HEADER_BYTES)
}

/// The name of the file or tree that is copied.
pub(crate) const PAYLOAD: &str = "payload";
pub(crate) const RTT_MS: u64 = 40;
pub(crate) const SETUP_TIMEOUT: Duration = Duration::from_secs(120);
/// IPv4 and TCP with timestamps.
const HEADER_BYTES: u64 = 52;
const LOG_LINES: usize = 4;
