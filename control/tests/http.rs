//! The HTTP interface as anonymous clients, scripts and web pages see it.
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use dwcp_abi::ipc::{Outcome, TUNNEL_TARGET_DSCP};
use dwcp_abi::shm::{NodeCounter, NodeStats};
use dwcp_testkit::{Need, require, until};
use nix::sys::socket::{setsockopt, sockopt};

use crate::support;
use crate::support::dataplane::{FakeDataplane, Received};
use crate::support::{Site, TRANSFER};

const TRANSFERS: &str = "/api/v1/dwcp/transfers";

fn filtered(filters: &str) -> String {
    TRANSFER.replace(r#""direction""#, &format!(r#""options":{{"filters":[{filters}]}},"direction""#))
}

fn exclude(bytes: usize) -> String {
    format!(r#"{{"exclude":"{}"}}"#, "x".repeat(bytes))
}

#[test]
fn every_error_is_a_problem_document() {
    let site = Site::new();
    let control = site.start();
    let cases = [
        ("GET", "/helth", "", 404, "urn:dwcp:problem:unknown-endpoint"),
        ("PUT", "/health", "", 405, "urn:dwcp:problem:unknown-endpoint"),
        ("GET", "/api/v1/dwcp/transfers/77", "", 404, "urn:dwcp:problem:unknown-transfer"),
        ("GET", "/api/v1/dwcp/debug/latency?peer=zz", "", 404, "urn:dwcp:problem:unknown-peer"),
        ("GET", "/api/v1/dwcp/transfers/../x", "", 404, "urn:dwcp:problem:unknown-endpoint"),
        ("GET", "/api/v1/dwcp/transfers?limit=0", "", 400, "urn:dwcp:problem:invalid-request"),
        ("GET", "/api/v1/dwcp/transfers?colour=red", "", 400, "urn:dwcp:problem:invalid-request"),
        ("POST", TRANSFERS, "{", 400, "urn:dwcp:problem:invalid-request"),
        ("POST", TRANSFERS, r#"{"direction":"send"}"#, 400, "urn:dwcp:problem:invalid-request"),
        ("POST", TRANSFERS, &TRANSFER.replace("/srv/a", "srv/a"), 422, "urn:dwcp:problem:invalid-request"),
        (
            "POST",
            TRANSFERS,
            &TRANSFER.replace(r#""/srv/a","/srv/b""#, ""),
            422,
            "urn:dwcp:problem:invalid-request",
        ),
        ("POST", TRANSFERS, &TRANSFER.replace("paris", "pariss"), 422, "urn:dwcp:problem:unknown-peer"),
        ("POST", TRANSFERS, &filtered(r#"{"exclude":""}"#), 400, "urn:dwcp:problem:invalid-request"),
        ("POST", TRANSFERS, &filtered(r#"{"include":"x[y"}"#), 400, "urn:dwcp:problem:invalid-request"),
        ("POST", TRANSFERS, &filtered(&exclude(1024)), 400, "urn:dwcp:problem:invalid-request"),
        (
            "POST",
            TRANSFERS,
            &filtered(&vec![exclude(1); 257].join(",")),
            422,
            "urn:dwcp:problem:invalid-request",
        ),
        (
            "POST",
            TRANSFERS,
            &TRANSFER.replace("/srv/a", &"/x".repeat(5000)),
            400,
            "urn:dwcp:problem:invalid-request",
        ),
    ];
    for (method, path, body, status, kind) in cases {
        let response = control.request(method, path, body);
        assert_eq!(response.status, status, "{method} {path} {body:.80}: {}", response.text());
        assert_eq!(response.header("content-type").unwrap(), "application/problem+json");
        let problem = response.json();
        assert_eq!(problem["type"], kind, "{problem}");
        assert_eq!(problem["status"], status);
        assert_eq!(problem["request_id"].as_str(), response.header("x-request-id").as_deref());
    }
    assert_eq!(control.request("GET", "/helth", "").json()["nearest"], "/health");
    assert_eq!(
        control.request("POST", TRANSFERS, &TRANSFER.replace("paris", "pariss")).json()["nearest"],
        "paris"
    );
    let large = format!("{{\"peer\":\"{}\"}}", "x".repeat(2 << 20));
    assert_eq!(control.request("POST", "/api/v1/dwcp/tunnels", &large).status, 413);
    // A transfer may have long lists.
    assert_eq!(control.request("POST", TRANSFERS, &large.repeat(32)).status, 413);
    let long = vec![r#""/a""#; 1 << 16];
    let sources = TRANSFER.replace(r#""/srv/a","/srv/b""#, &long.join(","));
    assert_eq!(control.request("POST", TRANSFERS, &sources).status, 422);
}

#[test]
fn cross_origin_and_untrusted_requests_are_rejected() {
    let site = Site::new();
    let control = site.start();
    let status = "/api/v1/dwcp/status";
    let request = |headers: &[&str]| control.request_tcp("GET", status, headers, "").status;
    assert_eq!(request(&["host: localhost:8080"]), 200);
    assert_eq!(request(&["host: evil.example"]), 403);
    assert_eq!(request(&["host: localhost", "origin: https://evil.example"]), 403);
    assert_eq!(request(&["host: localhost", "sec-fetch-site: cross-site"]), 403);
    assert_eq!(control.request_tcp("POST", TRANSFERS, &["host: evil.example"], TRANSFER).status, 403);
    assert_eq!(
        control.request_tcp("POST", "/circuit-breaker/reset", &["host: evil.example"], "").status,
        403
    );
    for public in ["/health", "/live", "/metrics", "/circuit-breaker/state"] {
        assert_eq!(control.request_tcp("GET", public, &["host: evil.example"], "").status, 200, "{public}");
    }
    let form = control.request_tcp("POST", TRANSFERS, &["host: localhost", "content-type: text/plain"], "");
    assert_eq!(form.status, 415);

    site.configure("security: {trust_loopback: false}\n");
    let strict = Site::new();
    strict.configure("security: {trust_loopback: false}\n");
    let control = strict.start();
    assert_eq!(control.request_tcp("GET", status, &["host: localhost"], "").status, 403);
    assert_eq!(control.get(status).status, 200);
}

/// The dataplane makes the tunnel's connection, and runs as a fully privileged user.
#[test]
fn tunnelled_requests_are_not_trusted_as_local() {
    let site = Site::new();
    let control = site.start();
    let request = |path: &str, dscp: u8| {
        let mut stream = TcpStream::connect(&control.address).unwrap();
        setsockopt(&stream, sockopt::Ipv4Tos, &(i32::from(dscp) << 2)).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").unwrap();
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line).unwrap();
        line.split(' ').nth(1).unwrap().parse::<u16>().unwrap()
    };
    assert_eq!(request("/api/v1/auth/keys", 0), 200);
    assert_eq!(request("/api/v1/auth/keys", TUNNEL_TARGET_DSCP), 403);
    assert_eq!(request("/api/v1/dwcp/status", TUNNEL_TARGET_DSCP), 403);
    assert_eq!(request("/live", TUNNEL_TARGET_DSCP), 200);
}

/// Every local user can connect to the port, but other users have no role until the operator gives them one.
#[test]
fn other_local_users_have_only_the_role_that_the_operator_gives_them() {
    if !require(&[Need::OtherUsers]) {
        return;
    }
    let site = Site::new();
    let control = site.start();
    let request = |method: &str, path: &str| {
        let (host, port) = control.address.rsplit_once(':').unwrap();
        let script = format!(
            "exec 3<>/dev/tcp/{host}/{port}; \
             printf '{method} {path} HTTP/1.1\\r\\nhost: localhost\\r\\nconnection: close\\r\\n\\r\\n' >&3; head -n1 <&3"
        );
        let mut bash = std::process::Command::new("bash");
        let output = bash.current_dir("/").args(["-c", &script]).uid(65534).output().unwrap();
        let line = String::from_utf8_lossy(&output.stdout).into_owned();
        line.split(' ').nth(1).unwrap_or_else(|| panic!("{output:?}")).parse::<u16>().unwrap()
    };
    assert_eq!(request("GET", "/api/v1/dwcp/status"), 200);
    assert_eq!(request("GET", "/api/v1/dwcp/transfers"), 403);
    assert_eq!(request("POST", "/api/v1/dwcp/drain"), 403);
    assert_eq!(request("GET", "/api/v1/auth/keys"), 403);
    assert_eq!(request("POST", "/circuit-breaker/reset"), 200);
    assert_eq!(control.request_tcp("POST", "/api/v1/dwcp/drain", &["host: localhost"], "").status, 202);
    let audit = control.get("/api/v1/dwcp/audit").json();
    // The reset is on record, but the refused request is not.
    assert_eq!(audit["entries"].as_array().unwrap().len(), 2, "{audit}");
    assert_eq!(audit["entries"][1]["who"], "uid 65534");
    let give = |role: &str| {
        let change = format!(r#"{{"security.loopback_role": "{role}"}}"#);
        assert_eq!(control.request("PATCH", "/api/v1/dwcp/config", &change).status, 200);
    };
    give("read");
    assert_eq!(request("GET", "/api/v1/dwcp/transfers"), 200);
    assert_eq!(request("DELETE", "/api/v1/dwcp/drain"), 403);
    give("operate");
    assert_eq!(request("DELETE", "/api/v1/dwcp/drain"), 200);
}

/// Settings that detect a failure and give up quickly.
const FAIL_FAST: &str =
    "recovery: {max_retries: 2, backoff: [100ms]}\ncircuit_breaker: {failure_threshold: 3}\n";

#[test]
fn health_response_has_a_fixed_length() {
    let site = Site::new();
    site.configure_with("health_check_interval: 1s", FAIL_FAST);
    let control = site.start();
    let length = control.get("/health").body.len();
    assert_eq!(length % 512, 0);
    let dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 2);
    let until = |what: &str, wanted: &dyn Fn(&serde_json::Value) -> bool| {
        until(what, || {
            let response = control.get("/health");
            assert_eq!(response.body.len(), length);
            Some(response.json()).filter(wanted)
        })
    };
    let healthy = until("healthy", &|health| health["status"] == "healthy");
    assert_eq!(healthy["components"]["transport"], "healthy");
    assert_eq!(healthy["components"]["amst_transport"]["status"], "healthy");
    assert_eq!(healthy["circuit_breaker"], "closed");
    assert_eq!(control.get("/ready").status, 200);
    let verbose = control.get("/health?verbose=true").json();
    let parts: Vec<&str> =
        verbose["parts"].as_array().unwrap().iter().map(|part| part["name"].as_str().unwrap()).collect();
    assert_eq!(parts, ["store", "dataplane", "worker 0", "worker 1"]);
    drop(dataplane);
    let unhealthy = until("unhealthy", &|health| health["status"] == "unhealthy");
    assert!(unhealthy["error"].as_str().unwrap().contains("dataplane"), "{unhealthy}");
    assert_eq!(control.get("/health").status, 503);
    assert_eq!(control.get("/live").status, 200);
    let verbose = control.get("/health?verbose=true").json();
    assert!(!verbose["recent_errors"].as_array().unwrap().is_empty(), "{verbose}");
    assert!(verbose["performance"]["cpu_percent"].as_f64().unwrap() >= 0.0, "{verbose}");
}

/// The next periodic check is ten minutes away, so the failure itself must trigger the update.
#[test]
fn dataplane_exit_is_detected_immediately() {
    let site = Site::new();
    site.configure_with("health_check_interval: 10m", "recovery: {backoff: [10m]}\n");
    let control = site.start();
    let dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 2);
    let status = || control.get("/health").json()["status"].as_str().unwrap().to_owned();
    until("healthy", || (status() == "healthy").then_some(()));
    let begin = std::time::Instant::now();
    drop(dataplane);
    until("degraded", || (status() != "healthy").then_some(()));
    let took = begin.elapsed();
    // The target is one second and milliseconds are typical. The margin is for a busy machine.
    assert!(took < std::time::Duration::from_secs(30), "it took {took:?}");
}

/// The worker hangs without exiting, which only its heartbeat reveals.
#[test]
fn stalled_worker_is_reported() {
    let site = Site::new();
    site.configure_with("health_check_interval: 10m", "recovery: {backoff: [10m]}\n");
    let control = site.start();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 2);
    until("healthy", || (control.get("/health").json()["status"] == "healthy").then_some(()));
    dataplane.stop_heartbeats();
    let health = until("degraded", || {
        Some(control.get("/health").json()).filter(|health| health["status"] != "healthy")
    });
    let detail = health["components"]["amst_transport"]["detail"].as_str().unwrap();
    assert!(detail.contains("has been unresponsive for"), "{health}");
}

/// Accept failures must show in health, not only in the dataplane's log.
#[test]
fn a_dataplane_that_cannot_accept_connections_is_degraded_until_it_can() {
    let site = Site::new();
    let control = site.start();
    let dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    // The first failure time always counts as recent; the second is long ago.
    for (failed_ns, wanted, why) in [(u64::MAX, "degraded", "LimitNOFILE"), (1, "healthy", "")] {
        let mut stats = NodeStats::default();
        stats.set(NodeCounter::AcceptFailedNs, failed_ns);
        dataplane.link.node.stats_writer().publish(&stats);
        let detail = until(wanted, || {
            let (state, detail) = control.part("dataplane");
            (state == wanted).then_some(detail)
        });
        assert!(detail.contains(why), "{detail}");
    }
}

#[test]
fn stalled_storage_degrades_the_node_and_is_named_until_it_responds() {
    let site = Site::new();
    let control = site.start();
    let dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let health_once = |status: &str, stalls: &str| {
        dataplane.link.node.stalls_writer().publish(stalls);
        until(status, || {
            let health = control.get("/health").json();
            let is_named = health["error"].as_str().is_some_and(|error| error.contains("storage"));
            (health["status"] == status && is_named != stalls.is_empty()).then_some(health)
        })
    };
    let health = health_once("degraded", "export backups\t12\n/mnt/nfs\t4\n");
    assert_eq!(health["error"], "storage is stalled: export backups for 12 s, /mnt/nfs for 4 s");
    assert_eq!(health["recovery_in_progress"], false);
    assert_eq!(control.part("storage").0, "degraded");
    health_once("healthy", "");
}

#[test]
fn open_breaker_delays_transfers_without_failing_them() {
    let site = Site::new();
    site.configure_with("health_check_interval: 1s", FAIL_FAST);
    let control = site.start();
    let dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    until("ready", || (control.get("/ready").status == 200).then_some(()));
    drop(dataplane);
    until("the breaker to open", || (control.get("/circuit-breaker/state").json() == "open").then_some(()));
    let id = control.submit();
    let breakers = control.get("/api/v1/dwcp/circuit-breakers").json();
    assert_eq!(
        (&breakers["node"]["state"], &breakers["peers"][0]["peer"]),
        (&"open".into(), &"paris".into())
    );
    assert!(breakers["node"]["probes_in_seconds"].as_u64().unwrap() <= 30, "{breakers}");
    assert_eq!(control.request("POST", "/circuit-breaker/reset?peer=rome", "").status, 404);
    assert_eq!(control.request("GET", "/circuit-breaker/reset", "").status, 405);
    let reset = control.request("POST", "/circuit-breaker/reset", "").json();
    assert_eq!((&reset["previous"], &reset["state"]), (&"open".into(), &"closed".into()));
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 2, 1);
    assert_eq!(dataplane.next(), Received::Start { job: id, attempt: 1, peer: "paris".into() });
    dataplane.finish(id, 1, Outcome::Done);
    control.wait_for_state(id, "done");
    let metrics = control.get("/metrics").text();
    assert!(metrics.contains("\ndwcp_peer_circuit_breaker_state{peer=\"paris\"} 0\n"), "{metrics}");
    assert!(!metrics.contains("\ndwcp_manager_recovery_attempts_total 0\n"), "{metrics}");
}

#[test]
fn responses_and_metrics_report_the_dataplane() {
    let site = Site::new();
    let control = site.start();
    let _dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 2);
    let metrics = until("cores in the metrics", || {
        Some(control.get("/metrics").text())
            .filter(|text| text.contains("dwcp_dataplane_core_streams{core=\"1001\",worker=\"1\"} 5"))
    });
    assert!(metrics.contains("\ndwcp_amst_active_streams 10\n"), "{metrics}");
    assert!(metrics.contains("dwcp_amst_send_latency_seconds_bucket{le=\"0.000071\"}"), "{metrics}");
    // Each scrape counts the earlier ones.
    let metrics = control.get("/metrics").text();
    assert!(metrics.contains("dwcp_http_requests_total{route=\"/metrics\",method=\"GET\",code=\"200\"}"));
    // Long polls are excluded from the latency histogram.
    let responses = || {
        let metrics = control.get("/metrics").text();
        let line = metrics.lines().find_map(|line| line.strip_prefix("dwcp_latency_seconds_count "));
        line.unwrap().parse::<u64>().unwrap()
    };
    let before = responses();
    assert_eq!(control.get("/api/v1/dwcp/events?wait=20").status, 200);
    assert_eq!(responses(), before + 1, "only the previous scrape is counted");
    let status = control.get("/api/v1/dwcp/status").json();
    assert_eq!((status["schema"].as_str(), status["streams"].as_u64()), (Some("dwcp.status/1"), Some(10)));
    assert_eq!(status["fingerprint"], format!("sha256:{}", "07".repeat(32)));
    assert_eq!(status["state_directory"], site.path("state").to_str().unwrap());
    assert_eq!(status["cores"].as_array().unwrap().len(), 2);
    assert_eq!(control.get("/api/v1/dwcp/stats").json()["cores"][0]["counters"]["lanes"], 5);
    for (component, status) in
        [("transport", 200), ("compression", 200), ("sync", 404), ("placement", 200), ("rollout", 404)]
    {
        assert_eq!(control.get(&format!("/api/v1/dwcp/stats/{component}?detailed=true")).status, status);
    }
    assert_eq!(control.get("/api/v1/dwcp/peers").json()["peers"][0]["name"], "paris");
    assert_eq!(control.get("/api/v1/dwcp/config").json()["config"]["transport.max_streams"], 256);
    assert!(control.get("/").text().contains("/api/v1/dwcp/status"));
    assert_eq!(control.get("/version").json()["version"], env!("CARGO_PKG_VERSION"));
}

/// The metric names are kept for existing dashboards.
#[test]
fn rollout_percentage_follows_the_cluster_value() {
    const ROLLOUT: &str = "\ndwcp_v3_rollout_percentage ";
    let alone = Site::new();
    let control = alone.start();
    assert_eq!(control.get("/api/v1/dwcp/status").json()["phase"], "phase1");
    assert!(control.get("/metrics").text().contains(&format!("{ROLLOUT}100\n")));
    let members = support::nodes::cluster(1);
    members[0].put("rollout/percent", "25").expect("decided");
    let status = until("the percentage", || {
        let status = members[0].control().get("/api/v1/dwcp/status").json();
        Some(status).filter(|status| status["rollout_percentage"] == 25)
    });
    assert_eq!(status["phase"], "phase3");
    assert!(members[0].control().get("/metrics").text().contains(&format!("{ROLLOUT}25\n")));
}

#[test]
fn a_transfer_can_be_followed_to_its_end() {
    let site = Site::new();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let control = site.start();
    let id = control.submit();
    assert!(matches!(dataplane.next(), Received::Start { .. }));
    let mut stream = UnixStream::connect(site.path("run/control.sock")).unwrap();
    write!(stream, "GET {TRANSFERS}/{id}/events HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    assert!(lines.by_ref().any(|line| line == "event: progress"));
    dataplane.progress(id, 1, 50);
    assert!(lines.by_ref().any(|line| line.contains("\"bytes_done\":50")));
    dataplane.finish(id, 1, Outcome::Partial);
    assert!(lines.by_ref().any(|line| line == "event: finished"));
    let last = lines.by_ref().find(|line| line.starts_with("data: ")).unwrap();
    assert!(last.contains("\"state\":\"partial\""), "{last}");
    assert_eq!(control.get(&format!("{TRANSFERS}/{}/events", id + 1)).status, 404);
}

#[test]
fn startup_errors_name_their_cause() {
    let site = Site::new();
    site.configure("transport: {min_stream: 3}\n");
    let output = site.command().arg("--validate").output().unwrap();
    assert_eq!(output.status.code(), Some(78));
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(
        text.contains(
            "dwcp.yaml:3:13 transport.min_stream: unknown key, did you mean `transport.min_streams`?"
        ),
        "{text}"
    );
    site.configure("");
    assert!(site.command().arg("--validate").status().unwrap().success());

    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let control = site.start_with(&["--listen", &address]);
    let errors = control.get("/health?verbose=true").json()["recent_errors"].clone();
    let is_it = |error: &serde_json::Value| {
        error["type"] == "listener" && error["message"].as_str().unwrap().contains(&address)
    };
    // The error about the missing dataplane may come before or after this one.
    assert!(errors.as_array().unwrap().iter().any(is_it), "{errors}");
    drop(control);

    site.configure(&format!("monitoring: {{metrics_port: {}}}\n", taken.local_addr().unwrap().port()));
    let config = std::fs::read_to_string(site.path("dwcp.yaml")).unwrap().replacen(
        "monitoring: {metrics_port: 0, log_level: info}\n",
        "",
        1,
    );
    std::fs::write(site.path("dwcp.yaml"), config).unwrap();
    let control = site.start();
    assert!(control.get("/metrics").text().contains("dwcp_metrics_listener_up{port="));

    let second = site.command().stdout(Stdio::null()).output().unwrap();
    let text = String::from_utf8(second.stderr).unwrap();
    assert!(second.status.code() == Some(1) && text.contains("another dwcp-control"), "{text}");
}

#[test]
fn sigterm_stops_control_cleanly() {
    let site = Site::new();
    let mut control = site.start();
    control.signal(nix::sys::signal::Signal::SIGTERM);
    assert!(control.child.exit_status().unwrap().success());
    assert!(!site.path("run/control.sock").exists());
}

#[test]
fn compression_is_shown_by_algorithm() {
    let site = Site::new();
    let _dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 2);
    let control = site.start();
    let algorithms = until("statistics", || {
        let stats = control.get("/api/v1/dwcp/hde/stats").json();
        stats["algorithms"]["zstd"].is_object().then(|| stats["algorithms"].clone())
    });
    assert_eq!(algorithms.as_object().unwrap().len(), 1, "the others did nothing: {algorithms}");
    assert_eq!(algorithms["zstd"]["ratio"], 4.0);
    assert_eq!(algorithms["zstd"]["ns_per_byte"], 2.0);
    let metrics = control.get("/metrics").text();
    for (algorithm, share) in [("zstd", 1), ("delta", 0)] {
        let line = format!("\ndwcp_hde_ml_algorithm_usage{{algorithm=\"{algorithm}\"}} {share}\n");
        assert!(metrics.contains(&line), "{line}");
    }
}
