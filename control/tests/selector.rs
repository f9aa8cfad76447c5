//! The compression selector's REST service, on the main API and on its own listener.
use std::io::{Read, Write};
use std::net::TcpStream;

use base64::Engine as _;
use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::support::{Control, Site};

const SELECT: &str = "/api/v1/compression/select";

fn sample(bytes: &[u8]) -> String {
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

fn text() -> String {
    let lines = (0..2000_u32).map(|line| format!("request {line} took {} ms\n", line * line % 997));
    sample(lines.collect::<String>().as_bytes())
}

fn select(control: &Control, request: &Value) -> Value {
    let response = control.request("POST", SELECT, &request.to_string());
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

#[test]
fn the_choice_follows_the_link_and_names_its_source() {
    let site = Site::new();
    site.configure("ml: {compression: {mode: learned}}\n");
    let control = site.start();
    let slow = select(&control, &json!({ "sample": text(), "link_bytes_per_s": 1_000_000 }));
    assert_eq!(
        [&slow["codec"], &slow["source"], &slow["reason"]],
        [&json!("zstd"), &json!("model"), &Value::Null]
    );
    assert!(slow["expected_ratio"].as_f64().unwrap() > 2.0 && slow["model"].is_string(), "{slow}");
    assert_eq!(
        select(&control, &json!({ "features": slow["features"], "link_bytes_per_s": 1_000_000 })),
        slow
    );
    let fast = select(&control, &json!({ "sample": text(), "link_bytes_per_s": 100_000_000_000_u64 }));
    assert_eq!((&fast["codec"], fast["expected_ratio"].as_f64()), (&json!("none"), Some(1.0)));
    let short =
        select(&control, &json!({ "sample": text(), "link_bytes_per_s": 1_000_000, "chunk_bytes": 100 }));
    assert_eq!([&short["source"], &short["reason"]], ["heuristic", "short_chunk"]);

    let metrics = control.get("/metrics").text();
    assert!(metrics.contains("\ndwcp_hde_selector_requests_total 4\n"), "{metrics}");
    assert!(!metrics.contains("\ndwcp_hde_selector_accuracy "), "nothing has been scored");
    assert_eq!(control.get("/api/v1/dwcp/audit").json()["entries"], json!([]));
}

#[test]
fn by_default_the_model_decides_except_for_repetitive_text() {
    let site = Site::new();
    let control = site.start();
    let decided = |bytes: Vec<u8>| {
        let answer = select(&control, &json!({ "sample": sample(&bytes), "link_bytes_per_s": 1_000_000 }));
        json!([answer["source"], answer["reason"]])
    };
    let records = (0..9000_u32).flat_map(|id| (id * id).to_le_bytes());
    assert_eq!(decided(records.collect()), json!(["model", null]));
    let xml = (0..2000).flat_map(|id| format!("<item enabled=\"true\"><id>{id}</id></item>\n").into_bytes());
    assert_eq!(decided(xml.collect()), json!(["heuristic", "repetitive_text"]));
}

#[test]
fn an_invalid_request_is_refused_with_its_cause() {
    let site = Site::new();
    let control = site.start();
    for (request, cause) in [
        (json!({ "sample": text() }), "link_bytes_per_s"),
        (json!({ "sample": text(), "link_bytes_per_s": 0 }), "at least 1"),
        (json!({ "link_bytes_per_s": 1 }), "either sample or features"),
        (json!({ "sample": "?", "link_bytes_per_s": 1 }), "base64"),
        (json!({ "sample": "", "link_bytes_per_s": 1 }), "0 bytes"),
        (json!({ "sample": sample(&vec![0; (512 << 10) + 1]), "link_bytes_per_s": 1 }), "524288"),
        (json!({ "features": { "entropy": 0.5 }, "link_bytes_per_s": 1 }), "lz4_ratio"),
        (json!({ "sample": text(), "link_bytes_per_s": 1, "cores": u32::MAX }), "1024"),
    ] {
        let response = control.request("POST", SELECT, &request.to_string());
        assert!(response.status == 400 && response.text().contains(cause), "{cause}: {}", response.text());
    }
    let largest = select(&control, &json!({ "sample": sample(&vec![0; 512 << 10]), "link_bytes_per_s": 1 }));
    assert_eq!(largest["reason"], Value::Null);
}

/// Sends a request to the selector's own listener, and returns the status and the body.
fn exchange(address: &str, head: &str, body: &str) -> (u16, Value) {
    let mut socket = TcpStream::connect(address).unwrap();
    let length = body.len();
    let request =
        format!("{head}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}");
    socket.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), serde_json::from_str(body).unwrap())
}

fn selector_address(control: &Control) -> String {
    until("the selector's listener", || {
        let logs = control.get("/api/v1/dwcp/logs").text();
        let (_, rest) = logs.split_once("selector listening on ")?;
        Some(rest.split('"').next()?.to_owned())
    })
}

#[test]
fn its_own_listener_serves_only_health_and_selection_and_survives_a_corrupt_model() {
    let site = Site::new();
    site.configure("selector: {listen: \"127.0.0.1:0\"}\n");
    let control = site.start();
    let address = selector_address(&control);
    let get = |path: &str| exchange(&address, &format!("GET {path} HTTP/1.0\r\nhost: localhost"), "");
    let post =
        |host: &str, body: &str| exchange(&address, &format!("POST {SELECT} HTTP/1.0\r\nhost: {host}"), body);
    let request = json!({ "sample": sample(b"abc"), "link_bytes_per_s": 1_000_000 }).to_string();
    let (status, health) = get("/health");
    assert_eq!((status, &health["status"], &health["model_loaded"]), (200, &json!("healthy"), &json!(true)));
    assert_eq!(post("localhost", &request).1["model"], health["model_version"]);
    assert_eq!(post("other.example", "").0, 403);
    assert_eq!(get("/api/v1/dwcp/status").0, 404);

    std::fs::create_dir_all(site.path("state/models")).unwrap();
    std::fs::write(site.path("state/models/compression_selector.safetensors"), "corrupt").unwrap();
    let health = until("the model to be rejected", || {
        Some(get("/health").1).filter(|now| now["model_loaded"] == false)
    });
    assert_eq!(health["status"], "degraded");
    assert_eq!(post("localhost", &request).1["reason"], "missing");
}
