//! Text that a database's encoding lacks, and records that a database rejects.
use dwcp_abi::ipc::{Counts, Event, IncomingJob, JobFinished, Outcome};
use dwcp_testkit::postgres::Server;
use dwcp_testkit::until;

use super::{INSTANCE, configure, site, start, startup_error};
use crate::support::dataplane::{FakeDataplane, Received};
use crate::support::incoming::{ended, running};
use crate::support::{Control, Site, TRANSFER};

fn site_with_encoding(server: &Server, encoding: &str) -> Site {
    let create =
        format!(r#"CREATE DATABASE "{encoding}" TEMPLATE template0 ENCODING '{encoding}' LOCALE 'C'"#);
    server.sql("postgres", &create);
    let site = Site::new();
    configure(&site, &format!("postgres_url: 'postgres://dwcp@127.0.0.1:{}/{encoding}'", server.port));
    site
}

/// Lets a transfer fail with this message, and returns the stored transfer.
fn fail_transfer(control: &Control, dataplane: &mut FakeDataplane, message: &str) -> String {
    let job = control.submit();
    assert_eq!(dataplane.next(), start(job, 1));
    dataplane.emit(
        0,
        &Event::Finished(JobFinished {
            job,
            attempt: 1,
            is_accepted: true,
            outcome: Outcome::Failed,
            lanes: 1,
            counts: Counts::NOTHING,
            elapsed_ns: 5,
            text: message.as_bytes(),
            changes: b"",
        }),
    );
    assert_eq!(dataplane.next(), Received::Forget(job));
    control.wait_for_state(job, "failed").to_string()
}

#[test]
fn every_record_is_stored_in_any_encoding() {
    let Some(server) = Server::new() else { return };
    for encoding in ["LATIN1", "EUC_JP", "SQL_ASCII", "UTF8"] {
        let site = site_with_encoding(&server, encoding);
        let control = site.start();
        let mut dataplane = FakeDataplane::start(site.dataplane_socket(), INSTANCE, 1);
        dataplane.wait_for_snapshots(1);
        let transfer = fail_transfer(&control, &mut dataplane, "no export Łódź🙂\0");
        assert!(transfer.contains("Łódź🙂"), "{encoding}: {transfer}");

        let mut incoming = ended(5, Outcome::Done);
        incoming.job = IncomingJob { paths: "\x07\0in/🙂".as_bytes(), ..running(5) };
        dataplane.emit(0, &Event::IncomingEnded(incoming));
        assert_eq!(dataplane.next(), Received::ForgetIncoming(5));
        assert!(control.get("/api/v1/dwcp/incoming").text().contains("in/🙂"), "{encoding}");

        for name in ["Köln", "Łódź🙂%41"] {
            let request = TRANSFER.replace("/srv/a", &format!("/srv/{name}"));
            assert_eq!(control.request("POST", "/api/v1/dwcp/transfers", &request).status, 201);
            until("the audit entry", || {
                control.get("/api/v1/dwcp/audit").text().contains(name).then_some(())
            });
        }
    }
    // Text that the encoding has is stored as it is.
    assert_eq!(
        server.sql("LATIN1", "SELECT count(*) FROM audit WHERE detail LIKE '%K' || chr(246) || 'ln%'"),
        "1"
    );

    let (_control, message) = startup_error(&site_with_encoding(&server, "MULE_INTERNAL"));
    assert!(message.contains("MULE_INTERNAL") && message.contains("ENCODING 'UTF8'"), "{message}");
}

#[test]
fn a_transfer_ends_although_the_database_rejects_its_message() {
    let Some(server) = Server::new() else { return };
    let site = site(&server, "strict");
    let control = site.start();
    let mut dataplane = FakeDataplane::start(site.dataplane_socket(), INSTANCE, 1);
    dataplane.wait_for_snapshots(1);
    server.sql("strict", "ALTER TABLE jobs ADD CHECK (error NOT LIKE '%unwelcome%')");
    let transfer = fail_transfer(&control, &mut dataplane, "an unwelcome word");
    assert!(transfer.contains("has rejected the details"), "{transfer}");
}
