//! A kept version as its differences to another one: blocks of [`dwcp_hde`], each behind its length.
use std::io::{self, Read, Write};

use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_hde::{Baseline, Choice, Decoder, Encoder, Limits, WINDOW_BYTES, encoded_length_max};

use super::{Against, FileBaseline, Ground, Only};

/// A version that would take more than this part of its bytes is not worth the time.
const PART_MAX: u64 = 2;
/// Zstandard's level for what is left.
const LEVEL: u8 = 3;
const BLOCK_BYTES_MAX: usize = encoded_length_max(CHUNK_BYTES as usize);

/// Writes a version's differences; whether that was worth it.
///
/// # Errors
/// The version cannot be read, or the differences cannot be written.
pub(super) fn pack(version: &FileBaseline, newest: &Against, out: &mut impl Write) -> io::Result<bool> {
    let (mut encoder, mut ground) = (Encoder::new(limits()), Ground::new(WINDOW_BYTES));
    let mut block = vec![0; BLOCK_BYTES_MAX];
    let mut written = 0;
    each_chunk(version.length(), |offset, plain| {
        version.read(offset, plain).map_err(io::Error::other)?;
        let found = newest.encode(&mut encoder, &mut ground, (offset, plain), LEVEL, &mut block);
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

/// Writes a version of `length` bytes as it was. Whether it is what its name says is for the caller to see.
///
/// # Errors
/// The differences are damaged, or to something else; or something cannot be read or written.
pub(super) fn unpack(
    differences: &mut impl Read,
    length: u64,
    parent: &FileBaseline,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut decoder = Decoder::new(limits());
    let mut block = vec![0; BLOCK_BYTES_MAX];
    each_chunk(length, |_, plain| {
        let mut bytes = [0; 4];
        differences.read_exact(&mut bytes)?;
        let length = u32::from_le_bytes(bytes) as usize;
        let block = block.get_mut(..length).ok_or(io::ErrorKind::InvalidData)?;
        differences.read_exact(block)?;
        let expected = plain.len() as u32;
        decoder.decode_with(block, expected, &Only(Some(parent), None), plain).map_err(io::Error::other)?;
        out.write_all(plain)?;
        Ok(true)
    })?;
    Ok(())
}

/// Has room for each chunk of so many bytes filled, until one says that it is enough; whether none did.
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
    use crate::baselines::Map;
    use crate::baselines::damage::each_damaged;

    fn baseline(bytes: &[u8]) -> FileBaseline {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        FileBaseline::new(file.into(), dwcp_hde::content_id(bytes), bytes.len() as u64)
    }

    #[test]
    fn damaged_differences_are_an_error_or_do_no_harm() {
        let newest = crate::node::noise(20_000, 1);
        let mut version = newest.clone();
        version.splice(5000..5100, *b"what it was before");
        let (parent, length) = (baseline(&newest), version.len() as u64);
        let map = Map::draw(&parent).unwrap().unwrap();
        let against = Against::new(baseline(&newest), map);
        let mut differences = Vec::new();
        assert!(pack(&baseline(&version), &against, &mut differences).unwrap());
        let unpacked = |mut differences: &[u8], length: u64| {
            let mut out = Vec::new();
            unpack(&mut differences, length, &parent, &mut out).map(|()| out)
        };
        assert_eq!(unpacked(&differences, length).unwrap(), version);
        assert!(unpacked(&differences, u64::MAX).is_err(), "the length is a lie");
        each_damaged(&differences, |bytes| {
            if let Ok(found) = unpacked(bytes, length) {
                assert!(found == version, "something else has come out");
            }
        });
    }
}
