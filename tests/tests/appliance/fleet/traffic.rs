//! The traffic counters of real nodes agree with the bytes that were delivered, and the fleet view with the workers.
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;

use dwcp_testkit::{Fleet, Node, dwcp};
use serde_json::json;

use super::data::{assert_same, write_random};

const LARGE_BYTES: usize = 2_000_003;
const SMALL_BYTES: usize = 3001;
const SMALL_FILES: usize = 100;

#[test]
fn both_ends_count_the_content_of_every_kind_of_payload() {
    // With one lane, no chunk is hedged. The rate limit makes deltas worthwhile on loopback.
    let fleet = Fleet::form_with(2, |_| {
        json!({
            "transport": {"min_streams": 1, "initial_streams": 1, "max_streams": 1, "pacing_rate": "80Mbps"},
            "compression": {"enable_adaptive": false},
        })
    });
    let source = fleet[0].export("builds", "--members all");
    let destination = fleet[1].export("data", "--access write --members all");
    let mut meter = Meter { fleet: &fleet, delivered_bytes: 0, wire_bytes: 0 };

    // The two commands get different content, so that neither can reuse the files of the other.
    for (seed, command) in [(1000, "send builds"), (2000, "copy paris:builds")] {
        let path = |kind: &str| source.join(format!("{kind}-{seed}"));
        let mut deliver = |kind: &str, bytes: usize| {
            let words = format!("{command}/{kind}-{seed} lyon:data/");
            fleet[0].ok(&words);
            assert_same(&path(kind), &destination.join(format!("{kind}-{seed}")));
            meter.assert_counted(&words, bytes)
        };
        write_random(&path("large"), LARGE_BYTES, seed);
        assert!(deliver("large", LARGE_BYTES) > LARGE_BYTES);

        for number in 1..=SMALL_FILES {
            write_random(&path("small").join(number.to_string()), SMALL_BYTES, seed + number as u64);
        }
        deliver("small", SMALL_FILES * SMALL_BYTES);

        let text: String = (0..100_000).map(|line| format!("line {line} of text {seed}\n")).collect();
        fs::write(path("text"), &text).unwrap();
        assert!(deliver("text", text.len()) < text.len() / 2, "{command}: the text was not compressed");

        let edited_bytes = edit_throughout(&path("large"));
        assert!(deliver("large", edited_bytes) < edited_bytes / 2, "{command}: no delta was sent");
    }

    let stream = source.join("stream");
    write_random(&stream, LARGE_BYTES, 1);
    let mut command = dwcp();
    command.arg("--socket").arg(fleet[0].home.join("run/control.sock"));
    command.args(["send", "-", "lyon:data/stream"]).stdin(File::open(&stream).unwrap());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_same(&stream, &destination.join("stream"));
    meter.assert_counted("a stream", LARGE_BYTES);
}

#[test]
fn the_fleet_view_counts_the_traffic_of_an_order_once() {
    let fleet = Fleet::form_with(2, |_| json!({"transport": {"pacing_rate": "1Mbps"}}));
    // At this rate, the order outlasts the test.
    write_random(&fleet[0].export("builds", "--members all").join("large"), 24 << 20, 1);
    fleet[1].export("data", "--access write --members all");
    let _copy = fleet[0].spawn("copy paris:builds/large lyon:data/");
    fleet[1].until("the order runs", || {
        let order = fleet[1].get("/api/v1/dwcp/orders/1")?;
        (order["bytes_done"].as_u64()? > 0).then_some(())
    });
    for (member, field) in fleet.iter().zip(["send_rate_bytes_per_s", "receive_rate_bytes_per_s"]) {
        // The view shows an earlier sample than the status does.
        let mut worker_rates = BTreeSet::new();
        member.until("the fleet view shows the rate of its only worker", || {
            worker_rates.insert(member.get("/api/v1/dwcp/status")?["cores"][0][field].as_u64()?);
            let view = member.get("/api/v1/dwcp/fleet")?;
            let own = view["members"].as_array()?.iter().find(|listed| listed["name"] == member.name)?;
            own["traffic"][field].as_u64().filter(|rate| *rate > 0 && worker_rates.contains(rate))
        });
    }
}

/// The totals of the deliveries from the first member to the second.
struct Meter<'a> {
    fleet: &'a Fleet,
    delivered_bytes: usize,
    wire_bytes: usize,
}

impl Meter<'_> {
    /// Asserts that both ends have counted exactly `bytes` more content. Returns the bytes that this took on the wire.
    fn assert_counted(&mut self, payload: &str, bytes: usize) -> usize {
        self.delivered_bytes += bytes;
        for (member, name) in self.fleet.iter().zip(["plain_bytes_sent", "plain_bytes_received"]) {
            // Control reads the counters periodically.
            let counted = member.until(&format!("{name} includes {payload}"), || {
                Some(counter(member, name)).filter(|counted| *counted >= self.delivered_bytes)
            });
            assert_eq!(counted, self.delivered_bytes, "{name} after {payload}");
        }
        assert_eq!(counter(&self.fleet[0], "plain_bytes_received"), 0, "{payload}");
        assert_eq!(counter(&self.fleet[1], "plain_bytes_sent"), 0, "{payload}");
        let before = std::mem::replace(&mut self.wire_bytes, counter(&self.fleet[1], "bytes_received"));
        self.wire_bytes - before
    }
}

/// A counter of the member's only worker.
fn counter(member: &Node, name: &str) -> usize {
    let stats = member.get("/api/v1/dwcp/stats").unwrap();
    stats["cores"][0]["counters"][name].as_u64().unwrap() as usize
}

/// Changes a byte in every chunk and piece of a file, so that none is skipped. Returns the file's new size.
fn edit_throughout(path: &Path) -> usize {
    let mut content = fs::read(path).unwrap();
    content.iter_mut().step_by(64 << 10).for_each(|byte| *byte ^= 1);
    content.push(0);
    fs::write(path, &content).unwrap();
    content.len()
}
