//! The on-disk format of a version stored as a delta: a sequence of length-prefixed [`dwcp_compression`] blocks.
use std::io::{self, Read, Write};

use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_compression::{
    Baseline, Choice, Decoder, Encoder, Limits, SingleBaseline, WINDOW_BYTES, encoded_length_max,
};

use crate::prepared::Chunk;
use crate::{FileBaseline, PreparedBaseline, SearchCursor};

/// A delta larger than 1/N of its version is not worthwhile.
const PART_MAX: u64 = 2;
/// Zstandard level for literals.
const LEVEL: u8 = 3;
const BLOCK_BYTES_MAX: usize = encoded_length_max(CHUNK_BYTES as usize);

/// Writes `version` as a delta against `newest`. Returns whether the delta is small enough to keep.
///
/// # Errors
/// Fails if the version cannot be read or the delta cannot be written.
pub(crate) fn pack(
    version: &FileBaseline,
    newest: &PreparedBaseline,
    out: &mut impl Write,
) -> io::Result<bool> {
    let (mut encoder, mut cursor) = (Encoder::new(limits()), SearchCursor::new(WINDOW_BYTES));
    let mut block = vec![0; BLOCK_BYTES_MAX];
    let mut written = 0;
    each_chunk(version.length(), |offset, plain| {
        version.read(offset, plain).map_err(io::Error::other)?;
        let found = newest.encode(&mut encoder, &mut cursor, Chunk { offset, plain }, LEVEL, &mut block);
        let length = match found {
            Some(found) => found.encoded.length,
            None => encoder.encode(plain, Choice::ZSTD_3, &mut block).map_err(io::Error::other)?.length,
        };
        written += 4 + length as u64;
        if written * PART_MAX > version.length() {
            return Ok(false);
        }
        out.write_all(&(length as u32).to_le_bytes())?;
        out.write_all(&block[..length])?;
        Ok(true)
    })
}

/// Reconstructs a version of `length` bytes. The caller must verify its content ID.
///
/// # Errors
/// Fails on an I/O error, or if the delta is corrupt or references another baseline.
pub(crate) fn unpack(
    delta: &mut impl Read,
    length: u64,
    parent: &FileBaseline,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut decoder = Decoder::new(limits());
    let mut block = vec![0; BLOCK_BYTES_MAX];
    each_chunk(length, |_, plain| {
        let mut bytes = [0; 4];
        delta.read_exact(&mut bytes)?;
        let length = u32::from_le_bytes(bytes) as usize;
        let block = block.get_mut(..length).ok_or(io::ErrorKind::InvalidData)?;
        delta.read_exact(block)?;
        let expected = plain.len() as u32;
        decoder
            .decode_with(block, expected, &SingleBaseline(Some(parent), None), plain)
            .map_err(io::Error::other)?;
        out.write_all(plain)?;
        Ok(true)
    })?;
    Ok(())
}

/// Calls `fill` with a buffer for each chunk of `length` bytes. Stops and returns false as soon as `fill` does.
fn each_chunk(length: u64, mut fill: impl FnMut(u64, &mut [u8]) -> io::Result<bool>) -> io::Result<bool> {
    let mut plain = vec![0; CHUNK_BYTES as usize];
    let mut offset = 0;
    while offset < length {
        let count = (length - offset).min(u64::from(CHUNK_BYTES)) as usize;
        if !fill(offset, &mut plain[..count])? {
            return Ok(false);
        }
        offset += count as u64;
    }
    Ok(true)
}

fn limits() -> Limits {
    let Ok(limits) = Limits::new(CHUNK_BYTES, 1000) else {
        unreachable!("a chunk is shorter than the longest block");
    };
    limits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BaselineIndex;
    use crate::test_corruption::each_damaged;

    fn baseline(bytes: &[u8]) -> FileBaseline {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        FileBaseline::new(file.into(), dwcp_compression::content_id(bytes), bytes.len() as u64)
    }

    #[test]
    fn corrupt_delta_fails_or_decodes_correctly() {
        let newest = dwcp_testkit::data::random_bytes(20_000, 1);
        let mut version = newest.clone();
        version.splice(5000..5100, *b"what it was before");
        let (parent, length) = (baseline(&newest), version.len() as u64);
        let map = BaselineIndex::build(&parent).unwrap().unwrap();
        let against = PreparedBaseline::new(baseline(&newest), map);
        let mut delta = Vec::new();
        assert!(pack(&baseline(&version), &against, &mut delta).unwrap());
        let unpacked = |mut delta: &[u8], length: u64| {
            let mut out = Vec::new();
            unpack(&mut delta, length, &parent, &mut out).map(|()| out)
        };
        assert_eq!(unpacked(&delta, length).unwrap(), version);
        assert!(unpacked(&delta, u64::MAX).is_err(), "the length is wrong");
        each_damaged(&delta, |bytes| {
            if let Ok(found) = unpacked(bytes, length) {
                assert!(found == version, "a corrupt delta decoded to other data");
            }
        });
    }
}
