//! Malformed requests: mutated, repeated, oversized and truncated. Each gets a proper HTTP status or a closed
//! connection, and the next request is still served.
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

use crate::support;
use crate::support::{Site, TRANSFER};

/// Seeded mutations of real requests. `DWCP_FUZZ_ROUNDS` sets their number.
#[test]
fn mutated_requests_get_a_response_or_a_closed_connection() {
    let site = Site::new();
    let control = site.start();
    let socket = site.path("run/control.sock");
    let requests = [
        request("POST", "/api/v1/dwcp/transfers", TRANSFER),
        request(
            "PATCH",
            "/api/v1/dwcp/config?dry_run=true",
            r#"{"transport.max_streams": 512, "recovery.backoff": ["1s"]}"#,
        ),
        request("GET", "/api/v1/dwcp/transfers?limit=5&state=done&cursor=7", ""),
        request("GET", "/api/v1/dwcp/events?after=1&limit=5&component=jobs", ""),
        request("DELETE", "/api/v1/dwcp/transfers/1", ""),
        request("POST", "/circuit-breaker/reset?peer=paris", ""),
    ];
    let rounds = std::env::var("DWCP_FUZZ_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(600_u64);
    let (mut served, mut refused) = (0, 0);
    for seed in 0..rounds {
        let source = &requests[(seed % requests.len() as u64) as usize];
        let bytes = mutate(source, seed + 1);
        let mut stream = UnixStream::connect(&socket).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        // The server may close the connection before it has read everything.
        let _ = stream.write_all(&bytes);
        stream.shutdown(std::net::Shutdown::Write).unwrap_or(());
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response);
        if response.is_empty() {
            continue;
        }
        let head = String::from_utf8_lossy(&response[..response.len().min(15)]).into_owned();
        let status: u16 = head.split(' ').nth(1).and_then(|text| text.parse().ok()).unwrap_or_else(|| {
            panic!("seed {seed}: no HTTP: {head:?} for {:?}", String::from_utf8_lossy(&bytes))
        });
        assert!(
            status != 500 && status != 504,
            "seed {seed}: {status} for {:?}",
            String::from_utf8_lossy(&bytes)
        );
        if status < 400 { served += 1 } else { refused += 1 }
    }
    assert!(served > 0 && refused > 0, "{served} served, {refused} refused: too weak or too strong");
    assert_eq!(control.get("/live").status, 200);
    assert_eq!(control.get("/api/v1/dwcp/config").json()["config"]["transport.max_streams"], 256);
}

fn request(method: &str, path: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-type: application/json\r\nx-request-id: a-b\r\nidempotency-key: k{length}\r\ncontent-length: {length}\r\n\r\n{body}")
        .into_bytes()
}

fn mutate(source: &[u8], seed: u64) -> Vec<u8> {
    let mut random = SplitMix64::seed_from_u64(seed);
    let mut next = |bound: usize| (random.next_u64() % bound.max(1) as u64) as usize;
    let words = [
        "\r\n",
        "\0",
        "content-length: 99999999999\r\n",
        "transfer-encoding: chunked\r\n",
        "{",
        "\"",
        "%00",
        "%",
        "[[[[",
        "18446744073709551616",
        "-1",
        "host: x\r\n",
        "\u{fffd}",
        "/../",
        "GET / HTTP/1.1\r\n\r\n",
        "null",
        "expect: 100-continue\r\n",
    ];
    let mut bytes = source.to_vec();
    for _ in 0..=next(3) {
        let at = next(bytes.len());
        let end = (at + next(24)).min(bytes.len());
        match next(5) {
            0 => bytes[at] ^= 1 << next(8),
            1 => drop(bytes.drain(at..end)),
            2 => {
                let run = bytes[at..end].to_vec();
                bytes.splice(at..at, run);
            }
            3 => drop(bytes.splice(at..at, words[next(words.len())].bytes())),
            _ => bytes.truncate(at.max(1)),
        }
        if bytes.is_empty() {
            bytes.push(b'G');
        }
    }
    bytes
}

#[test]
fn repeated_idempotency_key_creates_one_transfer() {
    let site = Site::new();
    let mut control = site.start();
    let submit = |control: &support::Control, key: &str, body: &str| {
        let headers = ["host: localhost", &format!("idempotency-key: {key}")];
        control.request_tcp("POST", "/api/v1/dwcp/transfers", &headers, body)
    };
    let first = submit(&control, "night-1", TRANSFER);
    assert_eq!(first.status, 201, "{}", first.text());
    let again = submit(&control, "night-1", TRANSFER);
    assert_eq!((again.status, &again.json()["id"]), (201, &first.json()["id"]));
    assert_eq!(again.header("idempotent-replayed").as_deref(), Some("true"));
    let other = submit(&control, "night-1", &TRANSFER.replace("in/x", "in/y"));
    assert_eq!((other.status, other.json()["type"].as_str()), (409, Some("urn:dwcp:problem:conflict")));
    assert_ne!(submit(&control, "night-2", TRANSFER).json()["id"], first.json()["id"]);
    for key in ["", "a b", &"x".repeat(65)] {
        assert_eq!(submit(&control, key, TRANSFER).status, 400, "{key:?}");
    }
    control.kill();
    drop(control);
    let control = site.start();
    assert_eq!(
        submit(&control, "night-1", TRANSFER).json()["id"],
        first.json()["id"],
        "the key did not survive"
    );
    let path = format!("/api/v1/dwcp/transfers/{}", first.json()["id"]);
    assert_eq!(control.request("DELETE", &path, "").status, 202);
    control.wait_for_state(first.json()["id"].as_u64().unwrap(), "cancelled");
    assert_eq!(
        submit(&control, "night-1", TRANSFER).json()["id"],
        first.json()["id"],
        "the key ended with the transfer"
    );
}

#[test]
fn concurrent_requests_with_one_key_create_one_transfer() {
    let site = Site::new();
    let control = site.start();
    let ids: std::collections::BTreeSet<String> = std::thread::scope(|scope| {
        let submit = || {
            let headers = ["host: localhost", "idempotency-key: once"];
            let response = control.request_tcp("POST", "/api/v1/dwcp/transfers", &headers, TRANSFER);
            assert!([201, 409].contains(&response.status), "{}", response.text());
            (response.status == 201).then(|| response.json()["id"].to_string())
        };
        let threads: Vec<_> = (0..16).map(|_| scope.spawn(submit)).collect();
        threads.into_iter().filter_map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!(ids.len(), 1, "{ids:?}");
}

#[test]
fn documented_get_endpoints_are_served() {
    let site = Site::new();
    let control = site.start();
    let description = control.get("/openapi.json").json();
    assert!(description["openapi"].as_str().unwrap().starts_with("3.1"), "{description}");
    for (path, methods) in description["paths"].as_object().unwrap() {
        let gettable = methods.get("get").is_some();
        if path.contains('{') || !gettable {
            continue;
        }
        // This endpoint has a required parameter.
        let query = if path.ends_with("/debug/transport") { "?mode=rdma" } else { "" };
        let response = control.get(&format!("{path}{query}"));
        // Cluster endpoints return 404 on a standalone node.
        let is_alone = response.status == 404 && response.json()["title"] == "No cluster";
        assert!(is_alone || [200, 503].contains(&response.status), "{path}: {}", response.status);
    }
}
