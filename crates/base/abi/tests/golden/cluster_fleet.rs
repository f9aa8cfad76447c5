//! Pins the cluster frames, commands and snapshot records that version 0.1.0 does not know.
use std::fmt::Write as _;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::*;

use super::assert_golden;

/// Checks that each value survives a round trip, and appends its bytes to `text`.
macro_rules! pin {
    ($text:ident, $type:ident: $($value:expr),+ $(,)?) => {$(
        let mut bytes = [0; 1024];
        let length = $value.encode(&mut bytes).unwrap();
        assert_eq!($type::decode(&bytes[..length]), Ok($value));
        let digits = hex::encode(&bytes[..length]);
        writeln!($text, "{} {digits}", stringify!($type)).unwrap();
    )+};
}

#[test]
fn fleet_formats() {
    let (key, fingerprint, signature, address) = ([1; 32], [2; 32], [9; 64], &b"10.0.0.1:9000"[..]);
    let attributes = MemberAttributes { site: b"lab", region: b"eu", labels: b"a=b,c=d" };
    let terms = InvitationTerms { key, expires_at: 5, node: b"node", attributes };
    let announcement = Announcement { data_address: address, signature };
    let credentials = Credentials { announcement, invitation: b"invitation", proof: [8; 64] };
    let node = ReplicatedNode { signing: key, random: [3; 32], about: b"about" };
    let candidate = ReplicatedCandidate { node, requested_at: 6, certificate: b"certificate", signature };
    let join = ClusterJoin {
        secret: [4; 16],
        signing: key,
        random: [3; 32],
        about: b"about",
        requested_at: 6,
        signature,
    };
    let name = RecordName { table: b"orders", owner: fingerprint, key: b"key" };
    let (content, table) =
        (RecordContent { name, value: LongBytes(b"value") }, TableVersion { table: b"orders", version: 7 });
    let (sequences, long) = (&[5; 8][..], LongBytes(b"long"));
    let mut text = String::new();
    pin!(text, SignedInvitation: SignedInvitation { terms, signature });
    pin!(text, InvitationToken: InvitationToken { cluster: [7; 32], secret: [6; 32], invitation: b"invitation" });
    pin!(text, InvitationContact: InvitationContact { fingerprint, address });
    pin!(text, ClusterEnroll: ClusterEnroll { join, credentials });
    pin!(text, ClusterInvite: ClusterInvite { token: b"token", name: b"lyon", address, signature });
    pin!(text, ClusterMembershipProof: ClusterMembershipProof { cluster: [7; 32], address, signature });
    pin!(text, ClusterCall: ClusterCall { id: 3, timeout_ms: 4, service: b"quote", request: long });
    for &status in ClusterCallStatus::ALL {
        pin!(text, ClusterReply: ClusterReply { id: 3, status, answer: long });
    }
    pin!(text, ReplicatedCommand:
        ReplicatedCommand::Enroll(Enrollment { candidate, credentials }),
        ReplicatedCommand::Signed(SignedAction { signer: fingerprint, sequence: 3, action: long, signature }),
    );
    pin!(text, ClusterAction:
        ClusterAction::WriteRecords(long),
        ClusterAction::SetDataAddress(address),
        ClusterAction::SetOwnerKey(key),
        ClusterAction::SetAttributes(AttributeChange { fingerprint, attributes }),
        ClusterAction::Remove(fingerprint),
    );
    pin!(text, RecordOperation:
        RecordOperation::RequireRecord(RecordVersion { name, version: 7 }),
        RecordOperation::RequireTable(table),
        RecordOperation::Put(content),
        RecordOperation::Delete(name),
    );
    let profile = FleetProfile {
        fingerprint,
        admitted_at: 4,
        data_address: address,
        attributes,
        approved_key: &key,
        sequences,
    };
    for record in [
        FleetSnapshotRecord::Head(FleetHead { owner_key: &key, sequences }),
        FleetSnapshotRecord::Profile(profile),
        FleetSnapshotRecord::Invitation(FleetInvitation { expires_at: 5, key }),
        FleetSnapshotRecord::Table(FleetTable { table, last_serial: 8 }),
        FleetSnapshotRecord::Record(FleetRecord { content, serial: 8, version: 7, by_owner_key: true }),
    ] {
        pin!(text, SnapshotRecord: SnapshotRecord::Fleet(record));
    }
    pin!(text, ClusterAction: ClusterAction::RestrictMembership(0));
    pin!(text, FleetSnapshotRecord:
        FleetSnapshotRecord::Restricted(0),
        FleetSnapshotRecord::JoinTime(FleetJoinTime { fingerprint, requested_at: 6 }),
    );
    assert_golden("cluster_fleet.txt", &text);
}

#[test]
fn non_voters() {
    let mut text = String::new();
    let version = ExcerptVersion { epoch: 2, revision: 3 };
    let name = ExcerptKey { section: 1, key: b"key" };
    let signature = [5; 64];
    pin!(text, ClusterAction:
        ClusterAction::SetRole(RoleChange { fingerprint: [1; 32], is_voter: true }),
        ClusterAction::SetAddress(b"lyon:6000"),
    );
    pin!(text, FleetSnapshotRecord: FleetSnapshotRecord::Revision(3));
    pin!(text, ClusterFollow: ClusterFollow { version, has_excerpt: true, needed: 1, keys: &[4; 32] });
    pin!(text, ExcerptChange:
        ExcerptChange::Clear(0),
        ExcerptChange::Put(ExcerptEntry { name, value: LongBytes(b"value") }),
        ExcerptChange::Delete(name),
    );
    pin!(text, ExcerptProof: ExcerptProof { version, path: &[6; 32], signatures: &[7; 96] });
    pin!(text, ClusterAttestation: ClusterAttestation { root: [8; 32], signature });
    pin!(text, ClusterPresence: ClusterPresence { has_quorum: true, position: 9, reached: &[5] });
    let (kind, body) = (ClusterFrameKind::Call, LongBytes(b"call"));
    pin!(text, ClusterRouted: ClusterRouted { from: 128, to: 1, kind, body, signature });
    pin!(text, ForwardedCommand: ForwardedCommand { command: LongBytes(&[0, 0]), read: b"key" });
    for response in [
        ForwardedResponse::Done(9),
        ForwardedResponse::Changed(8),
        ForwardedResponse::Rejected(b"why"),
        ForwardedResponse::Value(ReplicatedValue { key: &[], version: 7, value: b"value" }),
        ForwardedResponse::Absent(0),
        ForwardedResponse::Repeated(0),
        ForwardedResponse::Busy(0),
        ForwardedResponse::Undecided(0),
    ] {
        pin!(text, ForwardedResult: ForwardedResult { revision: 3, response });
    }
    assert_golden("cluster_non_voters.txt", &text);
}

#[test]
fn pairing_formats() {
    let mut text = format!("preface {}\n", hex::encode(PAIRING_PREFACE));
    let secret = [4; 16];
    pin!(text, PairingToken: PairingToken { fingerprint: [2; 32], secret, name: b"berlin", addresses: b"a:1,b:2" });
    pin!(text, PairingRequest: PairingRequest { secret, name: b"paris" });
    pin!(text, PairingGrant: PairingGrant { export: b"in", access: b"write", peer: b"paris", is_repeat: true });
    assert_golden("pairing.txt", &text);
}
