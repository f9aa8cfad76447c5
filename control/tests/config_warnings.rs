//! Warnings about settings without effect, and the handling of values that could prevent control from starting.
use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::support;
use crate::support::https::{Authority, certify, request_as};
use crate::support::{Control, Site};

const CONFIG: &str = "/api/v1/dwcp/config";

fn set(control: &Control, changes: &Value) -> support::Response {
    control.request("PATCH", CONFIG, &changes.to_string())
}

#[test]
fn warnings_are_printed_by_validate_and_logged_at_the_start() {
    let site = Site::new();
    let text = "cache: {redis_url: a}\n";
    site.configure(text);
    let output = site.command().arg("--validate").env("GOGC", "200").output().unwrap();
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && notes.contains("cache: has no effect"), "{notes}");
    assert!(notes.contains("GOGC: has no effect"), "{notes}");

    let control = site.start();
    let events = control.get("/api/v1/dwcp/events").text();
    assert!(events.contains("cache: has no effect"), "{events}");
    let verdict =
        control.request("POST", "/api/v1/dwcp/config/validate", &json!({"text": text}).to_string()).json();
    assert_eq!((&verdict["valid"], &verdict["findings"]), (&json!(true), &json!([])));
    assert!(verdict["warnings"][0].as_str().unwrap().contains("cache: has no effect"), "{verdict}");
}

#[test]
fn a_change_reports_only_the_warnings_that_concern_it() {
    let site = Site::new();
    site.configure("cache: {enabled: true}\ntransport: {bandwidth_limit: 8Mbps}\n");
    let control = site.launch(site.command().env("DWCP__SECURITY__ENABLE_TLS", "false"));
    let warnings = |changes: Value| -> Vec<String> {
        serde_json::from_value(set(&control, &changes).json()["warnings"].clone()).unwrap()
    };
    assert_eq!(warnings(json!({"mode": "internet"})), [""; 0]);
    for (changes, expected) in [
        (json!({"resources.cpu.reservation": 4}), "resources.cpu.reservation: has no effect"),
        (json!({"resources.cpu.reservation": 8}), "resources.cpu.reservation: has no effect"),
        (json!({"transport.enable_pacing": false}), "transport.bandwidth_limit: has no effect"),
        (json!({"security.enable_tls": true}), "control's environment sets it"),
    ] {
        let found = warnings(changes);
        assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
    }
    assert_eq!(warnings(json!({"mode": "hybrid"})), [""; 0]);
    assert_eq!(control.get(CONFIG).json()["warnings"].as_array().unwrap().len(), 3);
}

#[test]
fn a_top_level_authentication_section_requires_client_certificates() {
    let site = Site::new();
    let (trusted, authority) = (certify(&site), Authority::new());
    std::fs::write(site.path("ca.crt"), &authority.pem).unwrap();
    let [cert, key, ca] =
        ["server.crt", "server.key", "ca.crt"].map(|name| site.path(name).display().to_string());
    site.configure(&format!(
        "tls: {{enabled: true, cert_file: '{cert}', key_file: '{key}', ca_file: '{ca}'}}\n\
         authentication: {{mechanism: mutual_tls, client_cert_required: true, allowed_subjects: ['CN=node-*.example']}}\n"
    ));
    let control = site.start();
    assert!(request_as(&control, &trusted, None, "GET", "/health", "", "").is_err());
    let node = authority.issue("node-1.example", &[], 2100);
    assert_eq!(
        request_as(&control, &trusted, Some(&node), "GET", "/api/v1/dwcp/status", "", "").unwrap().0,
        200
    );
}

#[test]
fn a_postgres_password_is_neither_stored_nor_shown() {
    let site = Site::new();
    site.configure("state: {postgres_url: 'postgres://dwcp:s3cret@127.0.0.1/dwcp'}\n");
    let control = site.start();
    let mut shown = String::new();
    for url in
        ["postgres://dwcp:s3cret@127.0.0.1/dwcp", "host=127.0.0.1 password=s3cret", "mysql://u:s3cret@db"]
    {
        for backend in ["embedded", "postgres"] {
            let response = set(&control, &json!({"state.backend": backend, "state.postgres_url": url}));
            assert_eq!(response.status, 422, "{}", response.text());
            shown += &response.text();
        }
    }
    let response = set(&control, &json!({"state.backend": "postgres"}));
    assert!(
        response.status == 422 && response.text().contains("postgres_password_file"),
        "{}",
        response.text()
    );
    shown += &response.text();
    assert_eq!(set(&control, &json!({"mode": "internet"})).status, 200);
    shown += &control.request("POST", "/api/v1/dwcp/config/reload", "").text();
    for path in ["config?origin=true", "audit", "events", "logs", "status"] {
        shown += &control.get(&format!("/api/v1/dwcp/{path}")).text();
    }
    shown += &control.get("/health?verbose=true").text();
    for file in std::fs::read_dir(site.path("state")).unwrap() {
        shown += &String::from_utf8_lossy(&std::fs::read(file.unwrap().path()).unwrap_or_default());
    }
    assert!(shown.contains("state.postgres_url: is ignored") && !shown.contains("s3cret"));
}

#[test]
fn a_password_in_an_existing_audit_record_is_masked() {
    let site = Site::new();
    let mut control = site.start();
    set(&control, &json!({"mode": "internet"}));
    until("the record", || control.get("/api/v1/dwcp/audit").text().contains("internet").then_some(()));
    control.kill();
    let database = rusqlite::Connection::open(site.path("state/control.db")).unwrap();
    database
        .execute("UPDATE audit SET detail = 'state.postgres_url:  -> postgres://u:s3cret@db/d'", [])
        .unwrap();
    drop(database);
    let audit = site.start().get("/api/v1/dwcp/audit").json();
    assert_eq!(audit["entries"][0]["detail"], "state.postgres_url:  -> postgres://u:***@db/d");
}

#[test]
fn unusable_api_socket_setting_can_be_reverted() {
    let site = Site::new();
    let socket = site.path("missing/control.sock");
    assert_eq!(set(&site.start(), &json!({"api.socket": socket})).status, 200);
    let control = site.start();
    let errors = control.get("/health?verbose=true").json()["recent_errors"].to_string();
    assert!(errors.contains("missing/control.sock") && errors.contains("api.socket"), "{errors}");
    assert_eq!(set(&control, &json!({"api.socket": null})).status, 200);
}

#[test]
fn the_api_socket_does_not_displace_the_dataplane() {
    let site = Site::new();
    site.configure(&format!("api: {{socket: '{}'}}\n", site.dataplane_socket().display()));
    let control = site.start();
    assert!(!site.dataplane_socket().exists());
    assert!(control.get("/api/v1/dwcp/events").text().contains("api.socket is ignored"));
}
