//! Tests of which commands the table sends, and when.
use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::swarm::{Done, ProbeQuery};

use super::*;
use crate::swarm::{LocalPath, Origin, PartOptions, Role};

fn part(number: u8) -> DeclaredPart {
    DeclaredPart {
        key: [number; 16],
        attempt: 1,
        role: Role::Receiver,
        path: LocalPath { export: None, path: b"/d".to_vec(), privileged: false, may_read: true },
        remote_path: Vec::new(),
        options: PartOptions::default(),
        origin: Origin::Stored { root: [1; 32] },
        participants: vec!["a".into()],
        rank: 0,
        stored: None,
        forwards: true,
        rate_limit: None,
        versions: Default::default(),
        paused: false,
        weight: 1,
    }
}

fn commands(table: &mut Table) -> Vec<String> {
    let bytes = table.take_commands();
    let (mut rest, mut names) = (&bytes[..], Vec::new());
    while let Some((length, tail)) = rest.split_first_chunk() {
        let (message, tail) = tail.split_at(u32::from_le_bytes(*length) as usize);
        names.push(match Command::decode(message).unwrap() {
            Command::Declare(part) => format!("declare {}", part.order[0]),
            Command::Retain(keys) => format!("retain {}", keys.len() / 16),
            other => format!("{other:?}").split('(').next().unwrap().to_lowercase(),
        });
        rest = tail;
    }
    names
}

#[test]
fn only_changes_are_sent_and_a_new_dataplane_gets_everything() {
    let mut table = Table::default();
    table.handle_connected();
    assert_eq!(commands(&mut table), ["version"], "the parts of a previous control keep running");
    table.set_parts(vec![part(1), part(2)]);
    table.set_partners([1; 16], vec!["a".into()]);
    assert_eq!(commands(&mut table), ["retain 2", "declare 1", "partners", "declare 2"]);
    table.set_parts(vec![part(1), DeclaredPart { paused: true, ..part(2) }]);
    table.set_partners([1; 16], vec!["a".into()]);
    assert_eq!(commands(&mut table), ["declare 2"]);
    table.set_parts(vec![part(1)]);
    assert_eq!(commands(&mut table), ["retain 1"]);
    table.handle_disconnected();
    table.handle_connected();
    assert_eq!(commands(&mut table), ["version", "retain 1", "declare 1", "partners"]);
}

#[test]
fn a_part_above_the_limit_waits_and_an_oversized_one_fails() {
    let mut table = Table::default();
    table.handle_connected();
    table.set_parts((0..=64).rev().map(part).collect());
    assert!(!commands(&mut table).contains(&"declare 0".to_owned()));
    let oversized = DeclaredPart { remote_path: vec![0; 20_000], ..part(1) };
    table.set_parts([part(0), oversized].into_iter().chain((2..64).map(part)).collect());
    assert_eq!(commands(&mut table), ["retain 64", "declare 0"]);
    assert!(table.status([1; 16]).unwrap().failure.unwrap().text.contains("limit of 16384 bytes"));
}

#[test]
fn a_query_ends_with_its_report_or_with_the_connection() {
    let probe = |token| Command::Probe(ProbeQuery { token, peer: b"a", sends: true, duration_ms: 1000 });
    let mut table = Table::default();
    assert_eq!(table.start_query(probe).unwrap_err().code, ErrorCode::Again);
    table.handle_connected();
    let (mut first, mut second) = (table.start_query(probe).unwrap(), table.start_query(probe).unwrap());
    table.handle_report(&Report::Done(Done { token: 1, error: ErrorCode::Timeout, text: b"no\x1banswer" }));
    assert_eq!(first.try_recv().unwrap().unwrap_err(), SwarmError::new(ErrorCode::Timeout, "no answer"));
    table.handle_disconnected();
    assert_eq!(second.try_recv().unwrap().unwrap_err().code, ErrorCode::Again);
}
