//! Tests `dwcp cert renew`, `dwcp config migrate`, and the verification of server certificates.
use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use dwcp_testkit::{Need, require};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::support;

struct Site(tempfile::TempDir);

impl Site {
    fn new() -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        let (crt, key) = (site.path("certs/server.crt"), site.path("certs/server.key"));
        let text =
            format!("security: {{tls: {{cert_file: '{}', key_file: '{}'}}}}\n", crt.display(), key.display());
        fs::write(site.path("dwcp.yaml"), text).unwrap();
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn renew(&self, more: &[&str]) -> Output {
        let config = self.path("dwcp.yaml");
        dwcp(&[&["cert", "renew", "--config", config.to_str().unwrap()], more].concat())
    }

    /// Creates a CA and returns the paths of its certificate and key.
    fn authority(&self) -> (String, String) {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, "an authority");
        let key = KeyPair::generate().unwrap();
        fs::write(self.path("ca.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(self.path("ca.key"), key.serialize_pem()).unwrap();
        ["ca.crt", "ca.key"].map(|name| self.path(name).display().to_string()).into()
    }
}

fn dwcp(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dwcp"));
    command.env_remove("DWCP_CONFIG").args(arguments).output().unwrap()
}

fn all_output(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Issuer and alternative names, as text.
fn certificate(file: &Path) -> (String, String) {
    let bytes = fs::read(file).unwrap();
    let (_, pem) = x509_parser::pem::parse_x509_pem(&bytes).unwrap();
    let parsed = pem.parse_x509().unwrap();
    let names = parsed.subject_alternative_name().unwrap().unwrap();
    (parsed.issuer().to_string(), format!("{:?}", names.value.general_names))
}

#[test]
fn another_node_never_gets_the_files_of_the_packaged_one() {
    let site = Site::new();
    fs::write(site.path("dwcp.yaml"), "enabled: true\n").unwrap();
    let refused = site.renew(&["--dry-run"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--state-dir"), "{refused:?}");
    let renewed = site.renew(&["--state-dir", site.path("state").to_str().unwrap()]);
    assert!(
        renewed.status.success() && site.text("state/certs/server.key").contains("PRIVATE KEY"),
        "{renewed:?}"
    );
}

#[test]
fn renewal_keeps_names_and_old_files_and_protects_the_key() {
    let site = Site::new();
    let planned = site.renew(&["--dry-run", "--name", "a.example"]);
    assert!(
        planned.status.success() && all_output(&planned).contains("would be created"),
        "{}",
        all_output(&planned)
    );
    assert!(!site.path("certs").exists());
    let first = site.renew(&["--name", "a.example", "--name", "10.0.0.1"]);
    assert!(
        first.status.success() && all_output(&first).contains("the first certificate"),
        "{}",
        all_output(&first)
    );
    let mode = |name: &str| fs::metadata(site.path(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("certs/server.key"), mode("certs/server.crt")), (0o640, 0o644));
    let (_, names) = certificate(&site.path("certs/server.crt"));
    let (previous_key, previous) = (site.text("certs/server.key"), site.text("certs/server.crt"));
    assert!(site.renew(&[]).status.success());
    assert_eq!(certificate(&site.path("certs/server.crt")).1, names);
    assert!(names.contains("a.example") && names.contains("[10, 0, 0, 1]"), "{names}");
    assert_ne!(site.text("certs/server.key"), previous_key);
    assert_eq!(site.text("certs/server.key.old"), previous_key);
    assert_eq!(site.text("certs/server.crt.old"), previous);
}

#[test]
fn the_first_key_is_for_the_group_that_may_read_the_configuration() {
    let site = Site::new();
    if !require(&[Need::Owners]) {
        return;
    }
    std::os::unix::fs::chown(site.path(""), None, Some(65_534)).unwrap();
    let renewed = site.renew(&["--name", "a.example"]);
    assert!(renewed.status.success(), "{}", all_output(&renewed));
    for name in ["certs", "certs/server.key", "certs/server.crt"] {
        assert_eq!(fs::metadata(site.path(name)).unwrap().gid(), 65_534, "{name}");
    }
}

#[test]
fn a_running_node_supplies_the_certificate_paths_and_its_cluster_address() {
    let site = Site::new();
    let config = serde_json::json!({
        "schema": "dwcp.config/1", "source": null, "loaded_at": "2026-01-01T00:00:00.000Z", "hash": "", "warnings": [],
        "restart_required": ["security.tls.key_file"], "config": {
            "security.tls.cert_file": site.path("own/node.crt"), "security.tls.key_file": site.path("own/node.key"),
        },
    });
    let member = |replica, address| {
        serde_json::json!({
            "replica": replica, "name": "", "address": address, "region": "", "identity": "", "votes": true, "suspect": false,
        })
    };
    let cluster = serde_json::json!({
        "schema": "dwcp.cluster-members/1", "cluster": "", "replica": 1, "epoch": 0, "algorithm": "raft",
        "members": [member(0, "other.example:6000"), member(1, "hub.example:6000")],
    });
    let daemon = support::Daemon::start(move |request: &support::Request, stream| {
        let body = if request.line.contains("/members") { &cluster } else { &config };
        support::answer(stream, "200 OK", &body.to_string());
    });
    let renewed = daemon.run(&["cert", "renew", "--name", "a.example"]);
    assert_eq!(renewed.code, 0, "{}", renewed.stderr);
    assert!(certificate(&site.path("own/node.crt")).1.contains("a.example"));
    assert!(site.text("own/node.key").contains("PRIVATE KEY"));
    assert!(renewed.stderr.contains("after its next restart"), "{}", renewed.stderr);
    for _ in 0..2 {
        let renewed = daemon.run(&["cert", "renew"]);
        assert!(renewed.stdout.contains("for a.example, hub.example, signed"), "{renewed:?}");
    }
    assert!(certificate(&site.path("own/node.crt")).0.contains(dwcp_api::CERTIFICATE_RENEWAL_UNIT));
}

/// Any process can listen on a port, and could make root write to arbitrary paths.
#[test]
fn paths_are_never_taken_from_a_tcp_address() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let refused = dwcp(&["--addr", &address, "cert", "renew"]);
    assert!(
        refused.status.code() == Some(2) && all_output(&refused).contains("--config"),
        "{}",
        all_output(&refused)
    );
    let site = Site::new();
    let renewed = site.renew(&["--addr", &address, "--name", "a.example"]);
    assert!(renewed.status.success(), "{}", all_output(&renewed));
    assert!(site.path("certs/server.key").exists() && listener.accept().is_err());
}

#[test]
fn replacing_a_ca_signed_certificate_needs_a_ca_or_self_signed() {
    let site = Site::new();
    let (ca, ca_key) = site.authority();
    let signed = site.renew(&["--name", "a.example", "--ca", &ca, "--ca-key", &ca_key]);
    assert!(signed.status.success(), "{}", all_output(&signed));
    assert_eq!(certificate(&site.path("certs/server.crt")).0, "CN=an authority");
    let before = site.text("certs/server.crt");
    let refused = site.renew(&[]);
    assert!(
        refused.status.code() == Some(2) && all_output(&refused).contains("--self-signed"),
        "{}",
        all_output(&refused)
    );
    assert_eq!(site.text("certs/server.crt"), before);
    assert!(site.renew(&["--self-signed"]).status.success());
}

#[test]
fn a_file_without_a_certificate_is_not_replaced() {
    let site = Site::new();
    fs::create_dir(site.path("certs")).unwrap();
    fs::write(site.path("certs/server.crt"), "something else").unwrap();
    let output = site.renew(&[]);
    assert!(
        output.status.code() == Some(1) && all_output(&output).contains("no certificate"),
        "{}",
        all_output(&output)
    );
    assert_eq!(site.text("certs/server.crt"), "something else");
    fs::remove_file(site.path("certs/server.crt")).unwrap();
    for name in ["", "a b", "a/b", &"x".repeat(300)] {
        assert_eq!(site.renew(&["--name", name]).status.code(), Some(2), "{name}");
    }
    let (ca, _) = site.authority();
    let output = site.renew(&["--ca", &ca, "--ca-key", &ca]);
    assert!(
        output.status.code() == Some(1) && all_output(&output).contains("private key"),
        "{}",
        all_output(&output)
    );
    assert!(!site.path("certs/server.crt").exists() && !site.path("certs/server.key").exists());
}

#[test]
fn a_file_without_a_key_is_not_replaced() {
    let site = Site::new();
    fs::create_dir(site.path("certs")).unwrap();
    fs::write(site.path("certs/server.key"), "root:*:20000::::::\n").unwrap();
    let output = site.renew(&["--name", "a.example"]);
    assert!(
        output.status.code() == Some(1) && all_output(&output).contains("no private key"),
        "{}",
        all_output(&output)
    );
    assert_eq!(site.text("certs/server.key"), "root:*:20000::::::\n");
    assert!(!site.path("certs/server.crt").exists());
}

#[test]
fn migration_rewrites_the_file_and_reports_dropped_keys() {
    let site = Site::new();
    let old = site.path("old.yaml").display().to_string();
    fs::write(&old, "dwcp:\n  transport: {streams: 512}\n  teleport: {enabled: true}\n").unwrap();
    let printed = dwcp(&["config", "migrate", &old]);
    assert_eq!(String::from_utf8_lossy(&printed.stdout), "transport:\n  max_streams: 512\n");
    assert!(String::from_utf8_lossy(&printed.stderr).contains("left out: "), "{}", all_output(&printed));
    assert!(dwcp(&["config", "migrate", &old, "--output", &old]).status.success());
    assert_eq!(site.text("old.yaml"), "transport:\n  max_streams: 512\n");
    assert!(site.text("old.yaml.old").starts_with("dwcp:"));
    assert!(dwcp(&["config", "validate", &old]).status.success());
    let absent = dwcp(&["config", "migrate", "/nonexistent.yaml"]);
    assert!(
        absent.status.code() == Some(78) && all_output(&absent).contains("cannot be opened"),
        "{}",
        all_output(&absent)
    );
}

/// Starts a fake HTTPS node without peers. Returns its address and the requests that it receives.
fn node(chain: Vec<CertificateDer<'static>>, key: &KeyPair) -> (String, Receiver<String>) {
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(chain, key);
    let config = Arc::new(config.unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("https://{}", listener.local_addr().unwrap());
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let connection = ServerConnection::new(Arc::clone(&config)).unwrap();
            let mut stream = StreamOwned::new(connection, stream.unwrap());
            let mut request = [0; 4096];
            // A client that rejects the certificate sends no request.
            let Ok(length @ 1..) = stream.read(&mut request) else { continue };
            sender.send(String::from_utf8_lossy(&request[..length]).to_ascii_lowercase()).unwrap();
            let body = r#"{"schema":"dwcp.peers/1","peers":[]}"#;
            write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
        }
    });
    (address, requests)
}

#[test]
fn another_host_is_asked_once_its_certificate_is_accepted() {
    let site = Site::new();
    let server_key = KeyPair::generate().unwrap();
    let (address, requests) = node(vec![self_signed("localhost", &server_key)], &server_key);
    let key = site.path("key").display().to_string();
    fs::write(&key, "dwcp_1_2\n").unwrap();
    let ask =
        |trust: &[&str]| dwcp(&[&["--addr", &address, "--credentials", &key, "peers"][..], trust].concat());
    let refused = ask(&[]);
    let text = all_output(&refused);
    assert_eq!(refused.status.code(), Some(3), "{text}");
    let (_, accepting) = text.split_once("accept it: ").expect("the way to accept it");
    let answered = ask(&accepting.split_whitespace().collect::<Vec<_>>());
    assert!(answered.status.success(), "{}", all_output(&answered));
    assert!(requests.recv().unwrap().contains("authorization: bearer dwcp_1_2\r\n"));
    assert!(requests.try_recv().is_err(), "a request was sent to an unverified node");
}

#[test]
fn a_fingerprint_accepts_a_renewal_only_with_the_same_key() {
    let key = KeyPair::generate().unwrap();
    let pinned = self_signed("pinned", &key);
    let fingerprint = dwcp_sys::identity::Fingerprint::of_certificate(&pinned).to_string();
    for (server_key, code) in [(key, 0), (KeyPair::generate().unwrap(), 3)] {
        let (address, _requests) =
            node(vec![self_signed("renewed", &server_key), pinned.clone()], &server_key);
        let output = dwcp(&["--addr", &address, "--trust", &fingerprint, "peers"]);
        assert_eq!(output.status.code(), Some(code), "{}", all_output(&output));
    }
}

fn self_signed(name: &str, key: &KeyPair) -> CertificateDer<'static> {
    CertificateParams::new([name.to_owned()]).unwrap().self_signed(key).unwrap().der().clone()
}
