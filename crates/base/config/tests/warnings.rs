//! Tests that every setting either takes effect or is named in a warning, and that values which would prevent startup
//! are errors.
use std::path::Path;

use dwcp_config::{Changes, Layer, Loaded, Overrides, load, load_with, migrate, parse, parse_with_warnings};

fn loaded(text: &str) -> Loaded {
    parse_with_warnings(text, "f.yaml").unwrap_or_else(|findings| panic!("{findings}"))
}

fn warnings(loaded: &Loaded) -> String {
    loaded.warnings.iter().map(|warning| format!("{warning}\n")).collect()
}

fn sample() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../configs/dwcp.yaml"))
}

#[test]
fn asking_for_client_certificates_turns_on_mutual_tls() {
    for (text, is_on, is_required) in [
        ("authentication: {mechanism: mutual_tls, client_cert_required: true}", true, true),
        ("authentication: {mechanism: mutual_tls}", true, true),
        ("authentication: {client_cert_required: true}", true, true),
        ("authentication.client_cert_required: true", true, true),
        ("authentication: {mechanism: [mutual_tls, jwt]}", true, false),
        ("authentication: {mechanism: mutual_tls, client_cert_required: false}", true, false),
        ("security: {authentication: {mechanism: mutual_tls}}", true, true),
        ("authentication: {mechanism: jwt}", false, true),
        ("authentication: {mechanism: mutual_tls}\nsecurity: {enable_mtls: false}", false, true),
        (
            "security: {authentication: {mechanism: [mutual_tls, jwt], client_cert_required: true}}",
            false,
            true,
        ),
    ] {
        let config = loaded(text).config;
        let security = &config.security;
        assert_eq!((security.enable_mtls, security.client_cert_required), (is_on, is_required), "{text}");

        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("old.yaml");
        std::fs::write(&file, text).unwrap();
        assert_eq!(parse(&migrate(&file).unwrap().text, "new").unwrap(), config, "migrated: {text}");
    }
}

#[test]
fn a_datacenter_device_turns_on_rdma_unless_it_is_switched_off() {
    let is_on = |text| loaded(text).config.transport.enable_rdma;
    assert!(is_on("mode: datacenter\ntransport: {rdma_device: mlx5_0}"));
    assert!(!is_on("mode: datacenter\ntransport: {rdma_device: mlx5_0, enable_rdma: false}"));
    assert!(!is_on("mode: datacenter"));
}

#[test]
fn settings_that_do_not_take_effect_are_named() {
    let peer =
        format!("peers: [{{name: a, identity: 'sha256:{}', bandwidth_limit: 8Mbps}}]", "ab".repeat(32));
    for (text, expected) in [
        (
            "transport: {enable_pacing: false, bandwidth_limit: 8Mbps}",
            "1:35 transport.bandwidth_limit: has no effect",
        ),
        ("transport: {enable_pacing: false, pacing_rate: 8Mbps}", "transport.pacing_rate: has no effect"),
        (&format!("{peer}\ntransport.enable_pacing: false"), "peers.a.bandwidth_limit: has no effect"),
        ("transport: {rdma_device: mlx5_0}", "because `transport.enable_rdma` is false"),
        ("security.authentication.client_cert_required: true", "client_cert_required: has no effect"),
        (
            "security.enable_mtls: false\nauthentication: {client_cert_required: true}",
            "required: has no effect",
        ),
        ("security.authentication.allowed_subjects: CN=a", "because `security.enable_mtls` is false"),
        (
            "resources: {memory: {compression_buffer: 2GB}}",
            "memory.compression_buffer: has no effect here: use `dataplane.",
        ),
        ("security.tls.ca_file: /ca.crt", "ca_file: has no effect"),
        (
            "security: {enable_mtls: true, authentication: {mechanism: jwt, allowed_subjects: CN=a}}",
            "not list mutual_tls",
        ),
        (
            "security: {enable_mtls: false, authentication: {mechanism: mutual_tls}}",
            "no client can authenticate",
        ),
        ("authentication: {mechanism: mutual_tls}", "`security.authentication.allowed_subjects` is empty"),
        ("security: {trust_loopback: false, loopback_role: admin}", "loopback_role: has no effect"),
        ("ebpf.enabled: false\nguard.mode: force", "guard.mode: has no effect"),
        ("ebpf.enabled: false\nclasses.tunnel.peer_rate: 8Mbps", "peer_rate: has no effect"),
        ("state.postgres_url: postgres://db/dwcp", "because `state.backend` is not postgres"),
        (
            "security.enable_tls: true\ntls: {enabled: false}",
            "1:1 security.enable_tls: has no effect because line 2",
        ),
        ("node.name: ${HOSTNAME}", "variables are not expanded"),
        ("dataplane.workers: 100", "only 64 workers"),
        ("peer.listen: ':8443'", "same port as `api.tls_listen`"),
    ] {
        let found = warnings(&loaded(text));
        assert!(found.contains(expected), "{text}\n{found}");
    }
}

#[test]
fn consistent_configurations_have_no_warnings() {
    assert_eq!(warnings(&load(Some(sample()), []).unwrap()), "");
    for text in [
        "transport: {bandwidth_limit: 8Mbps, enable_rdma: false, rdma_device: mlx5_0}",
        "ebpf.enabled: false\nclasses.bulk.flow_rate: 8Mbps",
        "security: {enable_mtls: true, authentication: {mechanism: mutual_tls, allowed_subjects: CN=a}}",
        "monitoring.metrics_port: 0\npeer.listen: ':0'\napi.listen: ':0'",
    ] {
        assert_eq!(warnings(&loaded(text)), "", "{text}");
    }
}

