//! libpq's TLS parameters against a real server, with certificates made as the PostgreSQL manual describes.
use std::process::Command;

use dwcp_testkit::postgres::Server;
use dwcp_testkit::{Need, require};

use super::{configure, startup_error, store_state};
use crate::support::Site;

/// A server with TLS, and a node that connects to it.
struct Setup {
    server: Server,
    site: Site,
}

impl Setup {
    fn new() -> Option<Self> {
        if !require(&[Need::Program("openssl")]) {
            return None;
        }
        let (server, site) = (Server::new()?, Site::new());
        server.create_database("state");
        server.sql("postgres", "ALTER USER dwcp PASSWORD 'correct horse'");
        std::fs::write(site.path("password"), "correct horse\n").unwrap();
        Some(Self { server, site })
    }

    fn openssl(&self, arguments: &str) {
        let output = Command::new("openssl")
            .args(arguments.split(' '))
            .current_dir(self.site.path(""))
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    fn self_signed(&self, file: &str, common_name: &str) {
        self.openssl(&format!(
            "req -new -x509 -days 2 -nodes -out {file}.crt -keyout {file}.key -subj /CN={common_name}"
        ));
    }

    /// Restarts the server with `server.crt`, with one `pg_hba.conf` rule for the node's database, and with extra
    /// settings.
    fn serve(&mut self, rule: &str, settings: &str) {
        self.server.crash();
        for name in ["server.crt", "server.key"] {
            self.server
                .write(&format!("cluster/{name}"), &std::fs::read_to_string(self.site.path(name)).unwrap());
        }
        self.server.write("cluster/pg_hba.conf", &format!("{rule}\nhost postgres all 127.0.0.1/32 trust\n"));
        self.server.write("cluster/postgresql.auto.conf", &format!("ssl = on\n{settings}\n"));
        self.server.start();
    }

    /// `DIR/` in the parameters stands for the directory with the certificates.
    fn configure(&self, parameters: &str) {
        let parameters = parameters.replace("DIR/", self.site.path("").to_str().unwrap());
        let url = format!("hostaddr=127.0.0.1 port={} user=dwcp dbname=state {parameters}", self.server.port);
        let password = self.site.path("password");
        configure(
            &self.site,
            &format!("postgres_url: '{url}', postgres_password_file: '{}'", password.display()),
        );
    }

    /// The TLS version of the node's session, or `none`.
    fn protocol(&self, parameters: &str) -> String {
        self.configure(parameters);
        let control = self.site.start();
        assert_eq!(store_state(&control), "healthy", "{parameters}: {:?}", control.part("store"));
        let owner = "SELECT coalesce(version, 'none') FROM pg_stat_ssl JOIN pg_locks USING (pid) WHERE locktype = 'advisory'";
        self.server.sql("postgres", owner)
    }

    fn refusal(&self, parameters: &str) -> String {
        self.configure(parameters);
        startup_error(&self.site).1
    }
}

const ANY: &str = "host state dwcp 127.0.0.1/32 scram-sha-256";

#[test]
fn every_sslmode_works_with_a_self_signed_certificate() {
    let Some(mut setup) = Setup::new() else { return };
    assert_eq!(setup.protocol(""), "none");
    assert!(setup.refusal("sslmode=require").contains("does not support TLS"));
    setup.self_signed("server", "db.example");
    setup.self_signed("other", "db.example");
    setup.serve(ANY, "");
    for (parameters, expected) in [
        ("", "TLSv1.3"),
        ("sslmode=disable", "none"),
        ("sslmode=allow", "none"),
        ("sslmode=prefer", "TLSv1.3"),
        ("sslmode=require channel_binding=require", "TLSv1.3"),
        ("sslmode=verify-ca sslrootcert=DIR/server.crt", "TLSv1.3"),
        ("sslmode=verify-full sslrootcert=DIR/server.crt host=db.example", "TLSv1.3"),
    ] {
        assert_eq!(setup.protocol(parameters), expected, "{parameters}");
    }
    for (parameters, expected) in [
        ("sslmode=verify-full sslrootcert=DIR/server.crt host=other.example", "is not for `other.example`"),
        ("sslmode=verify-ca sslrootcert=DIR/other.crt", "certificate"),
        ("sslmode=require sslrootcert=DIR/other.crt", "certificate"),
        ("sslmode=require sslrootcert=DIR/missing.crt", "missing.crt"),
    ] {
        let refusal = setup.refusal(parameters);
        assert!(refusal.contains(expected), "{parameters}: {refusal}");
    }
    setup.configure("sslrootcert=system host=db.example");
    let control = setup.site.launch(setup.site.command().env("SSL_CERT_FILE", setup.site.path("server.crt")));
    assert_eq!(store_state(&control), "healthy");
}

#[test]
fn allow_and_prefer_try_the_other_choice_if_the_server_rejects_the_first() {
    let Some(mut setup) = Setup::new() else { return };
    setup.self_signed("server", "db.example");
    setup.serve("hostssl state dwcp 127.0.0.1/32 trust", "");
    assert_eq!(setup.protocol("sslmode=allow"), "TLSv1.3");
    setup.serve("hostnossl state dwcp 127.0.0.1/32 trust", "");
    assert_eq!(setup.protocol("sslmode=prefer"), "none");
    assert!(setup.refusal("sslmode=require").contains("pg_hba.conf"));
}

#[test]
fn a_certificate_without_extensions_works_with_tls_1_2_and_1_3() {
    let Some(mut setup) = Setup::new() else { return };
    setup.self_signed("root", "root.example");
    setup.self_signed("other", "root.example");
    setup.openssl("req -new -nodes -out server.csr -keyout server.key -subj /CN=db.example");
    setup.openssl(
        "x509 -req -in server.csr -days 2 -CA root.crt -CAkey root.key -CAcreateserial -out server.crt",
    );
    let verified = "sslmode=verify-full sslrootcert=DIR/root.crt host=db.example channel_binding=require";
    setup.serve(ANY, "");
    assert_eq!(setup.protocol(verified), "TLSv1.3");
    assert!(setup.refusal("sslmode=verify-ca sslrootcert=DIR/other.crt").contains("certificate"));
    setup.serve(ANY, "ssl_max_protocol_version = 'TLSv1.2'");
    assert_eq!(setup.protocol(verified), "TLSv1.2");
    assert!(setup.refusal("sslmode=require ssl_min_protocol_version=TLSv1.3").contains("ProtocolVersion"));
    assert_eq!(setup.protocol("sslmode=prefer ssl_min_protocol_version=TLSv1.3"), "none");
}

#[test]
fn the_node_authenticates_with_a_client_certificate() {
    let Some(mut setup) = Setup::new() else { return };
    setup.self_signed("server", "db.example");
    setup.self_signed("client", "dwcp");
    setup
        .server
        .write("cluster/clients.crt", &std::fs::read_to_string(setup.site.path("client.crt")).unwrap());
    setup.serve("hostssl state dwcp 127.0.0.1/32 cert", "ssl_ca_file = 'clients.crt'");
    assert_eq!(setup.protocol("sslmode=require sslcert=DIR/client.crt sslkey=DIR/client.key"), "TLSv1.3");
    assert!(setup.refusal("sslmode=require").contains("client certificate"));
}
