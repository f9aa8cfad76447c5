//! The fuzz target for the body of a manifest segment. It skips the signature, which a hostile source can provide.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::manifest::{
    PIECE_BYTES_MIN, PieceContent, PieceLayout, PieceRecord, SEGMENT_PIECES_MAX, SegmentBody,
};
use dwcp_abi::wire::{Entry, EntryHeader, EntryKind, Pack};

/// The input is the first offset in pieces (one byte), the length of the entries (two bytes), and the body. The pieces
/// of an accepted body must cover its files in order, without a gap or an overlap.
pub(crate) fn segment(bytes: &[u8]) {
    let Some(([skipped, low, high], body)) = bytes.split_first_chunk() else { return };
    let Some((entries, records)) = body.split_at_checked(u16::from_le_bytes([*low, *high]).into()) else {
        return;
    };
    let first_offset = u64::from(*skipped) * u64::from(PIECE_BYTES_MIN);
    let (body, mut pieces) =
        (SegmentBody { entries, records, piece_bytes: PIECE_BYTES_MIN, first_offset }, Vec::new());
    let Ok(end) = body.lay_out(|piece| pieces.push(piece)) else { return };
    assert!(pieces.len() <= SEGMENT_PIECES_MAX as usize);
    let sizes = |entries: &[u8]| -> Vec<u64> {
        let headers = Pack::new(entries).map(|entry| entry.expect("the entries were validated").header);
        headers
            .filter(|header| header.kind == EntryKind::Object && header.size > 0)
            .map(|header| header.size)
            .collect()
    };
    let (all, mut file, mut next_offset) = (sizes(entries), 0, first_offset);
    for PieceLayout { record, entry_at, offset, length, .. } in pieces {
        assert_eq!((&sizes(&entries[entry_at as usize..])[..], offset), (&all[file..], next_offset));
        let files = usize::from(record.files);
        let rest = all[file..file + files].iter().sum::<u64>() - offset;
        assert_eq!(u64::from(length), rest.min(PIECE_BYTES_MIN.into()));
        if rest == u64::from(length) {
            (file, next_offset) = (file + files, 0);
        } else {
            assert_eq!(files, 1, "only a single file is split");
            next_offset += u64::from(length);
        }
    }
    assert_eq!((end.next_offset, file), (next_offset, all.len() - usize::from(next_offset != 0)));
}

/// A body that starts and ends inside large files, with a piece of small files between them.
pub(crate) fn segment_seeds() -> Vec<Vec<u8>> {
    let (large, digest) = (3 * u64::from(PIECE_BYTES_MIN) - 1, [1; 16]);
    let entry = |(kind, size): (EntryKind, u64)| {
        let object = u64::from(kind == EntryKind::Object);
        let header = EntryHeader { name_length: 3, size, object, ..EntryHeader::bare(kind) };
        encoded(&Entry { header, name: b"a/b", extra: &[], content: &[] })
    };
    let file = EntryKind::Object;
    let entries = [(file, large), (file, 5), (EntryKind::Directory, 0), (file, 0), (file, 7), (file, large)];
    let entries = entries.map(entry).concat();
    let records = [
        PieceRecord { files: 1, content: PieceContent::Moved { digest, shift: -9 } },
        PieceRecord { files: 1, content: PieceContent::Withdrawn },
        PieceRecord {
            files: 2,
            content: PieceContent::Delta { digest, block_digest: digest, block_bytes: 60 },
        },
        PieceRecord { files: 1, content: PieceContent::Zeros },
        PieceRecord { files: 1, content: PieceContent::Plain(digest) },
    ];
    let records = records.map(|record| encoded(&record)).concat();
    let (piece_bytes, first_offset) = (PIECE_BYTES_MIN, PIECE_BYTES_MIN.into());
    let body = SegmentBody { entries: &entries, records: &records, piece_bytes, first_offset };
    body.lay_out(drop).expect("the seed is valid");
    vec![[&[1], &(entries.len() as u16).to_le_bytes()[..], &entries, &records].concat()]
}

fn encoded<'a>(value: &impl Encoded<'a>) -> Vec<u8> {
    let mut bytes = vec![0; 256];
    let length = value.encode(&mut bytes).expect("a seed fits");
    bytes.truncate(length);
    bytes
}
