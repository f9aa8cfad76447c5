//! `bench selector`: measures `POST /api/v1/compression/select` with 16 KiB samples on an idle node. Targets: p99 within
//! 10 ms, and 1,000 requests per second. The model decides, so every request walks the trees.
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use base64::Engine as _;
use dwcp_benches::full_node::FullNode;
use dwcp_benches::http::Connection;
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use serde_json::{Value, json};

const SELECT: &str = "/api/v1/compression/select";
const SAMPLE_BYTES: usize = 16 << 10;
const LATENCY_REQUESTS: usize = 10_000;
const CONNECTIONS: usize = 16;
const SATURATION_TIME: Duration = Duration::from_secs(3);

fn main() -> Result<()> {
    let scratch = Scratch::new()?;
    let node = FullNode::start(&scratch.fresh("site")?, "left", 0)?;
    let mut connection = Connection::open(node.api())?;
    node.try_configure(&serde_json::json!({"ml": {"compression": {"mode": "learned"}}}))?;
    let request = request();
    let deadline = Instant::now() + Duration::from_secs(10);
    while serde_json::from_slice::<Value>(connection.post(SELECT, &request)?.1)?["source"] != "model" {
        ensure!(Instant::now() < deadline, "the model does not decide");
        std::thread::sleep(Duration::from_millis(50));
    }

    let mut times_ms = Vec::new();
    for _ in 0..LATENCY_REQUESTS {
        let start = Instant::now();
        ensure!(connection.post(SELECT, &request)?.0 == 200, "the selector does not answer 200");
        times_ms.push(start.elapsed().as_secs_f64() * 1e3);
    }
    times_ms.sort_by(f64::total_cmp);
    let (p50_ms, p99_ms) = (times_ms[LATENCY_REQUESTS / 2], times_ms[LATENCY_REQUESTS * 99 / 100]);
    let per_s = max_request_rate(&node, &request)?;

    println!("one connection: p50 {p50_ms:.3} ms, p99 {p99_ms:.3} ms (target 10)");
    println!("{CONNECTIONS} connections: {per_s:.0} requests per second (target 1000)");
    println!("load {}", load());
    println!(
        "{}",
        json!({ "bench": "selector", "p50_ms": p50_ms, "p99_ms": p99_ms, "requests_per_s": per_s })
    );
    Ok(())
}

fn request() -> String {
    let lines =
        (0_u64..).flat_map(|line| format!("request {line} took {} ms\n", line * line % 997).into_bytes());
    let sample =
        base64::engine::general_purpose::STANDARD.encode(lines.take(SAMPLE_BYTES).collect::<Vec<_>>());
    json!({ "sample": sample, "link_bytes_per_s": 12_500_000 }).to_string()
}

fn max_request_rate(node: &FullNode, request: &str) -> Result<f64> {
    let mut connections =
        (0..CONNECTIONS).map(|_| Connection::open(node.api())).collect::<Result<Vec<_>>>()?;
    let (start, mut count) = (Instant::now(), 0);
    while start.elapsed() < SATURATION_TIME {
        for connection in &mut connections {
            connection.send("POST", SELECT, request)?;
        }
        for connection in &mut connections {
            ensure!(connection.receive()?.0 == 200, "the selector does not answer 200");
            count += 1;
        }
    }
    Ok(f64::from(count) / start.elapsed().as_secs_f64())
}
