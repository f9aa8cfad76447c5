//! `bench health`: measures control's latency for `/health` and occasional API requests while a transfer saturates the
//! dataplanes' core. It also measures the effect of those requests on the transfer, and control's request rate on one
//! core. Targets: p99 within 1 ms, goodput within 1 % at 1,000 requests per second, and 10,000 requests per second.
//!
//! Both sides' workers share core 0. Control and the client use core 1, since control avoids the workers' cores. The
//! effect on the transfer is also measured as the dataplanes' CPU time, because transfer durations vary by more than
//! the target. The client sends on a fixed schedule, with SCHED_FIFO if permitted. It also queries the *floor server*,
//! a thread that only returns a fixed response. No server on this machine can have a lower latency at that moment.
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use dwcp_testkit::bench::Scratch;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;

use crate::harness::full_node::FullNode;
use crate::harness::http::{Connection, saturate};
use crate::harness::measure::process_cpu;
use crate::runner::statistics::{latency_stats, percentile};
use crate::runner::{Runner, Scenario, Stats, at_least, at_most, setting, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    let scratch = Scratch::new()?;
    let source = scratch.file("source", setting("DWCP_BENCH_MIB", 1024) << 20)?;
    let root = scratch.fresh("sites")?;
    let sender = FullNode::start(&runner.build, &root.join("a"), "left", 0)?;
    let receiver = FullNode::start(&runner.build, &root.join("b"), "right", 0)?;
    sched_setaffinity(Pid::from_raw(0), &core(1)?)?;
    receiver.set_peers(&[(&sender, "")])?;
    sender.set_peers(&[(&receiver, receiver.listen())])?;
    // The first transfer opens the lanes and touches the buffers.
    let undisturbed = || {
        transfer(&sender, &receiver, &source, || {
            sleep(POLL_INTERVAL);
            Ok(())
        })
    };
    undisturbed()?;

    let floor = floor()?;
    let idle = send_requests(&sender, &floor, IDLE)?;
    let mut busy = Latencies::default();
    let mut request = || send_requests(&sender, &floor, POLL_INTERVAL).map(|more| busy.extend(more));
    let scenario = Scenario::new("a transfer")
        .rounds(10)
        .alternating()
        .own("no requests", undisturbed)
        .own("1,000 requests/s", || transfer(&sender, &receiver, &source, &mut request))
        .speed("speed", "s", "no requests")
        .target(at_least(0.99));
    runner.run(scenario.ratio("CPU ratio", "CPU s", "no requests").target(at_most(1.01)));

    runner.table("Latency");
    for (state, latencies) in [("nothing else", &idle), ("dataplane busy", &busy)] {
        for (route, seconds) in
            ROUTES.into_iter().zip(&latencies.control).chain([("floor", &latencies.floor)])
        {
            let stats = latency_stats(seconds, (route == "/health").then_some(at_most(1.0)));
            runner
                .record(&format!("{state}: {route}"), stats.and("p99.9 ms", 1e3 * percentile(seconds, 99.9)));
        }
    }

    runner.table("Control alone on its core");
    sched_setaffinity(Pid::from_raw(sender.control().cast_signed()), &core(1)?)?;
    sched_setaffinity(Pid::from_raw(0), &core(0)?)?;
    let rate = saturate(&sender, CONNECTIONS, at_least(10_000.0), |open| open.send("GET", "/health", ""))?;
    runner.record("/health", rate);
    Ok(())
}

/// Response times in seconds: of the floor server, and of control for each of [`ROUTES`].
#[derive(Debug, Default)]
struct Latencies {
    floor: Vec<f64>,
    control: [Vec<f64>; ROUTES.len()],
}

impl Latencies {
    fn extend(&mut self, more: Self) {
        self.floor.extend(more.floor);
        for (all, more) in self.control.iter_mut().zip(more.control) {
            all.extend(more);
        }
    }
}

/// Starts a thread that only returns a response as large as that of `/health`. Returns its address.
fn floor() -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || -> Result<()> {
        let response =
            format!("HTTP/1.1 200 OK\r\ncontent-length: {FLOOR_BYTES}\r\n\r\n{}", " ".repeat(FLOOR_BYTES));
        loop {
            let (mut stream, _) = listener.accept()?;
            stream.set_nodelay(true)?;
            let mut request = [0; 1024];
            // Each request is one segment. At EOF, accept the next connection.
            while stream.read(&mut request).is_ok_and(|length| length > 0) {
                stream.write_all(response.as_bytes())?;
            }
        }
    });
    Ok(address)
}

/// Sends the source, and calls `meanwhile` between the polls. The time is the one that the job reports.
fn transfer(
    from: &FullNode,
    to: &FullNode,
    source: &Path,
    mut meanwhile: impl FnMut() -> Result<()>,
) -> Result<Stats> {
    let cpu = || -> Result<Duration> { Ok(process_cpu(from.dataplane())? + process_cpu(to.dataplane())?) };
    let arrived = to.incoming().join("source");
    if arrived.exists() {
        std::fs::remove_file(&arrived)?;
    }
    let before = cpu()?;
    let id = from.submit("right", source, LANES)?;
    loop {
        meanwhile()?;
        let now = from.transfer(id)?;
        match now["state"].as_str() {
            Some("done") => {
                let elapsed_s = now["elapsed_seconds"].as_f64().unwrap_or(f64::NAN);
                return Ok(stat("s", elapsed_s).and("CPU s", (cpu()? - before).as_secs_f64()));
            }
            Some("failed" | "partial" | "cancelled") => anyhow::bail!("the transfer ended: {now}"),
            _ => {}
        }
    }
}

/// Sends requests on a fixed schedule for `time`, alternating between control and the floor server.
fn send_requests(site: &FullNode, floor: &str, time: Duration) -> Result<Latencies> {
    let (address, floor) = (site.api().to_owned(), floor.to_owned());
    let client = std::thread::spawn(move || -> Result<Latencies> {
        raise_priority();
        let (mut control, mut plain) = (Connection::open(&address)?, Connection::open(&floor)?);
        control.time(ROUTES[0])?;
        plain.time("/")?;
        let start = Instant::now();
        let mut answers = Latencies::default();
        for request_number in 0.. {
            let due = start + Duration::from_secs(1) / (2 * PER_S) * request_number;
            if due >= start + time {
                break;
            }
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            // Latency is measured from the actual send, so a slow response from one server does not inflate the next
            // latency of the other.
            if request_number % 2 == 0 {
                // Health probes are constant; operator requests are occasional.
                let route = match request_number / 2 % 10 {
                    3 => 1,
                    7 => 2,
                    _ => 0,
                };
                answers.control[route].push(control.time(ROUTES[route])?);
            } else {
                answers.floor.push(plain.time("/")?);
            }
        }
        Ok(answers)
    });
    client.join().map_err(|_| anyhow::anyhow!("the client panicked"))?
}

fn core(number: usize) -> Result<CpuSet> {
    let mut set = CpuSet::new();
    set.set(number)?;
    Ok(set)
}

/// Without permission for real-time priority, the results include the client's scheduling delay.
fn raise_priority() {
    if let Err(error) = dwcp_sys::scheduling::raise_priority() {
        println!("bench health: the client runs without real-time priority: {error}");
    }
}

const ROUTES: [&str; 3] = ["/health", "/api/v1/dwcp/status", "/api/v1/dwcp/transfers"];
const LANES: u16 = 4;
const FLOOR_BYTES: usize = 2560;
const PER_S: u32 = 1000;
const CONNECTIONS: usize = 32;
const IDLE: Duration = Duration::from_secs(2);
/// Interval at which the transfer is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
