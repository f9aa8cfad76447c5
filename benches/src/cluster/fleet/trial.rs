//! One run of one tool on its own star: the network, the data, the fault, the clock and the verification.
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_testkit::bench::payload;

use super::lab::{Distributor, Lab, Network, RTT_MS, Site, payload_bytes};
use super::{bittorrent, dwcp, rsync, syncthing};
use crate::harness::measure::{CpuTicks, same_trees};
use crate::runner::Build;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tool {
    /// `dwcp replicate`, or `dwcp copy` if there is one receiver.
    Dwcp,
    /// `dwcp send`, the reference for one receiver.
    Send,
    Rsync,
    BitTorrent,
    Syncthing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Case {
    /// One file over equal links.
    Single,
    /// A tree over equal links.
    Tree,

    /// The last receiver's links have a tenth of the rate. The clock stops when the others are done.
    Slow,
    /// The last receiver is killed when it has received half of the data.
    Kill,
    /// One file over unequal links.
    Mixed,
    /// One file to one receiver.
    Pair,
    /// As `Pair`, but the site that would be dialled only dials out.
    DialOut,
    /// As `Pair`, but both sites only dial out, and a third one relays.
    Relayed,
    /// A file of four times the size to one receiver, over a long and fast path.
    Long,
    /// One file to one receiver, over a long path with random loss.
    Lossy,
    /// Many small files to one receiver, over a fast path.
    Files,
    /// One tiny file to one receiver, over a long path. Only the round trips count.
    Tiny,
    /// The last site joins the cluster and receives a small file.
    Join,
    /// A tree of ten times the size to two receivers, over fast links. Only the memory counts.
    Large,
}

#[derive(Debug)]
pub(crate) struct Trial {
    pub(crate) case: Case,
    pub(crate) tool: Tool,
    pub(crate) bytes: u64,
    pub(crate) receivers: usize,
    /// Whether the next version of the file follows.
    pub(crate) has_update: bool,
}

/// A verified run.
#[derive(Debug, Clone)]
pub(crate) struct Measured {
    pub(crate) network: Network,
    /// The size of the data.
    pub(crate) bytes: u64,
    pub(crate) seconds: f64,
    /// The CPU time of the daemons at all sites.
    pub(crate) cpu_s: f64,
    /// TCP payload that left the source's site, including retransmissions.
    pub(crate) source_bytes: u64,
    /// The largest sum of the peak resident sizes of one site's processes.
    pub(crate) peak_bytes: u64,
    /// Why the time and the bytes sent are not valid.
    pub(crate) void: Option<String>,
}

impl Trial {
    /// Returns the first distribution, followed by that of the next version if there is one.
    pub(crate) fn run(&self, build: &Build) -> Result<Vec<Measured>> {
        let lab = Lab::start(self.network())?;
        self.run_in(build, &lab).inspect_err(|_| eprint!("{}", lab.log_ends()))
    }

    fn run_in(&self, build: &Build, lab: &Lab) -> Result<Vec<Measured>> {
        let mut tool = self.start(build, lab)?;
        let source = lab.payload(0);
        let file = |bytes| dwcp_testkit::data::write_file(&source, bytes, 0).map(|()| bytes);
        let bytes = match self.case {
            Case::Tree => payload::write_tree(&source, self.bytes)?,
            Case::Large => payload::write_tree(&source, 10 * self.bytes)?,
            Case::Files => payload::write_small_files(&source, SMALL_FILES * self.bytes / (256 << 20))?,
            Case::Long => file(4 * self.bytes)?,
            Case::Tiny => file(TINY_BYTES)?,
            Case::Join => file(JOIN_BYTES)?,
            _ => file(self.bytes)?,
        };
        let mut runs = vec![self.measure(lab, tool.as_mut(), bytes)?];
        if self.has_update {
            runs.push(self.measure(lab, tool.as_mut(), payload::write_next_version(&source)?)?);
        }
        Ok(runs)
    }

    fn start<'a>(&self, build: &Build, lab: &'a Lab) -> Result<Box<dyn Distributor + 'a>> {
        // The sender dials the lanes of a transfer, and the receiver those of an order.
        let routes = match (self.case, self.tool) {
            (Case::DialOut, Tool::Send) => dwcp::Routes { dialling_out: &[1], relay: None },
            (Case::DialOut, _) => dwcp::Routes { dialling_out: &[0], relay: None },
            (Case::Relayed, _) => dwcp::Routes { dialling_out: &[0, 2], relay: Some(1) },
            _ => dwcp::Routes::default(),
        };
        Ok(match self.tool {
            Tool::Dwcp if self.case == Case::Join => {
                Box::new(dwcp::Fleet::start(build, lab, dwcp::Mode::Join, routes)?)
            }
            Tool::Dwcp => Box::new(dwcp::Fleet::start(build, lab, dwcp::Mode::Order, routes)?),
            Tool::Send => Box::new(dwcp::Fleet::start(build, lab, dwcp::Mode::Send, routes)?),
            Tool::Rsync => Box::new(rsync::FanOut::start(lab)?),
            Tool::BitTorrent => Box::new(bittorrent::Swarm::start(lab)?),
            Tool::Syncthing => Box::new(syncthing::Mesh::start(lab)?),
        })
    }

    fn measure(&self, lab: &Lab, tool: &mut dyn Distributor, bytes: u64) -> Result<Measured> {
        let last = lab.sites() - 1;
        let awaited = match self.case {
            Case::Slow | Case::Kill => 1..last,
            Case::Join | Case::Relayed => last..last + 1,
            _ => 1..last + 1,
        };
        let limit = self.time_limit(bytes);
        let mut victim = (self.case == Case::Kill).then_some(last);
        let daemons_before_s = tool.cpu_s();
        let (before, cpu, started) = (lab.star.snapshot()?, CpuTicks::read()?, Instant::now());
        tool.begin()?;
        loop {
            let done = tool.done()?;
            if awaited.clone().all(|site| done.contains(&site)) {
                break;
            }
            ensure!(
                started.elapsed() < limit,
                "after {} s, only the sites {done:?} were done",
                limit.as_secs()
            );
            if let Some(site) = victim
                && payload_bytes(&lab.star.snapshot()?.since(&before).sites[site].downlink) >= bytes / 2
            {
                tool.kill(site);
                victim = None;
            }
            std::thread::sleep((started.elapsed() / POLL_DIVISOR).min(POLL_INTERVAL_MAX));
        }
        let seconds = started.elapsed().as_secs_f64();
        let (counters, busy) = (lab.star.snapshot()?.since(&before), CpuTicks::read()?.busy_since(&cpu));
        let (peak_bytes, daemons_s) = (tool.peak_bytes(), (tool.cpu_s() - daemons_before_s).max(0.0));
        ensure!(victim.is_none(), "the others were done before the last receiver had half of the data");
        for site in awaited {
            same_trees(&lab.payload(0), &lab.payload(site))?;
        }
        let source_bytes = payload_bytes(&counters.sites[0].uplink);
        let void =
            counters.void().or_else(|| (busy > BUSY_MAX).then(|| "void: the CPUs were saturated".to_owned()));

        Ok(Measured {
            network: lab.network.clone(),
            bytes,
            seconds,
            cpu_s: daemons_s,
            source_bytes,
            peak_bytes,
            void,
        })
    }

    fn network(&self) -> Network {
        let site = |uplink_mbit_per_s, downlink_mbit_per_s| Site { uplink_mbit_per_s, downlink_mbit_per_s };
        let mut sites = vec![site(50, 100); self.receivers + 1];
        match self.case {
            Case::Single | Case::Tree | Case::Kill | Case::Join => {}
            Case::Slow => sites[self.receivers] = site(5, 10),
            Case::Mixed => {
                let mixed = [site(20, 100), site(80, 100), site(30, 60), site(60, 200)];
                sites[1..].iter_mut().zip(mixed.iter().cycle()).for_each(|(site, mixed)| *site = *mixed);
            }
            Case::Pair | Case::DialOut => sites.truncate(2),
            Case::Relayed => sites = vec![site(50, 100); 3],
            Case::Long | Case::Tiny => return Network::pair(1_000, 100, 0),
            Case::Lossy => return Network::pair(200, 150, 1),
            Case::Files => return Network::pair(1_000, RTT_MS, 0),
            Case::Large => sites = vec![site(1_000, 1_000); 3],
        }
        Network::new(sites)
    }

    /// Ends a run that is stuck, after several times as long as the tool should need.
    fn time_limit(&self, bytes: u64) -> Duration {
        let network = self.network();
        let copies = if self.tool == Tool::Rsync { 2 * self.receivers } else { 5 };
        // Runs on fast links may be limited by the CPUs instead of the links.
        let factor = if network.sites[0].uplink_mbit_per_s >= 1_000 { 20 } else { copies };
        Duration::from_secs_f64(
            60.0 + factor as f64 * bytes as f64 / network.goodput(network.sites[0].uplink_mbit_per_s),
        )
    }
}

impl Measured {
    /// The time as a multiple of the physical bound.
    pub(crate) fn over_bound(&self) -> f64 {
        self.seconds / self.network.bound_s(self.bytes)
    }

    /// The bytes that left the source, as a multiple of the size.
    pub(crate) fn source_share(&self) -> f64 {
        self.source_bytes as f64 / self.bytes as f64
    }
}

/// The number of files in [`Case::Files`], at the default size.
const SMALL_FILES: u64 = 20_000;
const JOIN_BYTES: u64 = 64 << 10;
const TINY_BYTES: u64 = 100;
/// Polling adds at most 2 % to a measured time.
const POLL_DIVISOR: u32 = 50;
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);
/// Above this share of busy time, the machine limits the run instead of the emulated links.
const BUSY_MAX: f64 = 0.95;
