//! Client certificates on the HTTPS interface: which are accepted, their roles, and how access is withdrawn.
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dwcp_api::client::{Client, Endpoint, Https, Login, Trust};
use dwcp_sys::identity::Fingerprint;
use dwcp_testkit::{TIMEOUT, until};
use rustls::pki_types::CertificateDer;

use crate::support::https::{Authority, ClientIdentity, request_as, secure};
use crate::support::{Control, Site};

const STATUS: &str = "/api/v1/dwcp/status";
const MODE: &str = "/api/v1/dwcp/mode";

fn mutual(site: &Site, authority: &Authority, more: &str) -> CertificateDer<'static> {
    std::fs::write(site.path("ca.crt"), &authority.pem).unwrap();
    let subjects = "['CN=node-*.example', 'admin:CN=ops.example']";
    let trusted = secure(
        site,
        &format!(
            ", enable_mtls: true, authentication: {{allowed_subjects: {subjects}{more}}}, rate_limit: 0"
        ),
    );
    // `secure` writes the `tls` section on one line.
    let text = std::fs::read_to_string(site.path("dwcp.yaml")).unwrap();
    let ca = format!("tls: {{ca_file: '{}', ", site.path("ca.crt").display());
    std::fs::write(site.path("dwcp.yaml"), text.replace("tls: {", &ca)).unwrap();
    trusted
}

/// An HTTP request.
#[derive(Clone, Copy)]
struct Request<'a> {
    method: &'a str,
    path: &'a str,
    body: &'a str,
}

const GET_STATUS: Request<'static> = Request { method: "GET", path: STATUS, body: "" };

/// The response status, or `None` if the connection failed.
fn code(
    control: &Control,
    trusted: &CertificateDer<'static>,
    identity: Option<&ClientIdentity>,
    request: Request<'_>,
    bearer: &str,
) -> Option<u16> {
    let Request { method, path, body } = request;
    request_as(control, trusted, identity, method, path, bearer, body).ok().map(|response| response.0)
}

fn is_accepted(control: &Control, trusted: &CertificateDer<'static>, identity: &ClientIdentity) -> bool {
    let (chain, key) = identity;
    let pem = |what: &str, der: &[u8]| {
        format!("-----BEGIN {what}-----\n{}\n-----END {what}-----\n", STANDARD.encode(der))
    };
    let login = pem("CERTIFICATE", &chain[0]) + &pem("PRIVATE KEY", key.secret_der());
    let https = Https {
        authority: control.tls_address.clone().unwrap(),
        trust: Some(Trust::Fingerprint(Fingerprint::of_certificate(trusted).0)),
        login: Some(Login::Certificate(login.into_bytes())),
    };
    let client = Client::new(Endpoint::Https(Box::new(https)), TIMEOUT);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(client.status()).is_ok()
}

/// A browser presents its client certificate even for requests that a foreign page triggers.
#[test]
fn cross_origin_requests_cannot_use_a_client_certificate() {
    let site = Site::new();
    let authority = Authority::new();
    let trusted = mutual(&site, &authority, "");
    let control = site.start();
    let ops = authority.issue("ops.example", &[], 2100);
    let drain = |header: &str| {
        // Turn the rest of the request line into a header too.
        let path = format!("/api/v1/dwcp/drain HTTP/1.1\r\n{header}\r\nx-rest:");
        code(&control, &trusted, Some(&ops), Request { method: "POST", path: &path, body: "" }, "")
    };
    assert_eq!(drain("origin: https://evil.example"), Some(403));
    assert_eq!(drain("sec-fetch-site: cross-site"), Some(403));
    assert_eq!(drain("sec-fetch-site: none"), Some(202));
}

