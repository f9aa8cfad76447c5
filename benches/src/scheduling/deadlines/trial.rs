//! Runs one set on its own star. The nodes are new, form a cluster, and are not told the rates of their links.
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::{Node, Setup};
use dwcp_wan::star::{Hop, Star, Topology};
use serde_json::{Value, json};

use super::set::{Job, SITES, STEP_S, Set, Shape};
use crate::harness::full_node::{FullNode, export_to_members, form_cluster};
use crate::runner::{Build, setting};

/// What became of one job.
pub(crate) struct Outcome {
    /// When the benchmark saw it end, in seconds from the first submission; infinity if it did not.
    pub(crate) ended_s: f64,
    pub(crate) is_met: bool,
    pub(crate) is_promised: bool,
}

struct Trial<'a> {
    set: &'a Set,
    scratch: &'a Scratch,
    star: &'a Star,
    nodes: Vec<FullNode>,
}

/// Returns the outcome of each of the set's jobs.
pub(crate) fn run(build: &Build, set: &Set, scratch: &Scratch) -> Result<Vec<Outcome>> {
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
        for (site, name) in NAMES.into_iter().enumerate() {
            // The nodes share one cgroup, so each node's eBPF programs would also run for the packets of all others.
            let core = (self.set.seed as usize + site) % cpus;
            let settings = json!({"dataplane": {"workers": 1, "cores": [core]}, "ebpf": {"enabled": false}});
            let setup = Setup::new(name, &self.scratch.path().join(name)).with(&settings);
            self.nodes.push(FullNode::start_in(build, self.star.site(site), "0.0.0.0", setup)?);
        }
        let nodes: Vec<&Node> = self.nodes.iter().map(|node| &**node).collect();
        form_cluster(&nodes, &(0..SITES).map(Star::address).collect::<Vec<_>>())?;
        nodes.iter().try_for_each(|node| export_to_members(node, Node::EXPORT, &node.incoming()))?;
        std::thread::sleep(GOSSIP_TIME);
        Ok(())
    }

    fn race(&self) -> Result<Vec<Outcome>> {
        let last_due_s = self.set.jobs.iter().map(|job| job.due_s).fold(0.0, f64::max);
        for (number, job) in self.set.jobs.iter().enumerate() {
            self.create(job.site, &format!("job{number}"), job.bytes)?;
        }
        if let Some(site) = self.set.bulk_site {
            self.create(site, "bulk", (self.set.goodput() * last_due_s) as u64)?;
            self.submit_send(site, "bulk", "")?;
            std::thread::sleep(BULK_LEAD);
        }
        let start = Instant::now();
        std::thread::scope(|scope| {
            let follow =
                |(number, job)| scope.spawn(move || self.follow(job, &format!("job{number}"), start));
            let threads: Vec<_> = self.set.jobs.iter().enumerate().map(follow).collect();
            let bottleneck =
                if self.set.shape == Shape::OneSender { Hop::Uplink(0) } else { Hop::Downlink(0) };
            while !threads.iter().all(std::thread::ScopedJoinHandle::is_finished) {
                if self.set.factors.len() > 1 {
                    self.star.set_rate(
                        bottleneck,
                        self.set.rate((start.elapsed().as_secs_f64() / STEP_S) as usize),
                    )?;
                }
                if setting("DWCP_BENCH_SAMPLES", 0) == 1 {
                    self.print_sample(start)?;
                }
                std::thread::sleep(POLL_INTERVAL);
            }
            threads.into_iter().map(|thread| thread.join().expect("a job does not panic")).collect()
        })
    }

    /// Submits a job, and polls it until it ends or is clearly late.
    fn follow(&self, job: &Job, name: &str, start: Instant) -> Result<Outcome> {
        std::thread::sleep(Duration::from_secs_f64(job.submitted_s).saturating_sub(start.elapsed()));
        let by = format!(" --by {:.0}ms", 1000.0 * (job.due_s - start.elapsed().as_secs_f64()));
        let (source, receiver) = self.ends(job.site);
        let route = if job.is_order {
            let words = format!(
                "copy {}:incoming/{name} {}:incoming/ --best-effort{by}",
                NAMES[source], NAMES[receiver]
            );
            format!("/api/v1/dwcp/orders/{}", self.submit(source, &words)?)
        } else {
            format!("/api/v1/dwcp/transfers/{}", self.submit_send(job.site, name, &by)?)
        };
        loop {
            let status = self.nodes[source].get_json(&route)?;
            let elapsed_s = start.elapsed().as_secs_f64();
            ensure!(status["state"] != "failed", "{status}");
            let is_done = status["state"] == "done";
            if is_done || elapsed_s > job.due_s + LATENESS_MAX_S {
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

    /// Prints the kilobytes that each of the other sites has sent or received so far.
    fn print_sample(&self, start: Instant) -> Result<()> {
        let snapshot = self.star.snapshot()?;
        let kilobytes = snapshot.sites[1..].iter().map(|site| match self.set.shape {
            Shape::OneSender => site.downlink.delivered_bytes / 1000,
            Shape::OneReceiver => site.uplink.delivered_bytes / 1000,
        });
        eprintln!(
            "{} {:.2} {:?}",
            self.set.seed,
            start.elapsed().as_secs_f64(),
            kilobytes.collect::<Vec<_>>()
        );
        Ok(())
    }

    /// The source and the receiver of a job whose other end is `site`.
    fn ends(&self, site: usize) -> (usize, usize) {
        match self.set.shape {
            Shape::OneSender => (0, site),
            Shape::OneReceiver => (site, 0),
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

const NAMES: [&str; SITES] = ["site0", "site1", "site2", "site3"];
/// The time in which all members learn each other's addresses and exports.
const GOSSIP_TIME: Duration = Duration::from_secs(3);
/// The bulk transfer starts this long before the jobs.
const BULK_LEAD: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const LATENESS_MAX_S: f64 = 15.0;
