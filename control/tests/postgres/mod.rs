//! The PostgreSQL backend, including server outages. The tests start Debian's server, and are skipped with a message if
//! it is not installed.
mod encodings;
mod pooler;
mod tls;

use dwcp_abi::ipc::Outcome;
use dwcp_testkit::postgres::Server;
use dwcp_testkit::until;

use crate::support::dataplane::{FakeDataplane, Received};
use crate::support::{self, Control, Site, TRANSFER};

const INSTANCE: u64 = 0x1111;

fn start(job: u64, attempt: u32) -> Received {
    Received::Start { job, attempt, peer: "paris".into() }
}

/// A site whose state is in this database.
fn site(server: &Server, database: &str) -> Site {
    server.create_database(database);
    let site = Site::new();
    configure(&site, &format!("postgres_url: 'postgres://dwcp@127.0.0.1:{}/{database}'", server.port));
    site
}

fn configure(site: &Site, keys: &str) {
    let recovery = "recovery: {backoff: [200ms], max_retries: 100}";
    site.configure(&format!("{recovery}\nstate: {{backend: postgres, {keys}}}\n"));
}

/// The store's health status.
fn store_state(control: &Control) -> String {
    control.part("store").0
}

/// Starts a control whose server is unusable, and returns it with the reported reason.
fn startup_error(site: &Site) -> (Control, String) {
    let control = site.start();
    let (status, detail) = control.part("store");
    assert_ne!(status, "healthy", "{detail}");
    let ready = control.get("/ready");
    assert!(ready.status == 503 && ready.text().contains("job store"), "{}", ready.text());
    (control, detail)
}

#[test]
fn incoming_transfers_are_recorded_once() {
    use dwcp_abi::ipc::Event;
    use support::incoming::{ended, running};
    let Some(server) = Server::new() else { return };
    let site = site(&server, "incoming");
    let control = site.start();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), INSTANCE, 1);
    dataplane.wait_for_snapshots(1);
    dataplane.emit(0, &Event::Incoming(running(5)));
    for _ in 0..2 {
        dataplane.emit(0, &Event::IncomingEnded(ended(5, Outcome::Done)));
        assert_eq!(dataplane.next(), Received::ForgetIncoming(5));
    }
    let list = control.get("/api/v1/dwcp/incoming?peer=paris&state=done").json();
    assert_eq!(list["transfers"].as_array().map(Vec::len), Some(1), "{list}");
    assert_eq!(control.get("/api/v1/dwcp/audit").json()["entries"].as_array().map(Vec::len), Some(1));
}

#[test]
fn control_waits_for_a_server_that_is_down_at_startup() {
    let Some(mut server) = Server::new() else { return };
    let site = site(&server, "late");
    let mut control = site.start();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), INSTANCE, 1);
    let first = control.submit();
    assert_eq!(dataplane.next(), start(first, 1));
    dataplane.progress(first, 1, 40);
    control.wait_for_state(first, "running");
    control.kill();
    drop(control);
    server.crash();

    let (control, message) = startup_error(&site);
    assert!(message.contains("cannot be reached") && message.contains("state.postgres_url"), "{message}");
    assert_eq!(control.request("POST", "/api/v1/dwcp/transfers", TRANSFER).status, 507);
    assert!(
        dataplane.nothing_within(std::time::Duration::from_millis(600)),
        "jobs must not be reconciled without the store"
    );
    let snapshots = dataplane.snapshots;
    server.start();
    dataplane.wait_for_more(snapshots);
    control.wait_for_state(first, "running");
    until("health", || (store_state(&control) == "healthy").then_some(()));
    dataplane.finish(first, 1, Outcome::Done);
    assert_eq!(dataplane.next(), Received::Forget(first));
    assert_eq!(control.submit(), first + 1);
}

#[test]
fn nothing_acknowledged_is_lost_when_control_or_the_server_dies() {
    let Some(mut server) = Server::new() else { return };
    let site = site(&server, "deaths");
    let mut control = site.start();
    let first = control.submit();
    control.kill();
    drop(control);

    // The killed control's session may still hold the lock; the next control waits for it.
    let control = site.start();
    assert_eq!(control.transfer(first)["state"], "queued");
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), INSTANCE, 1);
    assert_eq!(dataplane.next(), start(first, 1));
    dataplane.progress(first, 1, 40);
    control.wait_for_state(first, "running");

    server.crash();
    let refused = control.request("POST", "/api/v1/dwcp/transfers", TRANSFER);
    assert!(refused.status >= 500, "{}: {}", refused.status, refused.text());
    until("health to report it", || {
        let health = control.get("/health").json();
        (health["status"] != "healthy" && store_state(&control) != "healthy").then_some(())
    });
    // The running job continues. The dataplane must keep its result until control has stored it.
    dataplane.finish(first, 1, Outcome::Done);
    assert!(dataplane.nothing_within(std::time::Duration::from_millis(600)), "forgotten too early");

    server.start();
    assert_eq!(dataplane.next(), Received::Forget(first));
    control.wait_for_state(first, "done");
    until("health", || (store_state(&control) == "healthy").then_some(()));
    let second = control.submit();
    assert!(second > first);
    assert_eq!(
        server.sql("deaths", "SELECT string_agg(state, ',' ORDER BY id) FROM jobs WHERE state = 'done'"),
        "done"
    );
}

