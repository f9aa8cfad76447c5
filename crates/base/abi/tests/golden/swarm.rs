//! The frames of swarm lanes, and the messages on the swarm socket.
use dwcp_abi::ipc::{pool, swarm as ipc};
use dwcp_abi::wire::swarm::*;
use dwcp_abi::wire::{ErrorCode, TreeOptions, hello};

use super::{assert_golden, hex};

const ORDER: [u8; 16] = [0x11; 16];

/// One line per message: the names of its variants, and its bytes.
macro_rules! lines {
    ($messages:expr) => {
        $messages.iter().map(|message| format!("{} {}\n", name(&format!("{message:?}")), hex(message)))
    };
}

fn name(debug: &str) -> &str {
    debug.split('(').next().unwrap()
}

#[test]
fn swarm_frames() {
    let (piece, word, bits) = (0x0021_2223, 0x0003_3132, 0x4142_4344_4546_4748);
    let mut frames = vec![
        Frame::Keepalive(Keepalive),
        Frame::Data(b"bytes"),
        Frame::Probed(Probed { bytes_per_s: 0x5152_5354_5556_5758 }),
    ];
    frames.extend(
        LinkKind::ALL
            .iter()
            .map(|&kind| Frame::Join(Join { order: ORDER, link: bits, kind, duration_ms: 3000 })),
    );
    let requests = [
        Request::Ready { pieces: piece, is_complete: true },
        Request::Segment(7),
        Request::Piece(piece),
        Request::Fresh,
        Request::Cancel(piece),
        Request::Have { word, bits },
        Request::Complete,
    ];
    frames.extend(requests.map(|request| Frame::Request(RequestFrame { request, accepts_delta: true })));
    let notices =
        [Notice::Segments(7), Notice::Have { word, bits }, Notice::NoFresh, Notice::Unavailable(piece)];
    frames.extend(notices.map(Frame::Notice));
    let items = [Item::Segment(7), Item::Piece(piece), Item::Fresh(piece)];
    frames.extend(items.map(|item| Frame::Begin(Begin { item, length: 0x0006_6162 })));
    let mut text = format!(
        "feature {}\nframe at most {FRAME_BYTES_MAX}\nlanes at most {LINK_LANES_MAX}\npieces at most {PIECES_MAX}\n\
         pipeline at most {PIPELINE_MAX}\nprobe at most {PROBE_MS_MAX}\n",
        hello::FEATURE_SWARM
    );
    text.extend(lines!(frames));
    assert_golden("swarm_frames.txt", &text);
}

