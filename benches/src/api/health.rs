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
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_benches::full_node::FullNode;
use dwcp_benches::http::Connection;
use dwcp_benches::measure::{median, process_cpu};
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;

fn main() -> Result<()> {
    let scratch = Scratch::new()?;
    let source = scratch.file("source", setting("DWCP_BENCH_MIB", 1024) << 20)?;
    let root = scratch.fresh("sites")?;
    let sender = FullNode::start(&root.join("a"), "left", 0)?;
    let receiver = FullNode::start(&root.join("b"), "right", 0)?;
    sched_setaffinity(Pid::from_raw(0), &core(1)?)?;
    receiver.set_peers(&[(&sender, "")])?;
    sender.set_peers(&[(&receiver, receiver.listen())])?;
    // The first transfer opens the lanes and touches the buffers.
    transfer(&sender, &receiver, &source, &RequestLoad::Off)?;

    let floor = floor()?;
    let mut idle = send_requests(&sender, &floor, IDLE)?;
    let (mut busy, mut times, mut costs) = (Latencies::default(), Vec::new(), Vec::new());
    for round in 0..setting("DWCP_BENCH_ROUNDS", 10) {
        let requests = RequestLoad::Steady(floor.clone());
        // Alternate the order, because the second run inherits the caches and host state of the first.
        let order =
            if round % 2 == 0 { [&RequestLoad::Off, &requests] } else { [&requests, &RequestLoad::Off] };
        let mut sent = Vec::new();
        for requests in order {
            sent.push(transfer(&sender, &receiver, &source, requests)?);
        }
        if round % 2 == 1 {
            sent.reverse();
        }
        let (disturbed, undisturbed) = (sent.remove(1), sent.remove(0));
        times.push(undisturbed.elapsed_s / disturbed.elapsed_s);
        costs.push(disturbed.cpu_s / undisturbed.cpu_s);
        busy.extend(disturbed.answers);
    }
    let (per_s, per_cpu_s) = max_request_rate(&sender)?;

    print("nothing else: floor", &mut idle.floor);
    for (path, answers) in ROUTES.iter().zip(&mut idle.control) {
        print(&format!("nothing else: {path}"), answers);
    }
    let floor_p99 = print("dataplane busy: floor", &mut busy.floor);
    let route = ROUTES.iter().zip(&mut busy.control);
    let p99s: Vec<f64> =
        route.map(|(path, answers)| print(&format!("dataplane busy: {path}"), answers)).collect();
    let p99 = p99s[0];
    let (goodput, cost) = (median(times), median(costs));
    let (ms, floor_ms) = (p99 * 1e3, floor_p99 * 1e3);
    println!(
        "/health p99 while the dataplane's core is saturated: {ms:.3} ms (target 1), {:.2} of the floor's {floor_ms:.3} ms",
        ms / floor_ms
    );
    println!("goodput with {PER_S} requests per second: {goodput:.3} of that without (target 0.99)");
    println!(
        "CPU time of the dataplanes for the same bytes: {cost:.3} of that without requests (target 1.01)"
    );
    println!(
        "one core: {per_s:.0} requests per second (target 10000), {per_cpu_s:.0} per CPU-second of control"
    );
    println!("load {}", load());
    println!(
        "{}",
        serde_json::json!({
            "bench": "health", "p99_ms": ms, "status_p99_ms": p99s[1] * 1e3, "transfers_p99_ms": p99s[2] * 1e3,
            "floor_p99_ms": floor_ms, "goodput_ratio": goodput,
            "cpu_ratio": cost, "requests_per_s": per_s,
            "requests_per_cpu_s": per_cpu_s,
        })
    );
    Ok(())
}

/// Whether requests are sent during a transfer, and the address of the floor server.
#[derive(Debug)]
enum RequestLoad {
    Off,
    Steady(String),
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

/// One transfer.
struct Sent {
    /// The duration that the job reports.
    elapsed_s: f64,
    /// CPU time of both dataplanes.
    cpu_s: f64,
    answers: Latencies,
}

/// Sends the source, optionally with concurrent requests.
fn transfer(from: &FullNode, to: &FullNode, source: &Path, requests: &RequestLoad) -> Result<Sent> {
    let cpu = || -> Result<Duration> { Ok(process_cpu(from.dataplane())? + process_cpu(to.dataplane())?) };
    let arrived = to.incoming().join("source");
    if arrived.exists() {
        std::fs::remove_file(&arrived)?;
    }
    let before = cpu()?;
    let id = from.submit("right", source, LANES)?;
    let mut answers = Latencies::default();
    loop {
        match requests {
            RequestLoad::Off => std::thread::sleep(POLL_INTERVAL),
            RequestLoad::Steady(floor) => answers.extend(send_requests(from, floor, POLL_INTERVAL)?),
        }
        let now = from.transfer(id)?;
        match now["state"].as_str() {
            Some("done") => {
                let elapsed_s = now["elapsed_seconds"].as_f64().unwrap_or(f64::NAN);
                return Ok(Sent { elapsed_s, cpu_s: (cpu()? - before).as_secs_f64(), answers });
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
                answers.control[route].push(control.time(ROUTES[route])?.as_secs_f64());
            } else {
                answers.floor.push(plain.time("/")?.as_secs_f64());
            }
        }
        Ok(answers)
    });
    client.join().map_err(|_| anyhow::anyhow!("the client panicked"))?
}

/// Measures the maximum request rate over several connections, with control alone on its core.
fn max_request_rate(site: &FullNode) -> Result<(f64, f64)> {
    let pid = Pid::from_raw(site.control() as i32);
    sched_setaffinity(pid, &core(1)?)?;
    sched_setaffinity(Pid::from_raw(0), &core(0)?)?;
    let mut connections =
        (0..CONNECTIONS).map(|_| Connection::open(site.api())).collect::<Result<Vec<_>>>()?;
    let (start, before, mut count) = (Instant::now(), process_cpu(site.control())?, 0);
    while start.elapsed() < SATURATION_TIME {
        for connection in &mut connections {
            connection.send("GET", "/health", "")?;
        }
        for connection in &mut connections {
            ensure!(connection.receive()?.0 == 200, "/health does not answer 200");
            count += 1;
        }
    }
    let cpu_s = (process_cpu(site.control())? - before).as_secs_f64();
    Ok((f64::from(count) / start.elapsed().as_secs_f64(), f64::from(count) / cpu_s))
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

/// Prints a line of percentiles and returns the p99 in seconds.
fn print(label: &str, answers: &mut [f64]) -> f64 {
    answers.sort_by(f64::total_cmp);
    let at = |share: f64| answers.get((answers.len() as f64 * share) as usize).copied().unwrap_or(f64::NAN);
    let (p50, p99, p999) = (at(0.5), at(0.99), at(0.999));
    let worst = answers.last().copied().unwrap_or(f64::NAN);
    println!(
        "{label:<38} {:>7} answers  p50 {:>7.3} ms  p99 {:>7.3} ms  p99.9 {:>7.3} ms  most {:>7.3} ms",
        answers.len(),
        p50 * 1e3,
        p99 * 1e3,
        p999 * 1e3,
        worst * 1e3
    );
    p99
}

const ROUTES: [&str; 3] = ["/health", "/api/v1/dwcp/status", "/api/v1/dwcp/transfers"];
const LANES: u16 = 4;
const FLOOR_BYTES: usize = 2560;
const PER_S: u32 = 1000;
const CONNECTIONS: usize = 32;
const IDLE: Duration = Duration::from_secs(2);
const SATURATION_TIME: Duration = Duration::from_secs(3);
/// Interval at which the transfer is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