#[test]
fn client_certificates_are_required_and_map_to_roles() {
    let site = Site::new();
    let authority = Authority::new();
    let trusted = mutual(&site, &authority, "");
    let control = site.start();
    let code = |identity: Option<&ClientIdentity>, request, bearer: &str| {
        code(&control, &trusted, identity, request, bearer)
    };
    let get = GET_STATUS;
    let put = Request { method: "PUT", path: MODE, body: r#"{"mode": "internet"}"# };
    let node = authority.issue("node-1.example", &["node-1.example"], 2100);
    let ops = authority.issue("ops.example", &[], 2100);
    assert_eq!(code(Some(&node), get, ""), Some(200));
    assert_eq!(code(Some(&node), put, ""), Some(403));
    assert_eq!(code(Some(&ops), put, ""), Some(200));

    assert_eq!(
        code(None, Request { path: "/live", ..get }, ""),
        None,
        "a client without a certificate was served"
    );
    let foreign = Authority::new().issue("ops.example", &[], 2100);
    assert_eq!(code(Some(&foreign), get, ""), None, "a foreign authority");
    let expired = authority.issue("ops.example", &[], 2001);
    assert_eq!(code(Some(&expired), get, ""), None, "an expired certificate");
    for (name, dns) in
        [("guest.example", &[][..]), ("node-1.evil.example", &[]), ("node-1.example", &["other.example"])]
    {
        let outsider = authority.issue(name, dns, 2100);
        assert_eq!(code(Some(&outsider), get, ""), Some(401), "{name} {dns:?}");
    }
    assert!(is_accepted(&control, &trusted, &node), "the typed client, with the same certificate");
    // A bearer credential takes precedence, even if the certificate alone would suffice.
    assert_eq!(code(Some(&ops), get, "dwcp_00_00"), Some(401));
    let key = control.request("POST", "/api/v1/auth/keys", r#"{"name": "a", "role": "read"}"#).json();
    let key = key["key"].as_str().unwrap();
    assert_eq!(code(Some(&ops), put, key), Some(403));

    let audit = control.get("/api/v1/dwcp/audit").json();
    let entries = audit["entries"].as_array().unwrap();
    assert!(entries.iter().any(|entry| entry["who"] == "certificate ops.example"), "{audit}");
    let metrics = control.get("/metrics").text();
    assert!(metrics.contains("\ndwcp_tls_certificate_expiry_timestamp_seconds{cert=\"ca\"} "), "{metrics}");
}

#[test]
fn subjects_and_ca_change_without_a_restart() {
    let site = Site::new();
    let authority = Authority::new();
    let trusted = mutual(&site, &authority, ", client_cert_required: false");
    let control = site.start();
    let code = |identity: Option<&ClientIdentity>| code(&control, &trusted, identity, GET_STATUS, "");
    let node = authority.issue("node-1.example", &[], 2100);
    assert_eq!(code(Some(&node)), Some(200));
    assert_eq!(code(None), Some(401), "a client without a certificate needs another credential");
    let no_subjects = r#"{"security.authentication.allowed_subjects": []}"#;
    let response = control.request("PATCH", "/api/v1/dwcp/config", no_subjects);
    assert_eq!(response.status, 200, "{}", response.text());
    assert_eq!(code(Some(&node)), Some(401));
    let again = r#"{"security.authentication.allowed_subjects": null}"#;
    assert_eq!(control.request("PATCH", "/api/v1/dwcp/config", again).status, 200);
    assert_eq!(code(Some(&node)), Some(200));

    let next = Authority::new();
    std::fs::write(site.path("ca.crt"), &next.pem).unwrap();
    until("the old CA to be rejected", || code(Some(&node)).is_none().then_some(()));
    assert_eq!(code(Some(&next.issue("node-1.example", &[], 2100))), Some(200));
    let list = control.get("/api/v1/dwcp/certificates").json();
    let names: Vec<_> = list["certificates"].as_array().unwrap().iter().map(|one| &one["name"]).collect();
    assert_eq!(names, ["server", "ca"]);
    assert!(list["certificates"].as_array().unwrap().iter().all(|one| one["in_use"] == true), "{list}");
}

#[test]
fn invalid_ca_file_disables_https_and_is_reported() {
    let site = Site::new();
    mutual(&site, &Authority::new(), "");
    for text in ["", "no certificate"] {
        std::fs::write(site.path("ca.crt"), text).unwrap();
        let control = site.start();
        let errors = control.get("/health?verbose=true").json()["recent_errors"].to_string();
        assert!(errors.contains("ca.crt"), "{errors}");
        assert!(control.tls_address.is_none(), "HTTPS must stay closed without a valid CA");
    }
}
