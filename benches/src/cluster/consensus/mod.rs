//! `bench consensus`: each replica is a process on loopback, and this process is the client, with a connection to each.
//! A transaction counts once the slowest voting replica has applied it in the final order.
//!
//! Replicas use the consensus crate as control does (one thread, one replica across epochs), but without control's HTTP
//! API and commands. The benchmark therefore measures consensus, the network between the replicas, and the cost of
//! persisting the log. The replicated application only counts transactions. Arguments select rows by table (speed,
//! signed, raft, committee, far, scaling), protocol or durability. `costs` measures individual operations. The raft
//! table includes etcd. In the `far` table the replicas are at two sites joined by an emulated link (`sim/wan`),
//! whose CPU time is included.
//!
//! `DWCP_BENCH_IN_FLIGHT` sets the number of transactions in flight per replica.
mod client;
mod costs;
mod etcd;
mod replica;
mod row;
mod signatures;
mod tls;
mod wire;

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::WindowStats;
use dwcp_benches::measure::{peak_resident_bytes, process_cpu};
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use dwcp_wan::{Emulator, LinkSpec, Namespace};
use row::{Row, site};

/// Bytes of a transaction's payload.
const PAYLOAD_BYTES: usize = 512;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.first().is_some_and(|first| first == "--replica") {
        return replica::run(&arguments[1..]);
    }
    let scratch = Scratch::new()?;
    let window = Duration::from_secs(setting("DWCP_BENCH_SECONDS", 10));
    println!(
        "{PAYLOAD_BYTES}-byte transactions, batches closed when full or after 10 ms, window {} s after 2 s, {} cores, load {}",
        window.as_secs(),
        std::thread::available_parallelism().map_or(0, usize::from),
        load()
    );
    println!(
        "replicas  protocol   TLS  records     batch kB  signed      tx/s  CPU-µs/tx  cores  p50 ms  p99 ms  tx a batch  MiB each"
    );
    let is_wanted = |names: &[&str]| arguments.iter().all(|word| names.contains(&word.as_str()));
    for (table, rows) in Row::tables() {
        for row in rows {
            if is_wanted(&[table, row.protocol.name(), row.durability.name()]) {
                measure(row, &scratch, window)?;
            }
        }
        if table == "raft" && is_wanted(&[table, "etcd"]) {
            etcd::measure(&scratch)?;
        }
    }
    if is_wanted(&["costs"]) {
        costs::print()?;
    }
    Ok(())
}

/// Measures and prints a row. It is skipped if it needs an emulated link and this machine cannot create one.
fn measure(row: Row, scratch: &Scratch, window: Duration) -> Result<()> {
    let link = match row.delay_ms {
        0 => None,
        delay_ms => match Emulator::start(&LinkSpec::both_ways(&format!("rate=1gbit,delay={delay_ms}ms"))?) {
            Ok(link) => Some(link),
            Err(error) => {
                println!("bench consensus: skipped: a link of {delay_ms} ms: {error}");
                return Ok(());
            }
        },
    };
    let end = |number| link.as_ref().map(|link| [link.first(), link.second()][site(number)]);
    let directory = scratch.fresh("replicas")?;
    std::fs::create_dir_all(&directory)?;
    let replicas = (0..row.replicas).map(|number| Replica::start(row, number, end(number), &directory));
    let replicas = replicas.collect::<Result<Vec<_>>>()?;
    let pids: Vec<u32> = replicas.iter().map(|replica| replica.0.id()).collect();
    let connect = |number| {
        let dial = || wire::dial(row.address(number, 1));
        end(number).map_or_else(dial, |end| end.run(dial))
    };
    let cpu = || pids.iter().map(|pid| process_cpu(*pid)).sum();
    let stats = client::drive(&row, window, connect, cpu).with_context(|| format!("{row:?}"))?;
    ensure!(stats.transactions > 0, "nothing was applied: {row:?}");
    let resident = pids.iter().map(|pid| peak_resident_bytes(*pid)).collect::<Result<Vec<_>>>()?;
    show(&row, &stats, resident.into_iter().max().unwrap_or(0));
    drop(replicas);
    let counted = link.map(Emulator::stop).transpose()?;
    if let Some(void) = counted.and_then(|counted| counted.void()) {
        println!("  {void}");
    }
    Ok(())
}

fn show(row: &Row, stats: &WindowStats, resident_bytes: u64) {
    let (seconds, count) = (stats.seconds, stats.transactions as f64);
    let replicas = match (row.seats, row.delay_ms) {
        (Some(seats), _) => format!("{seats} of {}", row.replicas),
        (None, 0) => row.replicas.to_string(),
        (None, delay_ms) => format!("{}, {delay_ms} ms", row.replicas),
    };
    println!(
        "{replicas:<9} {:<10} {:<4} {:<10} {:>9}  {:<6} {:>9.0}  {:>9.2}  {:>5.2}  {:>6.1}  {:>6.1}  {:>10.0}  {:>8}",
        row.protocol.name(),
        if row.tls { "yes" } else { "no" },
        row.durability.name(),
        row.batch_bytes / 1000,
        row.signed.name(),
        count / seconds,
        stats.cpu_s * 1e6 / count,
        stats.cpu_s / seconds,
        stats.latency_ms(500),
        stats.latency_ms(990),
        stats.batch,
        resident_bytes >> 20,
    );
}

/// A replica process, killed on drop.
struct Replica(Child);

impl Replica {
    fn start(row: Row, number: u16, end: Option<&Namespace>, directory: &std::path::Path) -> Result<Self> {
        let program = std::env::current_exe()?;
        let mut command = Command::new(program);
        command
            .arg("--replica")
            .args(row.words())
            .arg(number.to_string())
            .arg(directory)
            .stdin(Stdio::null());
        let mut spawn = || command.spawn();
        let child = match end {
            Some(end) => end.run(spawn),
            None => spawn(),
        };
        Ok(Self(child.context("start a replica")?))
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        // It may already have exited.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