#[test]
fn an_override_that_the_file_disables_is_named() {
    let key = "security.authentication.client_cert_required";
    let values = Overrides::default().with(&Changes::from([(key.into(), Some("true".into()))]));
    let loaded = load_with(Some(sample()), &[Layer { values: &values, name: "o.yaml" }], []).unwrap();
    assert_eq!(
        warnings(&loaded),
        format!("o.yaml {key}: has no effect because `security.enable_mtls` is false\n")
    );
}

#[test]
fn files_that_are_not_read_are_named() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    std::fs::create_dir(path("v3")).unwrap();
    for name in ["config.yaml", "v3/config.yaml", "v3/security.yaml", "other.yaml"] {
        std::fs::write(path(name), "").unwrap();
    }
    let unread = |name: &str| -> Vec<std::path::PathBuf> {
        load(Some(&path(name)), []).unwrap().warnings.into_iter().map(|warning| warning.file.into()).collect()
    };
    assert_eq!(unread("config.yaml"), [path("v3/config.yaml"), path("v3/security.yaml")]);
    assert_eq!(unread("v3/config.yaml"), [path("config.yaml")]);
    assert!(unread("other.yaml").is_empty());
}

#[test]
fn ignored_variables_are_named_without_their_values() {
    let with = |name: &str| warnings(&load(None, [(name.to_owned(), "s3cret".to_owned())]).unwrap());
    for (name, expected) in [
        ("GOGC", "environment GOGC: has no effect"),
        ("GOMEMLIMIT", "has no effect"),
        ("DWCP_SECURITY_ENABLE_MTLS", "`DWCP__SECURITY__ENABLE_MTLS`"),
        ("DWCP_SECURITY__ENABLE_MTLS", "`DWCP__SECURITY__ENABLE_MTLS`"),
        ("DWCP_ENABLE_MTLS", "`DWCP__SECURITY__ENABLE_MTLS`"),
        ("DWCP_LOGLEVEL", "`DWCP_LOG_LEVEL`"),
    ] {
        let found = with(name);
        assert!(found.contains(expected) && !found.contains("s3cret"), "{name}: {found}");
    }
    for name in ["PATH", "DWCP_SOCKET", "DWCP_CONFIG", "DWCP_SERVICE_HOST", "DWCP_PORT", "PGPASSWORD"] {
        assert_eq!(with(name), "", "{name}");
    }
    let postgres =
        [("DWCP__STATE__BACKEND", "postgres"), ("DWCP__STATE__POSTGRES_URL", "host=db"), ("PGSSLMODE", "")];
    let loaded = load(None, postgres.map(|(name, value)| (name.to_owned(), value.to_owned()))).unwrap();
    assert!(warnings(&loaded).starts_with("environment PGSSLMODE: has no effect"));
}

#[test]
fn mutual_tls_without_its_files_is_named() {
    let variables =
        [("DWCP__SECURITY__ENABLE_MTLS", "true"), ("DWCP__SECURITY__TLS__CERT_FILE", "/nonexistent/a.crt")];
    let loaded = load(None, variables.map(|(name, value)| (name.to_owned(), value.to_owned()))).unwrap();
    assert!(warnings(&loaded).contains("HTTPS is not served until /nonexistent/a.crt exists"));
}

#[test]
fn only_tags_of_the_core_schema_are_accepted() {
    for (text, tag) in [
        ("node: {name: !ENV HOSTNAME}", "!ENV"),
        ("node: {name: !!binary YQ==}", "!!binary"),
        ("security: !include {enable_mtls: true}", "!include"),
        ("recovery: {backoff: !reset [1s]}", "!reset"),
        ("!vault mode: hybrid", "!vault"),
    ] {
        let error = parse(text, "f.yaml").unwrap_err().to_string();
        assert!(error.contains(&format!("unknown tag {tag}:")), "{text}: {error}");
    }
    let config =
        loaded("node: !!map {name: !!str null}\nversion: ! 2\ntransport.max_streams: !!int 64").config;
    assert_eq!((config.node_name.as_str(), config.transport.max_streams), ("null", 64));
}

#[test]
fn values_with_which_a_node_cannot_start_are_errors() {
    let names: Vec<String> = (1..=249).map(|number| format!("{number:064}")).collect();
    let export_to = |names: &[String]| {
        let peers: String =
            names.iter().map(|name| format!("{{name: '{name}', identity: 'sha256:{name}'}},")).collect();
        format!("peers: [{peers}]\nexports: [{{name: e, path: /e, peers: '{}'}}]", names.join(","))
    };
    loaded(&export_to(&names[..248]));
    for (text, expected) in [
        (format!("api.socket: /{}", "s".repeat(107)), "at most 107"),
        ("dataplane.cores: 0-64".into(), "the limit is 64 workers"),
        ("peer.listen: 127.0.0.1:8080".into(), "1:1 peer.listen: has the same port as `api.listen`"),
        ("api.listen: '[::]:9000'".into(), "1:1 api.listen: has the same port as `peer.listen`"),
        (format!("classes.bulk.match: cgroup/{}", "c".repeat(40_000)), "is not a selector"),
        (export_to(&names), "the limit is 16384"),
    ] {
        let error = parse(&text, "f.yaml").unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    loaded(&format!("api.socket: /{}\ndataplane.cores: 0-63", "s".repeat(106)));
    loaded("api.listen: 127.0.0.1:9000\npeer.listen: 10.0.0.1:9000");
}
