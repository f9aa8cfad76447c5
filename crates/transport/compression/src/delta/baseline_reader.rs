//! Reads the baseline ranges that a block needs. For a file each read is a system call, and the peer controls the
//! number of ranges. Short ranges that are close together are therefore coalesced, whatever their order. Called by
//! [`super::apply`].
use super::apply::CopyRange;
use crate::{Baseline, DecodeError};

/// Copies each range from the baseline to `out`. The ranges must be in target order and within `out` and the baseline.
pub(crate) fn read_ranges(
    baseline: &dyn Baseline,
    places: &mut [CopyRange],
    out: &mut [u8],
) -> Result<(), DecodeError> {
    if baseline.bytes().is_some() {
        for place in places.iter() {
            baseline.read(place.base, &mut out[place.target..place.target_end()])?;
        }
        return Ok(());
    }
    places.sort_unstable_by_key(|place| place.base);
    let read = read_in_order(baseline, places, out);
    // If two ranges have the same target, the first is empty.
    places.sort_unstable_by_key(|place| (place.target, place.length));
    read
}

fn read_in_order(baseline: &dyn Baseline, places: &[CopyRange], out: &mut [u8]) -> Result<(), DecodeError> {
    let reads_max = READS_MAX.max(out.len() / BYTES_PER_READ);
    let (mut left, mut reads, mut buffer) = (places, 0_usize, Vec::<u8>::new());
    while let Some(first) = left.first() {
        reads += 1;
        if reads > reads_max {
            let (value, max) = (reads as u64, reads_max as u64);
            return Err(DecodeError::Bomb { field: "delta reads", value, max });
        }
        let (count, end) = coalesce(first, &left[1..]);
        let (together, rest) = left.split_at(count);
        left = rest;
        if let [alone] = together {
            baseline.read(alone.base, &mut out[alone.target..alone.target_end()])?;
            continue;
        }
        buffer.resize(COALESCED_BYTES_MAX, 0);
        let span = &mut buffer[..(end - first.base) as usize];
        baseline.read(first.base, span)?;
        for place in together {
            let start = (place.base - first.base) as usize;
            out[place.target..place.target_end()].copy_from_slice(&span[start..start + place.length]);
        }
    }
    Ok(())
}

/// Returns how many ranges to coalesce, starting with `first`, and the end offset of that read.
fn coalesce(first: &CopyRange, others: &[CopyRange]) -> (usize, u64) {
    let (mut count, mut end) = (1, first.base_end());
    if first.length >= ALONE_BYTES_MIN {
        return (count, end);
    }
    for next in others {
        let is_near = next.base.saturating_sub(end) <= GAP_BYTES_MAX
            && next.base_end() - first.base <= COALESCED_BYTES_MAX as u64;
        if !is_near || next.length >= ALONE_BYTES_MIN {
            break;
        }
        (count, end) = (count + 1, end.max(next.base_end()));
    }
    (count, end)
}

/// From this size on, copying costs more than the system call.
const ALONE_BYTES_MIN: usize = 4 * 1024;

/// Largest gap that is read to save a system call. This takes a few microseconds.
const GAP_BYTES_MAX: u64 = 16 * 1024;
const COALESCED_BYTES_MAX: usize = 64 * 1024;

/// No legitimate 512 KiB block needs more reads. A sender searches at most 30 MiB per block, and that range holds fewer
/// than 3000 reads that are too far apart to coalesce. Copies that are found through a signature are at least 256 bytes
/// long.
const READS_MAX: usize = 4096;
const BYTES_PER_READ: usize = 128;
