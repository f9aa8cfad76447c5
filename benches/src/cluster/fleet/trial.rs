//! One run of one tool on its own star: the network, the data, the fault, the clock and the verification.
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use dwcp_benches::reference_tools::installed;
use dwcp_benches::scratch::Scratch;

use crate::lab::{Distributor, Lab, Network, RTT_MS, Site, payload_bytes};
use crate::process::CpuTicks;
use crate::{bittorrent, data, dwcp, rsync, syncthing};

/// The results by scenario and tool. An error is kept as its text.
pub(crate) type Results = BTreeMap<(Scenario, Tool), Result<Measured, String>>;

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
pub(crate) enum Scenario {
    /// One file over equal links.
    Single,
    /// A tree over equal links.
    Tree,
    /// The next version of the file, after `Single` or `Pair`.
    Update,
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
    /// The last site joins the cluster and receives a small file.
    Join,
    /// A tree of ten times the size to two receivers, over fast links. Only the memory counts.
    Large,
}

#[derive(Debug)]
pub(crate) struct Trial {
    pub(crate) scenario: Scenario,
    pub(crate) tool: Tool,
    pub(crate) bytes: u64,
    pub(crate) receivers: usize,
    /// Whether `Update` follows.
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

impl Tool {
    /// The columns of the table.
    pub(crate) const COMPARED: [Self; 4] = [Self::Dwcp, Self::Rsync, Self::BitTorrent, Self::Syncthing];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Dwcp => "dwcp",
            Self::Send => "dwcp-send",
            Self::Rsync => "rsync",
            Self::BitTorrent => "bittorrent",
            Self::Syncthing => "syncthing",
        }
    }

    pub(crate) fn is_dwcp(self) -> bool {
        matches!(self, Self::Dwcp | Self::Send)
    }

    /// A missing DWCP is an error of its trials.
    pub(crate) fn is_installed(self) -> bool {
        match self {
            Self::Dwcp | Self::Send => true,
            Self::Rsync | Self::Syncthing => installed(self.name()),
            Self::BitTorrent => bittorrent::is_installed(),
        }
    }
}

impl Scenario {
    /// The scenarios in which `dwcp copy` is compared with `dwcp send`, and their descriptions.
    pub(crate) const AGAINST_SEND: [(Self, &str); 3] = [
        (Self::Long, "1 Gbit/s, 100 ms"),
        (Self::Lossy, "200 Mbit/s, 150 ms, 1 % loss"),
        (Self::Files, "small files"),
    ];
}

impl Trial {
    /// Whether only the source's uplink is busy, so that the trial needs little CPU time.
    pub(crate) fn is_light(&self) -> bool {
        self.tool == Tool::Rsync
            || matches!(self.scenario, Scenario::Pair | Scenario::DialOut | Scenario::Relayed)
    }

    /// Runs the trial, and prints a line for each result.
    pub(crate) fn run(&self, scratch: &Scratch) -> Results {
        let mut results = Results::new();
        let mut scenario = self.scenario;
        let outcome = self.try_run(scratch, |measured| {
            results.insert((scenario, self.tool), Ok(measured));
            scenario = Scenario::Update;
        });
        if let Err(error) = outcome {
            println!("{}: failed: {error:#}", self.label(scenario));
            results.insert((scenario, self.tool), Err(format!("{error:#}")));
        }
        results
    }

    fn try_run(&self, scratch: &Scratch, mut report: impl FnMut(Measured)) -> Result<()> {
        let directory = scratch.fresh(&format!("{:?}-{}", self.scenario, self.tool.name()))?;
        let lab = Lab::start(self.network(), directory)?;
        let with_logs = |error: anyhow::Error| anyhow!("{error:#}\n{}", lab.log_ends());
        let mut tool = self.start(&lab).map_err(with_logs)?;
        let source = lab.payload(0);
        let bytes = match self.scenario {
            Scenario::Tree => data::write_tree(&source, self.bytes)?,
            Scenario::Large => data::write_tree(&source, 10 * self.bytes)?,
            Scenario::Long => data::write_file(&source, 4 * self.bytes)?,
            Scenario::Files => data::write_small_files(&source, SMALL_FILES * self.bytes / (256 << 20))?,
            Scenario::Join => data::write_file(&source, JOIN_BYTES)?,
            Scenario::Single
            | Scenario::Update
            | Scenario::Slow
            | Scenario::Kill
            | Scenario::Mixed
            | Scenario::Lossy
            | Scenario::DialOut
            | Scenario::Relayed
            | Scenario::Pair => data::write_file(&source, self.bytes)?,
        };
        let mut measure =
            |scenario, bytes| self.measure(scenario, &lab, tool.as_mut(), bytes).map_err(with_logs);
        report(measure(self.scenario, bytes)?);
        if self.has_update {
            report(measure(Scenario::Update, data::write_next_version(&source)?)?);
        }
        Ok(())
    }

