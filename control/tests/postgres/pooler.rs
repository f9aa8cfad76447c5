//! The store behind PgBouncer: session mode works, and the other pool modes fail with an error that names the pooler.
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use dwcp_testkit::postgres::Server;
use dwcp_testkit::{Need, require, until};

use super::{configure, startup_error};
use crate::support::Site;

const PGBOUNCER: &str = "/usr/sbin/pgbouncer";

/// PgBouncer on a unix socket in the server's directory, with one database for each pool mode.
struct Pooler(Child);

impl Pooler {
    fn start(server: &Server) -> Option<Self> {
        if !require(&[Need::Program(PGBOUNCER)]) {
            return None;
        }
        let target = format!("host=127.0.0.1 port={} user=dwcp dbname=postgres", server.port);
        server.write(
            "pgbouncer.ini",
            &format!(
                "[databases]\nsession = {target} pool_mode=session\nsingle = {target} pool_mode=session pool_size=1\n\
                 transaction = {target} pool_mode=transaction\nstatement = {target} pool_mode=statement\n\
                 [pgbouncer]\nauth_type = any\nlisten_port = 1\nunix_socket_dir = {}\n",
                server.path("").display()
            ),
        );
        let owner = std::fs::metadata(server.path("")).unwrap();
        let mut command = Command::new(PGBOUNCER);
        command.arg(server.path("pgbouncer.ini")).uid(owner.uid()).gid(owner.gid()).stderr(Stdio::null());
        let pooler = Self(command.spawn().unwrap());
        until("PgBouncer", || UnixStream::connect(server.path(".s.PGSQL.1")).ok());
        Some(pooler)
    }
}

impl Drop for Pooler {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
fn only_a_pooler_in_session_mode_is_used() {
    let Some(server) = Server::new() else { return };
    let Some(_pooler) = Pooler::start(&server) else { return };
    let site = Site::new();
    let url = |database| {
        format!("postgres_url: 'host={} port=1 user=dwcp dbname={database}'", server.path("").display())
    };
    for database in ["transaction", "statement", "transaction"] {
        configure(&site, &url(database));
        let (_control, reason) = startup_error(&site);
        assert!(reason.contains("connection pooler in transaction") && !reason.contains("mv "), "{reason}");
    }
    for (database, job) in [("session", 1), ("session", 2), ("single", 3)] {
        configure(&site, &url(database));
        assert_eq!(site.start().submit(), job, "{database}");
    }
}
