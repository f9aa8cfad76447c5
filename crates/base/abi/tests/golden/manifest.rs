//! The formats of manifests, pieces and the files of an order.
use dwcp_abi::disk::*;
use dwcp_abi::wire::manifest::*;

use super::{assert_golden, hex};

#[test]
fn manifests() {
    let head = ManifestHead {
        version: MANIFEST_VERSION,
        order: [1; 16],
        salt: [2; 32],
        piece_bytes: PIECE_BYTES_MIN,
        files: 3,
        bytes: 4,
        data_bytes: 5,
        previous_name: b"v41",
        certificate: b"certificate",
    };
    let header =
        SegmentHeader { previous: [6; 16], changed_ns: -7, is_last: true, entries_bytes: 8, body_bytes: 9 };
    let digest = [10; 16];
    let withdrawal = Withdrawal { piece: 11, digest, files: &[5], signature: [12; 64] };
    let history = HistoryHeader { magic: HISTORY_MAGIC, slots: 13, name: b"v42" };
    let slot = HistorySlot {
        key: [14; 16],
        content: [15; 16],
        length: 16,
        modified_ns: 17,
        signature_at: 18,
        signature_bytes: 19,
    };
    assert_eq!(hex(&slot).len(), 2 * HISTORY_SLOT_BYTES);
    let mut lines = vec![
        format!("head {}", hex(&head)),
        format!("segment {}", hex(&header)),
        format!("withdrawal {}", hex(&withdrawal)),
        format!("domains {} {}", hex(&SEGMENT_DOMAIN), hex(&WITHDRAWAL_DOMAIN)),
        format!("old file shift {OLD_FILE_SHIFT}"),
        format!("magic {} {}", hex(&MANIFEST_MAGIC), hex(&RULE_MAGIC)),
        format!("history {} table at {HISTORY_TABLE_AT}", hex(&history)),
        format!("slot {}", hex(&slot)),
        format!("result {}", hex(&ReceiverResult { deleted: 20, failed: 21, lines: b"why" })),
    ];
    let contents = [
        PieceContent::Plain(digest),
        PieceContent::Zeros,
        PieceContent::Withdrawn,
        PieceContent::Moved { digest, shift: -22 },
        PieceContent::Delta { digest, block_digest: [23; 16], block_bytes: 24 },
    ];
    lines.extend(contents.map(|content| format!("piece {}", hex(&PieceRecord { files: 1, content }))));
    lines
        .extend(PieceEncoding::ALL.iter().map(|encoding| format!("encoding {encoding:?} {}", hex(encoding))));
    lines.extend(PieceMark::ALL.iter().map(|mark| format!("mark {mark:?} {}", hex(mark))));
    assert_golden("manifest.txt", &(lines.join("\n") + "\n"));
}
