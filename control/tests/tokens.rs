//! Access tokens: issuing, authorisation and invalidation.
use dwcp_testkit::until;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::https::{request, secure};
use crate::support::{Control, Site, TRANSFER};

const TOKEN: &str = "/api/v1/auth/token";
const TOKEN_KEYS: &str = "/api/v1/auth/token-keys";
const STATUS: &str = "/api/v1/dwcp/status";

fn submit(role: &str) -> String {
    format!(r#"{{"name": "ci", "role": "{role}"}}"#)
}

fn token(control: &Control, role: &str) -> String {
    let response = control.request("POST", TOKEN, &submit(role));
    assert_eq!(response.status, 201, "{}", response.text());
    response.json()["token"].as_str().unwrap().to_owned()
}

#[test]
fn token_grants_its_role_until_the_keys_are_rotated() {
    let site = Site::new();
    let trusted = secure(&site, "");
    let mut control = site.start();
    let request = |control: &Control, method: &str, path: &str, token: &str, body: &str| {
        request(control, &trusted, method, path, token, body).unwrap()
    };
    let (read, operate) = (token(&control, "read"), token(&control, "operate"));
    assert_eq!(request(&control, "GET", STATUS, &read, "").0, 200);
    assert_eq!(request(&control, "POST", "/api/v1/dwcp/transfers", &read, TRANSFER).0, 403);
    assert_eq!(request(&control, "POST", "/api/v1/dwcp/transfers", &operate, TRANSFER).0, 201);
    assert_eq!(request(&control, "POST", TOKEN_KEYS, &operate, "").0, 403);
    let cut = &read[..read.len() - 1];
    let (code, _, body) = request(&control, "GET", STATUS, cut, "");
    assert!(code == 401 && body.contains("invalid token"), "{code} {body}");

    let audit = control.get("/api/v1/dwcp/audit").json();
    let who = |entry: &Value| entry["who"].as_str().unwrap_or("").to_owned();
    let ordered =
        audit["entries"].as_array().unwrap().iter().find(|entry| who(entry).starts_with("token ci "));
    assert!(ordered.is_some() && !audit.to_string().contains(&operate), "{audit}");

    control.kill();
    drop(control);
    let control = site.start();
    assert_eq!(request(&control, "GET", STATUS, &read, "").0, 200, "a token did not survive the restart");
    assert_eq!(control.get(TOKEN_KEYS).json()["keys"].as_array().unwrap().len(), 1);
    assert_eq!(control.request("POST", TOKEN_KEYS, "").status, 200);
    let (code, _, body) = request(&control, "GET", STATUS, &read, "");
    assert!(code == 401 && body.contains("signing key"), "{code} {body}");
    assert_eq!(request(&control, "GET", STATUS, &token(&control, "read"), "").0, 200);
}

#[test]
fn tokens_cannot_escalate_or_issue_tokens() {
    let site = Site::new();
    let trusted = secure(&site, "");
    let control = site.start();
    let made = control.request("POST", "/api/v1/auth/keys", &submit("operate")).json();
    let key = made["key"].as_str().unwrap();
    let from = |bearer: &str, role: &str| {
        let (code, _, body) = request(&control, &trusted, "POST", TOKEN, bearer, &submit(role)).unwrap();
        (code, body)
    };
    let (code, body) = from(key, "operate");
    assert_eq!(code, 201, "{body}");
    let response: Value = serde_json::from_str(&body).unwrap();
    let token = response["token"].as_str().unwrap();
    assert_eq!(from(key, "admin").0, 403);
    assert_eq!(from(token, "read").0, 403, "a token renewed itself");
    assert_eq!(from("", "read").0, 401);
    // A token does not bypass the origin check on plain HTTP either.
    let header = format!("authorization: Bearer {token}");
    let page = ["host: localhost", "origin: http://evil.example", &header];
    assert_eq!(control.request_tcp("GET", STATUS, &page, "").status, 403);
    for body in [
        r#"{"name": "", "role": "read"}"#,
        r#"{"name": "a\nb", "role": "read"}"#,
        r#"{"name": "a", "role": "king"}"#,
        r#"{"name": "a", "role": "read", "ttl_seconds": 0}"#,
        r#"{"name": "a", "role": "read", "ttl_seconds": 3601}"#,
        r#"{"name": "a", "role": "read", "ttl_seconds": -1}"#,
        r#"{"name": "a", "role": "read", "ttl_seconds": 1e99}"#,
        r#"{"name": "a", "role": "read", "sub": "root"}"#,
        "[]",
    ] {
        assert_eq!(control.request("POST", TOKEN, body).status, 400, "{body}");
    }
}

#[test]
fn tokens_can_be_disabled_and_corrupt_keys_are_reported() {
    let site = Site::new();
    let trusted = secure(&site, "");
    let mut control = site.start();
    let text = token(&control, "read");
    let is_known = |control: &Control, text: &str| {
        request(control, &trusted, "GET", STATUS, text, "").is_ok_and(|response| response.0 == 200)
    };
    assert!(is_known(&control, &text));
    let off = r#"{"security.authentication.mechanism": ["api_key"]}"#;
    let response = control.request("PATCH", "/api/v1/dwcp/config", off);
    assert_eq!(response.status, 200, "{}", response.text());
    assert!(!is_known(&control, &text));
    let on = r#"{"security.authentication.mechanism": null}"#;
    assert_eq!(control.request("PATCH", "/api/v1/dwcp/config", on).status, 200);
    assert!(is_known(&control, &text));
    control.signal(Signal::SIGTERM);
    control.child.exit_status().unwrap();
    drop(control);

    let file = site.path("state/token-keys.json");
    std::fs::write(&file, "{damaged").unwrap();
    let control = site.start();
    assert!(!is_known(&control, &text));
    let response = control.request("POST", TOKEN, &submit("read"));
    assert!(response.status == 503 && response.text().contains("dwcp auth rotate"), "{}", response.text());
    assert!(control.get(TOKEN_KEYS).json()["trouble"].is_string());
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "{damaged");
    assert_eq!(control.request("POST", TOKEN_KEYS, "").status, 200);
    let text = token(&control, "read");
    until("tokens to be accepted again", || is_known(&control, &text).then_some(()));
}
