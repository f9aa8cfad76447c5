//! Tests of state transfer.
use alloc::boxed::Box;

use super::*;
use crate::config::{Config, MILLISECOND};
use crate::core::{ENVELOPE_BYTES, SERVED_BYTES_MAX};
use crate::crypto::AcceptAllCrypto;
use crate::io::Output;
use crate::mutation::Mutation;
use crate::wire::Wire;

/// Whether a lagging replica accepts a snapshot that the peer modifies with `change`.
fn accepts(mutation: Option<Mutation>, change: fn(SnapshotPart) -> SnapshotPart) -> bool {
    let config = Config::new(ReplicaId(0), 4, Digest::default()).expect("valid");
    let position = config.window();
    let mut core = Core::new(config, Box::new(AcceptAllCrypto), None);
    core.mutate(mutation);
    let mut state = core.ledger.head(0).encoded();
    state.extend_from_slice(b"the application's");
    let digest = Digest::of(domain::SNAPSHOT, &state);
    let certificate = AcceptAllCrypto::certificate(1..4);
    core.handle_stable(StableCheckpoint { position, digest, successor: None, certificate });
    let server = core.server().expect("a state transfer has started");
    let total = state.len() as u32;
    core.handle_snapshot_part(
        server,
        &change(SnapshotPart { position, offset: 0, total, bytes: state.into() }),
    );
    core.stats.transfers > 0
}

/// Drains the messages that a replica sends.
fn sent(replica: &mut Core) -> Vec<(ReplicaId, CoreMessage)> {
    let messages = replica.outputs.drain(..).filter_map(|output| match output {
        Output::Send { to, bytes } => Some((to, CoreMessage::decoded(&bytes[ENVELOPE_BYTES..]).ok()?)),
        _ => None,
    });
    messages.collect()
}

#[test]
fn snapshot_larger_than_the_serve_budget_is_transferred() {
    let replica = |me| {
        let config = Config::new(ReplicaId(me), 4, Digest::default()).expect("valid");
        Core::new(config, Box::new(AcceptAllCrypto), None)
    };
    let (mut behind, mut ahead) = (replica(0), replica(1));
    let mut state = ahead.ledger.head(0).encoded();
    state.resize(3 * SERVED_BYTES_MAX, 0);
    let (position, digest) = (ahead.config.window(), Digest::of(domain::SNAPSHOT, &state));
    let stable = StableCheckpoint {
        position,
        digest,
        successor: None,
        certificate: AcceptAllCrypto::certificate(1..4),
    };
    ahead.checkpoints.stable = Some((stable.clone(), state.into()));
    behind.handle_stable(stable);
    // One replica responds immediately on behalf of all signers.
    for millisecond in 1..2000_u64 {
        behind.now = millisecond * MILLISECOND;
        ahead.now = behind.now;
        if millisecond.is_multiple_of(200) {
            behind.retry_checkpoints();
        }
        for (server, message) in sent(&mut behind) {
            if let CoreMessage::FetchSnapshot(request) = message {
                ahead.handle_fetch_snapshot(behind.config.me, &request);
            }
            for (_, response) in sent(&mut ahead) {
                if let CoreMessage::Snapshot(part) = response {
                    behind.handle_snapshot_part(server, &part);
                }
            }
        }
    }
    assert_eq!(behind.stats.transfers, 1);
}

#[test]
fn corrupted_snapshot_is_accepted_only_by_the_mutant() {
    assert!(accepts(None, |part| part));
    assert!(!accepts(None, SnapshotPart::falsified));
    assert!(accepts(Some(Mutation::SnapshotUnchecked), SnapshotPart::falsified), "the mutant is detected");
}