#[test]
fn swarm_messages() {
    let (order, token, peer) = (ORDER, 0x2122_2324_2526_2728, &b"peer"[..]);
    let path = ipc::LocalPath { export: b"/e", path: b"p", privileged: false, may_read: true };
    let (options, filters, names) = (TreeOptions::DELETE, &b"\x02\x03\0*.o"[..], &b"\x01\0a\x02\0bc"[..]);
    let tree = ipc::Scan { token, path, options, filters };
    let page = ipc::ListingPage { tree, listing: order, offset: 1, bytes: dwcp_abi::ipc::LongBytes(b"page") };
    let release = ipc::ReleaseQuery { token, directory: path, name: b"n", source_path: b"r", order };
    let commands = [
        ipc::Command::Version(0x0102),
        ipc::Command::Declare(ipc::PartDeclaration {
            order,
            attempt: 1,
            role: ipc::Role::Receiver,
            path,
            remote_path: b"r",
            options,
            filters,
            source: peer,
            trust_anchor: [0x31; 32],
            participants: dwcp_abi::ipc::LongBytes(names),
            rank: 2,
            is_stored: true,
            rule: b"rule",
            bytes_max: 3,
            forwards: true,
            is_paused: false,
            weight: 4,
            versions: ipc::Versions {
                own: [0x51; 16],
                base: [0x52; 16],
                base_path: path,
                release: b"n",
                is_archived: true,
                restores: &[0x54; 32],
                restored_order: [0x55; 16],
                keeps_copy: true,
                is_repair: true,
                watch_key: 7,
            },
        }),
        ipc::Command::Retain(&ORDER),
        ipc::Command::Partners(ipc::Partners { order, names }),
        ipc::Command::Lease(ipc::Lease {
            order,
            send_bytes_per_s: 1,
            receive_bytes_per_s: 2,
            duration_ms: 3,
        }),
        ipc::Command::Scan(ipc::Scan { token, path, options, filters }),
        ipc::Command::Space(ipc::PathQuery { token, path }),
        ipc::Command::Probe(ipc::ProbeQuery { token, peer, sends: true, duration_ms: 2 }),
        ipc::Command::Audit(ipc::Audit { token, order, peer, pieces: 1 }),
        ipc::Command::RemoveCopy(ipc::PathQuery { token, path }),
        ipc::Command::ListCopies(ipc::PathQuery { token, path }),
        ipc::Command::Locate(tree),
        ipc::Command::List(page),
        ipc::Command::DryRun(page),
        ipc::Command::CheckSwitch(ipc::PathQuery { token, path }),
        ipc::Command::CheckPool(ipc::PathQuery { token, path }),
        ipc::Command::VerifyCopy(pool::Verify {
            token,
            path,
            rule: b"rule",
            root: [0x41; 32],
            first_piece: 1,
            duration_ms: 2,
            bytes_per_s: 3,
        }),
        ipc::Command::MarkVerified(ipc::PathQuery { token, path }),
        ipc::Command::Switch(ipc::Switch {
            release,
            order_id: 5,
            previous_releases: 2,
            reverted: [0x53; 16],
            digest: [0x56; 32],
            pinned: &[0x57; 32],
        }),
        ipc::Command::Inspect(ipc::Inspect {
            release,
            options: TreeOptions::NONE,
            filters: b"f",
            is_full: true,
        }),
        ipc::Command::ScanWhole(tree),
        ipc::Command::FindFiles(ipc::FindFiles { tree, order, settled_by: 5 }),
    ];
    let traffic =
        ipc::Traffic { sent_bytes: 1, received_bytes: 2, send_bytes_per_s: 3, receive_bytes_per_s: 4 };
    let reports = [
        ipc::Report::Partner(ipc::PartnerReport {
            name: peer,
            is_connected: true,
            is_banned: false,
            rtt_us: 5,
            traffic,
        }),
        ipc::Report::Part(ipc::PartReport {
            order,
            attempt: 5,
            state: ipc::PartState::Failed,
            error: ErrorCode::NoSpace,
            text: b"why",
            root: [0x41; 32],
            total_bytes: 6,
            files: 7,
            verified_bytes: 8,
            traffic,
            pieces: 9,
            pieces_held: 10,
            pieces_available: 11,
            source_can_leave: true,
            blocked_links: 12,
            deleted: 13,
            omitted: 14,
            lines: b"note",
        }),
        ipc::Report::Totals(ipc::Totals {
            sent_bytes: 1,
            forwarded_bytes: 2,
            received_bytes: 3,
            rejected_pieces: 4,
            lanes: 5,
        }),
        ipc::Report::Done(ipc::Done { token, error: ErrorCode::Io, text: b"why" }),
        ipc::Report::Scanned(ipc::Scanned {
            token,
            bytes: 2,
            files: 3,
            is_directory: true,
            coded_thousandths: 4,
            stamp: 5,
        }),
        ipc::Report::Bytes(ipc::Bytes { token, bytes: dwcp_abi::ipc::LongBytes(b"/e/p") }),
        ipc::Report::Space(ipc::Space { token, free_bytes: 1, total_bytes: 2 }),
        ipc::Report::Probed(ipc::Probed { token, bytes_per_s: 1, rtt_us: 2 }),
        ipc::Report::Copy(ipc::StoredCopy {
            token,
            name: b"n",
            rule: b"rule",
            root: [0x41; 32],
            verified_ms: 3,
            bytes: 1,
            files: 2,
        }),
        ipc::Report::Verified(pool::Verified { token, next_piece: 1, is_complete: true, bytes: 2 }),
        ipc::Report::Damaged(pool::Damaged { token, name: b"n", verified_ms: 1, found_ns: 2, text: b"why" }),
    ];
    assert_golden("swarm_messages.txt", &lines!(commands).chain(lines!(reports)).collect::<String>());
}
