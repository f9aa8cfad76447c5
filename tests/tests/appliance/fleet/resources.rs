//! `resources.*` and trace export on real nodes.
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::Duration;

use dwcp_testkit::Fleet;
use serde_json::{Value, json};

use super::data::write_random;

/// A collector that accepts one request.
pub(super) fn collector() -> (String, mpsc::Receiver<Value>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/v1/traces", listener.local_addr().unwrap());
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        let head: Vec<String> =
            (&mut stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        assert_eq!(head[0], "POST /v1/traces HTTP/1.1");
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        let mut body = vec![0; length.parse().unwrap()];
        stream.read_exact(&mut body).unwrap();
        stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
        sender.send(serde_json::from_slice(&body).unwrap()).unwrap();
    });
    (url, receiver)
}

#[test]
fn limits_apply_and_a_transfer_is_traced() {
    let (endpoint, requests) = collector();
    let settings = json!({
        "dataplane": {"workers": 2},
        "resources": {"cpu": {"limit": 1}, "memory": {"limit": "256MiB"}, "network": {"bandwidth_limit": "4Mbps"}},
        "monitoring": {"enable_tracing": true, "tracing_sample_rate": 1, "tracing_endpoint": endpoint},
    });
    let fleet = Fleet::form_with(2, |index| if index == 0 { settings.clone() } else { json!({}) });
    fleet[1].export("data", "--access write --members all");
    write_random(&fleet[0].home.join("private-name"), 2 << 20, 1);
    fleet[0].until("the member is a peer", || (fleet[0].run("ping lyon").code == 0).then_some(()));
    fleet[0].ok("send private-name lyon:data/");

    let request = requests.recv_timeout(Duration::from_secs(120)).unwrap();
    let spans = request["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().unwrap();
    assert_eq!(Vec::from_iter(spans.iter().map(|span| &span["name"])), ["send", "queued", "running"]);
    assert_eq!(spans[2]["parentSpanId"], spans[0]["spanId"]);
    assert!(!request.to_string().contains("private-name"));
    // The limit makes the transfer take four seconds. A busy host can only make it longer.
    let time = |name: &str| spans[0][name].as_str().unwrap().parse::<u64>().unwrap();
    assert!(time("endTimeUnixNano") - time("startTimeUnixNano") > 2_000_000_000, "{request}");

    let metrics = fleet[0].request("GET", "/metrics", None).unwrap().1;
    assert_eq!(metrics.matches("\ndwcp_dataplane_core_streams{").count(), 1);
    assert!(
        metrics.contains("\ndwcp_cpu_limit_cores 1\n")
            && metrics.contains("\ndwcp_memory_limit_bytes 268435456\n")
    );
    assert!(!metrics.contains("\ndwcp_dataplane_cpu_seconds_total 0\n"));
}
