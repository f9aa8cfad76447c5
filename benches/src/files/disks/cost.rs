//! The rows that measure CPU time and memory over veth. Each run has new nodes, and alternates with a run of the
//! programs in `DWCP_BENCH_REFERENCE`.
use anyhow::Result;
use dwcp_benches::measure::{median, peak_resident_bytes};
use dwcp_benches::reference_program;
use dwcp_benches::scratch::Scratch;
use serde_json::json;

use crate::data::Source;
use crate::ends::Veth;
use crate::nodes::{NodeOptions, Nodes, Usage};

pub(crate) fn first(disk: &Scratch) -> Result<()> {
    compare("first send of a cached file", disk, &Source::cached_file(disk)?, &NodeOptions::default())
}

/// At this rate, deltas are worthwhile, so the sender considers storing a baseline.
pub(crate) fn paced(disk: &Scratch) -> Result<()> {
    let options =
        NodeOptions { settings: json!({"transport": {"pacing_rate": "1Gbps"}}), ..NodeOptions::default() };
    compare("first send at 1 Gbit/s", disk, &Source::cached_file(disk)?, &options)
}

pub(crate) fn cold(disk: &Scratch) -> Result<()> {
    let settings = json!({"compression": {"enable_delta_encoding": false}});
    let options = NodeOptions { settings, ..NodeOptions::default() };
    compare("cold file without deltas", disk, &Source::cold_file(disk)?, &options)
}

pub(crate) fn unprivileged(disk: &Scratch) -> Result<()> {
    let options = NodeOptions { is_unprivileged: true, ..NodeOptions::default() };
    compare("another user's new file, without CAP_LEASE", disk, &Source::cached_file(disk)?, &options)
}

pub(crate) fn small(memory: &Scratch) -> Result<()> {
    compare("small files", memory, &Source::small_files(memory)?, &NodeOptions::default())
}

pub(crate) fn order(memory: &Scratch) -> Result<()> {
    let options = NodeOptions { uses_orders: true, ..NodeOptions::default() };
    compare("order of a file", memory, &Source::cached_file(memory)?, &options)
}

pub(crate) fn peak(disk: &Scratch) -> Result<()> {
    let veth = Veth::create()?;
    let nodes = Nodes::start_with(veth.ends(), disk, &NodeOptions { workers: 2, ..NodeOptions::default() })?;
    for source in [Source::cold_file(disk)?, Source::small_files(disk)?] {
        source.prepare()?;
        nodes.measure(&source.path)?;
    }
    let [sender, receiver] = nodes.dataplanes().map(peak_resident_bytes);
    println!(
        "peak memory with two workers: sender {} MiB, receiver {} MiB (limit: 256)",
        sender? >> 20,
        receiver? >> 20
    );
    Ok(())
}

fn compare(label: &str, scratch: &Scratch, source: &Source, options: &NodeOptions) -> Result<()> {
    let veth = Veth::create()?;
    let reference = reference_program("").map(|programs| NodeOptions { programs, ..options.clone() });
    let run = |options, results: &mut Vec<Usage>| -> Result<()> {
        let nodes = Nodes::start_with(veth.ends(), scratch, options)?;
        source.prepare()?;
        results.push(nodes.measure(&source.path)?);
        // Reading a copy back takes as long as sending it, so only the first is verified.
        if results.len() == 1 { source.verify(&nodes.export()) } else { Ok(()) }
    };
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..crate::rounds() {
        run(options, &mut ours)?;
        reference.iter().try_for_each(|reference| run(reference, &mut theirs))?;
    }
    println!("{label}, {} MiB; CPU time of sender + receiver until idle:", source.bytes >> 20);
    print_rounds("this build", &ours);
    if reference.is_some() {
        print_rounds("reference", &theirs);
        let total = |usage: &Usage| usage.cpu_s.iter().sum::<f64>();
        let ratios = ours.iter().zip(&theirs).map(|(ours, theirs)| total(ours) / total(theirs));
        println!("  CPU ratio   {:.2}", median(ratios.collect()));
    }
    Ok(())
}

fn print_rounds(name: &str, rounds: &[Usage]) {
    let text = |usage: &Usage| {
        format!("{:.2} + {:.2} s (wall {:.2} s)", usage.cpu_s[0], usage.cpu_s[1], usage.wall_s)
    };
    println!("  {name:<11} {}", rounds.iter().map(text).collect::<Vec<_>>().join(", "));
}
