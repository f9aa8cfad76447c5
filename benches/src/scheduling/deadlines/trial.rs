//! Runs one set on its own star. The nodes are new, form a cluster, and are not told the rates of their links.
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::{Node, Setup};
use dwcp_wan::star::{Hop, Star, Topology};
use serde_json::{Value, json};

use super::set::{End, Job, SITES, STEP_S, Set, Shape};
use crate::harness::full_node::{FullNode, export_to_members, form_cluster};
use crate::runner::{Build, setting};

/// What became of one job.
pub(crate) struct Outcome {
    /// When the benchmark saw it end, in seconds from the first submission; infinity if it did not.
    pub(crate) ended_s: f64,
    pub(crate) is_met: bool,
    pub(crate) is_promised: bool,
}

/// What became of one set.
pub(crate) struct Run {
    pub(crate) outcomes: Vec<Outcome>,
    /// When the trial ended, in seconds from the first submission.
    pub(crate) ended_s: f64,
    pub(crate) samples: Vec<Sample>,
    /// The mean rate of the bottleneck.
    pub(crate) bits_per_s: u64,
}

/// The IP bytes that each site other than site 0 has sent or received until a time.
pub(crate) struct Sample {
    pub(crate) at_s: f64,
    pub(crate) bytes: [u64; SITES],
}

impl Run {
    /// The rate of a site in bits per second, between each sample and the first that is `window_s` later.
    pub(crate) fn rates(&self, site: usize, window_s: f64) -> Vec<(f64, f64)> {
        let rate = |first: &Sample| {
            let last = self.samples.iter().find(|last| last.at_s >= first.at_s + window_s)?;
            Some((first.at_s, 8.0 * (last.bytes[site] - first.bytes[site]) as f64 / (last.at_s - first.at_s)))
        };
        self.samples.iter().filter_map(rate).collect()
    }
}

struct Trial<'a> {
    set: &'a Set,
    scratch: &'a Scratch,
    star: &'a Star,
    nodes: Vec<FullNode>,
}

pub(crate) fn run(build: &Build, set: &Set, scratch: &Scratch) -> Result<Run> {
    let mut topology = Topology::new(SITES)?;
    topology.mtu_bytes = 1500;
    topology.apply("path", &format!("delay={}us", setting("DWCP_BENCH_RTT_MS", 40) * 500))?;
    for direction in ["up", "down"] {
        topology.apply(direction, &format!("rate={}kbit", set.bits_per_s / 1000))?;
    }
    let star = Star::start(&topology)?;
    if let Some(rate) = NonZeroU64::new(setting("DWCP_BENCH_SITES_MBIT", 0) * 1_000_000) {
        for site in 1..SITES {
            star.set_rate(Hop::Uplink(site), rate)?;
            star.set_rate(Hop::Downlink(site), rate)?;
        }
    }
    let mut trial = Trial { set, scratch, star: &star, nodes: Vec::new() };
    trial.start_cluster(build).and_then(|()| trial.race()).with_context(|| format!("seed {}", set.seed))
}

