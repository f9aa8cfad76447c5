//! Remote access: TLS 1.3, API keys, roles, rate limits and the audit log.
use dwcp_api::client::{Client, ClientError, Endpoint, Https, Login, Trust};
use dwcp_sys::identity::Fingerprint;
use dwcp_testkit::{TIMEOUT, until};
use rustls::pki_types::CertificateDer;
use serde_json::Value;

use crate::support::https::{Authority, certify, request, secure};
use crate::support::{Control, Site, TRANSFER};

const KEYS: &str = "/api/v1/auth/keys";

pub(crate) fn key(control: &Control, role: &str) -> (String, String) {
    let response = control.request("POST", KEYS, &format!(r#"{{"name": "a test", "role": "{role}"}}"#));
    assert_eq!(response.status, 201, "{}", response.text());
    let text = |name: &str| response.json()[name].as_str().unwrap().to_owned();
    (text("id"), text("key"))
}

#[test]
fn api_keys_are_limited_to_their_role() {
    let site = Site::new();
    let trusted = secure(&site, "");
    let mut control = site.start();
    let status = |control: &Control, method: &str, path: &str, key: &str, body: &str| {
        request(control, &trusted, method, path, key, body).unwrap().0
    };
    let (read_id, read) = key(&control, "read");
    let (_, operate) = key(&control, "operate");
    let (_, admin) = key(&control, "admin");
    let own = "/api/v1/dwcp/status";
    assert_eq!(status(&control, "GET", "/live", "", ""), 200, "probes need no authentication");
    let (code, head, body) = request(&control, &trusted, "GET", own, "", "").unwrap();
    assert!(code == 401 && head.contains("www-authenticate: bearer"), "{code} {head}");
    assert!(body.contains("urn:dwcp:problem:unauthenticated"), "{body}");
    assert_eq!(status(&control, "GET", own, &read.replace("dwcp_", "dwcp_0"), ""), 401);
    assert_eq!(status(&control, "GET", own, &read, ""), 200);
    assert_eq!(status(&control, "POST", "/api/v1/dwcp/transfers", &read, TRANSFER), 403);
    assert_eq!(status(&control, "POST", "/api/v1/dwcp/transfers", &operate, TRANSFER), 201);
    assert_eq!(status(&control, "PATCH", "/api/v1/dwcp/config", &operate, r#"{"mode": "internet"}"#), 403);
    assert_eq!(status(&control, "PATCH", "/api/v1/dwcp/config", &admin, r#"{"mode": "internet"}"#), 200);
    assert_eq!(status(&control, "GET", KEYS, &operate, ""), 403);
    let listed = control.get(KEYS);
    assert!(!listed.text().contains(&read) && listed.json()["keys"].as_array().unwrap().len() == 3);

    // A ping changes nothing, so it is not audited.
    assert_eq!(control.request("POST", "/api/v1/dwcp/peers/nobody/ping", "").status, 404);
    let audit = control.get("/api/v1/dwcp/audit").json();
    let newest = &audit["entries"][1];
    assert_eq!(
        (&newest["method"], &newest["status"], &newest["role"]),
        (&"PATCH".into(), &403.into(), &"operate".into()),
        "{audit}"
    );
    assert!(
        audit["entries"]
            .as_array()
            .unwrap()
            .iter()
            .any(|entry| entry["who"] == format!("uid {}", nix::unistd::geteuid()))
    );
    assert_eq!(audit["entries"][0]["detail"], "mode: hybrid -> internet", "{audit}");
    let first = control.get("/api/v1/dwcp/audit?limit=1").json();
    let next = format!("/api/v1/dwcp/audit?limit=100&cursor={}", first["next_cursor"].as_str().unwrap());
    let rest = control.get(&next).json();
    assert_eq!(rest["entries"][0], audit["entries"][1]);
    assert_eq!(rest["next_cursor"], serde_json::Value::Null);
    assert!(!audit.to_string().contains(&admin[20..]) && audit.to_string().contains("'a test': admin"));
    control.kill();
    drop(control);

    let control = site.start();
    assert_eq!(status(&control, "GET", own, &read, ""), 200, "a key did not survive the restart");
    assert_eq!(control.request("DELETE", &format!("{KEYS}/{read_id}"), "").status, 200);
    assert_eq!(control.request("DELETE", &format!("{KEYS}/{read_id}"), "").status, 404);
    assert_eq!(status(&control, "GET", own, &read, ""), 401);
    for body in [
        r#"{"name": "", "role": "read"}"#,
        r#"{"name": "a", "role": "king"}"#,
        r#"{"name": "a", "role": "read", "ttl_seconds": 0}"#,
    ] {
        assert_eq!(control.request("POST", KEYS, body).status, 400, "{body}");
    }
    let database = std::fs::read(site.path("state/control.db")).unwrap();
    let secret = operate.rsplit('_').next().unwrap().as_bytes();
    assert!(
        !database.windows(secret.len()).any(|window| window == secret),
        "the store contains the plaintext key"
    );
}

/// A stolen API key must not be enough to export a directory or to send files to the attacker's node.
#[test]
fn peers_and_exports_can_only_be_changed_locally() {
    let site = Site::new();
    let trusted = secure(&site, "");
    let control = site.start();
    let (_, admin) = key(&control, "admin");
    let remotely = |key: &str, method: &str, path: &str, body: &str| {
        let (code, _, text) = request(&control, &trusted, method, path, key, body).unwrap();
        (code, text)
    };
    let (export, body) = ("/api/v1/dwcp/exports/all", r#"{"path": "/"}"#);
    let (peer, rome) =
        ("/api/v1/dwcp/peers/rome", format!(r#"{{"identity": "sha256:{}"}}"#, "ab".repeat(32)));
    for (method, path, body) in [
        ("PUT", export, body),
        ("PUT", peer, &rome),
        ("PATCH", "/api/v1/dwcp/config", r#"{"exports.all": "{path: /}"}"#),
    ] {
        let (code, text) = remotely(&admin, method, path, body);
        assert!(code == 403 && text.contains("only on the node itself"), "{method} {path}: {code} {text}");
    }
    assert_eq!(control.request("PUT", export, body).status, 200);
    assert_eq!(remotely(&admin, "DELETE", export, "").0, 403);

    assert_eq!(control.request("PUT", peer, &rome).status, 200);
    let audit = control.get("/api/v1/dwcp/audit").json();
    let detail = audit["entries"][0]["detail"].as_str().unwrap();
    assert!(detail.starts_with(r#"peers.rome: absent -> listed {"identity":"sha256:abab"#), "{detail}");
}

/// Uses the typed client, as the CLI does.
#[test]
fn client_rejects_untrusted_certificates() {
    let site = Site::new();
    let own = Fingerprint::of_certificate(&secure(&site, ""));
    let control = site.start();
    let (_, text) = key(&control, "read");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    // The certificate is issued for this name.
    let authority = control.tls_address.as_ref().unwrap().replace("127.0.0.1", "localhost");
    let status = |trust: Option<Trust>, login: Option<Login>| {
        let https = Https { authority: authority.clone(), trust, login };
        let client = Client::new(Endpoint::Https(Box::new(https)), TIMEOUT);
        runtime.block_on(client.status())
    };
    let login = || Some(Login::Bearer(text.clone()));
    let (pinned, signer) =
        (Trust::Fingerprint(own.0), Trust::Signers(std::fs::read(site.path("server.crt")).unwrap()));
    for trust in [pinned.clone(), signer] {
        status(Some(trust), login()).unwrap();
    }
    let foreign = Trust::Signers(Authority::new().pem.into_bytes());
    for trust in [None, Some(Trust::Fingerprint([1; 32])), Some(foreign)] {
        match status(trust, login()) {
            Err(ClientError::Certificate { fingerprint, .. }) => assert_eq!(fingerprint, own.to_string()),
            other => panic!("{other:?}"),
        }
    }
    let outsider = status(Some(pinned), None);
    assert!(matches!(outsider, Err(ClientError::Refused(problem)) if problem.status == 401));
}

#[test]
fn rate_limited_requests_get_retry_after() {
    let site = Site::new();
    // The limit refills by one request every 30 s, far longer than this test takes.
    let trusted = secure(&site, ", rate_limit: 2");
    let control = site.start();
    let (_, text) = key(&control, "read");
    let own = |key: &str| request(&control, &trusted, "GET", "/api/v1/dwcp/status", key, "").unwrap();
    let codes: Vec<u16> = (0..3).map(|_| own(&text).0).collect();
    assert_eq!(codes, [200, 200, 429]);
    let (_, head, body) = own(&text);
    assert!(head.contains("retry-after: ") && body.contains("urn:dwcp:problem:rate-limited"), "{head}");
    assert!(head.contains("ratelimit-limit: 2") && head.contains("ratelimit-remaining: 0"), "{head}");
    // Key guesses are limited per address. Health probes and local requests are not limited.
    let guesses: Vec<u16> = (0..3).map(|_| own("dwcp_0011_22").0).collect();
    assert_eq!(guesses, [401, 401, 429]);
    for _ in 0..20 {
        assert_ne!(request(&control, &trusted, "GET", "/health", "", "").unwrap().0, 429);
        assert_eq!(control.get("/api/v1/dwcp/status").status, 200);
    }
    assert!(!control.get("/metrics").text().contains("\ndwcp_http_rate_limited_total 0\n"));
}

#[test]
fn valid_certificate_is_reloaded_and_invalid_one_is_ignored() {
    let site = Site::new();
    let first = secure(&site, "");
    let control = site.start();
    let is_served = |trusted: &CertificateDer<'static>| {
        request(&control, trusted, "GET", "/live", "", "").is_ok_and(|response| response.0 == 200)
    };
    assert!(is_served(&first));
    assert!(
        control
            .get("/metrics")
            .text()
            .contains("\ndwcp_tls_certificate_expiry_timestamp_seconds{cert=\"server\"} ")
    );
    std::fs::write(site.path("server.crt"), "no certificate").unwrap();
    until("the wrong certificate to be noticed", || {
        let errors = control.get("/health?verbose=true").json();
        let found =
            errors["recent_errors"].as_array()?.iter().any(|error: &Value| error["type"] == "certificate");
        found.then_some(())
    });
    assert!(is_served(&first));
    let second = certify(&site);
    until("the new certificate", || is_served(&second).then_some(()));
    assert!(!is_served(&first));
}

#[test]
fn invalid_certificate_is_reported_and_does_not_block_startup() {
    let site = Site::new();
    secure(&site, "");
    std::fs::write(site.path("server.key"), "no key").unwrap();
    let mut control = site.start();
    let document = control.get("/health?verbose=true").json();
    let is_it = |error: &Value| {
        let message = error["message"].as_str().unwrap_or_default();
        error["type"] == "certificate" && message.contains("server.key contains no valid PEM data")
    };
    assert!(document["recent_errors"].as_array().unwrap().iter().any(is_it), "{document}");
    assert_eq!(control.submit(), 1, "the socket still accepts transfers");
    let trusted = certify(&site);
    let address = until("HTTPS", || {
        let log = control.get("/api/v1/dwcp/logs?component=http").json();
        let line = log["lines"].as_array()?.iter().find(|line| line["message"] == "HTTPS listening")?;
        line["fields"]["address"].as_str().map(str::to_owned)
    });
    control.tls_address = Some(address);
    assert_eq!(request(&control, &trusted, "GET", "/live", "", "").unwrap().0, 200);
}

/// Checks every API response, and therefore every support bundle, as well as what other local users can read.
#[test]
fn secrets_never_appear_in_responses_logs_or_the_environment() {
    let site = Site::new();
    let trusted = secure(&site, "");
    let config = std::fs::read_to_string(site.path("dwcp.yaml")).unwrap();
    std::fs::write(site.path("dwcp.yaml"), config.replace("log_level: info", "log_level: trace")).unwrap();
    let control = site.start();
    let (_, key) = key(&control, "admin");
    let made = control.request("POST", "/api/v1/auth/token", r#"{"name": "ci", "role": "read"}"#).json();
    let token = made["token"].as_str().unwrap().to_owned();
    for bearer in [&key, &token] {
        assert_eq!(request(&control, &trusted, "GET", "/api/v1/dwcp/status", bearer, "").unwrap().0, 200);
        // An almost correct credential must not be logged either.
        assert_eq!(
            request(&control, &trusted, "GET", "/api/v1/dwcp/status", &bearer[..bearer.len() - 1], "")
                .unwrap()
                .0,
            401
        );
    }
    let private = std::fs::read_to_string(site.path("server.key")).unwrap();
    let secrets = [&key[..key.len() - 1], &token[..token.len() - 1], private.lines().nth(1).unwrap()];
    let documents = dwcp_api::paths::fixed().map(|path| (path, control.get(path).text()));
    let process = ["environ", "cmdline"].map(|name| {
        let seen = std::fs::read(format!("/proc/{}/{name}", control.child.id())).unwrap();
        (name, String::from_utf8_lossy(&seen).into_owned())
    });
    for (place, text) in documents.chain(process) {
        assert!(!secrets.iter().any(|secret| text.contains(secret)), "{place} has a secret: {text}");
    }
    let logs = control.get("/api/v1/dwcp/logs?limit=1000").text();
    assert!(logs.contains("HTTPS listening"), "the log is incomplete: {logs}");
}