#[test]
fn a_database_belongs_to_one_control() {
    let Some(server) = Server::new() else { return };
    let site = site(&server, "owned");
    let _control = site.start();
    let other = Site::new();
    configure(&other, &format!("postgres_url: 'postgres://dwcp@127.0.0.1:{}/owned'", server.port));
    let output = other.command().output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && message.contains("another dwcp-control has it open"), "{message}");
    server.sql("owned", "UPDATE dwcp_layout SET number = 999");
    drop(_control);
    let output = site.command().output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(message.contains("schema 999") && !message.contains("file"), "{message}");
}

#[test]
fn migration_error_on_postgres_has_no_hint_about_files() {
    let Some(server) = Server::new() else { return };
    let site = site(&server, "taken");
    server.sql("taken", "CREATE TABLE jobs (other TEXT)");
    let (_control, reason) = startup_error(&site);
    assert!(reason.contains("already exists") && reason.contains("state.postgres_url"), "{reason}");
    assert!(!reason.contains("disk") && !reason.contains("mv "), "{reason}");
}

#[test]
fn backups_move_state_between_sqlite_and_postgres() {
    let Some(server) = Server::new() else { return };
    // Start with the embedded backend.
    let embedded = Site::new();
    let mut control = embedded.start();
    let ids = [control.submit(), control.submit()];
    let copy = control.request("POST", "/api/v1/dwcp/backup", "").body;
    assert!(copy.starts_with(b"SQLite format 3\0"));
    control.kill();
    drop(control);

    let site = site(&server, "moved");
    std::fs::create_dir_all(site.path("state")).unwrap();
    std::fs::write(site.path("state/control.db.pending"), &copy).unwrap();
    let mut control = site.start();
    for id in ids {
        assert_eq!(control.transfer(id)["state"], "paused");
    }
    let third = control.submit();
    assert_eq!(third, ids[1] + 1, "IDs continue");
    let copy = control.request("POST", "/api/v1/dwcp/backup", "").body;
    control.kill();
    drop(control);
    // The server's previous contents are saved too.
    let kept = std::fs::read_dir(site.path("state")).unwrap().flatten();
    assert!(kept.into_iter().any(|file| file.file_name().to_string_lossy().contains("pre-restore")));

    std::fs::write(embedded.path("state/control.db.pending"), &copy).unwrap();
    let control = embedded.start();
    assert_eq!(control.transfer(third)["state"], "paused");
    assert_eq!(control.submit(), third + 1);
}

#[test]
fn a_restore_into_postgres_starts_no_transfer() {
    let Some(server) = Server::new() else { return };
    crate::backup::check_restored_transfers(&site(&server, "restored"));
}

#[test]
fn login_needs_a_trusted_certificate_and_the_right_password() {
    let Some(mut server) = Server::new() else { return };
    let authority = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    server.write("server.crt", &authority.cert.pem());
    server.write("server.key", &authority.signing_key.serialize_pem());
    server.sql("postgres", "ALTER USER dwcp PASSWORD 'correct horse'");
    server.create_database("sealed");
    server.crash();
    server.write(
        "cluster/pg_hba.conf",
        "hostssl sealed dwcp 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust\n",
    );
    let settings = format!(
        "ssl = on\nssl_cert_file = '{}'\nssl_key_file = '{}'\n",
        server.path("server.crt").display(),
        server.path("server.key").display()
    );
    server.write("cluster/postgresql.auto.conf", &settings);
    server.start();

    let site = Site::new();
    std::fs::write(site.path("ca.crt"), authority.cert.pem()).unwrap();
    std::fs::write(site.path("password"), "correct horse\n").unwrap();
    let keys = |authority: &str| {
        format!(
            "postgres_url: 'postgres://dwcp@127.0.0.1:{}/sealed', postgres_ca_file: '{}', postgres_password_file: '{}'",
            server.port,
            site.path(authority).display(),
            site.path("password").display()
        )
    };
    configure(&site, &keys("ca.crt"));
    let mut control = site.start();
    let id = control.submit();
    let ssl = "SELECT count(*) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE ssl AND application_name = 'dwcp'";
    assert_eq!(server.sql("postgres", ssl), "1");
    control.kill();
    drop(control);
    assert_eq!(site.start().transfer(id)["state"], "queued");

    let outsider = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(site.path("other.crt"), outsider.cert.pem()).unwrap();
    configure(&site, &keys("other.crt"));
    let (control, message) = startup_error(&site);
    assert!(message.contains("certificate"), "{message}");
    drop(control);
    std::fs::write(site.path("password"), "wrong horse\n").unwrap();
    configure(&site, &keys("ca.crt"));
    let (control, message) = startup_error(&site);
    assert!(message.contains("password authentication failed"), "{message}");
    assert!(
        !control.get("/api/v1/dwcp/logs").text().contains("wrong horse"),
        "the password must not be logged"
    );
    std::fs::write(site.path("password"), "correct horse\n").unwrap();
    until("the store", || (store_state(&control) == "healthy").then_some(()));
    assert_eq!(control.transfer(id)["state"], "queued");
}