    fn start<'a>(&self, lab: &'a Lab) -> Result<Box<dyn Distributor + 'a>> {
        // The sender dials the lanes of a transfer, and the receiver those of an order.
        let routes = match (self.scenario, self.tool) {
            (Scenario::DialOut, Tool::Send) => dwcp::Routes { dialling_out: &[1], relay: None },
            (Scenario::DialOut, _) => dwcp::Routes { dialling_out: &[0], relay: None },
            (Scenario::Relayed, _) => dwcp::Routes { dialling_out: &[0, 2], relay: Some(1) },
            _ => dwcp::Routes::default(),
        };
        Ok(match self.tool {
            Tool::Dwcp if self.scenario == Scenario::Join => {
                Box::new(dwcp::Fleet::start(lab, dwcp::Mode::Join, routes)?)
            }
            Tool::Dwcp => Box::new(dwcp::Fleet::start(lab, dwcp::Mode::Order, routes)?),
            Tool::Send => Box::new(dwcp::Fleet::start(lab, dwcp::Mode::Send, routes)?),
            Tool::Rsync => Box::new(rsync::FanOut::start(lab)?),
            Tool::BitTorrent => Box::new(bittorrent::Swarm::start(lab)?),
            Tool::Syncthing => Box::new(syncthing::Mesh::start(lab)?),
        })
    }

    fn measure(
        &self,
        scenario: Scenario,
        lab: &Lab,
        tool: &mut dyn Distributor,
        bytes: u64,
    ) -> Result<Measured> {
        let last = lab.sites() - 1;
        let awaited = match scenario {
            Scenario::Slow | Scenario::Kill => 1..last,
            Scenario::Join | Scenario::Relayed => last..last + 1,
            Scenario::Single
            | Scenario::Tree
            | Scenario::Update
            | Scenario::Mixed
            | Scenario::Pair
            | Scenario::DialOut
            | Scenario::Long
            | Scenario::Lossy
            | Scenario::Files
            | Scenario::Large => 1..last + 1,
        };
        let limit = self.time_limit(bytes);
        let mut victim = (scenario == Scenario::Kill).then_some(last);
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
            std::thread::sleep(POLL_INTERVAL);
        }
        let seconds = started.elapsed().as_secs_f64();
        let (counters, busy) = (lab.star.snapshot()?.since(&before), CpuTicks::read()?.busy_since(&cpu));
        let (peak_bytes, daemons_s) = (tool.peak_bytes(), (tool.cpu_s() - daemons_before_s).max(0.0));
        ensure!(victim.is_none(), "the others were done before the last receiver had half of the data");
        let expected = data::digest(&lab.payload(0))?;
        for site in awaited {
            ensure!(
                data::digest(&lab.payload(site))? == expected,
                "the copy at site {site} differs from the source"
            );
        }
        let source_bytes = payload_bytes(&counters.sites[0].uplink);
        let void =
            counters.void().or_else(|| (busy > BUSY_MAX).then(|| "void: the CPUs were saturated".to_owned()));
        println!(
            "{}: {:.1} MiB in {seconds:.2} s, verified; {:.1} MiB left the source; CPU time of the \
             running daemons {daemons_s:.2} s, of the emulator {:.1} s; CPUs {:.0} % busy; emulator {:.2} ms late{}",
            self.label(scenario),
            bytes as f64 / MIB,
            source_bytes as f64 / MIB,
            counters.cpu_ns as f64 / 1e9,
            busy * 100.0,
            counters.lateness_mean_ns() as f64 / 1e6,
            void.as_ref().map_or(String::new(), |reason| format!("; {reason}")),
        );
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
        match self.scenario {
            Scenario::Single | Scenario::Tree | Scenario::Update | Scenario::Kill | Scenario::Join => {}
            Scenario::Slow => sites[self.receivers] = site(5, 10),
            Scenario::Mixed => {
                let mixed = [site(20, 100), site(80, 100), site(30, 60), site(60, 200)];
                sites[1..].iter_mut().zip(mixed.iter().cycle()).for_each(|(site, mixed)| *site = *mixed);
            }
            Scenario::Pair | Scenario::DialOut => sites.truncate(2),
            Scenario::Relayed => sites = vec![site(50, 100); 3],
            Scenario::Long => return Network::pair(1_000, 100, 0),
            Scenario::Lossy => return Network::pair(200, 150, 1),
            Scenario::Files => return Network::pair(1_000, RTT_MS, 0),
            Scenario::Large => sites = vec![site(1_000, 1_000); 3],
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

    fn label(&self, scenario: Scenario) -> String {
        format!("{scenario:?}, {}", self.tool.name()).to_lowercase()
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

pub(crate) const MIB: f64 = 1024.0 * 1024.0;
/// The number of files in [`Scenario::Files`], at the default size.
const SMALL_FILES: u64 = 20_000;
const JOIN_BYTES: u64 = 64 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Above this share of busy time, the machine limits the run instead of the emulated links.
const BUSY_MAX: f64 = 0.95;
