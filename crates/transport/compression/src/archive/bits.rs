//! Bit I/O in deflate's order, least significant bit first. All positions are in bits.

/// Returns at least 57 bits starting at `at`, padded with zeros past the end.
#[inline]
pub(super) fn peek(bytes: &[u8], at: usize) -> u64 {
    let word = bytes.get(at / 8..at / 8 + 8).and_then(|word| word.try_into().ok());
    word.map_or_else(|| last_word(bytes, at / 8), u64::from_le_bytes) >> (at % 8)
}

#[cold]
fn last_word(bytes: &[u8], start: usize) -> u64 {
    bytes.iter().skip(start).rev().fold(0, |word, byte| word << 8 | u64::from(*byte))
}

/// The lowest `count` bits of a word.
#[inline]
pub(super) const fn low(word: u64, count: usize) -> usize {
    (word & ((1 << count) - 1)) as usize
}

/// Writes bits sequentially into a buffer.
pub(super) struct Writer<'a> {
    bytes: &'a mut [u8],
    at: usize,
    /// The bits already written to the current, partial byte.
    partial: u64,
}

impl<'a> Writer<'a> {
    pub(super) const fn new(bytes: &'a mut [u8]) -> Self {
        Self { bytes, at: 0, partial: 0 }
    }

    pub(super) const fn at(&self) -> usize {
        self.at
    }

    /// The whole buffer. Only the bits before [`Self::at`] are valid.
    pub(super) const fn bytes(&self) -> &[u8] {
        self.bytes
    }

    /// Appends up to 56 bits. Returns `None` if the buffer is full.
    #[inline]
    pub(super) fn put(&mut self, bits: u64, count: usize) -> Option<()> {
        let (word, filled) = (self.partial | bits << (self.at % 8), self.at % 8 + count);
        let rest = &mut self.bytes[self.at / 8..];
        match rest.first_chunk_mut() {
            Some(room) => *room = word.to_le_bytes(),
            None => {
                let length = filled.div_ceil(8);
                rest.get_mut(..length)?.copy_from_slice(&word.to_le_bytes()[..length]);
            }
        }
        (self.at, self.partial) = (self.at + count, word >> (filled / 8 * 8));
        Some(())
    }

    /// Appends `count` bits from the front of `source`, which must have the same bit alignment as the output.
    pub(super) fn copy(&mut self, source: &mut &[u8], count: usize) -> Option<()> {
        let (first, end) = (self.at / 8, self.at.checked_add(count)?);
        let room = self.bytes.get_mut(first..end.div_ceil(8))?;
        room.copy_from_slice(source.split_off(..room.len())?);
        if let Some(byte) = room.first_mut() {
            *byte = *byte & 0xff << (self.at % 8) | self.partial as u8;
        }
        (self.at, self.partial) = (end, low(room.last().map_or(0, |byte| u64::from(*byte)), end % 8) as u64);
        Some(())
    }
}
