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

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::Process;
use dwcp_testkit::bench::Scratch;
use dwcp_wan::Emulator;

use self::row::{Row, site};
use crate::harness::link;
use crate::harness::measure::{Cost, in_mib, peak_resident_bytes, process_cpu};
use crate::runner::{Runner, Scenario, Stats, setting, stat};

/// Bytes of a transaction's payload.
const PAYLOAD_BYTES: usize = 512;

pub(super) fn run(runner: &Runner) -> Result<()> {
    let rows: Vec<(&str, Row)> = Row::tables()
        .into_iter()
        .flat_map(|(table, rows)| rows.into_iter().map(move |row| (table, row)))
        .collect();
    if let [flag, index, number, directory] = &runner.words[..]
        && flag == REPLICA
    {
        let (_, row) = rows.get(index.parse::<usize>()?).context("there is no such row")?;
        // A replica runs until it is killed, and prints no table.
        eprintln!(
            "replica {number} has ended: {:?}",
            replica::run(*row, number.parse()?, Path::new(directory))
        );
        std::process::exit(1);
    }
    // The words must match exactly, because the name of one protocol contains that of another.
    let is_wanted = |names: &[&str]| runner.words.iter().all(|word| names.contains(&word.as_str()));
    for (index, (table, row)) in rows.iter().enumerate() {
        if is_wanted(&[table, row.protocol.name(), row.durability.name()]) {
            runner.run(Scenario::new(*table).own(&row.label(), || measure(index, row)));
        }
    }
    if is_wanted(&["raft", "etcd"]) {
        runner.run(Scenario::new("raft").rival("etcd, 3 replicas, clear, fdatasync", etcd::measure));
    }
    if is_wanted(&["costs"]) {
        costs::run(runner)?;
    }
    Ok(())
}

/// Each replica is this program again, and finds its row by the index.
fn measure(index: usize, row: &Row) -> Result<Stats> {
    let wan = (row.delay_ms > 0)
        .then(|| link::emulate(&format!("rate=1gbit,delay={}ms", row.delay_ms)))
        .transpose()?;
    let end = |number| wan.as_ref().map(|wan| [wan.first(), wan.second()][site(number)]);
    let scratch = Scratch::new()?;
    let start = |number: u16| {
        let spawn = || {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["consensus", REPLICA, &index.to_string(), &number.to_string()]);
            Process::spawn(command.arg(scratch.path()).stdin(Stdio::null()))
        };
        end(number).map_or_else(spawn, |end| end.run(spawn))
    };
    let replicas = (0..row.replicas).map(start).collect::<Result<Vec<_>>>()?;
    let connect = |number| {
        let dial = || link::dial(row.address(number, 1));
        end(number).map_or_else(dial, |end| end.run(dial))
    };
    let cpu = || replicas.iter().map(|replica| process_cpu(replica.id())).sum();
    let stats = client::drive(row, Duration::from_secs(setting("DWCP_BENCH_SECONDS", 10)), connect, cpu)?;
    let resident =
        replicas.iter().map(|replica| peak_resident_bytes(replica.id())).collect::<Result<Vec<_>>>()?;
    drop(replicas);
    let void = wan.map(Emulator::stop).transpose()?.and_then(|counted| counted.void());
    Ok(stats.void(void).and("MiB each", in_mib(resident.into_iter().max().unwrap_or(0))))
}

fn throughput(transactions: f64, cost: Cost) -> Result<Stats> {
    ensure!(transactions > 0.0, "nothing was applied");
    Ok(stat("tx/s", transactions / cost.wall_s)
        .and("CPU µs/tx", cost.cpu_s * 1e6 / transactions)
        .and("cores", cost.cpu_s / cost.wall_s))
}

const REPLICA: &str = "--replica";
