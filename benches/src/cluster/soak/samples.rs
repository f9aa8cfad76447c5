//! Samples the resources of each node, and computes their growth.
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use dwcp_testkit::process::threads;

use super::cluster::{Cluster, Member};
use super::schedule::{Activity, Kind, Schedule};
use super::trend;
use crate::harness::measure::{family_cpu_s, status_bytes};
use crate::runner::statistics::interquartile_mean;
use crate::runner::{Runner, at_most, stat};

/// The samples of one node.
pub(crate) struct Series {
    node: &'static str,
    samples: Vec<Sample>,
}

struct Sample {
    at: Duration,
    /// The amount of each resource, by process or by entry of the state directory.
    amounts: BTreeMap<&'static str, BTreeMap<String, f64>>,
    /// The CPU time since the node's last start.
    cpu_s: f64,
}

/// Samples all nodes until the run ends, and prints one sample a minute.
pub(crate) fn collect(cluster: &Cluster, schedule: &Schedule) -> [Series; 3] {
    let mut all = cluster.members().map(|member| Series { node: member.node.name, samples: Vec::new() });
    schedule.run(Activity::new(Kind::Other("samples"), 10_000, |round| {
        let at = schedule.elapsed();
        let is_printed = round % 6 == 5;
        if is_printed {
            let p99_ms = cluster.latencies.take_recent_p99_ms();
            println!("{at:.0?}: {} jobs; p99 in the last minute {p99_ms:.0} ms", schedule.jobs());
        }
        for (member, series) in cluster.members().into_iter().zip(&mut all) {
            let sample = Sample::take(member, at)?;
            if is_printed {
                sample.print(series.node);
            }
            series.samples.push(sample);
        }
        Ok(())
    }));
    all
}

impl Series {
    /// Records each resource's level in the last cycle of each half, and its growth in half of the run.
    pub(crate) fn report(&self, runner: &Runner, duration: Duration, cycle: Duration) {
        for resource in RESOURCES {
            let total = |sample: &Sample| sample.total(resource);
            let [middle, end] = self.levels(duration, cycle, total);
            let percent = if resource == THREADS {
                // One thread of a pool is nearly the whole limit, so two cycles cannot tell a leak from a busy pool.
                let count = (duration.as_secs() / cycle.as_secs()) as u32;
                let ends = (0..count).rev().map(|later_cycles| duration - cycle * later_cycles);
                let cycles: Vec<_> = ends.map(|end| self.amounts(end - cycle..end, total)).collect();
                trend::growth_percent(&cycles)
            } else {
                // The others vary little. They may leak in rare steps, which a robust slope would ignore.
                (end / middle - 1.0) * 100.0
            };
            let levels = stat("middle", middle).and("end", end).and("% growth", percent);
            runner.record(
                &format!("{}: {resource}", self.node),
                levels.target(at_most(GROWTH_PERCENT_MAX).required()),
            );
        }
    }

    /// Lists the processes, metrics and files whose level has changed in the second half.
    pub(crate) fn report_parts(&self, runner: &Runner, duration: Duration, cycle: Duration) {
        for resource in RESOURCES {
            let parts: BTreeSet<&String> =
                self.samples.iter().flat_map(|sample| sample.amounts[resource].keys()).collect();
            for part in parts {
                let amount = |sample: &Sample| sample.amounts[resource].get(part).copied().unwrap_or(0.0);
                let [middle, end] = self.levels(duration, cycle, amount);
                if (end - middle).abs() >= 0.5 {
                    let label = format!("{}: {resource} of {part}", self.node);
                    runner.record(&label, stat("middle", middle).and("end", end));
                }
            }
        }
    }

    /// The level in the last cycle of each half, without the peaks that running jobs cause.
    fn levels(&self, duration: Duration, cycle: Duration, amount: impl Fn(&Sample) -> f64) -> [f64; 2] {
        [duration / 2, duration].map(|end| interquartile_mean(self.amounts(end - cycle..end, &amount)))
    }

    fn amounts(&self, period: Range<Duration>, amount: impl Fn(&Sample) -> f64) -> Vec<f64> {
        self.samples.iter().filter(|sample| period.contains(&sample.at)).map(amount).collect()
    }
}

impl Sample {
    fn take(member: Member<'_>, at: Duration) -> Result<Self> {
        let node = member.node;
        let mut amounts = BTreeMap::from(RESOURCES.map(|resource| (resource, BTreeMap::new())));
        let mut add = |resource, part: &str, amount: f64| {
            *amounts.entry(resource).or_default().entry(part.to_owned()).or_insert(0.0) += amount;
        };
        for line in member.request("GET", "/metrics", None)?.lines().filter(|line| !line.starts_with('#')) {
            add(SERIES, line.split([' ', '{']).next().unwrap_or(line), 1.0);
        }
        let _running = member.keep_running();
        let processes = [
            ("supervisor", Some(node.supervisor())),
            ("control", node.find("dwcp-control")),
            ("dataplane", node.find("dwcp-dataplane")),
        ];
        for (name, pid) in processes {
            let pid = pid.with_context(|| format!("{}: {name} does not run", node.name))?;
            add(MEMORY, name, memory_kib(pid)?);
            add(DESCRIPTORS, name, fs::read_dir(format!("/proc/{pid}/fd"))?.count() as f64);
            add(THREADS, name, threads(pid).len() as f64);
        }
        for entry in fs::read_dir(node.home.join("state"))?.flatten() {
            add(STATE, &entry.file_name().to_string_lossy(), apparent_bytes(&entry.path()) as f64 / 1024.0);
        }
        Ok(Self { at, amounts, cpu_s: family_cpu_s(node.supervisor()) })
    }

    fn total(&self, resource: &str) -> f64 {
        self.amounts[resource].values().sum()
    }

    fn print(&self, node: &str) {
        let totals = RESOURCES.map(|resource| format!("{resource} {:.0}", self.total(resource)));
        println!("  {node}: {}, CPU {:.0} s", totals.join(", "), self.cpu_s);
        let parts = [MEMORY, STATE].into_iter().flat_map(|resource| &self.amounts[resource]);
        let large = parts.filter(|(_, kib)| **kib >= PRINTED_KIB_MIN);
        let words: Vec<String> = large.map(|(part, kib)| format!("{part} {kib:.0}")).collect();
        println!("    {}", words.join(", "));
    }
}

/// Omits the pages of the program's file, which would make a leak look smaller.
fn memory_kib(pid: u32) -> Result<f64> {
    Ok((status_bytes(pid, &["RssAnon", "RssShmem", "VmSwap", "HugetlbPages"])? >> 10) as f64)
}

/// The lengths of a file, or of a directory and its entries. The node may remove any of them meanwhile.
fn apparent_bytes(path: &Path) -> u64 {
    let Ok(metadata) = fs::symlink_metadata(path) else { return 0 };
    if !metadata.is_dir() {
        return metadata.len();
    }
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    metadata.len() + entries.map(|entry| apparent_bytes(&entry.path())).sum::<u64>()
}

const MEMORY: &str = "memory (KiB)";
const DESCRIPTORS: &str = "descriptors";
const THREADS: &str = "threads";
const SERIES: &str = "metric series";
const STATE: &str = "state (KiB)";
const RESOURCES: [&str; 5] = [MEMORY, DESCRIPTORS, THREADS, SERIES, STATE];
pub(super) const GROWTH_PERCENT_MAX: f64 = 5.0;
const PRINTED_KIB_MIN: f64 = 16.0;
