//! Calls every endpoint in the OpenAPI description anonymously, with invalid bodies, and concurrently.
use serde_json::Value;

use crate::support::https::{request, secure};
use crate::support::{Control, Site};

/// The method, path and description of each endpoint, with sample values for the parameters.
pub(crate) fn endpoints(control: &Control) -> Vec<(String, String, Value)> {
    let description = control.get("/openapi.json").json();
    let mut endpoints = Vec::new();
    for (path, methods) in description["paths"].as_object().unwrap() {
        let path = path.replace("{id}", "7").replace("{group}", "cluster").replace("{name}", "paris");
        let path = path.replace("{key}", "a").replace("{component}", "transport").replace("{token}", "7");
        let path = path.replace("{file}", "SHA256SUMS");
        assert!(!path.contains('{'), "{path}");
        for (method, operation) in methods.as_object().unwrap() {
            endpoints.push((method.to_uppercase(), path.clone(), operation.clone()));
        }
    }
    assert!(endpoints.len() > 40, "{}", endpoints.len());
    endpoints
}

const PUBLIC: [&str; 10] = [
    "/api/v1/dwcp/cluster/contact",
    "/health",
    "/health/live",
    "/health/ready",
    "/live",
    "/livez",
    "/metrics",
    "/ready",
    "/readyz",
    "/circuit-breaker/state",
];

#[test]
fn anonymous_clients_reach_only_public_endpoints() {
    let site = Site::new();
    let trusted = secure(&site, ", rate_limit: 0");
    let control = site.start();
    let token = "eyJhbGciOiJub25lIiwidHlwIjoiSldUIiwia2lkIjoiIn0.e30.";
    for (method, path, operation) in endpoints(&control) {
        let is_public = PUBLIC.contains(&path.as_str());
        assert_eq!(operation["security"].is_array(), is_public, "{method} {path}");
        for bearer in ["", token, "dwcp_000000000000_00"] {
            let (code, ..) = request(&control, &trusted, &method, &path, bearer, "").unwrap();
            // The page has the sign-in form and no data.
            let fits = if is_public || path == "/" { [200, 503].contains(&code) } else { code == 401 };
            assert!(fits, "{method} {path} with {bearer:?}: {code}");
        }
        let page = ["host: evil.example", "origin: http://evil.example"];
        let response = control.request_tcp(&method, &path, &page, "");
        assert!(is_public || response.status == 403, "{method} {path} from a page: {}", response.status);
    }
    let audit = control.get("/api/v1/dwcp/audit").json();
    assert_eq!(audit["entries"], serde_json::json!([]), "anonymous requests must not be audited");
    assert_eq!(control.get("/api/v1/dwcp/drain").json()["draining"], false);
}

#[test]
fn invalid_bodies_are_rejected_everywhere() {
    let site = Site::new();
    let control = site.start();
    let deep = "[".repeat(100_000);
    let wide = format!(r#"{{"a":"{}"}}"#, "x".repeat(2 << 20));
    let mut asked = 0;
    for (method, path, operation) in endpoints(&control) {
        if operation.get("requestBody").is_none() {
            continue;
        }
        asked += 1;
        for body in ["{", "[]", "null", "7", "\"\"", "\u{0}", "{}{}", &deep, &wide, r#"{"a":1e999999}"#] {
            let shown: String = body.chars().take(20).collect();
            let response = control.request(&method, &path, body);
            assert!(
                [400, 404, 413, 415, 422].contains(&response.status),
                "{method} {path} {shown}: {} {}",
                response.status,
                response.text()
            );
            assert!(response.head.contains("application/problem+json"), "{method} {path}: {}", response.head);
        }
        let headers = ["host: localhost", "content-type: text/plain"];
        let response = control.request_tcp(&method, &path, &headers, "");
        assert!([400, 404, 411, 415].contains(&response.status), "{method} {path}: {}", response.status);
    }
    assert!(asked >= 10, "{asked}");
    assert_eq!(control.get("/live").status, 200);
}

#[test]
fn concurrent_and_repeated_requests_are_idempotent() {
    let site = Site::new();
    let control = site.start();
    let status = |method: &str, path: &str, body: &str| control.request(method, path, body).status;
    std::thread::scope(|scope| {
        for number in 0..24 {
            let status = &status;
            scope.spawn(move || {
                for _ in 0..6 {
                    let code = match number % 6 {
                        0 => status("POST", "/api/v1/dwcp/drain", ""),
                        1 => status("POST", "/circuit-breaker/reset", ""),
                        2 => status("PATCH", "/api/v1/dwcp/config", r#"{"transport.max_streams": 300}"#),
                        3 => status("POST", "/api/v1/auth/token", r#"{"name": "a", "role": "read"}"#),
                        4 => status("POST", "/api/v1/auth/token-keys", ""),
                        _ => status("GET", "/metrics", ""),
                    };
                    assert!([200, 201, 202].contains(&code), "{number}: {code}");
                }
            });
        }
    });
    assert_eq!(control.get("/api/v1/dwcp/drain").json()["draining"], true);
    assert_eq!(control.get("/api/v1/dwcp/config").json()["config"]["transport.max_streams"], 300);
    assert_eq!(control.get("/api/v1/auth/token-keys").json()["keys"].as_array().unwrap().len(), 1);
    assert_eq!(status("DELETE", "/api/v1/dwcp/drain", ""), 200);
    assert_eq!(status("DELETE", "/api/v1/dwcp/drain", ""), 200);
}
