//! The frames and records with which nodes compare files. A change requires a new feature bit.
use std::fmt::Write as _;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    CompareReply, CompareRequest, ContentId, EntryExtension, FileListHead, FileListStep, FrameKind,
};

use super::assert_golden;

fn hex<'a>(value: &impl Encoded<'a>) -> String {
    let mut bytes = [0; 256];
    let length = value.encode(&mut bytes).unwrap();
    hex::encode(&bytes[..length])
}

#[test]
fn comparison_frames() {
    let (object, offset, seed) = (0x0102, 0x0302_0000, 0x1112_1314_1516_1718);
    let request = CompareRequest { object, offset, seed, entries: b"tagtagsa" };
    let reply = CompareReply { object, offset, present: [1; 16], described: [2; 16], sums: &[3; 4] };
    let mut text = String::new();
    for kind in [FrameKind::SparseOpened, FrameKind::CompareRequest, FrameKind::CompareReply] {
        writeln!(text, "{kind:?} {}", hex(&kind)).unwrap();
    }
    writeln!(text, "request {}\nreply {}", hex(&request), hex(&reply)).unwrap();
    for value in [&[][..], &[4; 32]] {
        writeln!(text, "sparse {}", hex(&EntryExtension::Sparse(value))).unwrap();
    }
    assert_golden("compare.txt", &text);
}

#[test]
fn references_to_a_file_list() {
    let head = FileListHead {
        mark: 0,
        key: [1; 16],
        offset: 0x0203,
        offer_id: 4,
        lists_all_files: false,
        expects_no_requests: true,
        copied: ContentId([5; 16]),
        steps: 6,
    };
    let step = FileListStep { literal: 1, start: 0x0203, length: 4 };
    assert_golden("file_list.txt", &format!("head {}\nstep {}\n", hex(&head), hex(&step)));
}
