//! `bench control`: control's own cost at scale. It measures a metrics scrape with 64 cores and 100 peers (target: 5
//! ms), memory after listing a history of 100,000 transfers (target: 100 MiB), and the time from startup until
//! transfers are accepted (target: 1 s).
//!
//! The 64 cores are 64 idle workers of a real dataplane, however many CPUs exist. The peers are configured but
//! unreachable. On a busy machine a scrape's CPU time is more reliable than its duration, so both are printed.
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::{Scratch, start_dataplane};
use dwcp_testkit::{Node, Process, Setup, Wait};
use serde_json::{Value, json};

use crate::harness::http::Connection;
use crate::harness::measure::{in_mib, peak_resident_bytes, process_cpu, timed};
use crate::runner::statistics::latency_stats;
use crate::runner::{Build, Runner, Scenario, Stats, at_most, setting, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    let start = |daemons: &mut Daemons| Ok(stat("s", daemons.restart_control()?).target(at_most(1.0)));
    runner.run(Scenario::new("from start to ready").fixed_rounds(5).dwcp_with("dwcp", Daemons::start, start));
    runner.table("A scrape");
    runner.run(Scenario::new(format!("{CORES} cores, {PEERS} peers")).dwcp("dwcp", scrape));
    runner.table("After the history is listed");
    let jobs = setting("DWCP_BENCH_JOBS", 100_000);
    runner.run(Scenario::new(format!("{jobs} transfers")).dwcp("dwcp", |build| {
        let daemons = Daemons::start(build)?;
        // The first start creates the database.
        daemons.restart_control()?;
        daemons.node.kill();
        insert_history(&daemons.node.home.join("state/control.db"), jobs)?;
        let start_s = daemons.restart_control()?;
        let listed = list(&daemons)?;
        ensure!(listed == jobs, "the history lists {listed} of {jobs} transfers");
        let memory = peak_resident_bytes(daemons.node.supervisor())?;
        Ok(stat("MiB", in_mib(memory)).target(at_most(100.0)).and("start s", start_s))
    }));
    Ok(())
}

/// A node without a supervisor, so that control can be started alone.
struct Daemons {
    node: Node,
    api: String,
    _dataplane: Process,
    _scratch: Scratch,
}

impl Daemons {
    /// Starts only the dataplane.
    fn start(build: &Build) -> Result<Self> {
        let scratch = Scratch::new()?;
        let api = dwcp_testkit::address();
        let peer = |number| json!({"name": format!("peer-{number}"), "identity": format!("sha256:{:064x}", number + 1)});
        let settings = json!({
            "peer": {"listen": dwcp_testkit::address()},
            "api": {"listen": api},
            "monitoring": {"metrics_port": 0, "log_level": "error"},
            "dataplane": {"workers": CORES, "buffer_memory": "64MiB"},
            "peers": (0..PEERS).map(peer).collect::<Value>(),
        });
        let node = Node::create(Setup::new("control", scratch.path()).on(build.host()).with(&settings))?;
        let dataplane = start_dataplane(&build.dataplane, scratch.path())?;
        Ok(Self { node, api, _dataplane: dataplane, _scratch: scratch })
    }

    /// Returns the seconds until control is ready.
    fn restart_control(&self) -> Result<f64> {
        let node = &self.node;
        node.kill();
        timed(|| {
            node.launch(node.host.daemon("dwcp-control").args(node.path_arguments()))?;
            let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(2));
            wait.try_until("control is ready", || Connection::open(&self.api)?.time("/ready"))
        })
    }
}

fn scrape(build: &Build) -> Result<Stats> {
    let daemons = Daemons::start(build)?;
    daemons.restart_control()?;
    let mut connection = Connection::open(&daemons.api)?;
    let (_, page) = connection.get("/metrics")?;
    let (bytes, text) = (page.len(), String::from_utf8_lossy(page).into_owned());
    let count = |start: &str| text.lines().filter(|line| line.starts_with(start)).count();
    let (cores, peers) =
        (count("dwcp_dataplane_core_busy_seconds_total{"), count("dwcp_peer_circuit_breaker_state{"));
    ensure!((cores, peers) == (CORES, PEERS), "the page shows {cores} cores and {peers} peers");
    let before = process_cpu(daemons.node.supervisor())?;
    let seconds = (0..SCRAPES).map(|_| connection.time("/metrics")).collect::<Result<Vec<_>>>()?;
    let cpu_ms = (process_cpu(daemons.node.supervisor())? - before).as_secs_f64() * 1e3 / SCRAPES as f64;
    Ok(latency_stats(&seconds, at_most(5.0)).and("CPU ms", cpu_ms).and("bytes", bytes as f64))
}

/// Inserts a week's worth of recently finished transfers, as control would have stored them.
fn insert_history(database: &Path, jobs: u64) -> Result<()> {
    let now_ms = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?.as_millis() as i64;
    let mut connection = rusqlite::Connection::open(database)?;
    let transaction = connection.transaction()?;
    {
        // A path list with one entry: its length, then its bytes.
        let source = b"/srv/data/some/where/a-file-of-usual-length.bin";
        let sources = [&(source.len() as u16).to_le_bytes()[..], source].concat();
        let mut insert = transaction.prepare(
            "INSERT INTO jobs (direction, peer, sources, destination, streams, tree, created_ms, state, attempt,
             bytes_done, bytes_total, started_ms, finished_ms)
             VALUES ('send', 'peer-1', ?1, x'2f696e', 0, 0, ?2, 'done', 1, 1000000, 1000000, ?2, ?2)",
        )?;
        for number in 0..jobs {
            insert.execute(rusqlite::params![sources, now_ms - (jobs - number) as i64])?;
        }
    }
    transaction.commit()?;
    Ok(())
}

/// Lists every page of the history and returns the number of transfers.
fn list(daemons: &Daemons) -> Result<u64> {
    let mut connection = Connection::open(&daemons.api)?;
    let (mut listed, mut cursor) = (0, None::<String>);
    loop {
        let more = cursor.map(|cursor| format!("&cursor={cursor}")).unwrap_or_default();
        let (status, body) = connection.get(&format!("/api/v1/dwcp/transfers?limit=500{more}"))?;
        ensure!(status == 200, "{}", String::from_utf8_lossy(body));
        let page: Value = serde_json::from_slice(body)?;
        listed += page["transfers"].as_array().context("a page without transfers")?.len() as u64;
        cursor = page["next_cursor"].as_str().map(str::to_owned);
        if cursor.is_none() {
            return Ok(listed);
        }
    }
}

const CORES: usize = 64;
const PEERS: usize = 100;
const SCRAPES: usize = 500;
const TIMEOUT: Duration = Duration::from_secs(60);
