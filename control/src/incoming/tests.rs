//! Tests of the incoming transfer table, with a simulated store.
use dwcp_abi::ipc::{Counts, JobState, Outcome};
use dwcp_abi::wire::TreeOptions;

use super::*;

const NOW: Now = Now { uptime: Duration::ZERO, unix_ms: 9000 };

fn attached(instance: u64, running: Vec<IncomingRecord>) -> Incoming {
    let mut incoming = Incoming::default();
    incoming.handle_recovered(RecoveredIncoming { last_id: running.len() as u64, running });
    incoming.handle_attached(instance);
    incoming
}

fn job(bytes_done: u64) -> IncomingJob<'static> {
    IncomingJob {
        serial: 3,
        peer: b"paris",
        job: 12,
        attempt: 1,
        is_fetch: false,
        options: TreeOptions::DELETE,
        export: b"in",
        paths: b"\x11\0in/\" deleted=0\n\0\xff",
        path_count: 1,
        state: JobState::Running,
        counts: Counts { bytes_done, entries_done: 2, ..Counts::NOTHING },
        at_ms: 5000,
        elapsed_ms: 2000,
    }
}

fn end(bytes_done: u64) -> IncomingEnded<'static> {
    IncomingEnded { job: job(bytes_done), outcome: Outcome::Done, deleted: 4, deleted_names: b"", text: b"" }
}

/// Writes the next batch as a store that has not seen it.
fn store(incoming: &mut Incoming) -> (Vec<IncomingRecord>, Vec<Acknowledgement>) {
    let batch = incoming.poll_batch().expect("there is something to write");
    let written: Vec<_> =
        batch.iter().map(|record| Written { record: record.clone(), is_new: true }).collect();
    (batch, incoming.handle_written(&written))
}

fn totals(incoming: &Incoming) -> PeerTotals {
    incoming.totals("paris", IncomingDirection::Receive)
}

#[test]
fn an_end_is_acknowledged_and_counted_only_once_it_is_durable() {
    let mut incoming = attached(7, Vec::new());
    incoming.handle_progress(&job(10), NOW);
    assert_eq!(store(&mut incoming).1, []);
    assert_eq!((incoming.running().count(), totals(&incoming).bytes), (1, 10));
    incoming.handle_end(1, &end(30));
    let failed = incoming.poll_batch().unwrap();
    incoming.handle_write_failed(&[failed[0].key]);
    assert!(incoming.poll_batch().is_none(), "a broken store is retried once a second");
    assert_eq!(incoming.list()[0].state, TransferState::Finishing);
    incoming.handle_tick();
    assert_eq!(store(&mut incoming).1, [Acknowledgement { worker: 1, serial: 3 }]);
    assert_eq!(totals(&incoming), PeerTotals { ended: [1, 0, 0, 0, 0], bytes: 30, deleted: 4 });
    assert_eq!(incoming.list(), []);
}

#[test]
fn a_repeated_end_is_acknowledged_but_neither_listed_nor_counted() {
    let mut incoming = attached(7, Vec::new());
    incoming.handle_end(0, &end(30));
    assert_eq!(incoming.list(), []);
    let record = incoming.poll_batch().unwrap().remove(0);
    assert_eq!(incoming.handle_written(&[Written { record, is_new: false }]).len(), 1);
    assert_eq!(totals(&incoming), PeerTotals::default());
}

#[test]
fn a_stored_attempt_continues_with_its_dataplane_and_ends_without_it() {
    let mut first = attached(7, Vec::new());
    first.handle_progress(&job(10), NOW);
    let (running, _) = store(&mut first);

    let mut same = attached(7, running.clone());
    same.handle_progress(&job(500), NOW);
    same.handle_end(0, &end(520));
    assert_eq!(store(&mut same).0[0].transfer.id, running[0].transfer.id);
    assert_eq!(totals(&same).bytes, 20, "earlier bytes were counted by the previous process");

    let (ended, acknowledgements) = store(&mut attached(8, running));
    assert_eq!((ended[0].transfer.state, acknowledgements), (TransferState::Interrupted, Vec::new()));
    assert_eq!(ended[0].transfer.finished_at.map(dwcp_api::Timestamp::unix_ms), Some(5000));
}

#[test]
fn a_path_cannot_forge_fields_of_the_audit_entry() {
    let mut incoming = attached(7, Vec::new());
    incoming.handle_end(0, &end(30));
    let entry = store(&mut incoming).0[0].audit_record();
    assert_eq!((entry.who.as_str(), entry.path.as_str()), ("peer paris", "/api/v1/dwcp/incoming/in-1"));
    let expected = "outcome=done direction=receive bytes=30 entries=2 deleted=4 dry_run=false peer_transfer=12 \
        attempt=1 paths=1 ";
    assert_eq!(entry.detail, format!(r#"{expected}export="in" path="in/\" deleted=0\\n?\\xff""#));
}
