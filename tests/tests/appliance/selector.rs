//! The compression selector's model reaches the workers, and a corrupt one does not stop a transfer.
use std::fs;

use dwcp_testkit::{Node, Setup};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::appliance::incoming::succeed;

/// The limit gives the selector a link rate from the first chunk on. Deltas would bypass the selector.
fn settings() -> Value {
    json!({
        "ml": {"compression": {"mode": "learned"}},
        "transport": {"bandwidth_limit": "200Mbps"},
        "compression": {"enable_delta_encoding": false},
    })
}

/// The sum of the samples whose line contains all of `parts`.
fn metric(node: &Node, parts: &[&str]) -> u64 {
    let page = node.until("it serves metrics", || node.text("/metrics"));
    let samples =
        page.lines().filter(|line| !line.starts_with('#') && parts.iter().all(|part| line.contains(part)));
    samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

fn decisions(node: &Node, source: &str) -> u64 {
    metric(node, &["dwcp_ml_decisions_total{", "\"compression\"", source])
}

#[test]
fn the_workers_use_the_model_and_continue_without_a_corrupt_one() {
    let directory = TempDir::new().unwrap();
    let west = Node::start_with(Setup::for_test("west", directory.path()).with(&settings()));
    let east = Node::start("east", directory.path());
    west.set_peer(&east, east.listen());
    east.set_peer(&west, "");
    let send = |first: u32| {
        let last = first + 800_000;
        let script = format!(
            "seq {first} {last} > {first}; $DWCP send {first} east:incoming/ && cmp {first} east/incoming/{first}"
        );
        succeed(&directory, &west, &script);
    };

    send(1_000_000);
    west.until("the model has decided", || (decisions(&west, "\"model\"") > 0).then_some(()));
    let models = directory.path().join("west/state/models");
    let log = west.until("a trial is logged", || {
        fs::read_to_string(models.join("training/compression/trials-2.jsonl"))
            .ok()
            .filter(|log| log.ends_with('\n'))
    });
    assert!(log.starts_with("{\"dwcp.selector-trial/1\":"), "{log}");

    let generation = west.config_generation();
    fs::write(models.join("compression_selector.safetensors"), "corrupt").unwrap();
    west.until("the dataplane drops the model", || (west.config_generation() != generation).then_some(()));
    let heuristic = decisions(&west, "\"heuristic\"");
    send(5_000_000);
    west.until("the heuristic has decided", || {
        (decisions(&west, "\"heuristic\"") >= heuristic + 8).then_some(())
    });
    assert!(metric(&west, &["dwcp_ml_fallbacks_total{", "\"compression\"", "\"missing\""]) >= 8);
}
