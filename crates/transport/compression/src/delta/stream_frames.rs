//! Compresses the streams of a delta in sections, each a Zstandard frame or stored raw.
//!
//! Sections are short because a stream's statistics vary along an object, and because Zstandard's tables are sized for
//! that much data at low levels. The delta of an executable is a third smaller in 128 KiB sections than in one frame.
use dwcp_abi::codec::Reader;
use dwcp_abi::wire::{DELTA_SECTION_BYTES, SectionHead};
use zstd_safe::{CCtx, CParameter, DCtx};

use crate::DecodeError;
use crate::codec::zstd::{WINDOW_LOG_MAX, check_frame};

/// The output buffer. Its methods return `None` if the data does not fit.
pub(crate) struct Out<'a> {
    bytes: &'a mut [u8],
    at: usize,
}

impl<'a> Out<'a> {
    pub(crate) const fn new(bytes: &'a mut [u8]) -> Self {
        Self { bytes, at: 0 }
    }

    pub(crate) const fn written(&self) -> usize {
        self.at
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Option<()> {
        self.bytes.get_mut(self.at..self.at.checked_add(bytes.len())?)?.copy_from_slice(bytes);
        self.at += bytes.len();
        Some(())
    }

    /// Writes one section with `code`, which returns the compressed length, or stores it raw if that is no smaller.
    fn section(&mut self, plain: &[u8], code: impl FnOnce(&mut [u8]) -> Option<usize>) -> Option<()> {
        let body = self.at + SECTION_HEAD_BYTES;
        let room_end = self.bytes.len().min(body + plain.len().saturating_sub(1));
        let room = self.bytes.get_mut(body..room_end)?;
        let coded = if plain.len() < CODED_BYTES_MIN { None } else { code(room) };
        let Some(length) = coded else {
            self.bytes(&SectionHead { length: plain.len() as u32, coded: false }.to_bytes())?;
            return self.bytes(plain);
        };
        self.bytes(&SectionHead { length: length as u32, coded: true }.to_bytes())?;
        self.at += length;
        Some(())
    }
}

/// Writes a stream.
pub(crate) fn write(context: &mut CCtx<'static>, plain: &[u8], level: u8, out: &mut Out<'_>) -> Option<()> {
    plain.chunks(DELTA_SECTION_BYTES).try_for_each(|section| {
        out.section(section, |room| context.compress(room, section, i32::from(level)).ok())
    })
}

/// Writes the literals as one section, with `near` as the compression context.
pub(crate) fn write_literals(
    context: &mut CCtx<'static>,
    plain: &[u8],
    near: &[u8],
    level: u8,
    out: &mut Out<'_>,
) -> Option<()> {
    if plain.is_empty() {
        return Some(());
    }
    out.section(plain, |room| {
        if plain.len() <= NEAR_SMALL_BYTES {
            return context.compress_using_dict(room, plain, near, i32::from(level)).ok();
        }
        let mut context = CCtx::create();
        let all = usize::BITS - (plain.len() + near.len()).leading_zeros();
        let table = all.clamp(17, TABLE_LOG_MAX);
        let mut set = |parameter| context.set_parameter(parameter).ok();
        set(CParameter::CompressionLevel(i32::from(level)))?;
        set(CParameter::WindowLog(all.clamp(18, WINDOW_LOG_MAX)))?;
        if level <= TABLES_LEVEL_MAX && plain.len() <= TABLES_BYTES_MAX {
            set(CParameter::HashLog(table))?;
            set(CParameter::ChainLog(table - 1))?;
        }
        context.ref_prefix(near).ok()?;
        context.compress2(room, plain).ok()
    })
}

/// Reads a stream of `length` bytes into `plain`.
pub(crate) fn read(
    context: &mut DCtx<'static>,
    reader: &mut Reader<'_>,
    length: usize,
    plain: &mut Vec<u8>,
) -> Result<(), DecodeError> {
    plain.clear();
    plain.resize(length, 0);
    plain.chunks_mut(DELTA_SECTION_BYTES).try_for_each(|section| read_section(context, reader, section, &[]))
}

/// Reads literals.
pub(crate) fn read_literals(
    context: &mut DCtx<'static>,
    reader: &mut Reader<'_>,
    near: &[u8],
    length: usize,
    plain: &mut Vec<u8>,
) -> Result<(), DecodeError> {
    plain.clear();
    plain.resize(length, 0);
    if plain.is_empty() { Ok(()) } else { read_section(context, reader, plain, near) }
}

fn read_section(
    context: &mut DCtx<'static>,
    reader: &mut Reader<'_>,
    plain: &mut [u8],
    near: &[u8],
) -> Result<(), DecodeError> {
    let head = SectionHead::read(reader, plain.len() as u32)?;
    let bytes = reader.bytes(head.length as usize)?;
    if !head.coded {
        plain.copy_from_slice(bytes);
        return Ok(());
    }
    check_frame(bytes, plain.len() as u64, WINDOW_LOG_MAX)?;
    match context.decompress_using_dict(plain, bytes, near) {
        Ok(length) if length == plain.len() => Ok(()),
        Ok(_) | Err(_) => Err(DecodeError::Corrupt { field: "delta section" }),
    }
}

const SECTION_HEAD_BYTES: usize = 4;

/// Shorter sections cannot make up for the frame header.
const CODED_BYTES_MIN: usize = 24;

/// Up to this size (one chunk), Zstandard's default tables are large enough and the existing context is reused.
const NEAR_SMALL_BYTES: usize = 512 * 1024;

/// Larger tables cost more in cache misses than they gain. Levels above `TABLES_LEVEL_MAX` already have large tables.
const TABLE_LOG_MAX: u32 = 19;
const TABLES_LEVEL_MAX: u8 = 4;

/// A block with more literals than this is mostly new, so large tables would only cost time.
const TABLES_BYTES_MAX: usize = 1024 * 1024;
