//! `bench selector`: measures `POST /api/v1/compression/select` with 16 KiB samples on an idle node. Targets: p99 within
//! 10 ms, and 1,000 requests per second. The model decides, so every request walks the trees.
use anyhow::{Result, ensure};
use base64::Engine as _;
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::try_until;
use serde_json::{Value, json};

use crate::harness::full_node::FullNode;
use crate::harness::http::{Connection, saturate};
use crate::harness::measure::timed;
use crate::runner::statistics::latency_stats;
use crate::runner::{Build, Runner, Scenario, Stats, at_least, at_most};

const SELECT: &str = "/api/v1/compression/select";
const SAMPLE_BYTES: usize = 16 << 10;
const LATENCY_REQUESTS: usize = 10_000;
const CONNECTIONS: usize = 16;

pub(super) fn run(runner: &Runner) -> Result<()> {
    runner.run(Scenario::new("16 KiB samples").dwcp("dwcp", measure));
    Ok(())
}

fn measure(build: &Build) -> Result<Stats> {
    let scratch = Scratch::new()?;
    let node = FullNode::start(build, scratch.path(), "left", 0)?;
    let mut connection = Connection::open(node.api())?;
    node.try_configure(&json!({"ml": {"compression": {"mode": "learned"}}}))?;
    let request = request();
    try_until("the model decides", || {
        let response: Value = serde_json::from_slice(connection.post(SELECT, &request)?.1)?;
        ensure!(response["source"] == "model", "{response}");
        Ok(())
    })?;
    let mut post = || {
        ensure!(connection.post(SELECT, &request)?.0 == 200, "the selector does not answer 200");
        Ok(())
    };
    let seconds = (0..LATENCY_REQUESTS).map(|_| timed(&mut post)).collect::<Result<Vec<_>>>()?;
    let rate = saturate(&node, CONNECTIONS, at_least(1000.0), |open| open.send("POST", SELECT, &request))?;
    Ok(latency_stats(&seconds, at_most(10.0)).join(rate))
}

fn request() -> String {
    let lines =
        (0_u64..).flat_map(|line| format!("request {line} took {} ms\n", line * line % 997).into_bytes());
    let sample =
        base64::engine::general_purpose::STANDARD.encode(lines.take(SAMPLE_BYTES).collect::<Vec<_>>());
    json!({ "sample": sample, "link_bytes_per_s": 12_500_000 }).to_string()
}