impl Trial<'_> {
    fn start_cluster(&mut self, build: &Build) -> Result<()> {
        let cpus = std::thread::available_parallelism()?.get();
        let has_neighbours = self.set.shape == Shape::Neighbours;
        let sites: Vec<usize> = (0..if has_neighbours { NAMES.len() } else { SITES }).map(site_of).collect();
        for (number, (name, site)) in NAMES.into_iter().zip(&sites).enumerate() {
            // The nodes share one cgroup, so each node's eBPF programs would also run for the packets of all others.
            let core = (self.set.seed as usize + number) % cpus;
            let mut settings =
                json!({"dataplane": {"workers": 1, "cores": [core]}, "ebpf": {"enabled": false}});
            if number >= SITES {
                settings["consensus"] = json!({"listen": format!("0.0.0.0:{}", 6000 + number)});
            }
            let setup =
                Setup::new(name, &self.scratch.path().join(name)).with(&settings).with(&self.set.settings);
            self.nodes.push(FullNode::start_in(build, self.star.site(*site), "0.0.0.0", setup)?);
        }
        let nodes: Vec<&Node> = self.nodes.iter().map(|node| &**node).collect();
        if has_neighbours {
            // The voters are outside site 0, so the summaries cross its congested uplink.
            form_cluster(&nodes[1..SITES], &(1..SITES).map(Star::address).collect::<Vec<_>>())?;
            for node in nodes[..1].iter().chain(&nodes[SITES..]) {
                let token = nodes[1].try_ok("cluster token --site office")?;
                node.try_ok(&format!("cluster join --token {token}"))?;
            }
        } else {
            form_cluster(&nodes, &(0..SITES).map(Star::address).collect::<Vec<_>>())?;
        }
        nodes.iter().try_for_each(|node| export_to_members(node, Node::EXPORT, &node.incoming()))?;
        std::thread::sleep(GOSSIP_TIME);
        Ok(())
    }

    fn race(&self) -> Result<Run> {
        for (number, job) in self.set.jobs.iter().enumerate() {
            self.create(job.site, &format!("job{number}"), job.bytes)?;
        }
        let mut bulk = None;
        if let Some(site) = self.set.bulk_site {
            self.create(site, "bulk", (self.set.goodput() * self.set.bulk_s) as u64)?;
            bulk = Some((self.ends(site).0, self.submit_send(site, "bulk", "")?));
            std::thread::sleep(Duration::from_secs_f64(self.set.bulk_lead_s));
        }
        let start = Instant::now();
        std::thread::scope(|scope| {
            let follow =
                |(number, job)| scope.spawn(move || self.follow(job, &format!("job{number}"), start));
            let threads: Vec<_> = self.set.jobs.iter().enumerate().map(follow).collect();
            let bulk = if self.set.end == End::Finished { bulk } else { None };
            let bulk =
                scope.spawn(move || bulk.map_or(Ok(()), |(source, id)| self.await_bulk(source, id, start)));
            let bottleneck =
                if self.set.shape == Shape::OneReceiver { Hop::Downlink(0) } else { Hop::Uplink(0) };
            let mut samples = Vec::new();
            while !(bulk.is_finished() && threads.iter().all(std::thread::ScopedJoinHandle::is_finished)) {
                if self.set.factors.len() > 1 {
                    self.star.set_rate(
                        bottleneck,
                        self.set.rate((start.elapsed().as_secs_f64() / STEP_S) as usize),
                    )?;
                }
                samples.push(self.sample(start)?);
                std::thread::sleep(if matches!(self.set.end, End::After(_)) {
                    FINE_INTERVAL
                } else {
                    POLL_INTERVAL
                });
            }
            let ended_s = start.elapsed().as_secs_f64();
            bulk.join().expect("a job does not panic")?;
            let outcomes = threads.into_iter().map(|thread| thread.join().expect("a job does not panic"));
            Ok(Run {
                outcomes: outcomes.collect::<Result<_>>()?,
                ended_s,
                samples,
                bits_per_s: self.set.bits_per_s,
            })
        })
    }

    fn await_bulk(&self, source: usize, id: u64, start: Instant) -> Result<()> {
        while self.nodes[source].transfer(id)?["state"] != "done" {
            ensure!(start.elapsed().as_secs_f64() < FINISH_MAX_S, "the bulk transfer does not end");
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Submits a job, and polls it until it or the trial ends.
    fn follow(&self, job: &Job, name: &str, start: Instant) -> Result<Outcome> {
        std::thread::sleep(Duration::from_secs_f64(job.submitted_s).saturating_sub(start.elapsed()));
        let due = format!("{:.0}ms", 1000.0 * (job.due_s - start.elapsed().as_secs_f64()));
        let by = format!(" --by {due}");
        let (source, receiver) = self.ends(job.site);
        let route = if job.is_order {
            let words = format!(
                "copy {}:incoming/{name} {}:incoming/ --best-effort{by}",
                NAMES[source], NAMES[receiver]
            );
            format!("/api/v1/dwcp/orders/{}", self.submit(source, &words)?)
        } else if matches!(self.set.end, End::After(_)) {
            // The start of the command is no part of a handover.
            let path = self.nodes[source].incoming().join(name);
            let created = self.nodes[source].submit_with(NAMES[receiver], &path, json!({"deadline": due}))?;
            format!("/api/v1/dwcp/transfers/{}", created["id"])
        } else {
            format!("/api/v1/dwcp/transfers/{}", self.submit_send(job.site, name, &by)?)
        };
        loop {
            let status = self.nodes[source].get_json(&route)?;
            let elapsed_s = start.elapsed().as_secs_f64();
            ensure!(status["state"] != "failed", "{status}");
            let is_done = status["state"] == "done";
            let is_over = match self.set.end {
                End::Decided => elapsed_s > job.due_s + LATENESS_MAX_S,
                End::After(end_s) => elapsed_s > end_s,
                End::Finished => {
                    ensure!(elapsed_s < FINISH_MAX_S, "{name} does not end: {status}");
                    false
                }
            };
            if is_done || is_over {
                // Timestamps have one format, so they compare as text.
                let is_in_time = if job.is_order {
                    status["ended_at"].as_str() <= status["deadline"].as_str()
                } else {
                    status["deadline"]["state"] == "met"
                };
                return Ok(Outcome {
                    ended_s: if is_done { elapsed_s } else { f64::INFINITY },
                    is_met: is_done && is_in_time,
                    is_promised: status["deadline"]["promised"] == true
                        || !status["outlook"]["promise"].is_null(),
                });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn sample(&self, start: Instant) -> Result<Sample> {
        let at_s = start.elapsed().as_secs_f64();
        let snapshot = self.star.snapshot()?;
        let bytes: [u64; SITES] = std::array::from_fn(|site| match self.set.shape {
            Shape::OneSender | Shape::Neighbours => snapshot.sites[site].downlink.delivered_bytes,
            Shape::OneReceiver => snapshot.sites[site].uplink.delivered_bytes,
        });
        if setting("DWCP_BENCH_SAMPLES", 0) == 1 {
            eprintln!("{} {at_s:.2} {:?}", self.set.seed, &bytes.map(|bytes| bytes / 1000)[1..]);
        }
        Ok(Sample { at_s, bytes })
    }

    /// The source and the receiver of a job whose other end is `site`.
    fn ends(&self, site: usize) -> (usize, usize) {
        match self.set.shape {
            Shape::OneSender => (0, site),
            Shape::OneReceiver => (site, 0),
            Shape::Neighbours => (if site == 1 { 0 } else { SITES + site - 2 }, site),
        }
    }

    /// Puts incompressible data into the source's export.
    fn create(&self, site: usize, name: &str, bytes: u64) -> Result<()> {
        let path = self.nodes[self.ends(site).0].incoming().join(name);
        self.scratch.file(&path.to_string_lossy(), bytes).map(drop)
    }

    fn submit_send(&self, site: usize, name: &str, options: &str) -> Result<u64> {
        let (source, receiver) = self.ends(site);
        let path = self.nodes[source].incoming().join(name);
        self.submit(source, &format!("send {} {}:incoming/{options}", path.display(), NAMES[receiver]))
    }

    fn submit(&self, site: usize, words: &str) -> Result<u64> {
        let created: Value =
            serde_json::from_str(&self.nodes[site].try_ok(&format!("{words} --detach --json"))?)?;
        created["id"].as_u64().with_context(|| format!("no ID in {created}"))
    }
}

/// The site of a node. The nodes beyond the first at each site are at site 0.
fn site_of(node: usize) -> usize {
    if node < SITES { node } else { 0 }
}

const NAMES: [&str; SITES + 2] = ["site0", "site1", "site2", "site3", "site0b", "site0c"];
/// The time in which all members learn each other's addresses and exports.
const GOSSIP_TIME: Duration = Duration::from_secs(3);
const FINE_INTERVAL: Duration = Duration::from_millis(40);
const FINISH_MAX_S: f64 = 300.0;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const LATENESS_MAX_S: f64 = 15.0;
